//! The failure detector: decides which members to mark as unreachable, and which marks to clear.
//!
//! Missing heartbeats count only while this leader was able to receive them. A new leader, or one that was
//! stalled or late, gives every node the full failure timeout, and keeps existing marks until those nodes send a
//! heartbeat. A primary that serves on promises is not unreachable for its clients, so it gets no mark.
//!
//! A leader that is often late would never mark a dead node that way, so the stretches of a node's silence also add up.

use super::{Decision, View, witnesses};
use crate::state::witnesses::served_by;
use crate::state::{NodeUpdate, Operation};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId};
use capstan_proto::level::Level;
use capstan_proto::topology::NodeRow;
use capstan_proto::witness::FenceStage;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node is marked despite the leader's lateness once it has been overdue for this many failure timeouts.
const OVERDUE_TIMEOUTS_MAX: u32 = 5;

/// How long this leader has been listening for one incarnation.
#[derive(Debug)]
struct Listening {
    incarnation: Incarnation,
    /// Since when it has been listening without a break.
    since: Option<BootInstant>,
    /// For how long it has been listening in vain, across breaks.
    overdue_for: Duration,
}

/// Tracks since when this leader has been listening for each node's heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    nodes: BTreeMap<NodeId, Listening>,
    last_poll: BootInstant,
    /// When the leader last answered heartbeats late.
    pub(crate) leader_late_at: BootInstant,
}

