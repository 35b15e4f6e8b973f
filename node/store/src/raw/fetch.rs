//! Memory that is on its way into the cache before it is read.

use super::Entry;

/// What a processor fetches at a time.
const LINE: usize = 64;
/// At most this many lines of a string behind its first: it is copied from front to back, which the processor foresees.
const TEXT_LINES_MAX: usize = 4;
/// And of a small collection, which is walked: more would push out what others fetched.
const PACKED_LINES_MAX: usize = 16;

/// Cache lines in a row. Only their addresses: what lay there may be gone when they are fetched.
#[derive(Debug, Clone, Copy)]
pub struct Lines {
    first: usize,
    count: usize,
}

impl Lines {
    /// The line in which something begins.
    #[inline]
    pub fn at<T>(thing: *const T) -> Self {
        Self { first: thing.addr(), count: 1 }
    }

    /// The lines of some bytes.
    #[inline]
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { first: bytes.as_ptr().addr(), count: bytes.len().div_ceil(LINE) }
    }

    /// Tells the processor that they will be read soon.
    #[inline]
    pub fn fetch(self) {
        (0..self.count)
            .for_each(|line| prefetch(std::ptr::without_provenance::<u8>(self.first + line * LINE)));
    }
}

impl Entry {
    /// Where it begins.
    #[inline]
    #[must_use]
    pub fn first_line(&self) -> Lines {
        Lines::at(self.0.as_ptr())
    }

    /// What a command goes on to: the rest of a value that lies in the entry, or a large collection. Reads the entry's head.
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

/// Tells the processor that memory near `at` will be read soon. Any address is fine.
#[inline]
pub fn prefetch<T>(at: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch never faults and has no effect that a program could observe; SSE is part of x86_64.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}
