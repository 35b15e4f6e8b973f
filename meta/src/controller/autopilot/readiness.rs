//! Measures how long each member of a shard has been unready. It does no I/O.
//!
//! The timer continues across restarts; otherwise a replica that crashes during every load would never be
//! stuck. It does not run for a replica whose primary is not ready, and is reset whenever the replica
//! grows, advances in the log, or builds more of its indexes.

use crate::planner::autopilot::{Facts, NodeFacts};
use capstan_proto::copy_state::CopyState;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, ShardId};
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;
use std::time::Duration;

/// For this long after a replica was stuck, the node is not used to improve a placement.
const FAILED_SYNC_MEMORY: Duration = Duration::from_secs(6 * 3600);
/// A sync makes progress whenever the replica has grown by its primary's size divided by this number.
const PROGRESS_DIVISOR: u64 = 16;

/// A member's effort to get ready.
#[derive(Debug, Clone, Copy)]
struct Effort {
    shard: ShardId,
    /// The incarnation that began the effort.
    incarnation: Incarnation,
    /// When the effort began or last made progress, and the node's memory use at that time.
    since: BootInstant,
    memory_bytes: u64,
    advance: Advance,
}

/// How far a replica has got in the log and with its indexes.
#[derive(Debug, Clone, Copy, Default)]
struct Advance {
    best_batch: u64,
    /// The end of the primary's log when the replica set out for it, and the distance then. Batches beyond it count only
    /// once the distance has shrunk, or a replica that is too slow for its primary would advance for ever.
    goal: Option<(u64, u64)>,
    /// The first incarnation that built indexes, and its last figure. A node may crash in every build.
    build: Option<(Incarnation, u32)>,
}

impl Advance {
    /// Records an observation, and returns whether it shows progress.
    fn record(&mut self, incarnation: Incarnation, replica: &NodeFacts, primary: &NodeFacts) -> bool {
        if replica.copy == Some(CopyState::BuildingIndexes) {
            let (builder, done) = self.build.get_or_insert((incarnation, 0));
            return *builder == incarnation && std::mem::replace(done, replica.index_millionths) < *done;
        }
        if replica.copy.is_none_or(CopyState::is_in_sync) || replica.batch <= self.best_batch {
            return false;
        }
        self.best_batch = replica.batch;
        let distance = primary.batch.saturating_sub(replica.batch);
        self.goal.take_if(|(_, earlier)| distance < *earlier - *earlier / PROGRESS_DIVISOR);
        let (goal_batch, _) = *self.goal.get_or_insert((primary.batch, distance));
        replica.batch <= goal_batch
    }
}

#[derive(Debug, Default)]
pub(super) struct Readiness {
    efforts: BTreeMap<NodeId, Effort>,
    /// When each node was last seen as a stuck replica.
    stuck_at: BTreeMap<NodeId, BootInstant>,
}

impl Readiness {
    /// Fills in `unready_for`, `is_restarting` and `has_failed_sync` of the nodes in `facts`.
    pub(super) fn update(&mut self, topology: &Topology, facts: &mut Facts, now: BootInstant) {
        let (earlier, replace_after) = (std::mem::take(&mut self.efforts), topology.autopilot.replace_after);
        self.stuck_at.retain(|id, at| topology.nodes.contains_key(id) && now.since(*at) < FAILED_SYNC_MEMORY);
        for row in topology.nodes.values() {
            let shard = row.shard.and_then(|id| topology.shards.get(&id));
            let primary = shard.filter(|shard| shard.primary != row.id).map(|shard| shard.primary);
            let primary = primary.map(|id| facts.nodes.get(&id).copied().unwrap_or_default());
            let Some(node) = facts.nodes.get_mut(&row.id) else { continue };
            // A node that is down for `replace_after` is gone, and gets its full time if it returns.
            let is_trying = !node.is_ready
                && node.down_for.is_none_or(|down_for| down_for < replace_after)
                && primary.is_none_or(|primary| primary.is_ready);
            let effort = shard.filter(|_| is_trying).and_then(|shard| {
                let (incarnation, memory_bytes) = (row.incarnation, node.memory_bytes);
                let effort = earlier.get(&row.id).filter(|effort| effort.shard == shard.id);
                let mut advance = effort.map(|effort| effort.advance).unwrap_or_default();
                let has_advanced = primary.is_some_and(|primary| advance.record(incarnation, node, &primary));
                let fresh = Effort { shard: shard.id, incarnation, since: now, memory_bytes, advance };
                match effort {
                    Some(effort) if !has_advanced && !has_grown(effort, &fresh, primary.as_ref()) => {
                        Some(Effort { advance, ..*effort })
                    }
                    Some(_) => Some(fresh),
                    None => node.down_for.is_none().then_some(fresh),
                }
            });
            if let Some(effort) = effort {
                node.unready_for = now.since(effort.since);
                node.is_restarting = effort.incarnation != row.incarnation;
                self.efforts.insert(row.id, effort);
            }
            if primary.is_some() && node.down_for.is_none() && node.is_stuck(replace_after) {
                self.stuck_at.insert(row.id, now);
            }
            node.has_failed_sync = self.stuck_at.contains_key(&row.id);
        }
    }

