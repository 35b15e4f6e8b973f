//! Decides from the cluster state whether the cluster is down. Nodes answer CLUSTERDOWN by these functions,
//! and tools report it by the same ones.

use super::{NodeRow, ShardRow, Topology};
use crate::holding::DiskLog;
use crate::ids::ShardId;
use crate::settings::{FULL_COVERAGE, READS_WHEN_DOWN};
use crate::slot::SLOTS;

/// How many slots are assigned, and how many of them have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// Slots with an owner.
    pub assigned: u16,
    /// Slots whose shard has no node that could serve them: its primary has failed, and no replica can take
    /// over.
    pub failed: u16,
}

impl Topology {
    /// Returns whether `shard` has no node that could serve it. A shard that is only waiting for a replica to
    /// be promoted has not failed (docs/start/compatibility.md).
    #[must_use]
    pub fn has_failed(&self, shard: ShardId) -> bool {
        let Some(shard) = self.shards.get(&shard) else { return false };
        let replicas = || shard.replicas.iter().filter_map(|id| self.nodes.get(id));
        let can_take_over = |node: &NodeRow| node.is_recorded_in_sync() && !node.is_failed();
        // A restarted primary is not promoted while a failed replica may have more on its disk (rule
        // `wait-for-holders`).
        let waits = |primary: &NodeRow| {
            primary.incarnation != shard.incarnation
                && replicas().any(|node| node.is_failed() && node.holding.log == DiskLog::Kept)
        };
        let serves = self.nodes.get(&shard.primary).is_some_and(|node| !node.is_failed() && !waits(node));
        !serves && !replicas().any(can_take_over)
    }

    /// Returns whether the shards that have not failed serve their slots at this `coverage`.
    #[must_use]
    pub fn is_up_at(&self, coverage: Coverage) -> bool {
        let is_covered = coverage.assigned == SLOTS && coverage.failed == 0;
        is_covered || (coverage.assigned > 0 && !self.setting_on(FULL_COVERAGE))
    }

    /// Returns whether a node of `shard` serves reads while the cluster is down. This is opt-in, and never
    /// applies in strict mode.
    #[must_use]
    pub fn allows_reads_when_down(&self, shard: Option<&ShardRow>) -> bool {
        self.setting_on(READS_WHEN_DOWN) && !shard.is_some_and(|shard| self.is_strict(shard))
    }
}