impl Detector {
    /// Returns the decisions that mark nodes as unreachable or as reachable again. Call this several times
    /// per half failure timeout, because a longer gap between calls counts as a stall of the leader.
    pub(crate) fn plan(&mut self, view: &View<'_>) -> Vec<Decision> {
        let (topology, now) = (view.topology, view.now);
        let timeout = view.failure_timeout();
        let gap = now.since(std::mem::replace(&mut self.last_poll, now));
        let was_stalled = gap > timeout / 2;
        // A leader that hears no node at all is probably cut off itself, while the shards serve on promises.
        // Its marks would take the cluster down when the first node saw them.
        let is_cut_off = topology.uses_witnesses()
            && view.heartbeats.values().all(|heartbeat| now.since(heartbeat.received) > timeout / 2);
        if was_stalled || is_cut_off || topology.level < Level::REACHABILITY {
            self.nodes.values_mut().for_each(|listening| listening.since = None);
            return Vec::new();
        }
        self.nodes.retain(|id, listening| {
            topology.nodes.get(id).is_some_and(|row| row.incarnation == listening.incarnation)
        });
        let change = |row: &NodeRow| {
            let fresh = Listening { incarnation: row.incarnation, since: None, overdue_for: Duration::ZERO };
            let listening = self.nodes.entry(row.id).or_insert(fresh);
            let since = *listening.since.get_or_insert(now);
            let is_heard = view
                .current_heartbeat(row.id)
                .is_some_and(|heartbeat| now.since(heartbeat.received) < timeout)
                || served_by(topology, row).is_some_and(|shard| {
                    shard.witness_set.stage == FenceStage::Open
                        && witnesses::witnesses_hear_primary(view, shard)
                });
            listening.overdue_for = if is_heard { Duration::ZERO } else { listening.overdue_for + gap };
            let is_due = match row.reach.unreachable {
                true => is_heard,
                false => {
                    !is_heard
                        && row.shard.is_some()
                        && (now.since(since.max(self.leader_late_at)) >= timeout
                            || listening.overdue_for >= OVERDUE_TIMEOUTS_MAX * timeout)
                }
            };
            let what = NodeUpdate::Reachable(is_heard);
            let operation = Operation::Update { node: row.id, incarnation: row.incarnation, what };
            is_due.then_some(Decision::UpdateNode { node: row.id, operation })
        };
        topology.nodes.values().filter(|row| !row.dead).filter_map(change).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::scene::{PRIMARY, REPLICA, Scene, nth_incarnation};
    use super::*;
    use capstan_proto::timing::FAILURE_TIMEOUT_DEFAULT_MS as TIMEOUT;

    fn scene() -> (Scene, Detector) {
        let mut scene = Scene::new(&[REPLICA]);
        scene.topology.level = Level::SIXTH;
        let detector = Detector { last_poll: scene.now, ..Detector::default() };
        (scene, detector)
    }

    /// Advances time by `ms`, polling at the usual interval while only the primary sends heartbeats. Returns
    /// the decisions of the last poll.
    fn listen(scene: &mut Scene, detector: &mut Detector, ms: u64) -> Vec<Decision> {
        let mut decisions = detector.plan(&scene.view());
        for _ in 0..ms / 100 {
            scene.advance(100);
            scene.heartbeat(PRIMARY);
            decisions = detector.plan(&scene.view());
        }
        decisions
    }

    fn replica_is(reachable: bool) -> [Decision; 1] {
        let what = NodeUpdate::Reachable(reachable);
        [Decision::UpdateNode {
            node: REPLICA,
            operation: Operation::Update { node: REPLICA, incarnation: nth_incarnation(1), what },
        }]
    }

    #[test]
    fn member_is_marked_after_a_node_timeout_and_cleared_by_a_heartbeat() {
        let (mut scene, mut detector) = scene();
        assert_eq!(listen(&mut scene, &mut detector, 1000), []);
        scene.heartbeat(REPLICA);
        assert_eq!(listen(&mut scene, &mut detector, TIMEOUT - 100), []);
        assert_eq!(listen(&mut scene, &mut detector, 100), replica_is(false));
        scene.node(REPLICA).reach.unreachable = true;
        assert_eq!(listen(&mut scene, &mut detector, 3 * TIMEOUT), []);
        scene.heartbeat(REPLICA);
        assert_eq!(listen(&mut scene, &mut detector, 0), replica_is(true));
    }

    #[test]
    fn new_leader_keeps_fail_marks_and_marks_nodes_without_heartbeats() {
        let (mut scene, mut detector) = scene();
        scene.node(REPLICA).reach.unreachable = true;
        assert_eq!(listen(&mut scene, &mut detector, 100), []);
        scene.node(REPLICA).reach.unreachable = false;
        assert_eq!(listen(&mut scene, &mut detector, TIMEOUT - 100), replica_is(false));
    }

    #[test]
    fn a_stall_of_the_leader_and_a_restart_of_the_node_start_the_timeout_again() {
        let (mut scene, mut detector) = scene();
        scene.heartbeat(REPLICA);
        listen(&mut scene, &mut detector, 1000);
        scene.advance(2 * TIMEOUT);
        assert_eq!(listen(&mut scene, &mut detector, TIMEOUT - 100), []);
        scene.node(REPLICA).incarnation = nth_incarnation(2);
        assert_eq!(listen(&mut scene, &mut detector, TIMEOUT - 100), []);
        assert_eq!(listen(&mut scene, &mut detector, 100).len(), 1);
    }

    #[test]
    fn late_leader_sets_no_mark_but_clears_one() {
        let (mut scene, mut detector) = scene();
        for _ in 0..5 {
            detector.leader_late_at = scene.now;
            assert_eq!(listen(&mut scene, &mut detector, TIMEOUT - 100), []);
        }
        assert_eq!(listen(&mut scene, &mut detector, 100), replica_is(false));
        (scene.node(REPLICA).reach.unreachable, detector.leader_late_at) = (true, scene.now);
        scene.heartbeat(REPLICA);
        assert_eq!(listen(&mut scene, &mut detector, 0), replica_is(true));
    }

    #[test]
    fn leader_that_is_often_late_or_stalled_marks_a_dead_node_in_the_end() {
        for stall_ms in [520, TIMEOUT] {
            let (mut scene, mut detector) = scene();
            let is_marked = (0..8).any(|_| {
                scene.advance(stall_ms);
                detector.leader_late_at = scene.now;
                listen(&mut scene, &mut detector, TIMEOUT * 4 / 5) == replica_is(false)
            });
            assert!(is_marked, "with stalls of {stall_ms} ms");
        }
    }

    #[test]
    fn a_leader_that_hears_no_node_marks_none_and_starts_the_timeout_again() {
        let (mut scene, mut detector) = scene();
        scene.topology.level = Level::SEVENTH;
        scene.heartbeat(REPLICA);
        for _ in 0..3 * TIMEOUT / 100 {
            scene.advance(100);
            assert_eq!(detector.plan(&scene.view()), []);
        }
        assert_eq!(listen(&mut scene, &mut detector, TIMEOUT), []);
        assert_eq!(listen(&mut scene, &mut detector, 100), replica_is(false));
    }

    #[test]
    fn nothing_is_marked_below_level_6_or_outside_a_shard_or_after_a_confirmed_exit() {
        let spoilers: [fn(&mut Scene); 3] = [
            |scene| scene.topology.level = Level::FIFTH,
            |scene| scene.node(REPLICA).shard = None,
            |scene| scene.node(REPLICA).dead = true,
        ];
        for spoil in spoilers {
            let (mut scene, mut detector) = scene();
            spoil(&mut scene);
            assert_eq!(listen(&mut scene, &mut detector, 2 * TIMEOUT), []);
        }
    }
}
