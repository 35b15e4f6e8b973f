//! A byte buffer whose capacity follows its contents in the allocator's size classes.

use crate::compaction::Relocator;
use crate::raw::class;
use std::ops::{Deref, DerefMut, Range};

/// A byte buffer whose spare capacity is at most half its length, or the rest of its size class. An empty
/// buffer allocates nothing.
#[derive(Debug, Default)]
pub(super) struct Buffer(Vec<u8>);

impl Buffer {
    /// Creates a buffer with the concatenation of `parts`.
    pub(super) fn of(parts: &[&[u8]]) -> Self {
        Self::with_capacity(parts, class(parts.iter().map(|part| part.len()).sum()))
    }

    fn with_capacity(parts: &[&[u8]], capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        Self(bytes)
    }

    /// Returns the bytes allocated on the heap.
    #[inline]
    pub(super) const fn memory(&self) -> usize {
        self.0.capacity()
    }

    /// Lets compaction count or move the allocation.
    pub(super) fn visit(&mut self, relocator: &mut Relocator) {
        relocator.visit_vec(&mut self.0);
    }

    /// Replaces the bytes in `range` with the concatenation of `parts`.
    #[inline]
    pub(super) fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) {
        let (mut at, len) = (range.start, parts.iter().map(|part| part.len()).sum());
        if range.len() != len {
            self.resize_range(range, len);
        }
        for part in parts {
            self.0[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
    }

    /// Makes `range` `len` bytes long, with any content.
    fn resize_range(&mut self, range: Range<usize>, len: usize) {
        let old_size = self.0.len();
        let size = old_size - range.len() + len;
        if size > self.0.capacity() {
            self.reallocate(size);
        }
        self.0.resize(size.max(old_size), 0);
        self.0.copy_within(range.end..old_size, range.start + len);
        self.0.truncate(size);
        // The margin keeps the buffer from being reallocated at every change near the end of a size class.
        if self.0.capacity() > size + size / 2 && self.0.capacity() > class(size) {
            self.reallocate(size);
        }
    }

    /// Moves the bytes to a new block for `size` bytes. `Vec::shrink_to` would not do, because the allocator
    /// keeps a block that stays half full.
    fn reallocate(&mut self, size: usize) {
        *self = Self::with_capacity(&[&self.0], class(size));
    }
}

impl Clone for Buffer {
    /// Keeps the capacity, so that the copy of a collection uses the memory that it has counted.
    fn clone(&self) -> Self {
        Self::with_capacity(&[&self.0], self.0.capacity())
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}
