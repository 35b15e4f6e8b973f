//! The background work of HNSW fields, and the throttling of clients that write vectors faster than it links them.
//!
//! One thread serves all indexes in turn, and ends when nothing is left. A write does not wait for its vector to be
//! linked. If many vectors are pending, a write incurs a debt, which a client's connection pays by
//! waiting before its next command. Replication, migration and loading never pay.

use crate::Indexes;
use crate::live::LiveIndex;
use capstan_proto::env::{BootInstant, Clock};
use parking_lot::Mutex;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// With this number of pending vectors in an index, a write starts the thread. Fewer wait for the next tick.
const WAKING_QUEUE_LEN: usize = 64;
/// With this number of pending vectors in an index, clients wait for each new one.
const FULL_QUEUE_LEN: usize = 4096;
/// A client waits this much longer than linking takes, so that the queue shrinks. The factor grows with the queue.
const DELAY_FACTOR_MIN: f64 = 1.25;
const DELAY_FACTOR_MAX: f64 = 4.0;
/// Stays below clients' timeouts. Large transactions, or thousands of connections, can therefore outrun the thread,
/// which costs the time of searches, but no memory.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The number of recent steps that dominate the mean time of linking.
const AVERAGED_STEPS: u64 = 64;
/// How long the thread works on one index before it turns to the next.
const TURN: Duration = Duration::from_millis(10);
/// How often the thread looks at an index that is still reading its keys.
const SCAN_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Linker {
    is_running: AtomicBool,
    /// When the debts so far are paid. Those of all connections add up.
    paid_until: Mutex<BootInstant>,
}

/// The state of an index's graphs, readable without its lock.
#[derive(Default)]
pub(crate) struct LinkQueue {
    vectors: AtomicUsize,
    has_work: AtomicBool,
    nanos_per_vector: AtomicU64,
    /// The value of `linked` at which the build is complete. If it is 0, the next step sets it to cover all pending vectors.
    build_goal: AtomicUsize,
    /// The number of vectors linked so far.
    linked: AtomicUsize,
}

impl LinkQueue {
    pub(crate) fn vectors(&self) -> usize {
        self.vectors.load(Relaxed)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_work.load(Relaxed)
    }

    pub(crate) fn should_wake_linker(&self) -> bool {
        self.vectors() >= WAKING_QUEUE_LEN
    }

    pub(crate) fn is_full(&self) -> bool {
        self.vectors() >= FULL_QUEUE_LEN
    }

    /// Returns the linked fraction of the vectors that the build has found, or `None` once no more are left than
    /// clients may queue. Later writes do not count, so that the build ends under any load.
    pub(crate) fn build_fraction(&self) -> Option<f64> {
        let (pending, linked) = (self.vectors(), self.linked.load(Relaxed));
        let total = Some(self.build_goal.load(Relaxed)).filter(|goal| *goal > 0).unwrap_or(linked + pending);
        (total.saturating_sub(linked).min(pending) >= FULL_QUEUE_LEN).then(|| linked as f64 / total as f64)
    }

    /// Makes the vectors that are pending now a part of the build.
    pub(crate) fn extend_build(&self) {
        self.build_goal.store(0, Relaxed);
    }

    pub(crate) fn refresh(&self, index: &capstan_search_engine::Index) {
        self.vectors.store(index.pending_vectors(), Relaxed);
        self.has_work.store(index.has_graph_work(), Relaxed);
    }

    /// Returns how many nanoseconds the writer of `vectors` must wait.
    pub(crate) fn debt_nanos(&self, vectors: usize) -> u64 {
        let factor =
            (self.vectors() as f64 / FULL_QUEUE_LEN as f64).clamp(DELAY_FACTOR_MIN, DELAY_FACTOR_MAX);
        (vectors as f64 * self.nanos_per_vector.load(Relaxed) as f64 * factor) as u64
    }

