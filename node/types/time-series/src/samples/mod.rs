//! The samples of one series, in the order of their timestamps. No method's result depends on how they are
//! divided into blocks, except `memory`, `count_max`, `reaches_sealed` and `scan_in`.
//!
//! Most samples are in sealed blocks, which are compressed and must be encoded again for any change. The few
//! at either end are loose, that is, uncompressed. So appends, updates of the last sample, retention and a
//! descending backfill reach a block only once in [`LOOSE_MAX`] times. An open block of Gorilla codes would
//! be little smaller for decimals, and could be neither updated nor searched.

pub(crate) mod bits;
mod block;
mod column;
pub(crate) mod packed;
mod read;
mod sealed;
#[cfg(test)]
pub(crate) mod tests;
mod values;
mod varint;
mod write;

pub(crate) use read::Blocks;

use crate::rdb::chunks::Encoding;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use sealed::Sealed;
use std::ops::{Range, RangeInclusive};

/// The highest timestamp, in milliseconds.
pub(crate) const TIME_MAX: u64 = i64::MAX as u64;

/// Maximum number of loose samples at each end of a series.
const LOOSE_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Sample {
    pub(crate) time: u64,
    pub(crate) value: f64,
}

/// Consecutive samples in ascending order. Both slices have the same length, which is not zero in a run that
/// [`Samples::scan`] passes on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run<'a> {
    pub(crate) times: &'a [u64],
    pub(crate) values: &'a [f64],
}

impl Run<'_> {
    pub(crate) fn samples(self) -> impl DoubleEndedIterator<Item = Sample> + ExactSizeIterator {
        self.times.iter().zip(self.values).map(|(time, value)| Sample { time: *time, value: *value })
    }

    fn slice(self, indexes: Range<usize>) -> Self {
        Self { times: &self.times[indexes.clone()], values: &self.values[indexes] }
    }

    /// Returns the part at `times`. The range `times` must not be empty.
    fn within(self, times: &RangeInclusive<u64>) -> Self {
        let start = self.times.partition_point(|time| time < times.start());
        self.slice(start..self.times.partition_point(|time| time <= times.end()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Samples {
    /// Loose samples before all others. A series that is only appended to has none.
    oldest: Vec<Sample>,
    sealed: Sealed,
    /// Loose samples after all others. Only an empty series has none.
    newest: Vec<Sample>,
}

impl Samples {
    pub(crate) fn new(encoding: Encoding) -> Self {
        Self { sealed: Sealed::new(encoding), ..Self::default() }
    }

    /// Takes constant time, as do `first`, `last` and `memory`.
    pub(crate) fn len(&self) -> usize {
        self.oldest.len() + self.sealed.len() + self.newest.len()
    }

    pub(crate) fn first(&self) -> Option<Sample> {
        let sealed = self.sealed.blocks().front().map(|block| &block.first);
        self.oldest.first().or(sealed).or(self.newest.first()).copied()
    }

    pub(crate) fn last(&self) -> Option<Sample> {
        self.newest.last().copied()
    }

    /// Returns the bytes allocated.
    pub(crate) fn memory(&self) -> usize {
        let loose = |samples: &Vec<Sample>| allocation_size(samples.capacity() * size_of::<Sample>());
        loose(&self.oldest) + self.sealed.memory() + loose(&self.newest)
    }

    /// See [`capstan_node_datatype::DataType::relocate`].
    pub(crate) fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            relocator.visit_vec(&mut self.oldest);
            relocator.visit_vec(&mut self.newest);
        }
        self.sealed.relocate(from, relocator)
    }
}

/// Returns the indexes of the `samples` at `times`. The range `times` must not be empty.
fn indexes_at(samples: &[Sample], times: &RangeInclusive<u64>) -> Range<usize> {
    let start = samples.partition_point(|sample| sample.time < *times.start());
    start..samples.partition_point(|sample| sample.time <= *times.end())
}
