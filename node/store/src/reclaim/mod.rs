//! Frees large values and returns free memory to the OS on one low-priority thread, which yields between
//! steps. This keeps that work off the worker threads.
//!
//! Handing over garbage costs one push to a queue. The thread may get too little CPU time, so writers help
//! it: while more than [`BACKLOG_THRESHOLD_BYTES`] are queued, a writer frees twice as many bytes of garbage
//! as it allocates. Data and garbage together then stop growing, and a deletion alone never waits.
//!
//! By default the allocator returns pages during some later allocation. A worker thread that grows a table
//! after a FLUSHALL of 5 million keys would then unmap hundreds of MiB first, and its clients would wait 100
//! ms or more. So only this thread returns pages. The resident size falls a minute after a flush, where Redis
//! with jemalloc takes ten seconds.

mod backlog;

use super::entries::Entries;
#[cfg(not(miri))]
use super::raw;
use super::raw::StoredEntry;
use backlog::Backlog;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Removed data that still has to be freed.
#[derive(Debug)]
pub enum Garbage {
    /// One large entry.
    Entry(StoredEntry),
    /// Many entries.
    Entries {
        entries: Vec<StoredEntry>,
        /// The total memory of the entries.
        bytes: usize,
    },
    /// The tables of a lane.
    Tables {
        tables: Vec<Entries>,
        /// The total memory of the tables and their entries.
        bytes: usize,
    },
    /// A part of the index of labels. Its memory is counted with the entries that had the labels.
    Labels(crate::labels::Tree),
}

impl Garbage {
    /// Entries of at least this size are freed in the background, because freeing one may return pages to the
    /// OS (tens of microseconds).
    pub(crate) const BACKGROUND_BYTES_MIN: usize = 256 * 1024;
}

enum Job {
    Free,
    Tick,
    ReleaseMemory,
}

/// For how many `Reclaimer::TICK` intervals free memory is kept after garbage was last freed. An emptied
/// table is often refilled, and getting the pages back from the OS would slow down those commands.
const KEPT_TICKS: u32 = 6;
/// Free memory is returned to the OS after at most this many `Reclaimer::TICK` intervals, even if garbage
/// keeps arriving.
const KEPT_TICKS_MAX: u32 = 30;

/// While more than this many bytes wait for the reclaim thread, commands that allocate memory free some of
/// them too.
const BACKLOG_THRESHOLD_BYTES: usize = 4 << 20;
/// While the reclaim thread is behind, a write frees this many bytes of garbage for each byte that it
/// allocates. More than one, so that the queue shrinks.
const FREED_PER_ALLOCATED: usize = 2;

/// A handle to the reclaim thread, which exits when the last handle is dropped.
#[derive(Debug)]
pub struct Reclaimer {
    queue: Sender<Job>,
    work: Arc<PendingWork>,
}

/// The reclaim thread's outstanding work.
#[derive(Debug, Default)]
struct PendingWork {
    backlog: Backlog,
    /// Garbage has been queued since the thread last checked.
    free: AtomicBool,
    /// Whether a `Job::Tick` is already in the thread's queue.
    tick: AtomicBool,
    /// A request to return free memory to the OS is queued.
    give_back: AtomicBool,
}

impl Reclaimer {
    /// The interval between calls of `tick`. Free memory is returned to the OS after several ticks.
    pub const TICK: Duration = Duration::from_secs(10);

    /// Starts the thread. If it cannot be spawned, callers free their garbage synchronously.
    #[must_use]
    pub fn start() -> Self {
        let (queue, jobs) = channel();
        let left = Arc::new(PendingWork::default());
        let its = left.clone();
        let thread = std::thread::Builder::new().name("reclaim".into()).spawn(move || run(&jobs, &its));
        if let Err(error) = thread {
            tracing::warn!(%error, "cannot start the thread that frees memory in the background");
        }
        Self { queue, work: left }
    }

    /// Frees `garbage`, normally in the background.
    pub fn free(&self, garbage: Garbage) {
        // If the reclaim thread is behind, drop a string right here. It is one allocation, so that is brief,
        // and it keeps writers of large strings from queuing garbage faster than it is freed.
        if matches!(&garbage, Garbage::Entry(entry) if entry.object().is_none())
            && self.pending() > BACKLOG_THRESHOLD_BYTES
        {
            return;
        }
        self.work.backlog.push(garbage);
        if !self.queue_once(&self.work.free, Job::Free) {
            self.work.backlog.free_queued();
        }
    }

