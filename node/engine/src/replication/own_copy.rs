//! What this node knows about its own copy, for heartbeats and probes.

use super::Replication;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::copy_state::{CopyReport, CopyState};
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;

impl Replication {
    /// Returns the least advanced index that this member is building for its shard's slots. Finding none ends a rebuild.
    #[must_use]
    pub fn unfinished_index(&self) -> Option<v1::IndexBuild> {
        let view = self.engine.view();
        let shard = view.shard()?;
        // A replica knows of its complete copy before the cluster state does.
        let has_keys = view.has_complete_copy() || self.engine.report.snapshot().synced_with.is_some();
        if !has_keys || !self.disk.is_open() {
            return None;
        }
        let runs = view.topology().runs_of(shard.id);
        let ranges = Vec::from_iter(runs.iter().map(|run| SlotRange { first: run.first, last: run.last }));
        self.engine.indexes.unfinished_build(&SlotSet::of(&ranges))
    }

    /// Returns the state of this node's copy for a probe. An index that was created or altered after the node had
    /// become ready does not count: all nodes build it at once, and would all fail their probes.
    #[must_use]
    pub fn probed_state(&self) -> CopyState {
        let (view, wal) = (self.engine.view(), self.engine.log.wal());
        let Some(row) = view.node(view.me()).filter(|_| view.has_complete_copy()) else {
            return CopyState::Syncing;
        };
        let report = CopyReport {
            is_loading: !self.disk.is_open(),
            synced_with: self.engine.report.snapshot().synced_with.map(|with| (with.shard, with.epoch)),
            is_link_down: !self.link().up,
            is_far_behind: self.is_far_behind(),
            needs_checkpoint: wal.is_on() && wal.gate() == 0,
            is_building_indexes: self.unfinished_index().is_some_and(|build| build.rebuild),
        };
        CopyState::of(view.topology(), row, Some(report))
    }
}
