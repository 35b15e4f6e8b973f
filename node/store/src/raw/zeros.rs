//! A long string of zeros, made without keeping a core from others: its pages may take a second to come.
//!
//! They come as small ones. While the kernel clears a huge page nobody else gets the core, and in a virtual machine that has
//! to ask its host for the memory that lasts 4 ms.

use super::{Entry, Shape};
use capstan_base::time::UnixMs;
use rustix::mm::{Advice, madvise};
use std::ops::Range;

/// What is cleared at a time.
static STEP: [u8; 4096] = [0; 4096];
/// Others may have the core after so many bytes.
const AT_A_STRETCH: usize = 128 * 1024;
/// A huge page.
const HUGE: usize = 2 << 20;

impl Entry {
    /// A new string of so many zeros.
    pub(crate) fn zeros(db: u8, key: &[u8], len: usize, expires: Option<UnixMs>) -> Self {
        let mut entry = Self::allocate(Shape::new(key.len(), len, 0, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        let first = entry.0.addr().get();
        let within = first.next_multiple_of(HUGE)..(first + len) / HUGE * HUGE;
        prefer_huge_pages(&within, false);
        // All of the value is written before anybody has the entry (second invariant).
        for at in (0..len).step_by(STEP.len()) {
            entry.write_value(at, &STEP[..STEP.len().min(len - at)]);
            if at > 0 && at.is_multiple_of(AT_A_STRETCH) {
                std::thread::yield_now();
            }
        }
        prefer_huge_pages(&within, true);
        entry
    }
}

/// Says which pages these addresses are to get when they are touched. The allocator has asked for huge ones.
fn prefer_huge_pages(addresses: &Range<usize>, huge: bool) {
    if cfg!(miri) || addresses.is_empty() {
        return;
    }
    let advice = if huge { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
    // SAFETY: neither advice changes a content, a mapping or a protection. A kernel without huge pages refuses both.
    let _ = unsafe { madvise(std::ptr::without_provenance_mut(addresses.start), addresses.len(), advice) };
}
