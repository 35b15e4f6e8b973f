//! Asks replicas to fsync a batch that a client waits for, whatever their `appendfsync` policy.

use super::FollowerState;
use crate::log::Log;
use bytes::Bytes;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

impl FollowerState {
    /// Queues `request`, which asks the replica to fsync `batch`, unless that is already done or requested.
    ///
    /// A replica fsyncs only what it has applied when the request arrives, so the request must follow the
    /// batch. If the batch is not queued yet, or the replica is in a full sync, nothing is sent and the
    /// caller tries again.
    fn request_fsync(&self, batch: u64, request: &Bytes) {
        if self.synced.load(SeqCst).max(self.fsync_requested.load(SeqCst)) >= batch {
            return;
        }
        let mut out = self.out.shared.lock();
        let queued = if self.streaming.load(SeqCst) { out.newest } else { 0 };
        let covered = queued.max(self.acked.load(SeqCst));
        if covered < batch {
            return;
        }
        self.fsync_requested.store(covered, SeqCst);
        // Write only if the queue was empty. Otherwise the follower's task is waiting for the socket, and
        // polling it here would replace that task's waker.
        let is_idle = out.queue.is_empty();
        out.add(request.clone(), 0);
        if is_idle && !matches!(out.write(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(()))) {
            self.wake();
        }
    }
}

impl Log {
    /// Waits until `replicas` replicas have fsynced `batch`. Sends `request`, if there is one, to each
    /// replica that has not.
    pub async fn until_synced(&self, batch: u64, replicas: usize, request: Option<&Bytes>) {
        self.until(|log| {
            if log.count_synced(batch) >= replicas {
                return Some(());
            }
            if let Some(request) = request {
                log.shared.lock().followers.iter().for_each(|slot| slot.request_fsync(batch.max(1), request));
            }
            None
        })
        .await;
    }
}
