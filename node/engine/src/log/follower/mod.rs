//! The primary's state for each connected replica (a follower): its progress, and the frames queued for it.
//!
//! While a follower catches up, its task (the *session*) reads the log and sends the frames. Once it has
//! caught up it is *streaming*: the batcher writes each new frame to its socket directly, without waiting.
//! Bytes that the socket does not accept are queued, up to [`QUEUE_BYTES_MAX`], and the session finishes
//! writing them. If the queue overflows, the follower stops streaming and its session reads the log again. A
//! blocked follower delays only callers that wait for acknowledgements.

mod fsync;
mod out;

pub use out::FollowerOut;

use super::{BacklogError, Log};
use bytes::Bytes;
use capstan_node_store::frame::Frame;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, Incarnation, NodeId, Position};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// Maximum bytes of frames queued for the socket of a follower that has caught up. Beyond it, the follower
/// must catch up from the backlog again.
pub(crate) const QUEUE_BYTES_MAX: usize = 16 << 20;

/// The outcome of pushing a frame to a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pushed {
    /// The frame was written to the socket.
    Written,
    /// The frame is queued, and the follower's task must finish writing it.
    Blocked,
    /// The frame was not queued, because the follower is still catching up from the backlog.
    NotStreaming,
    /// The queue is full or the connection failed, so the batcher no longer sends frames to this follower.
    FellBehind,
}

/// The state of one follower, shared by the log and the task that serves the follower.
pub(crate) struct FollowerState {
    node: NodeId,
    incarnation: Incarnation,
    out: FollowerOut,
    streaming: AtomicBool,
    ended: AtomicBool,
    acked: AtomicU64,
    /// The newest batch that the replica has fsynced.
    synced: AtomicU64,
    /// The newest batch that the replica was asked to fsync.
    fsync_requested: AtomicU64,
    /// The newest batch that the replica has applied in memory while its disk had failed.
    applied: AtomicU64,
    /// The time of the last acknowledgement on this node's clock, or 0 if there was none.
    last_ack: AtomicU64,
    /// The replica's clock reading in its last acknowledgement, in milliseconds, to be echoed back to it.
    clock_ms: AtomicU64,
    changed: Notify,
}

impl FollowerState {
    pub(super) fn new(node: NodeId, incarnation: Incarnation, out: FollowerOut) -> Self {
        Self {
            node,
            incarnation,
            out,
            streaming: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            acked: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            fsync_requested: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            last_ack: AtomicU64::new(0),
            clock_ms: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    /// Writes an encoded batch to the replica's socket or queues it, unless the replica is still catching up
    /// from the backlog. Never waits.
    pub(super) fn push(&self, frame: &Frame) -> Pushed {
        if !self.streaming.load(SeqCst) {
            return Pushed::NotStreaming;
        }
        let mut out = self.out.shared.lock();
        if frame.number() <= out.newest {
            // The frame is already queued: the follower has just caught up, and `start_streaming` took the
            // frame from the backlog.
            return Pushed::Blocked;
        }
        debug_assert_eq!(frame.number(), out.newest + 1, "a level follower has everything before");
        let waits = !out.queue.is_empty();
        if waits && out.queued + frame.bytes().len() > QUEUE_BYTES_MAX {
            self.streaming.store(false, SeqCst);
            return Pushed::FellBehind;
        }
        out.add(frame.bytes().clone(), frame.number());
        if waits {
            // Do not write here. The follower's task is waiting for the socket, and polling it would replace
            // that task's waker.
            return Pushed::Blocked;
        }
        match out.write(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(())) => Pushed::Written,
            Poll::Pending => Pushed::Blocked,
            Poll::Ready(Err(_)) => {
                self.streaming.store(false, SeqCst);
                Pushed::FellBehind
            }
        }
    }

    /// Sends `request` if the follower has caught up and its queue is empty. Otherwise it could not answer
    /// promptly, so nothing is sent.
    fn send_if_idle(&self, request: &Bytes) {
        let mut out = self.out.shared.lock();
        if !self.streaming.load(SeqCst) || !out.queue.is_empty() {
            return;
        }
        out.add(request.clone(), 0);
        if !matches!(out.write(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(()))) {
            self.wake();
        }
    }

    pub(super) fn is_of(&self, who: NodeId) -> bool {
        self.node == who
    }

    /// Wakes the task that serves this follower.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Stops the batcher from sending frames to this follower, for example because the log has a gap, and
    /// wakes the follower's task.
    pub(super) fn stop_streaming(&self) {
        self.streaming.store(false, SeqCst);
        self.wake();
    }

    /// Tells the follower's task to exit, because this node is no longer the primary or the replica has
    /// reconnected.
    pub(super) fn end(&self) {
        self.ended.store(true, SeqCst);
        self.stop_streaming();
    }
}

/// A snapshot of a follower's progress, for INFO, ROLE and the commands that count acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerStatus {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The newest batch that was written to its socket.
    pub sent: u64,
    /// The newest batch that it has acknowledged.
    pub acked: u64,
    /// The newest batch that it has applied in memory but cannot acknowledge, because its disk has failed.
    pub applied: u64,
    /// The time of its last acknowledgement, if any.
    pub last_ack: Option<BootInstant>,
    /// Whether the batcher sends it new frames directly.
    pub is_streaming: bool,
    /// Whether it follows the log so far behind that the backlog lacks its next batch.
    pub is_beyond_backlog: bool,
}

