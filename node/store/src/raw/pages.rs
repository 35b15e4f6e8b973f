//! System calls about the kernel's pages. None of them changes the contents of any memory.

use rustix::mm::Advice;
use std::ffi::{c_int, c_ulong, c_void};
use std::ops::Range;
use std::ptr::without_provenance_mut;

/// The size of a huge page.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The smallest page size of any supported platform.
const SMALL_PAGE_BYTES_MIN: usize = 4096;

const PR_SET_THP_DISABLE: c_int = 41;
const PR_GET_THP_DISABLE: c_int = 42;
const MADV_COLLAPSE: c_int = 25;

// These calls of the C library have no usable counterpart in the parts of rustix that the project builds.
unsafe extern "C" {
    fn prctl(option: c_int, ...) -> c_int;
    safe fn getpagesize() -> c_int;
    fn madvise(address: *mut c_void, len: usize, advice: c_int) -> c_int;
    fn mincore(address: *mut c_void, len: usize, resident: *mut u8) -> c_int;
}

/// The kind of pages with which the kernel backs memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PageSize {
    #[default]
    Small,
    Huge,
}

/// Makes a program start with small pages; see [`huge_pages`](crate::huge_pages).
///
/// The standard library allocates before `main`, which would already take two huge pages. So this registers a
/// function that the loader calls first.
#[macro_export]
macro_rules! start_with_small_pages {
    () => {
        // SAFETY: the section holds pointers to C functions that are called once before `main`. This function
        // needs no argument, does not allocate and cannot panic.
        #[unsafe(link_section = ".init_array")]
        #[used]
        static SUSPEND_HUGE_PAGES: extern "C" fn() = $crate::huge_pages::suspend;
    };
}

/// Returns the size of a small page. rustix's function for this crashes under valgrind.
#[must_use]
pub fn small_page_bytes() -> usize {
    getpagesize() as usize
}

/// Returns whether this process may get huge pages, without any restriction from `prctl`.
pub(crate) fn are_huge_pages_allowed() -> bool {
    let unused: c_ulong = 0;
    // SAFETY: reads a flag of the process, and takes no pointer.
    !cfg!(miri) && unsafe { prctl(PR_GET_THP_DISABLE, unused, unused, unused, unused) } == 0
}

/// Sets the largest pages that this process and its future children get from now on. Resident pages stay as
/// they are.
pub(crate) fn limit_page_size(size: PageSize) {
    let (disable, unused): (c_ulong, c_ulong) = ((size == PageSize::Small).into(), 0);
    // SAFETY: sets a flag of the process, and takes no pointer.
    let _ = unsafe { prctl(PR_SET_THP_DISABLE, disable, unused, unused, unused) };
}

/// Advises the kernel which pages to use for `addresses`. The allocator's default is huge pages.
pub(crate) fn prefer(addresses: &Range<usize>, size: PageSize) {
    if cfg!(miri) || addresses.is_empty() {
        return;
    }
    let advice = match size {
        PageSize::Small => Advice::LinuxNoHugepage,
        PageSize::Huge => Advice::LinuxHugepage,
    };
    // SAFETY: neither advice changes the memory's contents, mapping or protection. A kernel without huge
    // pages rejects both.
    let _ = unsafe { rustix::mm::madvise(without_provenance_mut(addresses.start), addresses.len(), advice) };
}

/// Faults in the pages of an address range, if this process may write there.
pub(crate) fn populate(address: usize, len: usize) {
    if cfg!(miri) {
        return;
    }
    // SAFETY: the call faults pages in as a write would, but changes no content, mapping or protection. It is
    // therefore safe even if the range belongs to another allocation. If the range is not mapped or not
    // writable, the call fails and has no effect.
    let _ = unsafe { rustix::mm::madvise(without_provenance_mut(address), len, Advice::LinuxPopulateWrite) };
}

/// Replaces the small pages of the 2 MiB at `address` with a huge page. Does nothing before Linux 6.1.
pub(crate) fn collapse(address: usize) {
    // SAFETY: the kernel copies the contents, and makes other threads wait until the copy is mapped. If the
    // range is not mapped, the call fails harmlessly.
    let _ = unsafe { madvise(without_provenance_mut(address), HUGE_PAGE_BYTES, MADV_COLLAPSE) };
}

/// Returns how many bytes of the 2 MiB at `address` are resident, or 0 unless all of them are mapped.
pub(crate) fn resident_bytes(address: usize) -> usize {
    let mut pages = [0u8; HUGE_PAGE_BYTES / SMALL_PAGE_BYTES_MIN];
    // SAFETY: the kernel writes one byte for each page of the range, and `pages` has room for that many.
    if unsafe { mincore(without_provenance_mut(address), HUGE_PAGE_BYTES, pages.as_mut_ptr()) } != 0 {
        return 0;
    }
    pages.iter().filter(|page| *page & 1 != 0).count() * small_page_bytes()
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;

    #[test]
    fn populating_and_collapsing_make_pages_resident_and_keep_their_contents() {
        let mut memory = Vec::<u8>::with_capacity(32 * HUGE_PAGE_BYTES);
        let region = memory.as_ptr().addr().next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES;
        let offset = region - memory.as_ptr().addr();
        assert_eq!(resident_bytes(region), 0);
        memory.resize(offset + 2, 7);
        populate(region, HUGE_PAGE_BYTES);
        collapse(region);
        assert_eq!((resident_bytes(region), &memory[offset..offset + 2]), (HUGE_PAGE_BYTES, &[7, 7][..]));
    }

    #[test]
    fn an_unmapped_range_is_left_alone() {
        const UNMAPPED: usize = 0x7fff_0000_0000_0000;
        populate(UNMAPPED, HUGE_PAGE_BYTES);
        collapse(UNMAPPED);
        assert_eq!(resident_bytes(UNMAPPED), 0);
    }
}
