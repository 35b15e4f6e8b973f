//! Creates a long string of zeros without monopolizing a CPU core. Faulting in its pages can take a second.
//!
//! The memory is faulted in as small pages. While the kernel clears a huge page, no other thread gets the
//! core, and in a virtual machine that must first obtain the memory from its host, this takes 4 ms.

use super::pages::{self, HUGE_PAGE_BYTES, PageSize};
use super::{Entry, Shape};
use capstan_base::time::UnixMs;

/// The block of zeros that is written in one step.
static ZERO_BLOCK: [u8; 4096] = [0; 4096];
/// The thread yields the core each time it has written this many bytes.
const YIELD_INTERVAL_BYTES: usize = 128 * 1024;

impl Entry {
    /// Creates a string entry whose value is `len` zero bytes.
    pub(crate) fn zeros(db: u8, key: &[u8], len: usize, expires: Option<UnixMs>) -> Self {
        let mut entry = Self::allocate(Shape::new(key.len(), len, 0, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        let first = entry.0.addr().get();
        let within =
            first.next_multiple_of(HUGE_PAGE_BYTES)..(first + len) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        pages::prefer(&within, PageSize::Small);
        // This loop initializes the whole value, which must happen before the entry is returned (the second
        // invariant of the `raw` module).
        for at in (0..len).step_by(ZERO_BLOCK.len()) {
            entry.write_value(at, &ZERO_BLOCK[..ZERO_BLOCK.len().min(len - at)]);
            if at > 0 && at.is_multiple_of(YIELD_INTERVAL_BYTES) {
                std::thread::yield_now();
            }
        }
        pages::prefer(&within, PageSize::Huge);
        entry
    }
}
