//! Faults in memory for new entries in the background, before a worker thread touches it.
//!
//! The first touch of a huge page clears 2 MiB in the page fault, while every client of that thread waits.
//! That takes about 100 us on bare metal, and 4 to 5 ms in a virtual machine that returns free memory to its
//! host.
//!
//! The allocator hands out addresses in ascending order, so once entries reach the second half of a 2 MiB
//! region, the next region will be needed soon. A low-priority thread then populates it with
//! `MADV_POPULATE_WRITE` (Linux 5.14 and later; elsewhere the worker thread takes the fault). The cost is one
//! region that may never be used, so this happens only while the heap gets [huge pages](super::huge_pages).
//!
//! The state is in statics because, like the heap, it belongs to the process.
//!
//! Large collections are not prefaulted. Doing without huge pages would make growth as smooth, but
//! unpipelined SET and GET would cost 9 to 12% more CPU time in TLB misses. Collapsing all small pages later
//! would cause the same stall at an unexpected time, and shorter time slices for workers made no measurable
//! difference. `capstan-bench tails` measures the stalls.
//!
//! Revisit this module and `reclaim` if an allocator reports its new pages, and returns memory in small
//! steps.

use super::raw::pages::{self, PageSize};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// The base-2 logarithm of the size of a region, the unit in which memory is faulted in ahead of use. A
/// region is one huge page.
const REGION_BITS: u32 = 21;
const REGION_BYTES: usize = 1 << REGION_BITS;
/// The address bit that is set in the second half of a region.
const HALF: usize = REGION_BYTES / 2;
/// The number of bits in `SEEN`, one per 2 MiB region, which covers 128 GiB. Regions that are further apart
/// may share a bit, and are then not faulted in ahead of use.
const TRACKED_REGIONS: usize = 1 << 16;
/// The maximum number of memory regions that wait for the background thread to fault them in. Any further
/// region is faulted in by the thread that first uses it.
const WAITING_MAX: usize = 64;

static SEEN: [AtomicU64; TRACKED_REGIONS / 64] = [const { AtomicU64::new(0) }; TRACKED_REGIONS / 64];
/// Whether regions are faulted in ahead of use.
static IS_ON: AtomicBool = AtomicBool::new(false);
static THREAD: OnceLock<Option<SyncSender<usize>>> = OnceLock::new();

/// Starts the thread that faults in memory ahead of use, once per process. If this is not called or the
/// thread cannot be spawned, memory is faulted in on first use.
pub fn start() {
    THREAD.get_or_init(|| {
        let (sender, parts) = sync_channel(WAITING_MAX);
        let thread = std::thread::Builder::new().name("ahead".into()).spawn(move || run(&parts));
        if let Err(error) = &thread {
            tracing::warn!(%error, "cannot start the thread that prepares memory in the background");
        }
        thread.is_ok().then_some(sender)
    });
}

/// Records that an entry was allocated at `address`. The first allocation in the second half of a 2 MiB
/// region makes the background thread fault in the next region.
#[inline]
pub(super) fn note(address: usize) {
    let part = address >> REGION_BITS;
    if address & HALF != 0 && !is_seen(part) {
        first_seen(part);
    }
}

/// Turns prefaulting on for huge pages, and off for small ones. Forgets which regions have been used, because
/// their pages may have been returned to the system since.
pub(super) fn set_page_size(size: PageSize) {
    IS_ON.store(size == PageSize::Huge, Ordering::Relaxed);
    SEEN.iter().for_each(|word| word.store(0, Ordering::Relaxed));
}

const fn bit(part: usize) -> (usize, u64) {
    (part % TRACKED_REGIONS / 64, 1 << (part % 64))
}

#[inline]
fn is_seen(part: usize) -> bool {
    let (word, bit) = bit(part);
    SEEN[word].load(Ordering::Relaxed) & bit != 0
}

#[cold]
fn first_seen(part: usize) {
    let (word, bit) = bit(part);
    SEEN[word].fetch_or(bit, Ordering::Relaxed);
    if IS_ON.load(Ordering::Relaxed)
        && let Some(Some(thread)) = THREAD.get()
    {
        // If the queue is full, the thread is already behind, so drop the request.
        let _ = thread.try_send(part + 1);
    }
}

fn run(parts: &Receiver<usize>) {
    // On Linux the nice value is per thread. Failing to lower the priority is harmless.
    let _ = rustix::process::setpriority_process(None, 19);
    while let Ok(part) = parts.recv() {
        if !is_seen(part) {
            pages::populate(part << REGION_BITS, REGION_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A region outside any process's address space.
    const NOWHERE: usize = 0x7fff_0000_0000_0000 >> REGION_BITS;

    #[test]
    fn a_region_is_seen_from_its_second_half_until_the_page_size_changes() {
        note(NOWHERE << REGION_BITS);
        note((NOWHERE << REGION_BITS) + HALF - 1);
        assert!(!is_seen(NOWHERE), "the next part is far");
        note((NOWHERE << REGION_BITS) + HALF);
        assert!(is_seen(NOWHERE) && !is_seen(NOWHERE + 1));
        note((NOWHERE << REGION_BITS) + REGION_BYTES - 1);
        assert!(!is_seen(NOWHERE + 1), "the last byte belongs to the same part");
        // Other tests allocate entries concurrently, but only this one calls `follow` or uses these regions.
        set_page_size(PageSize::Small);
        assert!(!is_seen(NOWHERE));
    }
}
