//! Creates a long string of zeros without monopolizing a CPU core. Faulting in its pages can take a second.
//!
//! The memory is faulted in as small pages. While the kernel clears a huge page, no other thread gets the
//! core, and in a virtual machine that must first obtain the memory from its host, this takes 4 ms.

use super::{Entry, Shape};
use capstan_base::time::UnixMs;
use rustix::mm::{Advice, madvise};
use std::ops::Range;

/// The block of zeros that is written in one step.
static ZERO_BLOCK: [u8; 4096] = [0; 4096];
/// The thread yields the core each time it has written this many bytes.
const YIELD_INTERVAL_BYTES: usize = 128 * 1024;
const HUGE_PAGE_BYTES: usize = 2 << 20;

impl Entry {
    /// Creates a string entry whose value is `len` zero bytes.
    pub(crate) fn zeros(db: u8, key: &[u8], len: usize, expires: Option<UnixMs>) -> Self {
        let mut entry = Self::allocate(Shape::new(key.len(), len, 0, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        let first = entry.0.addr().get();
        let within =
            first.next_multiple_of(HUGE_PAGE_BYTES)..(first + len) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        prefer_huge_pages(&within, false);
        // This loop initializes the whole value, which must happen before the entry is returned (the second
        // invariant of the `raw` module).
        for at in (0..len).step_by(ZERO_BLOCK.len()) {
            entry.write_value(at, &ZERO_BLOCK[..ZERO_BLOCK.len().min(len - at)]);
            if at > 0 && at.is_multiple_of(YIELD_INTERVAL_BYTES) {
                std::thread::yield_now();
            }
        }
        prefer_huge_pages(&within, true);
        entry
    }
}

/// Advises the kernel whether to back `addresses` with huge pages when they are first touched. The
/// allocator's default is huge pages.
fn prefer_huge_pages(addresses: &Range<usize>, huge: bool) {
    if cfg!(miri) || addresses.is_empty() {
        return;
    }
    let advice = if huge { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
    // SAFETY: neither advice changes the memory's contents, mapping or protection. A kernel without huge
    // pages rejects both.
    let _ = unsafe { madvise(std::ptr::without_provenance_mut(addresses.start), addresses.len(), advice) };
}
