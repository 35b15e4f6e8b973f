//! The deadline index of a lane: finds the entries that may have expired without reading the others.
//!
//! A slot's table is divided into blocks of [`BLOCK_BUCKETS`] buckets. The index keeps a lower bound for the
//! deadlines in each block, in each slot and in the lane, which takes about one byte per key. A write only
//! ever lowers a bound. When a bound has passed, the block is scanned and its bound is computed anew.
//!
//! # Invariants
//!
//! * No entry has a deadline before the bound of its block, or before `SlotTable::earliest`.
//! * A table of several blocks whose `earliest` is not `NEVER` has a tree with one leaf per block. A table of
//!   one block has none.
//! * The lane's tree has `earliest` for each served slot, and `NEVER` for the others (rule
//!   `primary-expires-keys`).

use super::Deadline;
use super::min_tree::MinTree;
use crate::effect::places::{self, KeyLocation};
use crate::entries::Entries;
use crate::{Lane, StoredEntry};
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;

/// The number of buckets in a block, for which the index keeps one earliest expiry time. They hold about ten
/// entries.
const BLOCK_BUCKETS: usize = 16;

/// Finds the entries of one lane that may have expired, without reading the others. It allocates nothing
/// until the lane's first expiry time is set.
#[derive(Debug, Default)]
pub(crate) struct DeadlineIndex {
    /// The index of each slot, in the order of `Lane::slots`.
    slots: Box<[SlotIndex]>,
    /// The earliest expiry time of each slot, or `NEVER` for a slot that this node does not serve.
    served: MinTree,
}

#[derive(Debug, Default)]
struct SlotIndex {
    /// The earliest expiry time in each block of the slot's buckets. Empty if the table has only one block.
    blocks: MinTree,
    /// The sum of the expiry times of the slot's keys, in Unix milliseconds.
    expiry_sum: u128,
}

/// Returns the entries in one block of a table.
pub(super) fn block_entries(table: &Entries, block: usize) -> impl Iterator<Item = &StoredEntry> {
    (block * BLOCK_BUCKETS..(block + 1) * BLOCK_BUCKETS).filter_map(|bucket| table.get_bucket(bucket))
}

/// Returns the earliest deadline of the entries in one block of a table.
fn block_bound(table: &Entries, block: usize) -> Deadline {
    block_entries(table, block).map(Deadline::of).min().unwrap_or(Deadline::NEVER)
}

const fn block_count(table: &Entries) -> usize {
    table.num_buckets().div_ceil(BLOCK_BUCKETS)
}

impl Lane {
    /// Returns whether a key or hash field in a served slot may have expired. `true` can be a false alarm,
    /// but `false` is certain.
    #[inline]
    #[must_use]
    pub fn may_have_expired(&self, now: UnixMs) -> bool {
        self.deadlines.served.earliest().has_passed(now)
    }

    /// Returns the slot and block of buckets with the earliest recorded expiry time among the served slots,
    /// if that time has passed.
    pub(super) fn due_block(&self, now: UnixMs) -> Option<(Slot, usize)> {
        let position = self.may_have_expired(now).then(|| self.deadlines.served.earliest_leaf())?;
        Some((self.slot_at(position)?.0, self.deadlines.slots.get(position)?.blocks.earliest_leaf()))
    }

    /// Records that the entry at `location` expires at `deadline`, by lowering the earliest expiry time of
    /// its block, slot and lane where necessary.
    pub(super) fn note_deadline(&mut self, location: KeyLocation<'_>, deadline: Deadline) {
        let blocks = block_count(self.slot(location.slot).table());
        if blocks > 1
            && let Some(bucket) = places::find(self, location)
        {
            if self.slot_index(location.slot).blocks.is_empty() {
                self.replace_blocks(
                    location.slot,
                    MinTree::new(std::iter::repeat_n(Deadline::NEVER, blocks)),
                );
            }
            self.slot_index(location.slot).blocks.lower(bucket / BLOCK_BUCKETS, deadline);
        }
        if deadline < self.slot(location.slot).earliest {
            self.set_slot_bound(location.slot, deadline);
        }
    }

    /// Sets the earliest expiry time of a block of buckets that has just been scanned, and updates that of
    /// its slot and lane.
    pub(super) fn set_block_bound(&mut self, slot: Slot, block: usize, bound: Deadline) {
        let blocks = &mut self.slot_index(slot).blocks;
        blocks.set(block, bound);
        let earliest = if blocks.is_empty() { bound } else { blocks.earliest() };
        self.set_slot_bound(slot, earliest);
    }

