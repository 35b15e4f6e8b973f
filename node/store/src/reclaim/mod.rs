//! Frees large values and returns free memory to the OS on one low-priority thread, which yields between
//! steps. This keeps that work off the I/O workers.
//!
//! Handing over garbage costs one push to a queue. The thread may get too little CPU time, so writers help
//! it: while more than [`BACKLOG_THRESHOLD_BYTES`] are queued, a writer frees twice as many bytes of garbage
//! as it allocates. Data and garbage together then stop growing, and a deletion alone never waits.
//!
//! By default the allocator returns pages during some later allocation. A worker that grows a table after a
//! FLUSHALL of 5 million keys would then unmap hundreds of MiB first, and its clients would wait 100 ms or
//! more.

mod backlog;

use super::entries::Entries;
use super::prefault;
#[cfg(not(miri))]
use super::raw;
use super::raw::Entry;
use backlog::Backlog;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Removed data that still has to be freed.
#[derive(Debug)]
pub enum Garbage {
    /// One large entry.
    Entry(Entry),
    /// Many entries.
    Entries {
        entries: Vec<Entry>,
        /// The total memory of the entries.
        bytes: usize,
    },
    /// The tables of a lane.
    Tables {
        tables: Vec<Entries>,
        /// The total memory of the tables and their entries.
        bytes: usize,
    },
}

impl Garbage {
    /// Entries of at least this size are freed in the background, because freeing one may return pages to the
    /// OS (tens of microseconds).
    pub(crate) const WORTH_BYTES: usize = 256 * 1024;
}

enum Job {
    Free,
    Tick,
    GiveBack,
}

/// The number of ticks for which free memory is kept after the last garbage. An emptied table is often
/// refilled, and getting the pages back from the OS would slow down those commands.
const KEPT_TICKS: u32 = 6;
/// The maximum number of ticks for which free memory is kept, even if garbage keeps arriving.
const KEPT_TICKS_MAX: u32 = 30;

/// With more than this many bytes still to free, writers help the thread.
const BEHIND_BYTES: usize = 4 << 20;
/// Bytes of garbage that a helping writer frees for each byte that it allocates. More than one, so that the backlog shrinks.
const FREED_PER_ALLOCATED: usize = 2;

/// A handle to the reclaim thread, which exits when the last handle is dropped.
#[derive(Debug)]
pub struct Reclaimer {
    queue: Sender<Job>,
    left: Arc<Left>,
}

/// The reclaim thread's outstanding work.
#[derive(Debug, Default)]
struct Left {
    backlog: Backlog,
    /// Garbage has been queued since the thread last checked.
    free: AtomicBool,
    /// A tick is queued.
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
        let left = Arc::new(Left::default());
        let its = left.clone();
        let thread = std::thread::Builder::new().name("reclaim".into()).spawn(move || run(&jobs, &its));
        if let Err(error) = thread {
            tracing::warn!(%error, "no thread for freeing memory in the background");
        }
        Self { queue, left }
    }

    /// Frees `garbage`, normally in the background.
    pub fn free(&self, garbage: Garbage) {
        // A string is one block, so freeing it here is brief, and writers of large values cannot outrun the thread.
        if matches!(&garbage, Garbage::Entry(entry) if entry.object().is_none())
            && self.pending() > BEHIND_BYTES
        {
            return;
        }
        self.left.backlog.push(garbage);
        if !self.once(&self.left.free, Job::Free) {
            self.left.backlog.free_queued();
        }
    }

    /// Frees garbage on the calling thread, in proportion to the `bytes` that it has allocated, if the thread is behind.
    pub(crate) fn pay_for_allocation(&self, bytes: usize) {
        if self.pending() > BEHIND_BYTES {
            self.left.backlog.free_bytes(bytes.saturating_mul(FREED_PER_ALLOCATED));
            // The thread may have checked the queue while this caller had a piece out of it, so wake it
            // again.
            self.once(&self.left.free, Job::Free);
        }
    }

    /// Must be called every [`Reclaimer::TICK`]. While the thread runs, the allocator does not return memory
    /// to the OS by itself.
    pub fn tick(&self) {
        self.once(&self.left.tick, Job::Tick);
    }

    /// Asks the thread to return free memory to the OS, after freeing the garbage that is already queued.
    /// Requests that arrive before the thread starts on it are merged. A worker that needs memory meanwhile
    /// is blocked for a few milliseconds per 100 MiB.
    pub fn give_back(&self) {
        self.once(&self.left.give_back, Job::GiveBack);
    }

    /// Queues `job` unless `queued` shows that it is already in the queue. Returns `false` if there is no
    /// thread.
    fn once(&self, waits: &AtomicBool, job: Job) -> bool {
        let is_queued = waits.swap(true, Ordering::Relaxed) || self.queue.send(job).is_ok();
        if !is_queued {
            waits.store(false, Ordering::Relaxed);
        }
        is_queued
    }

    /// Returns the bytes of garbage that have not been freed yet.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.left.backlog.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn pending_objects(&self) -> u64 {
        self.left.backlog.objects.load(Ordering::Relaxed)
    }

    pub(crate) fn freed_objects(&self) -> u64 {
        self.left.backlog.freed_objects.load(Ordering::Relaxed)
    }

    pub(crate) fn reset_stats(&self) {
        self.left.backlog.freed_objects.store(0, Ordering::Relaxed);
    }
}

/// Counts the ticks for which free memory has been kept.
#[derive(Debug, Default)]
struct Kept {
    since_garbage: u32,
    in_all: u32,
}

impl Kept {
    const fn freed(&mut self) {
        self.since_garbage = 0;
    }

    /// Counts a tick, and returns whether free memory should be returned to the OS now.
    const fn tick(&mut self) -> bool {
        self.since_garbage += 1;
        self.in_all += 1;
        let now = self.since_garbage >= KEPT_TICKS || self.in_all >= KEPT_TICKS_MAX;
        if now {
            *self = Self { since_garbage: 0, in_all: 0 };
        }
        now
    }
}

fn run(jobs: &Receiver<Job>, left: &Left) {
    // On Linux the nice value is per thread. If lowering the priority fails, the thread merely competes more
    // with others.
    let _ = rustix::process::setpriority_process(None, 10);
    #[cfg(not(miri))]
    raw::spare_the_workers();
    let mut kept = Kept::default();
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
                    give_back();
                }
            }
            Job::GiveBack => {
                left.give_back.store(false, Ordering::Relaxed);
                give_back();
            }
        }
    }
}

fn give_back() {
    #[cfg(not(miri))]
    raw::give_back_free_memory();
    prefault::forget();
}

#[cfg(test)]
mod pressure_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_goes_back_a_minute_after_the_last_garbage_and_after_five_minutes_of_it() {
        let mut kept = Kept::default();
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
    fn what_is_handed_over_is_freed_and_a_tick_comes_after_it() {
        let reclaimer = Reclaimer::start();
        let entry = Entry::new(0, b"key", &[1; 1000], None);
        reclaimer.free(Garbage::Entry(entry));
        (0..KEPT_TICKS_MAX).for_each(|_| reclaimer.tick());
        while reclaimer.pending() > 0 || reclaimer.left.tick.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
    }
}
