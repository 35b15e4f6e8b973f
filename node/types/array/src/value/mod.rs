//! A sparse array: strings at 64-bit indexes, and a cursor for insertions.
//!
//! Neighbouring elements are packed into [`Slice`]s, and a B-tree finds the slice of an index. Gaps cost
//! neither memory nor time.

mod change;
mod slice;
#[cfg(test)]
mod tests;

pub(crate) use change::Change;
pub(crate) use change::OPS;
pub(crate) use slice::SLICE_ELEMENTS_MAX;

use capstan_node_datatype::Done;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::numbers::double;
use slice::Slice;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

/// The highest index of an array. `INDEX_MAX + 1` is the maximum length, and the value of an insertion cursor
/// that has run out of indexes.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 1;
/// The B-tree's memory per slice. Its nodes are about half full after insertions in order.
const TREE_BYTES: usize = 2 * size_of::<(u64, Slice)>();
/// The estimated size in bytes of an effect, excluding the element that it carries.
const EFFECT_BYTES: usize = 32;

/// A sparse array. Its elements are packed into slices, which a B-tree maps by start index; each slice covers
/// the indexes up to the start of the next.
#[derive(Debug, Default)]
pub(crate) struct Array {
    /// The slice for the indexes below the first slice in `rest`, so that a small array needs no tree. It is
    /// the only slice that may be empty.
    first: Slice,
    rest: BTreeMap<u64, Slice>,
    count: usize,
    /// The bytes used by all slices.
    bytes: usize,
    cursor: u64,
}

impl Clone for Array {
    /// Recomputes `bytes`, because a clone has no spare capacity.
    fn clone(&self) -> Self {
        let mut copy = Self { first: self.first.clone(), rest: self.rest.clone(), ..*self };
        copy.bytes = copy.slices().map(Slice::memory).sum();
        copy
    }
}

impl Array {
    pub(crate) const fn new() -> Self {
        Self { first: Slice::new(), rest: BTreeMap::new(), count: 0, bytes: 0, cursor: 0 }
    }

    /// Returns the number of indexes that have a value.
    #[must_use]
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Returns the highest index that has a value, plus one.
    #[must_use]
    pub(crate) fn length(&self) -> u64 {
        let slice = self.rest.last_key_value().map_or(&self.first, |(_, slice)| slice);
        slice.last().map_or(0, |last| last + 1)
    }

    /// Returns the index of the next insertion.
    #[must_use]
    pub(crate) const fn cursor(&self) -> u64 {
        self.cursor
    }

    #[inline]
    #[must_use]
    pub(crate) fn get(&self, index: u64) -> Option<&[u8]> {
        self.slice_of(index).get(index)
    }

    /// Iterates over the elements with indexes in `from..=to`.
    pub(crate) fn range(&self, from: u64, to: u64) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
        let later = self.rest.range((Excluded(from), Included(to.max(from)))).map(|(_, slice)| slice);
        std::iter::once(self.slice_of(from)).chain(later).flat_map(move |slice| slice.range(from, to))
    }

    /// Iterates over all elements in index order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
        self.range(0, INDEX_MAX)
    }

    /// Returns the number of non-empty slices.
    #[must_use]
    pub(crate) fn slice_count(&self) -> usize {
        self.rest.len() + usize::from(self.first.len() > 0)
    }

    /// Returns, for each non-empty slice, its element count and whether its indexes are consecutive.
    pub(crate) fn slice_shapes(&self) -> impl Iterator<Item = (usize, bool)> {
        self.slices().filter(|slice| slice.len() > 0).map(|slice| (slice.len(), slice.is_dense()))
    }

    fn slices(&self) -> impl Iterator<Item = &Slice> {
        std::iter::once(&self.first).chain(self.rest.values())
    }

    #[inline]
    fn slice_of(&self, index: u64) -> &Slice {
        self.rest.range(..=index).next_back().map_or(&self.first, |(_, slice)| slice)
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.bytes + self.rest.len() * TREE_BYTES
    }

    /// Lets compaction move the slices from the index `from` on. Returns the index at which to continue.
    pub(crate) fn relocate_slices(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            self.first.relocate(relocator);
        }
        for (start, slice) in self.rest.range_mut(from..) {
            if *start > from && !relocator.has_budget() {
                return Some(*start);
            }
            slice.relocate(relocator);
        }
        None
    }

    /// Calls `each` with the effects that rebuild the elements in `from..=to`, stopping after about `bytes`
    /// bytes but not before the first element.
    ///
    /// Returns the index at which to continue. At the end of the range, emits the array's insertion cursor
    /// unless it is 0, and returns `None`.
    pub(crate) fn describe(
        &self,
        (from, to): (u64, u64),
        bytes: usize,
        mut each: impl FnMut(Change<'_>),
    ) -> Option<u64> {
        let mut left = bytes.max(1);
        for (index, value) in self.range(from, to) {
            if left == 0 {
                return Some(index);
            }
            left = left.saturating_sub(EFFECT_BYTES + value.len());
            each(Change::Set { index, value });
        }
        if self.cursor != 0 {
            each(Change::Seek(self.cursor));
        }
        None
    }

    pub(crate) fn apply(&mut self, change: Change<'_>) -> Done {
        match change {
            Change::Set { index, value } | Change::Insert { index, value } if index <= INDEX_MAX => {
                if matches!(change, Change::Insert { .. }) {
                    self.cursor = index + 1;
                }
                self.set(index, value)
            }
            Change::Delete { from, to } if from <= to => self.delete(from, to),
            Change::Set { .. } | Change::Insert { .. } | Change::Delete { .. } => Done::Nothing,
            Change::Seek(cursor) => {
                self.cursor = cursor;
                Done::Changed
            }
        }
    }

    /// Stores `value` at `index`, splitting full slices. The loop ends because each split leaves `index` in a
    /// smaller slice, and an empty slice accepts any value.
    fn set(&mut self, index: u64, value: &[u8]) -> Done {
        loop {
            let slice = self.rest.range_mut(..=index).next_back().map_or(&mut self.first, |(_, slice)| slice);
            let before = slice.memory();
            if let Some(done) = slice.set(index, value) {
                self.bytes = self.bytes + slice.memory() - before;
                self.count += usize::from(done == Done::Added);
                return done;
            }
            let (key, upper) = slice.split_for(index);
            self.bytes = self.bytes + slice.memory() + upper.memory() - before;
            self.rest.insert(key, upper);
        }
    }

    fn delete(&mut self, from: u64, to: u64) -> Done {
        let start = self.rest.range(..=from).next_back().map(|(key, _)| *key);
        let (before, mut emptied) = (self.count, Vec::new());
        let first = start.is_none().then_some((None, &mut self.first));
        let rest = self.rest.range_mut(start.unwrap_or(0)..=to).map(|(key, slice)| (Some(*key), slice));
        for (key, slice) in first.into_iter().chain(rest) {
            self.bytes -= slice.memory();
            self.count -= slice.delete(from, to);
            self.bytes += slice.memory();
            emptied.extend(key.filter(|_| slice.len() == 0));
        }
        for key in emptied {
            self.rest.remove(&key);
        }
        if self.count < before { Done::Removed } else { Done::Nothing }
    }
}

/// Formats the `bits` of a floating-point array element as Redis does. Redis stores a short decimal fraction
/// as a double whose two lowest bits are zero, so those bits are ignored.
#[must_use]
pub(crate) fn text_of_double(bits: u64) -> Vec<u8> {
    let mut text = double::grisu_text(f64::from_bits(bits & !3));
    if text.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-') {
        text.extend_from_slice(b".0");
    }
    text
}
