//! Replaces an I/O worker that is stuck in a write to the WAL.
//!
//! A write to the page cache can hang without warning (`fsfreeze`, NFS) and cannot be cancelled. The batcher
//! is stuck along with the worker, and possibly no worker is left to poll for events. So a watchdog thread
//! starts another batcher. The worker that wakes up for it takes over the stuck worker's tasks, except those
//! that the stuck worker was about to run.
//!
//! A node with one worker has a spare for this purpose, which sleeps inside a task. Once woken, the spare
//! stays awake, because it could not go back to sleep without blocking other tasks.

use crate::engine::Engine;
use crate::engine::run_batcher;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Handle;

/// A worker is stuck once this many checks have seen the same write. Checks are counted instead of time, so
/// that a suspended process does not blame its disk.
const STUCK_CHECKS: u32 = 3;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The spare worker sleeps until this sender is dropped.
static SPARE: Mutex<Option<mpsc::SyncSender<()>>> = Mutex::new(None);

/// Puts one worker to sleep as the spare. `runtime` must have two workers and no tasks yet. Blocking.
pub fn keep_spare(runtime: &Handle) {
    let (spare, asleep) = mpsc::sync_channel(0);
    runtime.spawn(async move { asleep.into_iter().count() });
    // Returns once the worker has received the message.
    let _ = spare.send(());
    *SPARE.lock() = Some(spare);
}

/// Returns the number of workers, not counting a sleeping spare.
pub fn workers() -> usize {
    let all = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    (all - usize::from(SPARE.lock().is_some())).max(1)
}

/// Runs the watchdog. Blocks until the node shuts down.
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
            tracing::warn!("a worker is stuck in a write to the log: another takes its place");
            SPARE.lock().take();
            core.spawn(stand_in(Arc::clone(core), began));
        }
    }
}

/// Runs a replacement batcher until the write that started at `began` returns.
async fn stand_in(core: Arc<Engine>, began: BootInstant) {
    let (journal, tagging) = (core.log.wal(), core.lanes.open_batch());
    journal.state.lock().replaced_write_since = Some(began);
    tokio::select! {
        biased;
        () = journal.until(|journal| (journal.state.lock().writing.since != Some(began)).then_some(())) => {}
        () = tokio::task::unconstrained(run_batcher(Arc::clone(&core))) => {}
    }
    // This batcher may have consumed a wake-up without handling it.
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
