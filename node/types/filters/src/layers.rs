//! The storage of both kinds of filter: a stack of byte arrays, which Redis calls sub-filters.
//!
//! A *position* counts bytes through all layers, oldest first. SCANDUMP, LOADCHUNK and copies in parts use
//! positions.

use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use capstan_node_datatype::rdb::{self, Foreign, FormatError};
use std::ops::Range;

/// Maximum size of a layer, which is one string in the RDB format.
const LAYER_BYTES_MAX: u64 = rdb::LENGTH_MAX as u64;
/// Maximum size of all layers of a filter. Without it, a short header could announce terabytes.
const FILTER_BYTES_MAX: u64 = 8 << 30;
/// Maximum number of layers. A Bloom filter halves its error rate with each layer, so the rate reaches zero
/// before this limit.
pub(crate) const LAYERS_MAX: usize = 1100;
/// A copy in parts omits blocks of this size that hold only zeros.
const BLOCK_BYTES: usize = 256;

/// A filter would exceed the size of a layer, the size of all layers, or the number of layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooLarge;

impl From<TooLarge> for FormatError {
    fn from(_: TooLarge) -> Self {
        Self::Foreign(Foreign::Unsupported(
            "a filter with more than 8 GiB, more than 1100 sub-filters, or a sub-filter of 2 GiB or more",
        ))
    }
}

/// Why a header of SCANDUMP describes no filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Malformed,
    TooLarge,
}

impl From<TooLarge> for BadHeader {
    fn from(_: TooLarge) -> Self {
        Self::TooLarge
    }
}

impl From<FormatError> for BadHeader {
    fn from(_: FormatError) -> Self {
        Self::Malformed
    }
}

/// The size of a filter that is within the limits.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    layers: usize,
    bytes: u64,
}

impl Size {
    /// Returns the size with one more layer of `bytes`.
    pub(crate) const fn with_layer(self, bytes: u64) -> Result<Self, TooLarge> {
        if self.layers >= LAYERS_MAX || bytes > LAYER_BYTES_MAX || self.bytes + bytes > FILTER_BYTES_MAX {
            return Err(TooLarge);
        }
        Ok(Self { layers: self.layers + 1, bytes: self.bytes + bytes })
    }

    pub(crate) const fn bytes(self) -> usize {
        self.bytes as usize
    }
}

/// A byte array, and what the kind of filter records about it.
#[derive(Debug, Clone)]
pub(crate) struct Layer<Info> {
    pub(crate) info: Info,
    pub(crate) bytes: Vec<u8>,
}

/// The layers of a filter, oldest first. A layer's length never changes, and is not zero.
#[derive(Debug, Clone)]
pub(crate) struct Layers<Info> {
    layers: Vec<Layer<Info>>,
    /// The sum of the layers' lengths.
    bytes: u64,
    /// The sum of the layers' allocation sizes.
    allocated_bytes: usize,
}

impl<Info> Layers<Info> {
    pub(crate) const fn new() -> Self {
        Self { layers: Vec::new(), bytes: 0, allocated_bytes: 0 }
    }

