//! A worker that a file system has caught in a write is stood in for.
//!
//! Nothing tells beforehand that a write to the page cache will not return (`fsfreeze`, NFS), and nothing calls it back. Caught with
//! the worker is the batcher, and nobody may be left who looks for events. So a thread watches, and starts another batcher: the worker
//! that wakes for it takes over the tasks of the caught one, all but those that it was just about to run. A node with one worker has
//! a second for that, asleep within a task. Once woken it stays: it could not go back to sleep without taking tasks along.

use crate::engine::Engine;
use crate::engine::run_batcher;
use capstan_proto::env::Boot;
use parking_lot::Mutex;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Handle;

/// A write that so many looks have seen has caught its worker. They are counted: a process that was paused has no slow disk.
const LOOKS: u32 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The spare worker sleeps as long as this is there.
static SPARE: Mutex<Option<mpsc::SyncSender<()>>> = Mutex::new(None);

/// Puts one worker of a runtime to sleep that has two, and no task yet. Blocks.
pub fn keep_spare(runtime: &Handle) {
    let (spare, asleep) = mpsc::sync_channel(0);
    runtime.spawn(async move { asleep.into_iter().count() });
    // Returns when the worker has taken it.
    let _ = spare.send(());
    *SPARE.lock() = Some(spare);
}

/// How many workers are awake.
pub fn workers() -> usize {
    let all = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    (all - usize::from(SPARE.lock().is_some())).max(1)
}

/// Blocks until the node has ended.
pub(super) fn watch(core: &Arc<Engine>) {
    let (mut seen, mut looks) = (None, 0);
    loop {
        std::thread::park_timeout(LOOK_EVERY);
        let write = match &*core.log.journal().state.lock() {
            state if state.has_ended => return,
            state => state.writing.since.filter(|_| state.worker_is_writing),
        };
        looks = if std::mem::replace(&mut seen, write) == write { LOOKS.min(looks) + 1 } else { 1 };
        if let Some(began) = write.filter(|_| looks == LOOKS) {
            tracing::warn!("a worker is caught in a write to the log: another takes its place");
            SPARE.lock().take();
            core.spawn(stand_in(Arc::clone(core), began));
        }
    }
}

/// Makes batches for as long as the write lasts that began then.
async fn stand_in(core: Arc<Engine>, began: Boot) {
    let (journal, tagging) = (core.log.journal(), core.lanes.tagging());
    journal.state.lock().stood_in = Some(began);
    tokio::select! {
        biased;
        () = journal.until(|journal| (journal.state.lock().writing.since != Some(began)).then_some(())) => {}
        () = tokio::task::unconstrained(run_batcher(Arc::clone(&core))) => {}
    }
    // A call may have come that this batcher has taken, and not answered.
    tagging.unschedule();
    tagging.schedule();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::batcher::share_woken;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_task_that_was_shared_runs_while_its_worker_is_caught() {
        let caught = tokio::spawn(async {
            let (runs, has_run) = mpsc::sync_channel(1);
            tokio::spawn(async move { runs.send(()) });
            share_woken();
            // As the watching thread does.
            let runtime = Handle::current();
            std::thread::spawn(move || drop(runtime.spawn(async {})));
            has_run.recv_timeout(Duration::from_secs(60))
        });
        assert_eq!(caught.await.ok(), Some(Ok(())));
    }
}