/// The handle that the task serving a replica holds to its registration in the log. Dropping it unregisters
/// the replica.
pub struct Follower {
    log: Arc<Log>,
    slot: Arc<FollowerState>,
}

impl std::fmt::Debug for Follower {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Follower").field("who", &self.slot.node).finish_non_exhaustive()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.log.shared.lock().followers.retain(|slot| !Arc::ptr_eq(slot, &self.slot));
        self.log.progress.notify_waiters();
    }
}

impl Follower {
    pub(super) const fn new(log: Arc<Log>, slot: Arc<FollowerState>) -> Self {
        Self { log, slot }
    }

    /// Records an acknowledgement of all batches up to `number`, sent at `clock_ms` on the replica's clock.
    /// `number` is capped at the newest sent batch.
    pub fn acked(&self, number: u64, clock_ms: u64) {
        let number = number.min(self.log.sent.load(SeqCst));
        self.slot.acked.fetch_max(number, SeqCst);
        self.slot.clock_ms.store(clock_ms, SeqCst);
        let now = self.log.clock.boot();
        self.slot.last_ack.store(now.0.max(1), SeqCst);
        self.log.record_ack(number, now);
        self.log.release_replicated();
        self.log.progress.notify_waiters();
    }

    /// Records that the replica has fsynced all batches up to `number`.
    pub fn synced(&self, number: u64) {
        self.slot.synced.store(number, SeqCst);
        self.log.progress.notify_waiters();
    }

    /// Records that the replica, whose disk has failed, has all batches up to `number` in memory.
    pub fn applied(&self, number: u64) {
        self.slot.applied.store(number.min(self.log.sent()), SeqCst);
        self.log.progress.notify_waiters();
    }

    /// Returns the write half of the replica's connection.
    #[must_use]
    pub fn out(&self) -> FollowerOut {
        self.slot.out.clone()
    }

    /// Returns the replica's clock from its last acknowledgement, to be echoed back to it.
    #[must_use]
    pub fn clock_ms(&self) -> u64 {
        self.slot.clock_ms.load(SeqCst)
    }

    /// Lets the batcher send new frames directly, once the caller has sent everything up to `position`.
    /// Frames that the log already has after it are queued first. Returns `Ok(false)`, and changes nothing,
    /// if those do not fit the queue or the follower has ended.
    pub fn start_streaming(&self, position: Position) -> Result<bool, BacklogError> {
        let shared = self.log.shared.lock();
        let missing = shared.ring.read_after(position, QUEUE_BYTES_MAX)?;
        let reached = missing.last().map_or(position, Frame::position);
        if reached != shared.ring.last() || self.slot.ended.load(SeqCst) {
            return Ok(false);
        }
        let mut out = self.slot.out.shared.lock();
        (out.sent, out.newest) = (out.sent.max(position.batch.0), out.newest.max(position.batch.0));
        let waits = !missing.is_empty();
        missing.into_iter().for_each(|frame| out.add(frame.bytes().clone(), frame.number()));
        self.slot.streaming.store(true, SeqCst);
        drop((out, shared));
        if waits {
            self.slot.wake();
        }
        Ok(true)
    }

