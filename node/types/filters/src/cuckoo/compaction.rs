//! CF.COMPACT: moves fingerprints into free slots of older layers, and drops the newest layer whenever that
//! empties it.

use super::change::{Cause, Change, Slot, Write};
use super::filter::{Cuckoo, Entry, FREE};
use super::header::Counts;
use capstan_node_datatype::command::Edit;
use std::collections::BTreeSet;

/// Maximum number of moves in one effect.
const MOVES_PER_STEP_MAX: usize = 1024;
/// A deletion compacts the filter if the deletions exceed this share of the items.
const DELETED_SHARE_MAX: f64 = 0.1;

/// What started a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// CF.DEL, which stops at the first layer that it cannot empty.
    Deletion,
    /// CF.COMPACT, which visits every layer.
    Command,
}

/// Returns the counts after one more deletion.
pub(super) const fn after_deletion(counts: Counts) -> Counts {
    Counts { items: counts.items.wrapping_sub(1), deletions: counts.deletions.wrapping_add(1), ..counts }
}

/// Returns whether the deletion that led to `counts` starts a compaction.
pub(super) fn is_due(counts: Counts) -> bool {
    counts.layers > 1 && counts.deletions as f64 > counts.items as f64 * DELETED_SHARE_MAX
}

pub(super) fn compact(edit: &mut Edit<'_, Cuckoo>, trigger: Trigger) {
    let Some(mut counts) = edit.view().map(Cuckoo::counts) else { return };
    let (counts_before, mut has_moved) = (counts, false);
    for layer in (1..counts.layers).rev() {
        let mut scan = Scan { layer, next_offset: 0, is_emptied: true };
        while let Some(writes) = edit.view().and_then(|filter| scan.next_moves(filter)) {
            edit.apply(Change::Update { cause: Cause::CompactionStep, counts, writes: &writes, item: &[] });
            has_moved = true;
        }
        if scan.is_emptied && layer + 1 == counts.layers {
            counts.layers = layer;
            edit.apply(Change::Update { cause: Cause::CompactionStep, counts, writes: &[], item: &[] });
        } else if !scan.is_emptied && trigger == Trigger::Deletion {
            break;
        }
    }
    counts.deletions = 0;
    if has_moved || counts != counts_before {
        let cause = if trigger == Trigger::Command { Cause::Compact } else { Cause::CompactionStep };
        edit.apply(Change::Update { cause, counts, writes: &[], item: &[] });
    }
}

/// The progress of emptying one layer.
struct Scan {
    layer: u16,
    next_offset: usize,
    /// Whether every fingerprint so far has found a slot in an older layer.
    is_emptied: bool,
}

impl Scan {
    /// Returns the writes of the next moves, or `None` if there are no more.
    fn next_moves(&mut self, filter: &Cuckoo) -> Option<Vec<Write>> {
        let slots = &filter.layers.all().get(usize::from(self.layer))?.bytes;
        let (mut writes, mut taken) = (Vec::new(), BTreeSet::new());
        while taken.len() < MOVES_PER_STEP_MAX
            && let Some(skipped) = slots[self.next_offset..].iter().position(|held| *held != FREE)
        {
            let offset = self.next_offset + skipped;
            self.next_offset = offset + 1;
            let bucket = (offset / usize::from(filter.settings.bucket_size)) as u64;
            let entry = Entry { fingerprint: slots[offset], bucket };
            match filter.search(FREE, entry, 0..self.layer).find(|slot| taken.insert(*slot)) {
                Some(target) => {
                    let source = Slot { layer: self.layer, offset: offset as u32 };
                    writes.extend([target.write(entry.fingerprint), source.write(FREE)]);
                }
                None => self.is_emptied = false,
            }
        }
        (!writes.is_empty()).then_some(writes)
    }
}
