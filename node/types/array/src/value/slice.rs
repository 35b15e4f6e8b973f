//! A slice of neighbouring array elements: their values back to back, plus four bytes each for index and
//! offset.

use capstan_node_datatype::Done;
use capstan_node_datatype::memory::Relocator;
use std::ops::Range;

/// The maximum number of elements in a slice.
pub(crate) const SLICE_ELEMENTS_MAX: usize = 512;
/// The maximum total bytes of a slice's values, unless it has only one value. This bounds how many bytes a
/// write has to shift.
const BYTES_MAX: usize = 8192;
const _: () = assert!(BYTES_MAX <= u16::MAX as usize);

#[derive(Debug, Clone, Copy)]
struct Cell {
    /// The low bits of the index.
    low: u16,
    /// The offset of the value, which ends where the next one starts.
    start: u16,
}

/// Elements whose indexes differ in the low 16 bits only, in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct Slice {
    /// The bits above the low 16 that all indexes in the slice share, as an index whose low 16 bits are zero.
    high: u64,
    cells: Vec<Cell>,
    values: Vec<u8>,
}

const fn high_of(index: u64) -> u64 {
    index & !(u16::MAX as u64)
}

/// Ensures capacity for `len` items, growing by an extra quarter but not beyond `most`.
fn reserve<T>(items: &mut Vec<T>, len: usize, most: usize) {
    if len > items.capacity() {
        items.reserve_exact((len + len / 4).next_multiple_of(4).min(most).max(len) - items.len());
    }
}

impl Slice {
    pub(super) const fn new() -> Self {
        Self { high: 0, cells: Vec::new(), values: Vec::new() }
    }

    pub(super) const fn len(&self) -> usize {
        self.cells.len()
    }

    pub(super) const fn memory(&self) -> usize {
        self.cells.capacity() * size_of::<Cell>() + self.values.capacity()
    }

    pub(super) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        relocator.visit_vec(&mut self.cells);
        relocator.visit_vec(&mut self.values);
    }

    /// Returns the highest index.
    pub(super) fn last(&self) -> Option<u64> {
        self.len().checked_sub(1).map(|at| self.index(at))
    }

    pub(super) fn is_dense(&self) -> bool {
        self.last().is_some_and(|last| last - self.index(0) + 1 == self.len() as u64)
    }

    fn index(&self, at: usize) -> u64 {
        self.high | u64::from(self.cells[at].low)
    }

    /// Returns the offset of the value at position `at`, or the end of the values if `at` is past the last.
    fn start(&self, at: usize) -> usize {
        self.cells.get(at).map_or(self.values.len(), |cell| cell.start.into())
    }

    fn value(&self, at: usize) -> &[u8] {
        &self.values[self.start(at)..self.start(at + 1)]
    }

    /// Returns the position of `index`, or `Err` with the position at which it would be inserted.
    #[inline]
    fn find(&self, index: u64) -> Result<usize, usize> {
        let (Some(first), Some(last)) = (self.cells.first(), self.last()) else { return Err(0) };
        if index > last {
            return Err(self.len());
        }
        if index < self.high {
            return Err(0);
        }
        let low = index as u16;
        let without_gaps = usize::from(low.wrapping_sub(first.low));
        match self.cells.get(without_gaps) {
            Some(cell) if cell.low == low => Ok(without_gaps),
            Some(_) | None => self.cells.binary_search_by_key(&low, |cell| cell.low),
        }
    }

    fn positions(&self, from: u64, to: u64) -> Range<usize> {
        self.find(from).unwrap_or_else(|at| at)..self.find(to).map_or_else(|at| at, |at| at + 1)
    }

    #[inline]
    pub(super) fn get(&self, index: u64) -> Option<&[u8]> {
        self.find(index).ok().map(|at| self.value(at))
    }

    pub(super) fn range(&self, from: u64, to: u64) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
        self.positions(from, to).map(|at| (self.index(at), self.value(at)))
    }

    /// Stores a value. Returns `None` if the slice cannot hold it.
    pub(super) fn set(&mut self, index: u64, value: &[u8]) -> Option<Done> {
        let (at, is_new) = self.find(index).map_or_else(|at| (at, true), |at| (at, false));
        let old = self.start(at)..self.start(at + usize::from(!is_new));
        let (len, bytes) = (self.len() + usize::from(is_new), self.values.len() - old.len() + value.len());
        if len > 1 && (high_of(index) != self.high || len > SLICE_ELEMENTS_MAX || bytes > BYTES_MAX) {
            return None;
        }
        self.high = high_of(index);
        if is_new {
            reserve(&mut self.cells, len, SLICE_ELEMENTS_MAX);
            self.cells.insert(at, Cell { low: index as u16, start: old.start as u16 });
        }
        self.replace(old, value, at + 1);
        Some(if is_new { Done::Added } else { Done::Changed })
    }

    /// Replaces the bytes in `old` with `new`, and adjusts the offsets of the cells from position `behind`
    /// on.
    fn replace(&mut self, old: Range<usize>, new: &[u8], behind: usize) {
        let (before, end) = (self.values.len(), old.start + new.len());
        if end != old.end {
            let after = before - old.len() + new.len();
            let shift = end.wrapping_sub(old.end) as u16;
            self.cells[behind..].iter_mut().for_each(|cell| cell.start = cell.start.wrapping_add(shift));
            reserve(&mut self.values, after, BYTES_MAX);
            if old.end == before {
                self.values.truncate(old.start);
                self.values.extend_from_slice(new);
                return self.shrink_if_oversized();
            }
            self.values.resize(before.max(after), 0);
            self.values.copy_within(old.end..before, end);
            self.values.truncate(after);
            self.shrink_if_oversized();
        }
        self.values[old.start..end].copy_from_slice(new);
    }

    fn shrink_if_oversized(&mut self) {
        if self.values.capacity() > 2 * self.values.len() + 16 {
            self.values.shrink_to_fit();
        }
    }

    /// Removes the elements in `from..=to`, and returns their number.
    pub(super) fn delete(&mut self, from: u64, to: u64) -> usize {
        let gone = self.positions(from, to);
        if gone.len() == self.len() {
            *self = Self::new();
        } else if !gone.is_empty() {
            let old = self.start(gone.start)..self.start(gone.end);
            self.cells.drain(gone.clone());
            self.replace(old, b"", gone.start);
            if self.cells.capacity() > 2 * self.len() + 4 {
                self.cells.shrink_to_fit();
            }
        }
        gone.len()
    }

    /// Splits a slice that has no room for `index`. Returns the first index that the new upper slice covers,
    /// and that slice.
    ///
    /// If `index` is beyond all elements, the upper slice is empty, so that insertions in ascending order
    /// leave the earlier slices full.
    pub(super) fn split_for(&mut self, index: u64) -> (u64, Self) {
        let (key, upper) = match self.last().filter(|last| *last < index) {
            Some(last) => (last + 1, Self::new()),
            None => {
                let at = if index < self.high { 0 } else { self.len() / 2 };
                let (key, start) = (self.index(at), self.start(at));
                let moved =
                    self.cells.drain(at..).map(|cell| Cell { start: cell.start - start as u16, ..cell });
                (key, Self { high: self.high, cells: moved.collect(), values: self.values.split_off(start) })
            }
        };
        self.cells.shrink_to_fit();
        self.values.shrink_to_fit();
        (key, upper)
    }
}
