//! Holds replies back until their batch has been sent to the replicas.
//!
//! A connection keeps reading while the replies to its logged commands wait in its [`Outbox`], which is in
//! the node's single release queue. The task that advances the gate (the newest batch whose replies may be
//! sent), usually the batcher, dequeues the outboxes whose batch has passed and writes to their sockets. That
//! is cheaper than waking the connections.
//!
//! The gate is closed while the primary is isolated (`log/isolation.rs`, rule `isolation-withholds-replies`).
//! In strict mode it also waits for the in-sync set (`log/in_sync/mod.rs`), and replicas' acknowledgements
//! advance it.

use super::flush;
use super::outbox::Outbox;
use crate::engine::Engine;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Maximum number of outboxes dequeued under one lock acquisition.
const DEQUEUE_MAX: usize = 256;

/// The outboxes whose replies wait for the log's gate, in arrival order, each with the batch that it waits
/// for.
#[derive(Debug, Default)]
pub struct ReleaseQueue {
    waiting: Mutex<VecDeque<(u64, Arc<Outbox>)>>,
    /// The number of threads that have dequeued outboxes and not finished writing them.
    releasing: AtomicUsize,
}

impl ReleaseQueue {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Sends the replies of `outbox` now if `Log::reply_gate` allows replies for `batch`, and otherwise
    /// queues the outbox. `is_new` means that the outbox is not yet queued for this or a newer batch.
    pub(super) fn enlist(&self, core: &Engine, outbox: &Arc<Outbox>, batch: u64, is_new: bool) {
        let up_to;
        {
            let mut waiting = self.waiting.lock();
            up_to = core.log.reply_gate();
            if batch > up_to {
                // A sent batch can still be behind the gate, for example while the primary is isolated. The
                // outbox's earlier entry for it may be gone by then, so queue it again.
                if is_new || core.log.is_sent(batch) {
                    waiting.push_back((batch, outbox.clone()));
                }
                return;
            }
        }
        outbox.release(core, up_to);
    }

    /// Sends the replies that wait for batches up to `batch`, as far as the gate allows.
    pub fn release(&self, core: &Engine, batch: u64) {
        let batch = batch.min(core.log.reply_gate());
        let mut taken = Vec::new();
        loop {
            {
                let mut waiting = self.waiting.lock();
                while taken.len() < DEQUEUE_MAX && waiting.front().is_some_and(|(number, _)| *number <= batch)
                {
                    taken.extend(waiting.pop_front().map(|(_, outbox)| outbox));
                }
                if taken.is_empty() {
                    return;
                }
                self.releasing.fetch_add(1, SeqCst);
            }
            taken.drain(..).for_each(|outbox: Arc<Outbox>| outbox.release(core, batch));
            self.releasing.fetch_sub(1, SeqCst);
        }
    }

    /// Sends every reply that may be sent, and waits until other threads have written the outboxes that they
    /// dequeued.
    pub async fn release_all(&self, core: &Engine) {
        self.release(core, core.log.sent());
        while self.releasing.load(SeqCst) > 0 {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// Closes the connections whose replies wait for the WAL. Called when the disk has failed: their commands
    /// have run but may not be durable (rule `reply-under-lease`).
    pub(crate) fn abandon(&self, core: &Engine) {
        self.release(core, core.log.sent());
        let gate = core.log.wal().gate();
        self.waiting.lock().retain(|(batch, outbox)| (*batch > gate).then(|| outbox.abandon(core)).is_none());
    }

    /// Closes the connections that have pending replies from an epoch or lease that has ended (rule
    /// `reply-under-lease`).
    pub fn sweep(&self, core: &Engine) {
        // Remove closed outboxes from the queue, which would otherwise keep their sockets open.
        self.waiting.lock().retain(|(_, outbox)| !outbox.close_if_lease_lost(core));
    }
}

/// The batcher task: closes a batch whenever effects were recorded, passes it to the WAL and the replicas,
/// and sends the replies that waited for it. Runs until dropped.
pub async fn run_batcher(core: Arc<Engine>) {
    let tagging = core.lanes.open_batch().clone();
    loop {
        tagging.scheduled().await;
        // Let other ready tasks add their effects to the same batch.
        tokio::task::yield_now().await;
        tagging.unschedule();
        core.workers.record_batcher_turn();
        core.log.drain();
        core.log.wal().flush(flush::flush_gathered);
        core.releases.release(&core, core.log.sent());
        // A worker thread writes its deferred replies when it parks. A steady flow of batches keeps it from
        // parking, so write them here.
        flush::flush_gathered();
    }
}
