//! Statistics of heap compaction, which INFO reports under Redis' names for active defragmentation.

use capstan_node_store::compaction::Counts;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// What compaction has done since the statistics were reset.
#[derive(Debug, Default)]
pub(crate) struct CompactionStats {
    /// The share of a worker thread that the running compaction may use, or 0 if none is running.
    pub cpu_percent: AtomicU64,
    moved_blocks: AtomicU64,
    kept_blocks: AtomicU64,
    moved_entries: AtomicU64,
    kept_entries: AtomicU64,
    worked_us: AtomicU64,
}

impl CompactionStats {
    /// Adds the results of one time slice, given the pass's counts before and after it.
    pub(crate) fn record(&self, before: Counts, after: Counts, worked: Duration) {
        self.moved_blocks.fetch_add(after.moved - before.moved, Relaxed);
        self.kept_blocks.fetch_add(after.kept - before.kept, Relaxed);
        self.moved_entries.fetch_add(after.moved_entries - before.moved_entries, Relaxed);
        self.kept_entries.fetch_add(after.kept_entries - before.kept_entries, Relaxed);
        self.worked_us.fetch_add(worked.as_micros() as u64, Relaxed);
    }

    /// Returns the fields for `INFO stats`.
    pub(crate) fn info_fields(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("active_defrag_hits", self.moved_blocks.load(Relaxed)),
            ("active_defrag_misses", self.kept_blocks.load(Relaxed)),
            ("active_defrag_key_hits", self.moved_entries.load(Relaxed)),
            ("active_defrag_key_misses", self.kept_entries.load(Relaxed)),
            ("total_active_defrag_time", self.worked_us.load(Relaxed) / 1000),
        ]
    }

    pub(crate) fn reset(&self) {
        [&self.moved_blocks, &self.kept_blocks, &self.moved_entries, &self.kept_entries, &self.worked_us]
            .iter()
            .for_each(|it| it.store(0, Relaxed));
    }
}
