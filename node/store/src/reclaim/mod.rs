//! Freeing what is large, and giving free memory back to the system, away from the I/O workers: one thread of low
//! priority, which yields between steps.
//!
//! Handing garbage over costs a push. The thread may get too little processor time, so writers help it: while more than
//! [`BEHIND_BYTES`] are queued, a writer frees twice as many bytes of garbage as it allocates. Data and garbage together then
//! stop growing, and a deletion alone never waits.
//!
//! Left to itself the allocator gives pages back in the midst of some later allocation: a worker that grows a table
//! after FLUSHALL of 5 million keys then unmaps hundreds of MiB first, and its clients wait 100 ms and more.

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

/// Something to free.
#[derive(Debug)]
pub enum Garbage {
    /// One large entry.
    Entry(Entry),
    /// Many entries, and what they occupy.
    Entries {
        /// The entries.
        entries: Vec<Entry>,
        /// Their sum.
        bytes: usize,
    },
    /// The tables of a lane, and what they and their entries occupy.
    Tables {
        /// The tables.
        tables: Vec<Entries>,
        /// Their sum.
        bytes: usize,
    },
}

impl Garbage {
    /// An entry of this size or more is worth the trip: freeing it may return pages to the system (tens of us).
    pub(crate) const WORTH_BYTES: usize = 256 * 1024;
}

enum Job {
    Free,
    Tick,
    GiveBack,
}

/// Free memory is kept for so many ticks after the last garbage: who empties a table often fills it again, and pages
/// that went back have to be had from the system once more, a slow thing in the midst of commands.
const KEPT_TICKS: u32 = 6;
/// It is not kept for longer than this, however much garbage comes.
const KEPT_TICKS_MAX: u32 = 30;

/// With more than this many bytes still to free, writers help the thread.
const BEHIND_BYTES: usize = 4 << 20;
/// Bytes of garbage that a helping writer frees for each byte that it allocates. More than one, so that the backlog shrinks.
const FREED_PER_ALLOCATED: usize = 2;

/// The way to the freeing thread, which ends when the last reclaimer is dropped.
#[derive(Debug)]
pub struct Reclaimer {
    queue: Sender<Job>,
    left: Arc<Left>,
}

/// What the thread has still to do.
#[derive(Debug, Default)]
struct Left {
    backlog: Backlog,
    /// Garbage has been queued since the thread last looked.
    free: AtomicBool,
    /// A tick to look at.
    tick: AtomicBool,
    /// Free memory to give back now.
    give_back: AtomicBool,
}

impl Reclaimer {
    /// Free memory goes back after some ticks.
    pub const TICK: Duration = Duration::from_secs(10);

    /// Starts the thread. If the system refuses one, everything is freed on the spot instead.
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

    /// Frees something soon.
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
            // The thread may have looked at the queue while this one had taken a piece out.
            self.once(&self.left.free, Job::Free);
        }
    }

    /// To be called every [`Reclaimer::TICK`]: while the thread lives, memory goes back to the system in its ticks only.
    pub fn tick(&self) {
        self.once(&self.left.tick, Job::Tick);
    }

    /// Gives free memory back now: once for however many ask before the thread comes to it, and after what was handed
    /// over before. A worker that needs memory meanwhile waits for it, some ms for each 100 MiB.
    pub fn give_back(&self) {
        self.once(&self.left.give_back, Job::GiveBack);
    }

    /// Queues a job unless it waits already. Returns false if there is no thread.
    fn once(&self, waits: &AtomicBool, job: Job) -> bool {
        let is_queued = waits.swap(true, Ordering::Relaxed) || self.queue.send(job).is_ok();
        if !is_queued {
            waits.store(false, Ordering::Relaxed);
        }
        is_queued
    }

    /// What has been handed over and is not free yet.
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

/// For how long free memory has been kept.
#[derive(Debug, Default)]
struct Kept {
    since_garbage: u32,
    in_all: u32,
}

impl Kept {
    const fn freed(&mut self) {
        self.since_garbage = 0;
    }

    /// Whether it is to go back now.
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
    // On Linux a nice value belongs to a thread. Failing to lower it only makes us a less polite neighbour.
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
