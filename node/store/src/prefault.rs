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

static SEEN: SeenRegions = SeenRegions::new();
/// Whether regions are faulted in ahead of use.
static IS_ON: AtomicBool = AtomicBool::new(false);
static THREAD: OnceLock<Option<SyncSender<usize>>> = OnceLock::new();

/// The regions in whose second half an entry has been allocated.
struct SeenRegions([AtomicU64; TRACKED_REGIONS / 64]);

impl SeenRegions {
    const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; TRACKED_REGIONS / 64])
    }

    #[inline]
    const fn word_and_bit(&self, region: usize) -> (&AtomicU64, u64) {
        (&self.0[region % TRACKED_REGIONS / 64], 1 << (region % 64))
    }

    #[inline]
    fn contains(&self, region: usize) -> bool {
        let (word, bit) = self.word_and_bit(region);
        word.load(Ordering::Relaxed) & bit != 0
    }

    /// Records an allocation at `address`. Returns the next region if this is the first allocation in the
    /// second half of its region.
    #[inline]
    fn record(&self, address: usize) -> Option<usize> {
        let region = address >> REGION_BITS;
        if address & HALF == 0 || self.contains(region) {
            return None;
        }
        let (word, bit) = self.word_and_bit(region);
        word.fetch_or(bit, Ordering::Relaxed);
        Some(region + 1)
    }

    fn clear(&self) {
        self.0.iter().for_each(|word| word.store(0, Ordering::Relaxed));
    }
}

/// Starts the thread that faults in memory ahead of use, once per process. If this is not called or the
/// thread cannot be spawned, memory is faulted in on first use.
pub fn start() {
    THREAD.get_or_init(|| {
        let (sender, regions) = sync_channel(WAITING_MAX);
        let thread = std::thread::Builder::new().name("ahead".into()).spawn(move || run(&regions));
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
    if let Some(next_region) = SEEN.record(address) {
        request(next_region);
    }
}

/// Turns prefaulting on for huge pages, and off for small ones. Forgets which regions have been used, because
/// their pages may have been returned to the system since.
pub(super) fn set_page_size(size: PageSize) {
    IS_ON.store(size == PageSize::Huge, Ordering::Relaxed);
    SEEN.clear();
}

#[cold]
fn request(region: usize) {
    if IS_ON.load(Ordering::Relaxed)
        && let Some(Some(thread)) = THREAD.get()
    {
        // If the queue is full, the thread is already behind, so drop the request.
        let _ = thread.try_send(region);
    }
}

fn run(regions: &Receiver<usize>) {
    // On Linux the nice value is per thread. Failing to lower the priority is harmless.
    let _ = rustix::process::setpriority_process(None, 19);
    while let Ok(region) = regions.recv() {
        if !SEEN.contains(region) {
            pages::populate(region << REGION_BITS, REGION_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_region_is_requested_once_from_the_second_half_of_a_region() {
        // Not `SEEN`: the allocations of other tests can set any of its bits.
        let seen = SeenRegions::new();
        let start = 7 * REGION_BYTES;
        assert_eq!(seen.record(start), None);
        assert_eq!(seen.record(start + HALF - 1), None);
        assert!(!seen.contains(7));

        assert_eq!(seen.record(start + HALF), Some(8));
        assert_eq!(seen.record(start + REGION_BYTES - 1), None);
        assert!(seen.contains(7) && !seen.contains(8));
        assert!(seen.contains(7 + TRACKED_REGIONS), "distant regions share a bit");

        seen.clear();
        assert_eq!(seen.record(start + HALF), Some(8));
    }
}
