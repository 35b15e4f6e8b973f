//! Checks commands that remove a replica from its shard (FORGET, RESET, REPLICATE) while the primary's host
//! is down (rule `wait-for-holders`).
//!
//! `apply` makes this check if the primary's exit is recorded. The loss of a host leaves no such record, so
//! the leader, which sees that the primary is unreachable, makes the same check before it proposes.

use super::Controller;
use crate::planner::candidates::Urgency;
use crate::planner::{View, candidates, failover};
use crate::state::{ClusterRequest, Operation, Rejection, holders};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rules::Rule;

impl Controller {
    /// Rejects `operation` if it removes a replica whose copy may be needed, from a shard whose primary is
    /// down or unreachable.
    pub(crate) fn check_leaving(&self, operation: &Operation) -> Result<(), Rejection> {
        if leaver(operation).is_none() {
            return Ok(());
        }
        let judged = self.raft.leads().and_then(|leader_id| {
            self.with_leader(leader_id, |leader, now| {
                let state = self.raft.state();
                judge(&leader.view(&leader.snapshot(&state, self.ttl_max(&state), now)), operation)
            })
        });
        // A non-leader skips the check, because it cannot propose anyway.
        judged.unwrap_or(Ok(()))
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

fn judge(view: &View<'_>, operation: &Operation) -> Result<(), Rejection> {
    let Some((node, goal)) = leaver(operation) else { return Ok(()) };
    let row = view.topology.nodes.get(node).filter(|row| row.shard != goal);
    let Some((row, shard)) = row.and_then(|row| Some((row, view.topology.shards.get(&row.shard?)?))) else {
        return Ok(());
    };
    // An in-sync replica has its own link to the primary, so the shard counts as served until the primary
    // exits or its lease expires. For any other replica, the primary's heartbeats must also be arriving.
    let is_in_sync = row.whole && !row.dead && view.current_heartbeat(row.id).is_some();
    let is_unserved =
        failover::is_primary_away(view, shard) || !is_in_sync && !failover::is_primary_reachable(view, shard);
    match is_unserved && shard.primary != row.id && view.rules.on(Rule::HoldersAreAwaited) {
        true => holders::may_leave_unserved(view.topology, shard, row, |other| {
            candidates::why_ineligible_at(view, shard, other, Urgency::KeysFirst).is_none()
        }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use capstan_proto::level::Level;
    use capstan_proto::slot::Slot;
    use capstan_proto::topology::{Row, SlotRun};

    #[test]
    fn a_restarted_replica_does_not_leave_while_its_primary_is_silent() {
        let (mut scene, slot) = (Scene::new(&[REPLICA, OTHER]), Slot::of_key(b""));
        scene.topology.level = Level::SIXTH;
        scene.topology.set(Row::Slots(SlotRun { first: slot, last: slot, owner: Some(SHARD) }));
        (scene.node(REPLICA).incarnation, scene.node(REPLICA).whole) = (nth_incarnation(2), false);
        let ways = [
            Operation::Asked { node: PRIMARY, ask: ClusterRequest::Forget { node: REPLICA } },
            Operation::Asked { node: REPLICA, ask: ClusterRequest::Reset },
            Operation::Replicate { node: REPLICA, shard: ShardId([1; 20]) },
        ];
        scene.heartbeat(PRIMARY);
        assert!(ways.iter().all(|way| judge(&scene.view(), way).is_ok()));
        scene.advance(3000);
        assert!(ways.iter().all(|way| judge(&scene.view(), way).is_err_and(|why| why.code() == "COPYLEFT")));
        assert_eq!(judge(&scene.view(), &Operation::Replicate { node: REPLICA, shard: SHARD }), Ok(()));
        scene.heartbeat(OTHER);
        assert_eq!(judge(&scene.view(), &ways[0]), Ok(()), "the other replica is there, and takes over");
    }
}
