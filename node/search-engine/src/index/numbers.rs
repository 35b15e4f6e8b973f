//! The index of a NUMERIC field: pairs of a number and a record, in ascending order.

use super::Id;
use super::sorted::SortedList;
use crate::query::NumberRange;
use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NumberEntry {
    /// An `f64` as bytes, so that the entry needs no padding.
    number: [u8; 8],
    pub(super) record: Id,
}

impl NumberEntry {
    pub(super) const fn number(&self) -> f64 {
        f64::from_le_bytes(self.number)
    }

    fn compare(&self, number: f64, record: Id) -> Ordering {
        self.number().total_cmp(&number).then(self.record.cmp(&record))
    }
}

#[derive(Debug, Default)]
pub(super) struct NumberIndex(SortedList<NumberEntry>);

impl NumberIndex {
    /// Moves `record` from the numbers in `old` to those in `new`.
    pub(super) fn update(&mut self, record: Id, [old, new]: [impl IntoIterator<Item = f64>; 2]) {
        old.into_iter().for_each(|number| self.remove(record, number));
        new.into_iter().for_each(|number| self.insert(record, number));
    }

    fn remove(&mut self, record: Id, number: f64) {
        self.0.remove(|entry| entry.compare(number, record));
    }

    fn insert(&mut self, record: Id, number: f64) {
        self.0.insert(NumberEntry { number: number.to_le_bytes(), record }, |entry| {
            entry.compare(number, record)
        });
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &NumberEntry> {
        self.0.iter()
    }

    pub(super) fn range(&self, range: NumberRange) -> Vec<&[NumberEntry]> {
        let from_min = (range.0, Bound::Unbounded);
        self.0.range(|entry| !from_min.contains(&entry.number()), |entry| range.contains(&entry.number()))
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}
