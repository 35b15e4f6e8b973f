//! The server's allocator: mimalloc behind `GlobalAlloc`, and control over when it returns free memory.
//!
//! Rust passes an alignment with every allocation, and mimalloc's aligned calls use the next larger size
//! class unless the size is a power of two. That would waste an eighth to a quarter of every small hash. All
//! of mimalloc's blocks are aligned to 16 bytes anyway (8 for sizes up to 8), so the aligned calls are used
//! only when more is needed.

use libmimalloc_sys as mi;
use std::alloc::{GlobalAlloc, Layout};

/// The server's allocator, which wraps mimalloc. A program installs it as the global allocator of
/// [`std::alloc`].
#[derive(Debug)]
pub struct Heap;

/// mimalloc's natural alignment for blocks of at least this many bytes.
const ALIGNED: usize = 16;

/// Returns whether an ordinary allocation of `size` bytes already satisfies `align`.
#[inline]
const fn is_aligned(size: usize, align: usize) -> bool {
    align <= ALIGNED / 2 || (align == ALIGNED && size >= ALIGNED)
}

// SAFETY: all memory comes from mimalloc, in blocks of at least the size and the alignment of the layout, and
// goes back to it; it never unwinds.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: any size and any power-of-two alignment are allowed; failure returns null.
        unsafe {
            if is_aligned(size, align) { mi::mi_malloc(size) } else { mi::mi_malloc_aligned(size, align) }
                .cast()
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as in `alloc`.
        unsafe {
            if is_aligned(size, align) { mi::mi_zalloc(size) } else { mi::mi_zalloc_aligned(size, align) }
                .cast()
        }
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, _: Layout) {
        // SAFETY: the caller guarantees that `at` came from this allocator and is not used again.
        unsafe { mi::mi_free(at.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `at` came from this allocator, and is not used again unless this
        // returns null.
        unsafe {
            if is_aligned(size, layout.align()) {
                mi::mi_realloc(at.cast(), size)
            } else {
                mi::mi_realloc_aligned(at.cast(), size, layout.align())
            }
            .cast()
        }
    }
}

/// The delay after which mimalloc returns free memory by itself. A day is effectively never, but cannot
/// overflow when added to a clock.
const A_DAY_MS: std::ffi::c_long = 24 * 60 * 60 * 1000;

/// The size from which mimalloc returns a freed range at once, on the freeing thread. No range is this large.
const A_TEBIBYTE_KIB: std::ffi::c_long = 1 << 30;

/// The smallest range that mimalloc returns. By default it returns only whole huge pages, which compaction rarely
/// empties.
const SMALL_PAGE_KIB: std::ffi::c_long = 64;

/// The most pages of one size class that mimalloc lets a thread take ownership of when it frees blocks in
/// them.
const OWN_PAGES_MAX: std::ffi::c_long = 4;

/// Configures mimalloc to return memory to the system only on request, and limits how many pages a thread
/// owns.
///
/// The limit matters because, when other threads free blocks in a page, the owning thread has to walk those
/// blocks during a later allocation. That takes 30 ms after a million keys have been removed. And until it
/// does, the page cannot be returned to the system, even if compaction has emptied it.
pub(crate) fn tune_for_latency() {
    for (option, value) in [
        (mi::mi_option_purge_delay, A_DAY_MS),
        (mi::mi_option_arena_purge_immediate_size, A_TEBIBYTE_KIB),
        (mi::mi_option_arena_purge_min_size, SMALL_PAGE_KIB),
        (mi::mi_option_page_max_reclaim, OWN_PAGES_MAX),
    ] {
        // SAFETY: sets an integer that mimalloc reads and writes atomically.
        unsafe { mi::mi_option_set(option, value) };
    }
}

impl Heap {
    /// Returns whether this is the program's global allocator.
    #[must_use]
    pub fn is_global_allocator() -> bool {
        // SAFETY: only looks the address up in mimalloc's map of pages, which is allowed for any address once
        // mimalloc is initialised. It initialises itself when the program is loaded.
        unsafe { mi::mi_any_heap_contains(std::ptr::from_ref(&*std::hint::black_box(Box::new(0u8))).cast()) }
    }

    /// Gives up the calling thread's pages that other threads have emptied, so that any thread can reuse or
    /// return them. Makes no system call.
    pub fn collect_own_pages() {
        // SAFETY: frees nothing that is in use, may be called from any thread at any time, and takes no
        // pointer.
        unsafe { mi::mi_collect(false) };
    }

    /// Returns all free memory to the system immediately, on this thread. Blocking.
    pub fn release_free_memory_blocking() {
        // SAFETY: as in `collect_own_pages`.
        unsafe { mi::mi_collect(true) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw::class;

    #[test]
    fn allocation_has_its_size_class_and_the_requested_alignment() {
        for size in (1..=2048).chain([5000, 70_000, 3_000_000]) {
            for align in [1, 8, 16, 64, 4096] {
                let layout = Layout::from_size_align(size, align).expect("a layout");
                // SAFETY: the block is used within its size, and freed with its current layout.
                unsafe {
                    let block = Heap.alloc(layout);
                    assert!(!block.is_null() && block.addr().is_multiple_of(align), "{size} at {align}");
                    let usable = mi::mi_usable_size(block.cast());
                    assert!(align > 8 || size > 2048 || usable <= class(size), "{size} takes {usable}");
                    block.write_bytes(7, size);
                    let grown = Heap.realloc(block, layout, size + 100);
                    assert!(grown.addr().is_multiple_of(align) && grown.add(size - 1).read() == 7);
                    Heap.dealloc(grown, Layout::from_size_align_unchecked(size + 100, align));
                    let zeroed = Heap.alloc_zeroed(layout);
                    assert!(zeroed.addr().is_multiple_of(align) && zeroed.add(size - 1).read() == 0);
                    Heap.dealloc(zeroed, layout);
                }
            }
        }
    }
}
