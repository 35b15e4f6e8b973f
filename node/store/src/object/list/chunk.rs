//! A chunk of a large list: a [`Run`] in a buffer of its own.

use super::run::{self, RUN_BYTES_MAX, Run, Shape};
use crate::compaction::Relocator;
use crate::object::buffer::Buffer;
use crate::object::member::Stored;
use std::ops::Range;

/// An element of more than this many bytes gets a bare chunk, whose buffer holds nothing else. Large values
/// often have a round size, and a length would push them into the next size class, which is up to a quarter
/// larger.
const BARE_ABOVE_BYTES: usize = RUN_BYTES_MAX / 2;

#[derive(Debug, Clone, Default)]
pub(super) struct Chunk {
    bytes: Buffer,
    shape: Shape,
}

impl Chunk {
    /// Creates a chunk with one element of any size.
    pub(super) fn single(element: &[u8]) -> Self {
        let with_length = (element.len() <= BARE_ABOVE_BYTES)
            .then(|| Self::of([Stored::of(element)].into_iter()))
            .flatten();
        with_length.unwrap_or_else(|| Self {
            bytes: Buffer::of(&[element]),
            shape: Shape { elements: 1, ..Shape::default() },
        })
    }

    /// Creates a chunk with `elements`, or returns `None` if they are too large for one.
    pub(super) fn of<'e>(elements: impl Iterator<Item = Stored<'e>>) -> Option<Self> {
        let mut bytes = Vec::new();
        run::write(elements, &mut bytes).map(|shape| Self { bytes: Buffer::of(&[&bytes]), shape })
    }

    #[inline]
    pub(super) fn elements(&self) -> Run<'_> {
        Run::new(&self.bytes, self.shape)
    }

    /// Returns the number of elements. Does not read the buffer.
    #[inline]
    pub(super) const fn len(&self) -> usize {
        self.shape.elements as usize
    }

    /// Returns about the bytes that the elements would take in a listpack of Redis, which stores each length
    /// twice.
    #[inline]
    pub(super) fn listpack_bytes(&self) -> usize {
        self.bytes.len() - usize::from(self.shape.gap) + usize::from(self.shape.length_bytes)
    }

    /// Returns the bytes allocated on the heap.
    #[inline]
    pub(super) const fn memory(&self) -> usize {
        self.bytes.memory()
    }

    /// Lets compaction count or move the allocation.
    pub(super) fn visit(&mut self, relocator: &mut Relocator) {
        self.bytes.visit(relocator);
    }

    /// Replaces the elements at `indexes` with `new`, or removes them. Returns `false`, and changes nothing,
    /// if `new` does not fit or the chunk is bare.
    #[inline]
    pub(super) fn replace(&mut self, indexes: Range<usize>, new: Option<&[u8]>) -> bool {
        let Some(replacement) = self.elements().replace(self.shape.gap, indexes, new) else { return false };
        self.shape = replacement.shape;
        replacement.apply(|range, content| self.bytes.splice(range, &[content]));
        true
    }

    /// Splits off and returns the elements from `index` on. Both parts must have an element.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let later = Self::of(self.elements().split_at(index).1).unwrap_or_default();
        self.replace(index..self.len(), None);
        later
    }
}

#[test]
fn power_of_two_element_has_no_chunk_overhead() {
    for size in [4 << 10, 16 << 10] {
        let chunk = Chunk::single(&vec![7; size]);
        assert_eq!((chunk.memory(), chunk.elements().get(0).map(Stored::size)), (size, Some(size)));
    }
}
