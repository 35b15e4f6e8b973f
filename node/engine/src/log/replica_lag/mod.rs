//! Keeps a primary from acknowledging writes that neither a replica nor the meta group knows of (rule
//! `record-lag-first`).
//!
//! With a lease of one second, a short stall causes a failover, which is right only if a replica has kept up.
//! Heartbeats cannot tell the meta leader that, because the last one can be older than the lag.
//!
//! A batch that no replica's socket accepts exists only in this process. If the process then stalls, the meta
//! leader would see a replica that seems current, and promote it. So the replies to such a batch wait until a
//! socket has accepted it, or until the cluster state records that the replicas lag. With that record the
//! primary goes on at its own pace, and a failover gives it the failure timeout to return. Between the
//! beginning of a lag and its record, replies wait for a replica's acknowledgement.
//!
//! The [`Tracker`] decides when a lag begins and ends. This module publishes the result in atomics.
//!
//! A lag takes two commits, and some replies wait for the first. A host that is lost during a lag, or up to 8
//! s after one, is replaced a failure timeout later. Without a quorum nothing can be recorded, so the primary
//! writes at the pace of its fastest replica. The alternatives are worse:
//!
//! * A flag in the leader's memory is lost with a host that carries both the primary and the meta leader.
//! * Always waiting for a socket lets a slow replica set the primary's pace.
//! * A longer lease lengthens the outage after every lost host.
//! * Telling the witnesses needs no quorum, but the replica that lags is usually the only witness.

mod tracker;

pub use tracker::LagParams;

use super::Log;
use capstan_proto::env::BootInstant;
use capstan_proto::holding::LagCounter;
use capstan_proto::rules::Rule;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;
use tracker::{Progress, Tracker, UNSENT_MAX};

/// A primary's record of how far its replicas have got.
#[derive(Debug, Default)]
pub struct ReplicaLag {
    tracker: Mutex<Tracker>,
    /// The newest batch that was completely written to the socket of a replica that had caught up.
    written: AtomicU64,
    /// The newest batch that a replica has acknowledged.
    acked: AtomicU64,
    /// Whether the replies to batches after `written` must wait.
    withholds: AtomicBool,
    /// Whether those after `acked` must wait too, because a lag has begun and is not recorded yet. Otherwise
    /// a primary that cannot reach the meta group would fill its sockets with acknowledged writes.
    awaits_ack: AtomicBool,
    /// Notified when no socket has accepted a new batch.
    blocked: Notify,
}

impl ReplicaLag {
    /// Returns the newest batch whose replies may be sent, or [`u64::MAX`] if none is withheld.
    #[inline]
    pub(super) fn gate(&self) -> u64 {
        if !self.withholds.load(SeqCst) {
            return u64::MAX;
        }
        if self.awaits_ack.load(SeqCst) { self.acked.load(SeqCst) } else { self.written.load(SeqCst) }
    }

    /// Returns the counter that heartbeats report.
    #[must_use]
    pub fn counter(&self) -> LagCounter {
        self.tracker.lock().counter()
    }

    /// Returns whether this primary has seen the record of a lag. It acts on the record before it publishes
    /// the view that contains it.
    #[must_use]
    pub fn has_record_of_lag(&self) -> bool {
        self.tracker.lock().has_record_of_lag()
    }

    /// Records that a replica's socket has accepted all batches up to `batch`.
    pub(super) fn record_written(&self, batch: u64) {
        self.written.fetch_max(batch, SeqCst);
    }

    /// Asks for a review if the replies to `batch`, which was just published, must wait for a socket.
    pub(super) fn check_written(&self, batch: u64) {
        if self.gate() < batch && !self.awaits_ack.load(SeqCst) {
            self.blocked.notify_one();
        }
    }

    /// Waits until [`Log::review_lag`] should be called again, and at most for `interval`.
    pub async fn until_review_is_due(&self, interval: Duration) {
        if self.tracker.lock().is_timing_unsent() {
            return tokio::time::sleep(UNSENT_MAX.min(interval)).await;
        }
        // A timeout only means that the periodic review is due.
        let _ = tokio::time::timeout(interval, self.blocked.notified()).await;
    }
}

impl Log {
    #[must_use]
    pub const fn replica_lag(&self) -> &ReplicaLag {
        &self.lag
    }

    /// Starts afresh for a new primary, which has acknowledged none of the batches so far.
    pub(super) fn reset_lag(&self) {
        let newest = self.sent();
        self.lag.written.store(newest, SeqCst);
        self.lag.acked.store(newest, SeqCst);
        self.update_lag(|tracker| tracker.begin_epoch(newest));
    }

    /// Applies what the newest cluster state says about this node's replicas.
    pub fn follow_lag(&self, params: LagParams) {
        self.update_lag(|tracker| tracker.follow(params));
    }

    /// Decides whether the replicas have begun or ceased to lag. Returns whether the counter has changed, so
    /// that a heartbeat is due.
    pub fn review_lag(&self, now: BootInstant) -> bool {
        let newest = self.sent();
        self.collect_progress();
        let (written, acked) = (self.lag.written.load(SeqCst), self.lag.acked.load(SeqCst));
        self.update_lag(|tracker| tracker.review(Progress { newest, written, acked }, now))
    }

    /// Releases the withheld replies whose batches have reached a replica meanwhile.
    pub(super) fn release_replicated(&self) {
        if self.lag.gate() < self.sent() {
            self.collect_progress();
        }
    }

    /// Records what the followers' own tasks have written and the replicas have acknowledged, and releases
    /// the replies that waited for it.
    fn collect_progress(&self) {
        let gate = self.lag.gate();
        for follower in self.followers() {
            let acked = follower.acked.max(follower.applied);
            self.lag.acked.fetch_max(acked, SeqCst);
            self.lag.record_written(if follower.is_streaming { follower.sent } else { acked });
        }
        self.wake_if_opened(gate);
    }

    fn update_lag<T>(&self, change: impl FnOnce(&mut Tracker) -> T) -> T {
        let mut tracker = self.lag.tracker.lock();
        let (gate, result) = (self.lag.gate(), change(&mut tracker));
        self.lag.awaits_ack.store(tracker.counter().is_lagging(), SeqCst);
        self.lag.withholds.store(tracker.withholds() && self.rules.on(Rule::RecordLagFirst), SeqCst);
        drop(tracker);
        self.wake_if_opened(gate);
        result
    }

    /// Wakes the batcher to send replies if the gate has moved beyond `before`.
    fn wake_if_opened(&self, before: u64) {
        if self.lag.gate() > before {
            self.lanes.open_batch().schedule();
            self.progress.notify_waiters();
        }
    }
}
