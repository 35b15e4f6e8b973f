//! What threads outside the workers' runtime know about it: whether its tasks get their turn in time, and
//! whether it makes progress at all.
//!
//! Overloaded worker threads run tasks late, but keep finishing commands. Stuck ones finish nothing. Only the
//! second may cost a primary its lease (docs/internals/leases.md).

use super::Engine;
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// The worker threads count as late if the task that calls [`Workers::record_turn`] has not run for this
/// long.
pub const LATE_AFTER: Duration = Duration::from_millis(250);

/// The signs of life of the worker threads.
#[derive(Debug, Default)]
pub struct Workers {
    /// When a periodic task last got its turn, on the boot clock. 0 if the node runs no such task.
    last_turn: AtomicU64,
    /// Whether another thread has done the batcher's work, and the batcher task has not run since.
    batcher_is_overdue: AtomicBool,
    /// The first batch that a connection has published since the batcher's work was last done, or 0.
    first_early_batch: AtomicU64,
    /// The number of scripts that have left their worker thread's tasks to another thread.
    handoffs: AtomicU64,
}

impl Workers {
    /// Records that a periodic task has run. Call it several times per [`LATE_AFTER`].
    pub fn record_turn(&self, now: BootInstant) {
        self.last_turn.store(now.0, Relaxed);
    }

    /// Returns whether tasks currently wait long for a worker thread. What peers have sent may then be
    /// unread.
    #[must_use]
    pub fn are_late(&self, now: BootInstant) -> bool {
        let last_turn = self.last_turn.load(Relaxed);
        last_turn != 0 && now.since(BootInstant(last_turn)) > LATE_AFTER
    }

    /// Records that a script has freed its worker thread, which is progress although no command has ended.
    pub fn record_handoff(&self) {
        self.handoffs.fetch_add(1, Relaxed);
    }

    #[inline]
    pub(super) fn record_batcher_turn(&self) {
        self.first_early_batch.store(0, SeqCst);
        if self.batcher_is_overdue.load(SeqCst) {
            self.batcher_is_overdue.store(false, SeqCst);
        }
    }
}

impl Engine {
    /// Publishes the open batch if it is full. A connection calls this after its writes: if many clients write
    /// large values, the first ones would leave the CPU cache before the batcher's turn. The batcher still
    /// writes the WAL and releases the replies, once for all such batches.
    #[inline]
    pub fn publish_if_full(&self) {
        if self.lanes.open_batch().is_full() {
            self.log.drain_once();
            let _ = self.workers.first_early_batch.compare_exchange(0, self.log.sent(), SeqCst, SeqCst);
            self.lanes.open_batch().schedule();
        }
    }

    /// Returns the oldest batch that waits for the batcher, if any.
    #[must_use]
    pub fn awaiting_batcher(&self) -> Option<u64> {
        match self.workers.first_early_batch.load(SeqCst) {
            0 => self.lanes.open_batch().has_work().then(|| self.log.sent() + 1),
            published => Some(published),
        }
    }

    /// Does one round of the batcher's work on the calling thread, because the batcher task has not had its
    /// turn. It leaves the WAL write to the disk threads, so a hung disk cannot block the caller.
    pub fn stand_in_for_batcher(&self) {
        self.workers.batcher_is_overdue.store(true, SeqCst);
        // The task may have run just now. Wake it again, so that it is certain to clear the flag.
        self.lanes.open_batch().unschedule();
        self.lanes.open_batch().schedule();
        self.workers.first_early_batch.store(0, SeqCst);
        self.log.drain();
        self.log.wal().change(|_| ());
        self.releases.release(self, self.log.sent());
    }

    /// Returns a number that changes with each step of progress on the write path, or `None` if the write
    /// path has no work. While the batcher task waits for its turn, the work of the tasks before it is
    /// progress.
    #[must_use]
    pub fn write_path_progress(&self) -> Option<u64> {
        let Workers { batcher_is_overdue, handoffs, .. } = &self.workers;
        let of_workers = || self.stats.processed.load(Relaxed).wrapping_add(handoffs.load(Relaxed));
        self.log.pending_work().or_else(|| batcher_is_overdue.load(SeqCst).then(of_workers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::run_batcher;
    use crate::replication::tests::pair::{config, set, until};
    use crate::replication::tests::stepped::promote;
    use crate::services::Services;
    use capstan_proto::env::Env;

    #[tokio::test]
    async fn stand_in_publishes_the_batch_and_the_write_path_stays_pending_until_the_task_runs() {
        let core = Services::bare(Env::real(), config(1 << 20));
        promote(&core, 1);
        let (engine, opened) = (&core.engine, core.engine.log.sent());
        set(&core, "key", b"value");
        engine.stand_in_for_batcher();
        assert_eq!((engine.log.sent(), engine.log.pending_work()), (opened + 1, None));

        let stuck = engine.write_path_progress();
        assert!(stuck.is_some(), "worker threads that never run the batcher task must be noticed");
        engine.stats.processed.fetch_add(1, Relaxed);
        let busy = engine.write_path_progress();
        engine.workers.record_handoff();
        assert!(busy != stuck && engine.write_path_progress() != busy);

        tokio::spawn(run_batcher(engine.clone()));
        until("the batcher task has run", || engine.write_path_progress().is_none()).await;
    }

    #[tokio::test]
    async fn full_batches_are_published_early_and_still_await_the_batcher() {
        let core = Services::bare(Env::real(), config(1 << 20));
        promote(&core, 1);
        let (engine, opened) = (&core.engine, core.engine.log.sent());
        for (value_bytes, published) in [(100_000, 0), (100_000, 1), (100_000, 1), (300_000, 2)] {
            set(&core, "key", &vec![7; value_bytes]);
            engine.publish_if_full();
            assert_eq!(
                (engine.log.sent(), engine.awaiting_batcher()),
                (opened + published, Some(opened + 1))
            );
        }
        engine.stand_in_for_batcher();
        assert_eq!(engine.awaiting_batcher(), None);
    }

    #[test]
    fn workers_are_late_only_after_a_missed_turn() {
        let (workers, start) = (Workers::default(), BootInstant(1));
        assert!(!workers.are_late(start.after(10 * LATE_AFTER)), "no task reports its turns");
        workers.record_turn(start);
        assert!(!workers.are_late(start.after(LATE_AFTER)));
        assert!(workers.are_late(start.after(2 * LATE_AFTER)));
    }
}
