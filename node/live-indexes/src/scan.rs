//! Visits the keys of a slot in short steps, between which its lane may be released.

use capstan_node_store::indexing::INDEXED_DB;
use capstan_node_store::{Entry, SlotTable};

/// The work of one step, in bytes of entries that are processed.
const STEP_BYTES: usize = 32 << 10;
/// The work of visiting a bucket, and the least for processing an entry, in the same unit.
const BUCKET_BYTES: usize = 4;
const ENTRY_BYTES: usize = 128;

/// Sees each key at least once that is in the indexed database throughout the scan.
#[derive(Debug, Default)]
pub struct SlotScan {
    next_bucket: usize,
    /// [`SlotTable::moves`] at the last step.
    moves: u32,
    /// The work since the lane was last released.
    work: usize,
}

impl SlotScan {
    /// Calls `process` with the next entries, which returns whether the entry concerned it. After `true`, the slot
    /// is complete and the scan can take another one. After `false`, release the lane, and then call this again.
    pub fn step(&mut self, table: &SlotTable, process: &mut dyn FnMut(&Entry) -> bool) -> bool {
        if std::mem::replace(&mut self.moves, table.moves()) != table.moves() {
            self.next_bucket = 0;
        }
        while self.next_bucket < table.table().num_buckets() {
            if self.work >= STEP_BYTES {
                self.work = 0;
                return false;
            }
            let entry = table.table().get_bucket(self.next_bucket).filter(|entry| entry.db() == INDEXED_DB);
            self.work += entry.map_or(BUCKET_BYTES, |entry| match process(&entry.expanded()) {
                true => ENTRY_BYTES + entry.expanded_bytes(),
                false if entry.is_compressed() => entry.expanded_bytes(),
                false => BUCKET_BYTES,
            });
            self.next_bucket += 1;
        }
        self.next_bucket = 0;
        true
    }
}
