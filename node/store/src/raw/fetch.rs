//! Prefetches memory into the CPU cache before it is read.

use super::Entry;

/// The size of a cache line in bytes.
const LINE: usize = 64;
/// The most cache lines of a string entry to prefetch after its first. A string is copied sequentially, so
/// the hardware prefetcher does the rest.
const TEXT_LINES_MAX: usize = 4;
/// The most cache lines to prefetch for a small collection, which commands scan from its start. More would
/// evict other prefetched data.
const PACKED_LINES_MAX: usize = 16;

/// A range of consecutive cache lines to prefetch, identified only by address. The memory may have been freed
/// by the time they are prefetched.
#[derive(Debug, Clone, Copy)]
pub struct Lines {
    first: usize,
    count: usize,
}

impl Lines {
    /// Returns the line that contains the start of `thing`.
    #[inline]
    pub fn at<T>(thing: *const T) -> Self {
        Self { first: thing.addr(), count: 1 }
    }

    /// Returns the lines of `items`.
    #[inline]
    pub(crate) fn of<T>(items: &[T]) -> Self {
        Self { first: items.as_ptr().addr(), count: size_of_val(items).div_ceil(LINE) }
    }

    /// Prefetches the lines.
    #[inline]
    pub fn fetch(self) {
        (0..self.count)
            .for_each(|line| prefetch(std::ptr::without_provenance::<u8>(self.first + line * LINE)));
    }
}

impl Entry {
    /// Returns the entry's first cache line.
    #[inline]
    #[must_use]
    pub fn first_line(&self) -> Lines {
        Lines::at(self.0.as_ptr())
    }

    /// Returns the lines that a command reads next: the rest of an inline value, or the start of a large
    /// collection. Reads the entry's header.
    #[inline]
    #[must_use]
    pub fn further_lines(&self) -> Lines {
        if let Some(object) = self.pointer() {
            return Lines::at(object);
        }
        let at = self.0.as_ptr().addr();
        let most = if self.text().is_some() { TEXT_LINES_MAX } else { PACKED_LINES_MAX };
        Lines { first: at + LINE, count: ((at % LINE + self.shape().size() - 1) / LINE).min(most) }
    }
}

/// Prefetches the cache line that contains `at`. Any address is allowed.
#[inline]
pub fn prefetch<T>(at: *const T) {
    const FIRST_LEVEL_CACHE: i32 = 0;
    branches::prefetch_read_data::<T, FIRST_LEVEL_CACHE>(at);
}
