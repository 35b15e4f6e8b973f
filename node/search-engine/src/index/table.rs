//! A table whose entries are found by name or by a small id.
//!
//! A new entry takes the lowest free id, which keeps sets of ids dense and lets the table shrink from its end.

use super::Id;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use roaring::RoaringBitmap;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};

/// An entry of a [`Table`]. Its name must not change, and its default fills a free position.
pub(super) trait Named: Default {
    fn name(&self) -> &[u8];
}

#[derive(Debug, Default)]
pub(super) struct Table<T> {
    entries: Vec<T>,
    by_name: HashTable<Id>,
    hasher: RandomState,
    used: RoaringBitmap,
    /// The positions in `entries` that are not used.
    free: RoaringBitmap,
}

impl<T: Named> Table<T> {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) const fn ids(&self) -> &RoaringBitmap {
        &self.used
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<Id> {
        self.by_name.find(self.hasher.hash_one(name), |id| self[*id].name() == name).copied()
    }

    /// Adds an entry whose name is not in the table.
    pub(super) fn insert(&mut self, entry: T) -> Id {
        let id = self.free.min().unwrap_or(self.entries.len() as Id);
        if self.free.remove(id) {
            self[id] = entry;
        } else {
            if self.entries.len() == self.entries.capacity() {
                // Doubling would waste too much memory in a large table.
                self.entries.reserve_exact(self.entries.len() / 4 + 4);
            }
            self.entries.push(entry);
        }
        self.used.insert(id);
        let hash = |id: &Id| self.hasher.hash_one(self.entries[*id as usize].name());
        self.by_name.insert_unique(hash(&id), id, hash);
        id
    }

    pub(super) fn remove(&mut self, id: Id) -> T {
        let entry = std::mem::take(&mut self[id]);
        if let Ok(found) = self.by_name.find_entry(self.hasher.hash_one(entry.name()), |other| *other == id) {
            found.remove();
        }
        self.used.remove(id);
        self.free.insert(id);
        if id as usize + 1 == self.entries.len() {
            let end = self.used.max().map_or(0, |last| last + 1);
            self.free.remove_range(end..);
            self.entries.truncate(end as usize);
            if self.entries.len() <= self.entries.capacity() / 2 {
                self.entries.shrink_to_fit();
            }
        }
        if self.by_name.len() <= self.by_name.capacity() / 8 {
            self.by_name.shrink_to_fit(|id| self.hasher.hash_one(self.entries[*id as usize].name()));
        }
        entry
    }

    /// Returns the memory of the table, without the entries' own allocations.
    pub(super) fn memory_bytes(&self) -> usize {
        let bitmap_bytes = 2 * self.entries.len() / 8;
        self.entries.capacity() * size_of::<T>() + self.by_name.allocation_size() + bitmap_bytes
    }
}

impl<T> Index<Id> for Table<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.entries[id as usize]
    }
}

impl<T> IndexMut<Id> for Table<T> {
    fn index_mut(&mut self, id: Id) -> &mut T {
        &mut self.entries[id as usize]
    }
}