    fn record_step(&self, linked: usize, took: Duration) {
        let goal = self.linked.fetch_add(linked, Relaxed) + linked + self.vectors();
        let _ = self.build_goal.compare_exchange(0, goal, Relaxed, Relaxed);
        if let Some(nanos) = (took.min(DELAY_MAX).as_nanos() as u64).checked_div(linked as u64) {
            let mean = self.nanos_per_vector.load(Relaxed);
            self.nanos_per_vector.store((mean * (AVERAGED_STEPS - 1) + nanos) / AVERAGED_STEPS, Relaxed);
        }
    }
}

impl Linker {
    fn add_debt(&self, debt: Duration, now: BootInstant) -> BootInstant {
        let mut paid_until = self.paid_until.lock();
        *paid_until = now.after((paid_until.since(now) + debt).min(DELAY_MAX));
        *paid_until
    }
}

impl Indexes {
    /// Makes the vectors that are pending now a part of their indexes' builds. A replica that has caught up may have
    /// received far more than it could link.
    pub fn await_pending_vectors(&self) {
        self.registry.load().all.iter().for_each(|index| index.link_queue.extend_build());
    }

    /// Returns when a client with this `debt` may run its next command.
    #[cold]
    pub fn throttle(&self, debt: Duration) -> BootInstant {
        self.linker.add_debt(debt, self.clock.boot())
    }

    /// Starts the thread unless it runs. Work that arrives just as it ends waits for the next tick.
    pub(crate) fn wake_linker(&self) {
        if !self.linker.is_running.swap(true, Relaxed) {
            let indexes = self.me.clone();
            if let Err(error) =
                std::thread::Builder::new().name("vector-linker".into()).spawn(move || run(&indexes))
            {
                self.linker.is_running.store(false, Relaxed);
                tracing::error!(%error, "cannot start the thread that links vectors: trying again");
            }
        }
    }
}

fn run(indexes: &Weak<Indexes>) {
    while let Some(indexes) = indexes.upgrade() {
        let registry = indexes.registry.load_full();
        let (mut has_worked, mut awaits_scan) = (false, false);
        for index in registry.all.iter().filter(|index| index.link_queue.has_work()) {
            if indexes.restore_graphs(index) {
                has_worked |= take_turn(index, &*indexes.clock);
            } else {
                awaits_scan = true;
            }
        }
        if !has_worked && awaits_scan {
            std::thread::park_timeout(SCAN_POLL_INTERVAL);
        } else if !has_worked {
            return indexes.linker.is_running.store(false, Relaxed);
        }
    }
}

/// Works on `index` for up to one turn, and returns whether it could.
fn take_turn(index: &LiveIndex, clock: &dyn Clock) -> bool {
    let (mut spent, mut has_worked) = (Duration::ZERO, false);
    while spent < TURN && index.link_queue.has_work() && !index.is_retired() {
        let began = clock.boot();
        let Some(linked) = index.advance_graphs(TURN) else { break };
        let took = clock.boot().since(began);
        index.link_queue.record_step(linked, took);
        (spent, has_worked) = (spent + took, true);
    }
    has_worked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_ends_although_writes_keep_the_queue_full() {
        let queue = LinkQueue { vectors: AtomicUsize::new(20_000), ..LinkQueue::default() };
        let fractions = [0, 10_000, 10_000].map(|linked| {
            queue.record_step(linked, TURN);
            queue.build_fraction()
        });
        assert_eq!(fractions, [Some(0.0), Some(0.5), None]);
    }

    #[test]
    fn delays_of_all_writers_add_up_to_a_limit_and_run_out() {
        let (linker, queue) =
            (Linker::default(), LinkQueue { nanos_per_vector: 400_000.into(), ..LinkQueue::default() });
        let delay_ms = |(at_ms, vectors)| {
            let debt = Some(Duration::from_nanos(queue.debt_nanos(vectors))).filter(|debt| !debt.is_zero());
            let now = BootInstant::default().after(Duration::from_millis(at_ms));
            debt.map_or(0, |debt| linker.add_debt(debt, now).since(now).as_millis())
        };
        let writes = [(0, 1), (0, 1), (0, 10), (0, 0), (4, 2), (4, 10_000), (2000, 2)];
        assert_eq!(writes.map(delay_ms), [0, 1, 6, 0, 3, 1000, 1]);
    }
}
