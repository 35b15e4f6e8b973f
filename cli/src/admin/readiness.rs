//! Decides whether a member of a shard is ready, for every subcommand that tells a script to go on. It does
//! no I/O.
//!
//! A complete copy is not enough for a replica. The script's next step may stop the primary, so the replica
//! must also be one that the meta group would promote, with its indexes, and its copy on disk if it keeps a WAL.

use super::view::View;
use capstan_meta::planner::memory::Memory;
use capstan_proto::copy_state::{CopyReport, CopyState};
use capstan_proto::ids::NodeId;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::fmt;

/// Why a member of a shard is not ready. It is displayed as the end of a sentence, after "NODE is".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unready {
    NotRunning,
    Unreachable,
    NoLease,
    Copy(CopyState),
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotRunning => "not running",
            Self::Unreachable => "unreachable",
            Self::NoLease => "waiting for its lease",
            Self::Copy(state) => return state.fmt(f),
        })
    }
}

impl View {
    /// Returns the state of the node's copy, by its last heartbeat. Without one, the cluster state alone decides.
    pub(crate) fn copy_state(&self, node: &NodeRow) -> CopyState {
        let last = self.reports.get(&node.id);
        let report = last.map(|last| CopyReport::new(last.synced_with, &last.health, last.disk.as_ref()));
        CopyState::of(&self.topology, node, report)
    }

    pub(crate) fn is_synced(&self, node: &NodeRow) -> bool {
        self.copy_state(node).is_in_sync()
    }

    /// Returns whether a planned failover could choose `replica` now.
    pub(crate) fn is_eligible(&self, shard: &ShardRow, replica: &NodeRow) -> bool {
        matches!(self.copy_state(replica), CopyState::NotPromotable | CopyState::Ready)
            && !replica.dead
            && self.unreachable_for(replica.id).is_none()
            && !self.topology.drained.contains(&replica.id)
            && !self.would_evict(shard, replica.id)
    }

    /// Returns why `row` does not serve as a primary, or could not take over as a replica. Returns `None` if
    /// it is ready, or is in no shard.
    pub(crate) fn unready(&self, row: &NodeRow) -> Option<Unready> {
        let (shard, report) = (self.topology.shards.get(&row.shard?)?, self.reports.get(&row.id));
        if row.dead {
            Some(Unready::NotRunning)
        } else if report.is_some() && self.unreachable_for(row.id).is_some() {
            Some(Unready::Unreachable)
        } else if shard.primary == row.id {
            let serves = row.incarnation == shard.incarnation && self.holds_lease(row.id);
            (!serves && !self.topology.runs_of(shard.id).is_empty()).then_some(Unready::NoLease)
        } else if report.is_none() {
            Some(Unready::Copy(CopyState::Syncing))
        } else {
            Some(self.copy_state(row)).filter(|state| *state != CopyState::Ready).map(Unready::Copy)
        }
    }

    /// Returns whether `replica`, as the primary of `shard`, would keep fewer keys than the present primary.
    pub(crate) fn would_evict(&self, shard: &ShardRow, replica: NodeId) -> bool {
        let memory = |node: NodeId| self.reports.get(&node).map(|report| Memory::from(&report.health));
        memory(replica).is_some_and(|replica| replica.is_too_small_to_succeed(memory(shard.primary)))
    }

    /// Describes the first member of `shard` that is not ready. Members that were declared lost do not count.
    pub(crate) fn unready_member(&self, shard: &ShardRow) -> Option<String> {
        let members = [&shard.primary].into_iter().chain(&shard.replicas);
        let rows = members.filter_map(|id| self.topology.nodes.get(id));
        rows.filter(|row| !self.is_lost(row)).find_map(|row| {
            Some(format!("shard {}: {} is {}", shard.number, self.address(row.id), self.unready(row)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, incarnation, node, witness_set, witnessed};
    use capstan_proto::in_sync::WriteSafety;
    use capstan_proto::rpc::v1;

    fn unready_after(id: NodeId, change: impl Fn(&mut View)) -> Option<Unready> {
        let mut view = witnessed();
        change(&mut view);
        view.unready(&view.topology.nodes[&id])
    }

    #[test]
    fn replica_is_ready_only_if_it_would_be_promoted_and_has_its_copy_on_disk() {
        let after = |change: fn(&mut View)| unready_after(REPLICA, change);
        assert_eq!(after(|_| ()), None);
        assert_eq!(after(|view| node(view, REPLICA).whole = false), Some(Unready::Copy(CopyState::Syncing)));
        assert_eq!(after(|view| node(view, REPLICA).dead = true), Some(Unready::NotRunning));
        let without_checkpoint = after(|view| {
            let disk = v1::DiskLog { basing: true, ..v1::DiskLog::default() };
            view.reports.entry(REPLICA).or_default().disk = Some(disk);
        });
        assert_eq!(without_checkpoint, Some(Unready::Copy(CopyState::WritingCheckpoint)));
        let no_witness = after(|view| witness_set(view).witnesses = Some(Vec::new()));
        let outside_the_in_sync_set = after(|view| {
            view.topology.shards.get_mut(&SHARD).expect("there").safety.own = Some(WriteSafety::Strict);
        });
        assert_eq!([no_witness, outside_the_in_sync_set], [Some(Unready::Copy(CopyState::NotPromotable)); 2]);
    }

    #[test]
    fn primary_is_ready_only_with_a_lease_of_its_present_process() {
        let after = |change: fn(&mut View)| unready_after(PRIMARY, change);
        assert_eq!(after(|_| ()), None);
        let expired = after(|view| view.reports.entry(PRIMARY).or_default().lease_left_ms = 0);
        let restarted = after(|view| node(view, PRIMARY).incarnation = incarnation(2));
        assert_eq!([expired, restarted], [Some(Unready::NoLease); 2]);
    }
}
