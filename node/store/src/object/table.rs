//! A hash table of elements that contain their keys. Used for large hashes and sets, and for the members of
//! large sorted sets.

use super::Places;
use crate::hash::Hasher;
use crate::raw::class;
use hashbrown::HashTable;

/// An element of a [`Table`].
pub trait Keyed {
    /// Returns the lookup key.
    fn key(&self) -> &[u8];

    /// Returns the bytes that the element owns on the heap, rounded up to the allocator's size class.
    fn heap(&self) -> usize;
}

/// An element that is just a byte string.
pub(crate) type Text = Box<[u8]>;

impl Keyed for Text {
    fn key(&self) -> &[u8] {
        self
    }

    fn heap(&self) -> usize {
        class(self.len())
    }
}

/// An unordered table of elements by key.
#[derive(Debug, Clone)]
pub struct Table<T> {
    entries: HashTable<T>,
    hasher: Hasher,
    heap: usize,
    /// The number of times that the table has been rehashed or replaced, which moves elements to other
    /// buckets.
    moves: u32,
    /// Set while a preallocated table waits for its elements. Prevents shrinking.
    is_preallocated: bool,
}

impl<T: Keyed> Table<T> {
    #[must_use]
    pub const fn new(hasher: Hasher) -> Self {
        Self { entries: HashTable::new(), hasher, heap: 0, moves: 0, is_preallocated: false }
    }

    /// Creates an empty table with capacity for `count` elements. Faults in its memory by writing a `blank`
    /// element to each page and removing it again.
    pub(super) fn expecting(count: usize, hasher: &Hasher, blank: impl Fn() -> T) -> Self {
        const PAGE: usize = 4096;
        let mut entries = HashTable::with_capacity(count);
        for bucket in (0..entries.num_buckets()).step_by(PAGE / size_of::<T>()) {
            entries.insert_unique(bucket as u64, blank(), |_| 0);
        }
        entries.clear();
        Self { entries, is_preallocated: true, ..Self::new(hasher.clone()) }
    }

    /// Takes all elements out, for a caller that frees them a few at a time.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        self.heap = 0;
        self.entries.drain()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the bytes used, including `self`.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.entries.allocation_size() + self.heap
    }

    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&T> {
        self.entries.find(self.hasher.hash(key), |there| there.key() == key)
    }

    /// Like `get`, but mutable. The element's key and heap size must not change.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut T> {
        self.entries.find_mut(self.hasher.hash(key), |there| there.key() == key)
    }

    /// Returns the hash of `key` in this table.
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    /// Returns the element with this `hash` for which `is` returns true.
    pub(super) fn find(&self, hash: u64, is: impl FnMut(&T) -> bool) -> Option<&T> {
        self.entries.find(hash, is)
    }

    /// Like `find`, but mutable. The element's key and heap size must not change.
    pub(super) fn find_mut(&mut self, hash: u64, is: impl FnMut(&T) -> bool) -> Option<&mut T> {
        self.entries.find_mut(hash, is)
    }

    /// Returns a counter that advances whenever the table is rehashed or replaced, which may move its
    /// elements to other buckets.
    pub(super) const fn moves(&self) -> u32 {
        self.moves
    }

    /// Sets the rehash counter to one more than `moves`, the counter of the table that this one replaces, so
    /// that a scan in progress notices the replacement.
    pub(super) const fn follow(&mut self, moves: u32) {
        self.moves = moves.wrapping_add(1);
    }

    /// Inserts `element`, and returns the element with the same key that it replaces, if any.
    pub fn put(&mut self, element: T) -> Option<T> {
        let hash = self.hasher.hash(element.key());
        self.heap += element.heap();
        if let Some(there) = self.entries.find_mut(hash, |there| there.key() == element.key()) {
            let old = std::mem::replace(there, element);
            self.heap -= old.heap();
            return Some(old);
        }
        let (capacity, hasher) = (self.entries.capacity(), &self.hasher);
        let full = capacity == self.entries.len();
        self.entries.insert_unique(hash, element, |there| hasher.hash(there.key()));
        if full && self.entries.capacity() > self.entries.len() {
            self.moves = self.moves.wrapping_add(1);
        }
        None
    }

    /// Removes and returns the element with `key`.
    pub fn take(&mut self, key: &[u8]) -> Option<T> {
        let found = self.entries.find_entry(self.hasher.hash(key), |there| there.key() == key).ok()?;
        let (element, _) = found.remove();
        self.heap -= element.heap();
        let (len, buckets) = (self.entries.len(), self.entries.num_buckets());
        self.is_preallocated &= len < buckets / 8;
        if buckets > 64 && len < buckets / 8 && !self.is_preallocated {
            let hasher = &self.hasher;
            self.entries.shrink_to(len * 2, |there| hasher.hash(there.key()));
            self.moves = self.moves.wrapping_add(1);
        }
        Some(element)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.entries.iter()
    }
}

impl<'a, T: Keyed> Places for &'a Table<T> {
    type Item = &'a T;

    fn count(self) -> usize {
        self.len()
    }

    fn places(self) -> usize {
        self.entries.num_buckets()
    }

    fn at_place(self, place: usize) -> Option<&'a T> {
        self.entries.get_bucket(place)
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().for_each(show);
    }

    /// Returns a number that changes when the table is rehashed, which tells a scan that its cursor is stale.
    /// It also differs between processes, because after a failover a client may continue its scan on the new
    /// primary, whose table has another order.
    fn layout_tag(self) -> Option<u16> {
        Some(self.hasher.tag(self.moves))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_counts_as_the_allocator_counts_it() {
        let mut table = Table::new(Hasher::seeded(7));
        let empty = table.memory();
        table.put(Text::from(&b"ten bytes!"[..]));
        let taken = table.memory() - empty - table.entries.allocation_size();
        assert_eq!(taken, 16);
        table.take(b"ten bytes!");
        assert_eq!(table.memory() - table.entries.allocation_size(), empty);
    }
}
