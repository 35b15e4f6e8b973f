//! The k most frequent items of a top-k sketch, in a min-heap by count.
//!
//! Ties decide which item is expelled next, so entries move exactly as they do in Redis. Effects rely on
//! these moves, so they must never change.

use capstan_node_datatype::memory::{Relocator, allocation_size};

/// An item with its estimated count. A vacant entry is all zeros.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) fingerprint: u32,
    pub(super) count: u32,
    pub(super) item: Vec<u8>,
}

impl Entry {
    pub(super) fn is_vacant(&self) -> bool {
        self.fingerprint == 0 && self.count == 0 && self.item.is_empty()
    }

    fn holds(&self, fingerprint: u32, item: &[u8]) -> bool {
        self.fingerprint == fingerprint && self.item == item
    }
}

#[derive(Debug, Clone)]
pub(super) struct Heap {
    /// Exactly k entries, where k is positive.
    entries: Vec<Entry>,
    /// The bytes allocated for the items.
    item_bytes: usize,
}

impl Heap {
    pub(super) fn vacant(k: usize) -> Self {
        Self { entries: vec![Entry::default(); k], item_bytes: 0 }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn memory(&self) -> usize {
        allocation_size(self.entries.len() * size_of::<Entry>()) + self.item_bytes
    }

    /// Passes the items from index `from` on to `relocator`, and then the entries.
    pub(super) fn relocate(&mut self, from: usize, relocator: &mut dyn Relocator) -> Option<usize> {
        for (index, entry) in self.entries.iter_mut().enumerate().skip(from) {
            if index > from && !relocator.has_budget() {
                return Some(index);
            }
            relocator.visit_vec(&mut entry.item);
        }
        relocator.visit_vec(&mut self.entries);
        None
    }

    pub(super) fn find(&self, fingerprint: u32, item: &[u8]) -> Option<usize> {
        self.entries.iter().rposition(|entry| entry.holds(fingerprint, item))
    }

    /// Overwrites the entry at `index`, which must exist, and moves nothing.
    pub(super) fn set(&mut self, index: usize, fingerprint: u32, count: u32, item: &[u8]) {
        let entry = &mut self.entries[index];
        if !entry.holds(fingerprint, item) {
            self.item_bytes =
                self.item_bytes - allocation_size(entry.item.len()) + allocation_size(item.len());
            (entry.fingerprint, entry.item) = (fingerprint, item.to_vec());
        }
        entry.count = count;
    }

    /// Moves the entry at `index` down to its place. As in Redis, it swaps with an equal child only on the
    /// first step.
    pub(super) fn sift_down(&mut self, index: usize) {
        let (count, mut at) = (self.entries[index].count, index);
        while let Some(child) = self.lesser_child(at) {
            let child_count = self.entries[child].count;
            if child_count > count || child_count == count && at != index {
                break;
            }
            self.entries.swap(at, child);
            at = child;
        }
    }

    fn lesser_child(&self, parent: usize) -> Option<usize> {
        let left = 2 * parent + 1;
        let left_count = self.entries.get(left)?.count;
        Some(left + usize::from(self.entries.get(left + 1).is_some_and(|right| right.count < left_count)))
    }
}