    /// Returns whether the batcher sends new frames to this follower directly. If not, the caller must read
    /// them from the backlog and send them.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.slot.streaming.load(SeqCst)
    }

    /// Returns whether the connection must be closed, because this node is no longer the primary or the
    /// replica has reconnected.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.slot.ended.load(SeqCst)
    }

    /// Waits until the follower's task has work: frames to read from the backlog, queued bytes to write
    /// ([`FollowerOut::flush`]), or a request to exit. May wake spuriously.
    pub async fn changed(&self) {
        self.slot.changed.notified().await;
    }

    /// Returns the newest batch that was completely written to the socket.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.slot.out.shared.lock().sent
    }

    /// Returns the newest batch that is queued or sent. If the batcher stops sending to this follower,
    /// reading from the backlog resumes after that batch.
    #[must_use]
    pub fn queued_up_to(&self) -> BatchNumber {
        BatchNumber(self.slot.out.shared.lock().newest)
    }
}

impl Log {
    /// Returns the newest batch that was written or queued to the sockets of the replicas that have caught
    /// up.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(SeqCst)
    }

    /// Returns the status of every follower.
    #[must_use]
    pub fn followers(&self) -> Vec<FollowerStatus> {
        let shared = self.shared.lock();
        let standing = |slot: &Arc<FollowerState>| FollowerStatus {
            node: slot.node,
            incarnation: slot.incarnation,
            sent: slot.out.shared.lock().sent,
            acked: slot.acked.load(SeqCst),
            applied: slot.applied.load(SeqCst),
            last_ack: Some(BootInstant(slot.last_ack.load(SeqCst))).filter(|heard| heard.0 > 0),
            is_streaming: slot.streaming.load(SeqCst),
            is_beyond_backlog: !slot.streaming.load(SeqCst)
                && (2..shared.ring.first())
                    .contains(&(slot.acked.load(SeqCst).max(slot.applied.load(SeqCst)) + 1)),
        };
        shared.followers.iter().map(standing).collect()
    }

    /// Returns the number of followers that have acknowledged `batch`. A follower in a full sync has
    /// acknowledged nothing, and does not count even for batch 0.
    #[must_use]
    pub fn count_acked(&self, batch: u64) -> usize {
        let shared = self.shared.lock();
        shared.followers.iter().filter(|slot| slot.acked.load(SeqCst) >= batch.max(1)).count()
    }

    /// Returns the number of followers that have fsynced `batch`.
    #[must_use]
    pub fn count_synced(&self, batch: u64) -> usize {
        self.have_synced(batch).len()
    }

    /// Returns the followers that have fsynced `batch`.
    pub(crate) fn have_synced(&self, batch: u64) -> Vec<NodeId> {
        let shared = self.shared.lock();
        shared
            .followers
            .iter()
            .filter(|slot| slot.synced.load(SeqCst) >= batch.max(1))
            .map(|slot| slot.node)
            .collect()
    }

    /// Sends `request` to every follower that has caught up and has nothing queued.
    pub(crate) fn ask_all(&self, request: &Bytes) {
        self.shared.lock().followers.iter().for_each(|slot| slot.send_if_idle(request));
    }

    /// Waits until `condition`, which checks the acknowledgements of `batch`, returns a value. Once the batch
    /// is sent, asks the idle followers that have not acknowledged it to do so, because replicas otherwise
    /// acknowledge only periodically.
    pub async fn until_acked<T>(&self, batch: u64, mut condition: impl FnMut(&Self) -> Option<T>) -> T {
        let mut asked = false;
        self.until(|log| {
            let found = condition(log);
            if found.is_none() && !asked && log.is_sent(batch) {
                asked = true;
                let shared = log.shared.lock();
                shared
                    .followers
                    .iter()
                    .filter(|slot| slot.acked.load(SeqCst) < batch)
                    .for_each(|slot| slot.send_if_idle(&slot.out.ack_request));
            }
            found
        })
        .await
    }

    /// Waits until `condition` returns a value, re-evaluating it after each change to the log or its
    /// followers.
    pub async fn until<T>(&self, mut condition: impl FnMut(&Self) -> Option<T>) -> T {
        loop {
            let changed = self.progress.notified();
            tokio::pin!(changed);
            // Register before checking, so that no change in between is missed.
            changed.as_mut().enable();
            if let Some(found) = condition(self) {
                return found;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests;
