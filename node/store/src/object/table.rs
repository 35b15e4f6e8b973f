//! A hash table of elements that know their keys: the large form of hashes and sets, and the members of sorted sets.

use super::Places;
use crate::hash::Hasher;
use crate::raw::class;
use hashbrown::HashTable;

/// An element of a [`Table`].
pub trait Keyed {
    /// What it is found by.
    fn key(&self) -> &[u8];

    /// What it owns beside its own bytes in the table, as the allocator counts.
    fn heap(&self) -> usize;
}

/// A text as an element of its own.
pub(crate) type Text = Box<[u8]>;

impl Keyed for Text {
    fn key(&self) -> &[u8] {
        self
    }

    fn heap(&self) -> usize {
        class(self.len())
    }
}

/// Elements by their keys, in no order.
#[derive(Debug, Clone)]
pub struct Table<T> {
    entries: HashTable<T>,
    hasher: Hasher,
    heap: usize,
    /// How often elements have changed their buckets.
    moves: u32,
    /// It was made for elements that are still to come, and does not shrink before they have.
    expects: bool,
}

impl<T: Keyed> Table<T> {
    /// An empty one.
    #[must_use]
    pub const fn new(hasher: Hasher) -> Self {
        Self { entries: HashTable::new(), hasher, heap: 0, moves: 0, expects: false }
    }

    /// An empty one with room for so many. It has its pages already: a blank element has been in each.
    pub(super) fn expecting(count: usize, hasher: &Hasher, blank: impl Fn() -> T) -> Self {
        const PAGE: usize = 4096;
        let mut entries = HashTable::with_capacity(count);
        for bucket in (0..entries.num_buckets()).step_by(PAGE / size_of::<T>()) {
            entries.insert_unique(bucket as u64, blank(), |_| 0);
        }
        entries.clear();
        Self { entries, expects: true, ..Self::new(hasher.clone()) }
    }

    /// Takes all elements out, for whoever frees them a few at a time.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        self.heap = 0;
        self.entries.drain()
    }

    /// How many elements there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// What it occupies, itself included.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.entries.allocation_size() + self.heap
    }

    /// The element with a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&T> {
        self.entries.find(self.hasher.hash(key), |there| there.key() == key)
    }

    /// The same, to be changed: neither its key nor what it owns.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut T> {
        self.entries.find_mut(self.hasher.hash(key), |there| there.key() == key)
    }

    /// The hash of a key in this table.
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    /// The element with this hash that `is` accepts.
    pub(super) fn find(&self, hash: u64, is: impl FnMut(&T) -> bool) -> Option<&T> {
        self.entries.find(hash, is)
    }

    /// The same, to be changed: neither its key nor what it owns.
    pub(super) fn find_mut(&mut self, hash: u64, is: impl FnMut(&T) -> bool) -> Option<&mut T> {
        self.entries.find_mut(hash, is)
    }

    /// How often elements have changed their places.
    pub(super) const fn moves(&self) -> u32 {
        self.moves
    }

    /// This takes the place of a table that had moved so often.
    pub(super) const fn follow(&mut self, moves: u32) {
        self.moves = moves.wrapping_add(1);
    }

    /// Puts an element in the place of the one with the same key, which is returned.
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

    /// Takes the element with a key out.
    pub fn take(&mut self, key: &[u8]) -> Option<T> {
        let found = self.entries.find_entry(self.hasher.hash(key), |there| there.key() == key).ok()?;
        let (element, _) = found.remove();
        self.heap -= element.heap();
        let (len, buckets) = (self.entries.len(), self.entries.num_buckets());
        self.expects &= len < buckets / 8;
        if buckets > 64 && len < buckets / 8 && !self.expects {
            let hasher = &self.hasher;
            self.entries.shrink_to(len * 2, |there| hasher.hash(there.key()));
            self.moves = self.moves.wrapping_add(1);
        }
        Some(element)
    }

    /// The elements.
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

    /// Differs from process to process, too: a cursor may be continued at the next primary.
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