    pub(super) fn restart_timers(&mut self) {
        self.efforts.clear();
    }
}

fn has_grown(before: &Effort, now: &Effort, primary: Option<&NodeFacts>) -> bool {
    let grown_bytes = now.memory_bytes.saturating_sub(before.memory_bytes);
    now.incarnation == before.incarnation
        && primary.is_some_and(|primary| grown_bytes > primary.memory_bytes / PROGRESS_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, Scene, nth_incarnation};

    const REPLACE_AFTER: Duration = Duration::from_secs(600);

    /// Observes a replica that is not ready every 10 s for an hour. `meanwhile` gets the second and may change
    /// the facts about the primary and the replica, and returns the replica's incarnation. Returns the second
    /// in which the replica is first stuck.
    fn stuck_after(meanwhile: impl Fn(u64, &mut NodeFacts, &mut NodeFacts) -> u64) -> Option<u64> {
        let (mut scene, mut readiness) = (Scene::new(&[REPLICA]), Readiness::default());
        (0..3600).step_by(10).find(|second| {
            let mut primary = NodeFacts { is_ready: true, memory_bytes: 3600, ..NodeFacts::default() };
            let mut replica = NodeFacts::default();
            scene.node(REPLICA).incarnation = nth_incarnation(meanwhile(*second, &mut primary, &mut replica));
            let mut facts =
                Facts { nodes: [(PRIMARY, primary), (REPLICA, replica)].into(), ..Facts::default() };
            readiness.update(&scene.topology, &mut facts, BootInstant(second * 1_000_000_000));
            let replica = facts.nodes[&REPLICA];
            replica.is_stuck(REPLACE_AFTER) && replica.has_failed_sync
        })
    }

    #[test]
    fn replica_that_crashes_during_every_load_gets_stuck() {
        let crash_loop = |second: u64, _: &mut NodeFacts, replica: &mut NodeFacts| {
            replica.down_for = (second % 30 == 20).then_some(Duration::ZERO);
            replica.memory_bytes = second % 30 * 100;
            second / 30
        };
        assert_eq!(stuck_after(crash_loop), Some(630));
    }

    #[test]
    fn sync_that_makes_progress_is_not_stuck() {
        let syncing = |bytes_max: u64| {
            stuck_after(|second, _, replica| {
                replica.memory_bytes = second.min(bytes_max);
                1
            })
        };
        assert_eq!([syncing(3600), syncing(0)], [None, Some(600)]);
    }

    #[test]
    fn replica_that_advances_in_the_log_is_stuck_only_if_it_gets_no_closer() {
        let at_speed = |batches_per_second: u64| {
            stuck_after(|second, primary, replica| {
                primary.batch = 10_000 + 10 * second;
                (replica.copy, replica.batch) =
                    (Some(CopyState::CatchingUp), 1 + batches_per_second * second);
                1
            })
        };
        assert_eq!([12, 10, 0].map(at_speed), [None, Some(1590), Some(600)]);
    }

    #[test]
    fn index_build_is_progress_unless_the_replica_keeps_crashing() {
        let with_lifetime = |seconds: u64| {
            stuck_after(|second, _, replica| {
                (replica.copy, replica.index_millionths) =
                    (Some(CopyState::BuildingIndexes), (second % seconds) as u32);
                second / seconds
            })
        };
        assert_eq!([3600, 100].map(with_lifetime), [None, Some(690)]);
    }

    #[test]
    fn time_does_not_count_while_the_primary_is_away_or_before_the_replica_returns() {
        let primary_away = stuck_after(|second, primary, _| {
            primary.is_ready = second >= 1000;
            1
        });
        let replica_away = stuck_after(|second, _, replica| {
            replica.down_for = (10..1000).contains(&second).then(|| Duration::from_secs(second - 10));
            1
        });
        assert_eq!([primary_away, replica_away], [Some(1600); 2]);
    }
}
