//! How much of the slots somebody could serve. Pure.
//!
//! It goes on from one version to the next: only those shards are looked at of which a row was written.

use capstan_proto::holding::DiskLog;
use capstan_proto::ids::ShardId;
use capstan_proto::topology::{NodeRow, SlotRun, Topology};
use std::collections::BTreeSet;

/// How much of the slots is covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// Slots with an owner.
    pub assigned: u16,
    /// Slots whose shard has nobody who could serve it: its primary has failed, and no replica can take over.
    pub failed: u16,
}

/// The shards of a topology that nobody could serve.
#[derive(Debug, Default)]
pub(crate) struct Failed(BTreeSet<ShardId>);

impl Failed {
    /// Those of `now`, if these are those of `before`. A node joins or leaves a shard with a change of that shard's row.
    pub(super) fn after(&self, before: &Topology, now: &Topology) -> Self {
        let written = now.shards.written_since(&before.shards).map(|shard| shard.id);
        let of_nodes = now.nodes.written_since(&before.nodes).filter_map(|node| node.shard);
        let doubtful = written.chain(of_nodes).chain(self.0.iter().copied());
        Self(doubtful.filter(|shard| has_failed(now, *shard)).collect())
    }

    /// What that leaves of these runs.
    pub(super) fn coverage(&self, runs: &[SlotRun]) -> Coverage {
        let len = |run: &SlotRun| run.last.number() - run.first.number() + 1;
        let failed = runs.iter().filter(|run| run.owner.is_some_and(|owner| self.0.contains(&owner)));
        Coverage { assigned: runs.iter().map(len).sum(), failed: failed.map(len).sum() }
    }
}

/// Whether nobody is left who could serve a shard. Between two primaries it counts as covered (docs/compatibility.md).
fn has_failed(topology: &Topology, shard: ShardId) -> bool {
    let Some(shard) = topology.shards.get(&shard) else { return false };
    let replicas = || shard.replicas.iter().filter_map(|id| topology.nodes.get(id));
    let can_take_over = |node: &NodeRow| node.whole && !node.is_failed() && !node.holding.missed_writes;
    // A restarted primary is not promoted while a failed replica may have more on its disk (rule `wait-for-holders`).
    let waits = |primary: &NodeRow| {
        primary.incarnation != shard.incarnation
            && replicas().any(|node| node.is_failed() && node.holding.log == DiskLog::Kept)
    };
    let serves = topology.nodes.get(&shard.primary).is_some_and(|node| !node.is_failed() && !waits(node));
    !serves && !replicas().any(can_take_over)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{cluster, node};

    #[test]
    fn going_on_from_the_version_before_finds_what_a_look_at_every_shard_finds() {
        let (mut before, mut now, mut failed) = (Topology::default(), cluster(), Failed::default());
        for (byte, count) in [(2, 1), (1, 1), (4, 2), (5, 2), (2, 1), (4, 0)] {
            now.nodes.get_mut(&node(byte)).expect("there").dead ^= true;
            failed = failed.after(&before, &now);
            assert!(now.shards.keys().filter(|shard| has_failed(&now, **shard)).eq(&failed.0));
            assert_eq!(failed.0.len(), count);
            before = now.clone();
        }
    }
}
