//! Replaces a worker thread that is stuck in a write to the WAL.
//!
//! A write to the page cache can hang without warning (`fsfreeze`, NFS) and cannot be cancelled. The batcher,
//! which made the write, is stuck too, and possibly no thread is left to poll for events. So a watchdog
//! thread spawns another batcher. That wakes another worker thread, which also takes over the stuck thread's
//! tasks, except those that the stuck thread was about to run.
//!
//! A node with one worker thread keeps a spare one for this purpose, which sleeps inside a task. Once woken,
//! the spare stays awake, because it could not go back to sleep without blocking other tasks.
//!
//! A node with one worker thread that started without a WAL has no spare. If that thread gets stuck, the node
//! gives up its lease.

use crate::engine::Engine;
use crate::engine::run_batcher;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Handle;

/// A worker thread counts as stuck once this many checks have found it in the same WAL write. Checks are
/// counted instead of time, so that a process that was suspended does not mistake that for a hung disk.
const STUCK_CHECKS: u32 = 3;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The spare worker thread (see `keep_spare`) sleeps until this sender is dropped.
static SPARE: Mutex<Option<mpsc::SyncSender<()>>> = Mutex::new(None);

/// Puts one worker thread to sleep, as a spare for the case that the other gets stuck in a WAL write.
/// `runtime` must have two worker threads and no tasks yet. Blocking.
pub fn keep_spare(runtime: &Handle) {
    let (spare, asleep) = mpsc::sync_channel(0);
    runtime.spawn(async move { asleep.into_iter().count() });
    // Returns once the spare thread has received the message, and thus is running the task.
    let _ = spare.send(());
    *SPARE.lock() = Some(spare);
}

/// Returns the number of worker threads, not counting the spare that `keep_spare` put to sleep.
pub fn workers() -> usize {
    let all = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    (all - usize::from(SPARE.lock().is_some())).max(1)
}

/// Starts a replacement batcher whenever a worker thread is stuck in a WAL write. Blocks until the node shuts
/// down.
pub(super) fn watch(core: &Arc<Engine>) {
    let (mut seen, mut checks) = (None, 0);
    loop {
        std::thread::park_timeout(CHECK_INTERVAL);
        let write = match &*core.log.wal().state.lock() {
            state if state.has_ended => return,
            state => state.writing.since.filter(|_| state.worker_is_writing),
        };
        checks = if std::mem::replace(&mut seen, write) == write { STUCK_CHECKS.min(checks) + 1 } else { 1 };
        if let Some(began) = write.filter(|_| checks == STUCK_CHECKS) {
            tracing::warn!(
                "a worker thread is stuck in a write to the WAL: another thread takes over its tasks"
            );
            SPARE.lock().take();
            core.spawn(stand_in(Arc::clone(core), began));
        }
    }
}

/// Runs a replacement batcher until the write that started at `began` returns.
async fn stand_in(core: Arc<Engine>, began: BootInstant) {
    let (wal, tagging) = (core.log.wal(), core.lanes.open_batch());
    wal.state.lock().replaced_write_since = Some(began);
    tokio::select! {
        biased;
        () = wal.until(|wal| (wal.state.lock().writing.since != Some(began)).then_some(())) => {}
        () = tokio::task::unconstrained(run_batcher(Arc::clone(&core))) => {}
    }
    // The replacement batcher may have consumed a wake-up without handling it, so wake the regular one again.
    tagging.unschedule();
    tagging.schedule();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::batcher::displace_lifo_task;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn shared_task_runs_while_its_worker_is_stuck() {
        let caught = tokio::spawn(async {
            let (runs, has_run) = mpsc::sync_channel(1);
            tokio::spawn(async move { runs.send(()) });
            displace_lifo_task();
            // Do what the watchdog thread does.
            let runtime = Handle::current();
            std::thread::spawn(move || drop(runtime.spawn(async {})));
            has_run.recv_timeout(Duration::from_secs(60))
        });
        assert_eq!(caught.await.ok(), Some(Ok(())));
    }
}