    /// Recomputes the earliest expiry time of each block in `slot`, after its table was rebuilt.
    pub(crate) fn reindex_deadlines(&mut self, slot: Slot) {
        if self.deadlines.slots.is_empty() {
            return;
        }
        let table = self.slot(slot).table();
        if self.slot(slot).earliest == Deadline::NEVER || block_count(table) <= 1 {
            return self.replace_blocks(slot, MinTree::default());
        }
        let blocks = MinTree::new((0..block_count(table)).map(|block| block_bound(table, block)));
        self.set_slot_bound(slot, blocks.earliest());
        self.replace_blocks(slot, blocks);
    }

    /// Adapts the index of `slot` to a table that has gained empty buckets at its end, or has lost the first
    /// `dropped_buckets`. Reads no entry.
    pub(crate) fn renumber_deadlines(&mut self, slot: Slot, dropped_buckets: usize) {
        let Some(old) = self.deadlines.slots.get(self.index_of(slot)).filter(|it| !it.blocks.is_empty())
        else {
            return;
        };
        let (old, dropped) = (old.blocks.leaves(), dropped_buckets / BLOCK_BUCKETS);
        let bound = |block: usize| old.get(dropped + block).copied().unwrap_or(Deadline::NEVER);
        let blocks = MinTree::new((0..block_count(self.slot(slot).table())).map(bound));
        self.set_slot_bound(slot, blocks.earliest());
        self.replace_blocks(slot, blocks);
    }

    /// Updates the bounds of the blocks of `slot` after entries have moved. `moves` has the old and the new
    /// bucket of each, in the order of the old ones.
    pub(crate) fn index_moved_deadlines(&mut self, slot: Slot, moves: &[(usize, usize)]) {
        let position = self.index_of(slot);
        let Some(index) = self.deadlines.slots.get_mut(position).filter(|it| !it.blocks.is_empty()) else {
            return;
        };
        let (table, mut last_left) = (self.slots[position].table(), None);
        for &(from, to) in moves {
            let deadline = table.get_bucket(to).map_or(Deadline::NEVER, Deadline::of);
            index.blocks.lower(to / BLOCK_BUCKETS, deadline);
            let left = from / BLOCK_BUCKETS;
            if deadline != Deadline::NEVER && last_left.replace(left) != Some(left) {
                index.blocks.set(left, block_bound(table, left));
            }
        }
        let earliest = index.blocks.earliest();
        self.set_slot_bound(slot, earliest);
    }

    /// Resets the expiry index of a slot whose keys have all been removed.
    pub(crate) fn clear_slot_deadlines(&mut self, slot: Slot) {
        if !self.deadlines.slots.is_empty() {
            self.slot_index(slot).expiry_sum = 0;
            self.replace_blocks(slot, MinTree::default());
            self.set_slot_bound(slot, Deadline::NEVER);
        }
    }

    /// Resets the expiry index of a lane whose keys have all been removed.
    pub(crate) fn clear_deadlines(&mut self) {
        self.deadlines = DeadlineIndex::default();
        self.slots.iter_mut().for_each(|table| table.earliest = Deadline::NEVER);
        self.counters().set_earliest_deadline(Deadline::NEVER);
    }

    /// Updates the lane's expiry index after the earliest expiry time or the access of `slot` has changed. A
    /// slot that this node does not serve is entered as never expiring.
    pub(crate) fn schedule_slot(&mut self, slot: Slot) {
        let table = self.slot(slot);
        let bound = if table.access.is_served() { table.earliest } else { Deadline::NEVER };
        self.deadlines.served.set(slot.index() >> self.shift, bound);
        self.counters().set_earliest_deadline(self.deadlines.served.earliest());
    }

    /// Returns the sum of the expiry times of a slot's keys, in Unix milliseconds.
    pub(crate) fn expiry_sum(&self, slot: Slot) -> u128 {
        self.deadlines.slots.get(slot.index() >> self.shift).map_or(0, |index| index.expiry_sum)
    }

    pub(super) fn expiry_sum_mut(&mut self, slot: Slot) -> &mut u128 {
        &mut self.slot_index(slot).expiry_sum
    }

    fn set_slot_bound(&mut self, slot: Slot, bound: Deadline) {
        self.allocate_index();
        self.slot_mut(slot).earliest = bound;
        self.schedule_slot(slot);
    }

    fn replace_blocks(&mut self, slot: Slot, blocks: MinTree) {
        self.slot_index(slot).blocks = blocks;
    }

    fn slot_index(&mut self, slot: Slot) -> &mut SlotIndex {
        self.allocate_index();
        &mut self.deadlines.slots[slot.index() >> self.shift]
    }

    fn allocate_index(&mut self) {
        if self.deadlines.slots.is_empty() {
            self.deadlines = DeadlineIndex {
                slots: self.slots.iter().map(|_| SlotIndex::default()).collect(),
                served: MinTree::new(std::iter::repeat_n(Deadline::NEVER, self.slots.len())),
            };
        }
    }
}
