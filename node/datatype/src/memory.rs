//! The size of an allocation, and the interface through which compaction moves a value's allocations.

/// Returns the allocation size for `size` bytes: steps of 16 up to 128, then four steps per doubling. These
/// are the size classes of mimalloc and jemalloc, so the rounding wastes no extra memory.
#[inline]
#[must_use]
pub const fn allocation_size(size: usize) -> usize {
    if size <= 128 {
        (size + 15) & !15
    } else {
        let step = 1 << ((size - 1).ilog2() - 2);
        (size + step - 1) & !(step - 1)
    }
}

/// Visits allocations for compaction, and moves those in sparsely used pages. A move changes an address and
/// nothing else, not even a capacity.
pub trait Relocator {
    /// Returns whether the current step may visit further allocations.
    fn has_budget(&self) -> bool;

    /// Visits the block of `bytes` at `address`. `relocate` allocates a new block, then frees the old one,
    /// and returns the new address.
    fn visit_block(&mut self, address: usize, bytes: usize, relocate: &mut dyn FnMut() -> usize);
}

impl dyn Relocator + '_ {
    /// Visits the allocation of a vector, which keeps its capacity.
    pub fn visit_vec<T>(&mut self, items: &mut Vec<T>) {
        let bytes = allocation_size(items.capacity() * size_of::<T>());
        if bytes > 0 {
            self.visit_block(items.as_ptr().addr(), bytes, &mut || {
                let mut moved = Vec::with_capacity(items.capacity());
                moved.append(items);
                *items = moved;
                items.as_ptr().addr()
            });
        }
    }
}
