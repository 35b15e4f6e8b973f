//! Replies that wait until their batch was sent to the replicas.
//!
//! A connection whose commands were logged goes on reading while its replies wait in its [`Outbox`], which stands in the node's one
//! queue. Whoever advances the gate (the batcher) takes out those whose batch has passed and has them write to their
//! sockets: that is cheaper than waking the connections. While nobody hears this primary (`log/contact.rs`) the gate is shut (rule `isolation-withholds-replies`).
//! In strict mode it also waits for the in-sync set (`log/in_sync.rs`), and a replica's acknowledgement opens it.

use super::flush;
use super::outbox::Outbox;
use crate::engine::Engine;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// So many outboxes are taken from the queue at a time.
const TAKEN: usize = 256;

/// Which outboxes wait for which batch, in the order of their coming.
#[derive(Debug, Default)]
pub struct Releases {
    waiting: Mutex<VecDeque<(u64, Arc<Outbox>)>>,
    /// How many threads have taken outboxes from the queue, and are not done with them.
    releasing: AtomicUsize,
}

impl Releases {
    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// An outbox was given replies that depend on this batch: they leave at once, or when it was sent. `is_new`: the outbox does
    /// not stand here yet for a batch that is as new.
    pub(super) fn enlist(&self, core: &Engine, outbox: &Arc<Outbox>, batch: u64, is_new: bool) {
        let up_to;
        {
            let mut waiting = self.waiting.lock();
            up_to = core.log.leaves_up_to();
            if batch > up_to {
                // Of a batch that was sent: its earlier place in the queue may be gone, and nobody hears this primary now.
                if is_new || core.log.is_sent(batch) {
                    waiting.push_back((batch, outbox.clone()));
                }
                return;
            }
        }
        outbox.release(core, up_to);
    }

    /// Everything up to this batch was sent: replies that waited for it leave, if anybody hears this primary.
    pub fn release(&self, core: &Engine, batch: u64) {
        let batch = batch.min(core.log.leaves_up_to());
        let mut taken = Vec::new();
        loop {
            {
                let mut waiting = self.waiting.lock();
                while taken.len() < TAKEN && waiting.front().is_some_and(|(number, _)| *number <= batch) {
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

    /// Lets every reply go that may leave, and returns when those that another thread has taken have left too.
    pub async fn release_all(&self, core: &Engine) {
        self.release(core, core.log.sent());
        while self.releasing.load(SeqCst) > 0 {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// The disk is sick: whoever waits for it is closed, since his commands have run and may not last (rule `reply-under-lease`).
    pub(crate) fn abandon(&self, core: &Engine) {
        self.release(core, core.log.sent());
        let gate = core.log.journal().gate();
        self.waiting.lock().retain(|(batch, outbox)| (*batch > gate).then(|| outbox.abandon(core)).is_none());
    }

    /// The epoch or the lease has ended: whoever waits for replies of it is closed without them (rule `reply-under-lease`).
    pub fn sweep(&self, core: &Engine) {
        // Whoever is closed has no place here any more: it would keep the socket open.
        self.waiting.lock().retain(|(_, outbox)| !outbox.sweep(core));
    }
}

/// Drains whenever something was recorded, and lets the replies go that waited for it. Runs until it is dropped.
pub async fn run_batcher(core: Arc<Engine>) {
    let tagging = core.lanes.tagging().clone();
    loop {
        tagging.scheduled().await;
        // What is ready to run records into the same batch.
        tokio::task::yield_now().await;
        tagging.unschedule();
        core.log.drain();
        core.log.journal().flush(flush::depart);
        core.releases.release(&core, core.log.sent());
        // This worker does not rest as long as batches follow each other: others of it were answered meanwhile.
        flush::depart();
    }
}