    pub(crate) fn all(&self) -> &[Layer<Info>] {
        &self.layers
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<(&mut Info, &mut [u8])> {
        self.layers.get_mut(index).map(|layer| (&mut layer.info, &mut layer.bytes[..]))
    }

    pub(crate) const fn count(&self) -> usize {
        self.layers.len()
    }

    pub(crate) const fn size(&self) -> Size {
        Size { layers: self.layers.len(), bytes: self.bytes }
    }

    pub(crate) const fn memory(&self) -> usize {
        self.allocated_bytes + allocation_size(self.layers.len() * size_of::<Layer<Info>>())
    }

    /// Adds a layer of `len` zeros.
    pub(crate) fn push_zeros(&mut self, info: Info, len: u64) -> Result<(), TooLarge> {
        self.size().with_layer(len)?;
        self.push(info, vec![0; len as usize])
    }

    pub(crate) fn push(&mut self, info: Info, mut bytes: Vec<u8>) -> Result<(), TooLarge> {
        self.bytes = self.size().with_layer(bytes.len() as u64)?.bytes;
        self.allocated_bytes += allocation_size(bytes.len());
        bytes.shrink_to_fit();
        self.layers.reserve_exact(1);
        self.layers.push(Layer { info, bytes });
        Ok(())
    }

    /// Removes the newest layer.
    pub(crate) fn pop(&mut self) {
        if let Some(layer) = self.layers.pop() {
            self.bytes -= layer.bytes.len() as u64;
            self.allocated_bytes -= allocation_size(layer.bytes.len());
            self.layers.shrink_to_fit();
        }
    }

    /// Returns the index of the layer that contains `position`, and the offset in that layer.
    fn locate(&self, mut position: u64) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            match position.checked_sub(layer.bytes.len() as u64) {
                Some(beyond) => position = beyond,
                None => return Some((index, position as usize)),
            }
        }
        None
    }

    /// Returns the bytes from `position` to the end of its layer, but at most `len_max`.
    pub(crate) fn read(&self, position: u64, len_max: usize) -> Option<&[u8]> {
        let (index, offset) = self.locate(position)?;
        let rest = &self.layers[index].bytes[offset..];
        Some(&rest[..rest.len().min(len_max)])
    }

    /// Overwrites the bytes at `position`. Returns `false` and writes nothing unless they lie in one layer.
    pub(crate) fn write(&mut self, position: u64, bytes: &[u8]) -> bool {
        let Some((index, offset)) = self.locate(position) else { return false };
        let target = self.layers[index].bytes[offset..].get_mut(..bytes.len());
        target.map(|target| target.copy_from_slice(bytes)).is_some()
    }

    /// Calls `each` with the position and the bytes of each run of blocks that are not all zero. Reads up to
    /// `budget` bytes of `positions`, and returns the position at which to continue.
    ///
    /// Zeros can be omitted even from a half-copied filter: it starts as zeros and receives every change, so
    /// it has no bit set that the original lacks.
    pub(crate) fn describe(
        &self,
        positions: Range<u64>,
        budget: usize,
        mut each: impl FnMut(u64, &[u8]),
    ) -> Option<u64> {
        let (mut position, end) = (positions.start, positions.end.min(self.bytes));
        let stop = end.min(position.saturating_add(budget.max(1) as u64));
        while position < stop {
            let bytes = self.read(position, (stop - position) as usize)?;
            let is_zero = |block: &[u8]| block.iter().fold(0, |all, byte| all | byte) == 0;
            let starts_with_zeros = is_zero(&bytes[..bytes.len().min(BLOCK_BYTES)]);
            let blocks = bytes.chunks(BLOCK_BYTES).take_while(|block| is_zero(block) == starts_with_zeros);
            let len: usize = blocks.map(<[u8]>::len).sum();
            if !starts_with_zeros {
                each(position, &bytes[..len]);
            }
            position += len as u64;
        }
        (position < end).then_some(position)
    }

    /// Visits the allocations for compaction, from the layer with the index `from` on.
    pub(crate) fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            relocator.visit_vec(&mut self.layers);
        }
        for (index, layer) in self.layers.iter_mut().enumerate().skip(from as usize) {
            if index as u64 > from && !relocator.has_budget() {
                return Some(index as u64);
            }
            relocator.visit_vec(&mut layer.bytes);
        }
        None
    }

    /// Returns the checksum of a filter with these layers and `header`.
    pub(crate) fn checksum(&self, header: &[u8]) -> u64 {
        in_order(std::iter::once(header).chain(self.layers.iter().map(|layer| &layer.bytes[..])))
    }
}

#[cfg(test)]
mod tests {
    use super::{LAYER_BYTES_MAX, LAYERS_MAX, Layers, Size};

    #[test]
    fn a_size_stays_within_each_limit() {
        let stack = |count, bytes| (0..count).try_fold(Size::default(), |size, _| size.with_layer(bytes));
        assert!(stack(4, LAYER_BYTES_MAX).is_ok() && stack(5, LAYER_BYTES_MAX).is_err());
        assert!(stack(1, LAYER_BYTES_MAX + 1).is_err() && stack(1, u64::MAX).is_err());
        assert!(stack(LAYERS_MAX, 8).is_ok() && stack(LAYERS_MAX + 1, 8).is_err());
    }

    #[test]
    fn a_description_omits_zeros_and_splits_at_layers() {
        let mut layers = Layers::new();
        assert_eq!([layers.push_zeros((), 1000), layers.push_zeros((), 1000)], [Ok(()); 2]);
        assert!(layers.write(999, b"a") && layers.write(1000, b"b") && layers.write(1300, b"c"));
        assert!(!layers.write(999, b"xx") && !layers.write(2000, b"x"));
        let mut runs = Vec::new();
        let next = layers.describe(0..u64::MAX, 1900, |position, bytes| runs.push((position, bytes.len())));
        assert_eq!((runs, next), (vec![(768, 232), (1000, 512)], Some(1900)));
    }
}
