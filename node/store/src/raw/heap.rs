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

/// The most pages of one size class that mimalloc lets a thread take ownership of when it frees blocks in
/// them.
const OWN_PAGES_MAX: std::ffi::c_long = 4;

/// Options that the bindings do not export, identified by their position in mimalloc's list.
const PURGE_DELAY: mi::mi_option_t = mi::mi_option_use_numa_nodes - 1;
const PAGE_MAX_RECLAIM: mi::mi_option_t = mi::mi_option_use_numa_nodes + 25;

/// Configures mimalloc to return memory to the system only on request, and limits how many pages a thread
/// owns.
///
/// The limit matters because, when other threads free blocks in a page, the owning thread has to walk those
/// blocks during a later allocation. That takes 30 ms after a million keys have been removed. And until it
/// does, the page cannot be returned to the system, even if compaction has emptied it.
pub(crate) fn tune_for_latency() {
    for (option, value) in [(PURGE_DELAY, A_DAY_MS), (PAGE_MAX_RECLAIM, OWN_PAGES_MAX)] {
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
        unsafe { mi::mi_is_in_heap_region(std::ptr::from_ref(&*std::hint::black_box(Box::new(0u8))).cast()) }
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

    /// mimalloc reads its options from the environment only once, so this test runs in a child process.
    #[test]
    fn option_numbers_match_those_of_mimalloc() {
        const NAMED: [(&str, &str); 2] =
            [("MIMALLOC_PURGE_DELAY", "4321"), ("MIMALLOC_PAGE_MAX_RECLAIM", "77")];
        if std::env::var_os(NAMED[0].0).is_some() {
            // SAFETY: reads integers that mimalloc reads and writes atomically.
            let found = [PURGE_DELAY, PAGE_MAX_RECLAIM].map(|option| unsafe { mi::mi_option_get(option) });
            assert_eq!(found, [4321, 77]);
            return;
        }
        let test = "raw::heap::tests::option_numbers_match_those_of_mimalloc";
        let program = std::env::current_exe().expect("this program");
        let mut limited = std::process::Command::new("timeout");
        let asked = limited
            .env("PATH", "/usr/bin:/bin")
            .arg("120")
            .arg(program)
            .args(["--exact", test])
            .envs(NAMED)
            .output();
        let told = asked.expect("it can be started again");
        let text = String::from_utf8_lossy(&told.stdout).into_owned();
        assert!(told.status.success() && text.contains("1 passed"), "mimalloc's options have moved: {text}");
    }
}