    /// If the reclaim thread is behind, frees garbage on the calling thread, in proportion to the `bytes`
    /// that the caller has allocated.
    pub(crate) fn pay_for_allocation(&self, bytes: usize) {
        if self.pending() > BACKLOG_THRESHOLD_BYTES {
            self.work.backlog.free_bytes(bytes.saturating_mul(FREED_PER_ALLOCATED));
            // `free_bytes` takes garbage out of the queue and may put some back. The reclaim thread may have
            // found the queue empty meanwhile, so wake it again.
            self.queue_once(&self.work.free, Job::Free);
        }
    }

    /// Advances the timer by which the reclaim thread returns free memory to the OS. Must be called every
    /// [`Reclaimer::TICK`], because the allocator is configured not to return memory by itself.
    pub fn tick(&self) {
        self.queue_once(&self.work.tick, Job::Tick);
    }

    /// Asks the reclaim thread to return free memory to the OS, after freeing the garbage that is already
    /// queued. Requests that arrive before it starts on that are merged. A worker thread that needs memory
    /// meanwhile is blocked for a few milliseconds per 100 MiB.
    pub fn release_memory(&self) {
        self.queue_once(&self.work.give_back, Job::ReleaseMemory);
    }

    /// Queues `job` unless `queued` shows that it is already in the queue. Returns `false` if there is no
    /// thread.
    fn queue_once(&self, queued: &AtomicBool, job: Job) -> bool {
        let is_queued = queued.swap(true, Ordering::Relaxed) || self.queue.send(job).is_ok();
        if !is_queued {
            queued.store(false, Ordering::Relaxed);
        }
        is_queued
    }

    /// Returns the bytes of garbage that have not been freed yet.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.work.backlog.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn pending_objects(&self) -> u64 {
        self.work.backlog.objects.load(Ordering::Relaxed)
    }

    pub(crate) fn freed_objects(&self) -> u64 {
        self.work.backlog.freed_objects.load(Ordering::Relaxed)
    }

    pub(crate) fn reset_stats(&self) {
        self.work.backlog.freed_objects.store(0, Ordering::Relaxed);
    }
}

/// Counts the ticks for which free memory has been kept.
#[derive(Debug, Default)]
struct RetentionTimer {
    since_garbage: u32,
    since_release: u32,
}

impl RetentionTimer {
    const fn freed(&mut self) {
        self.since_garbage = 0;
    }

    /// Counts a tick, and returns whether free memory should be returned to the OS now.
    const fn tick(&mut self) -> bool {
        self.since_garbage += 1;
        self.since_release += 1;
        let now = self.since_garbage >= KEPT_TICKS || self.since_release >= KEPT_TICKS_MAX;
        if now {
            *self = Self { since_garbage: 0, since_release: 0 };
        }
        now
    }
}

fn run(jobs: &Receiver<Job>, left: &PendingWork) {
    // On Linux the nice value is per thread. If lowering the priority fails, the thread merely competes more
    // with others.
    let _ = rustix::process::setpriority_process(None, 10);
    #[cfg(not(miri))]
    raw::tune_for_latency();
    let mut kept = RetentionTimer::default();
    while let Ok(job) = jobs.recv() {
        match job {
            Job::Free => {
                left.free.store(false, Ordering::Relaxed);
                left.backlog.free_queued();
                kept.freed();
            }
            Job::Tick => {
                left.tick.store(false, Ordering::Relaxed);
                if kept.tick() {
                    release_memory();
                }
            }
            Job::ReleaseMemory => {
                left.give_back.store(false, Ordering::Relaxed);
                release_memory();
            }
        }
    }
}

fn release_memory() {
    #[cfg(not(miri))]
    raw::Heap::release_free_memory_blocking();
}

#[cfg(test)]
mod pressure_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_after_one_idle_minute_or_five_busy_ones() {
        let mut kept = RetentionTimer::default();
        assert_eq!((1..=12).filter(|_| kept.tick()).count(), 2, "twice in two quiet minutes");
        let gone_back = |tick: &u32| {
            if tick.is_multiple_of(3) {
                kept.freed();
            }
            kept.tick()
        };
        let ticks: Vec<u32> = (1..=60).filter(gone_back).collect();
        assert_eq!(ticks, [30, 60], "garbage all the time");
    }

    #[test]
    fn queued_garbage_is_freed_and_ticks_are_processed() {
        let reclaimer = Reclaimer::start();
        let entry = crate::Entry::new(0, b"key", &[1; 1000], None).into();
        reclaimer.free(Garbage::Entry(entry));
        (0..KEPT_TICKS_MAX).for_each(|_| reclaimer.tick());
        while reclaimer.pending() > 0 || reclaimer.work.tick.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
    }
}
