//! Checks commands that remove a replica from its shard (FORGET, RESET, REPLICATE), so that a shard whose primary is down
//! keeps the copy that its failover needs (rule `wait-for-holders`).
//!
//! A failure is noticed with a delay. So a replica with a copy leaves only once the leader has received a heartbeat of the
//! primary after the request. Another replica is no substitute, because it may have failed too, or be leaving as well.
//! If that replica takes over meanwhile, its heartbeat is that of the primary.

use super::Controller;
use crate::planner::{View, failover};
use crate::state::{ClusterRequest, Operation, Rejection, holders};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rules::Rule;
use capstan_proto::timing::PRESUMED_RUNNING_MS;
use std::time::Duration;

/// The longest wait for a heartbeat of the primary.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(PRESUMED_RUNNING_MS);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, PartialEq)]
enum Verdict {
    MayLeave,
    /// The node may hold the last copy, unless a heartbeat that is not overdue yet shows otherwise.
    AwaitsHeartbeat(Rejection),
    Refused(Rejection),
}

impl Controller {
    /// Rejects `operation` if it removes a replica whose copy may be needed, from a shard whose primary is
    /// down or unreachable. It may wait for the primary's next heartbeat.
    pub(crate) async fn check_leaving(&self, operation: &Operation) -> Result<(), Rejection> {
        let Some((node, _)) = leaver(operation) else { return Ok(()) };
        let requested_at = self.env.clock.boot();
        loop {
            let verdict = self.raft.leads().and_then(|leader_id| {
                self.with_leader(leader_id, |leader, now| {
                    let state = self.raft.state();
                    let snapshot = leader.snapshot(&state, self.ttl_max(&state), now);
                    judge(&leader.view(&snapshot), operation, requested_at)
                })
            });
            match verdict {
                // A new leader has no table of heartbeats for a moment.
                None if self.raft.leads().is_some() => tokio::time::sleep(POLL_INTERVAL).await,
                // A non-leader skips the check, because it cannot propose anyway.
                None | Some(Verdict::MayLeave) => return Ok(()),
                Some(Verdict::Refused(why)) => return Err(why),
                Some(Verdict::AwaitsHeartbeat(why)) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    if self.raft.state().topology().led_by(*node).is_some() {
                        return Err(why);
                    }
                }
            }
        }
    }
}

/// Returns the node that `operation` removes from its shard, and the shard that the node would join instead,
/// if any.
fn leaver(operation: &Operation) -> Option<(&NodeId, Option<ShardId>)> {
    if let Operation::Asked { node, ask: ClusterRequest::Reset }
    | Operation::Asked { ask: ClusterRequest::Forget { node }, .. } = operation
    {
        return Some((node, None));
    }
    let Operation::Replicate { node, shard } = operation else { return None };
    Some((node, Some(*shard)))
}

fn judge(view: &View<'_>, operation: &Operation, requested_at: BootInstant) -> Verdict {
    let Some((node, goal)) = leaver(operation).filter(|_| view.rules.on(Rule::HoldersAreAwaited)) else {
        return Verdict::MayLeave;
    };
    let row = view.topology.nodes.get(node).filter(|row| row.shard != goal);
    let member = row.and_then(|row| Some((row, view.topology.shards.get(&row.shard?)?)));
    let Some((row, shard)) = member.filter(|(row, shard)| shard.primary != row.id) else {
        return Verdict::MayLeave;
    };
    let Err(why) = holders::may_leave_unserved(view.topology, shard, row, |_| false) else {
        return Verdict::MayLeave;
    };
    let is_heard =
        view.current_heartbeat(shard.primary).is_some_and(|heartbeat| heartbeat.received >= requested_at);
    if is_heard && !failover::is_primary_away(view, shard) {
        Verdict::MayLeave
    } else if view.now.since(requested_at) < HEARTBEAT_WAIT {
        Verdict::AwaitsHeartbeat(why)
    } else {
        Verdict::Refused(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene};
    use capstan_proto::level::Level;
    use capstan_proto::slot::Slot;
    use capstan_proto::topology::{Row, SlotRun};

    #[test]
    fn replica_leaves_only_after_a_later_heartbeat_of_its_primary() {
        let (mut scene, slot) = (Scene::new(&[REPLICA, OTHER]), Slot::of_key(b""));
        scene.topology.level = Level::SIXTH;
        scene.topology.set(Row::Slots(SlotRun { first: slot, last: slot, owner: Some(SHARD) }));
        let ways = [
            Operation::Asked { node: PRIMARY, ask: ClusterRequest::Forget { node: REPLICA } },
            Operation::Asked { node: REPLICA, ask: ClusterRequest::Reset },
            Operation::Replicate { node: REPLICA, shard: ShardId([1; 20]) },
        ];
        scene.heartbeat(PRIMARY);
        scene.heartbeat(REPLICA);
        scene.advance(1);
        let requested_at = scene.now;
        let verdict = |scene: &Scene, way| judge(&scene.view(), way, requested_at);
        assert!(ways.iter().all(|way| matches!(verdict(&scene, way), Verdict::AwaitsHeartbeat(_))));

        scene.advance(PRESUMED_RUNNING_MS);
        for way in &ways {
            assert!(matches!(verdict(&scene, way), Verdict::Refused(why) if why.code() == "COPYLEFT"));
        }
        let stays = Operation::Replicate { node: REPLICA, shard: SHARD };
        assert_eq!(verdict(&scene, &stays), Verdict::MayLeave);

        scene.heartbeat(OTHER);
        assert_ne!(verdict(&scene, &ways[0]), Verdict::MayLeave, "the other replica may be leaving too");
        scene.heartbeat(PRIMARY);
        assert!(ways.iter().all(|way| verdict(&scene, way) == Verdict::MayLeave));
    }
}
