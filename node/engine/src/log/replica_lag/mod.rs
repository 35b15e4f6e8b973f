//! Keeps a primary from acknowledging writes that neither a replica nor the meta group knows of (rule
//! `record-lag-first`).
//!
//! A batch that no replica's socket accepts exists only in this process. If the process then stalls, the meta
//! leader would see a replica that seems current, and promote it. So the replies to such a batch wait until a
//! socket has accepted it, or until the cluster state records that the replicas lag. With that record the
//! primary goes on at its own pace, and a failover gives it the failure timeout to return.
//!
//! The [`Tracker`] decides when a lag begins and ends. This module publishes the result in atomics.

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
    /// Whether the replies to batches after `written` must wait.
    withholds: AtomicBool,
    /// Notified when no socket has accepted a new batch.
    blocked: Notify,
}

impl ReplicaLag {
    /// Returns the newest batch whose replies may be sent, or [`u64::MAX`] if none is withheld.
    #[inline]
    pub(super) fn gate(&self) -> u64 {
        if self.withholds.load(SeqCst) { self.written.load(SeqCst) } else { u64::MAX }
    }

    /// Returns the counter that heartbeats report.
    #[must_use]
    pub fn counter(&self) -> LagCounter {
        self.tracker.lock().counter()
    }

    /// Records that a replica's socket has accepted all batches up to `batch`.
    pub(super) fn record_written(&self, batch: u64) {
        self.written.fetch_max(batch, SeqCst);
    }

    /// Asks for a review if the replies to `batch`, which was just published, must wait.
    pub(super) fn check_written(&self, batch: u64) {
        if self.gate() < batch {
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
        self.update_lag(|tracker| tracker.begin_epoch(newest));
    }

    /// Applies what the newest cluster state says about this node's replicas.
    pub fn follow_lag(&self, params: LagParams) {
        self.update_lag(|tracker| tracker.follow(params));
    }

    /// Decides whether the replicas have begun or ceased to lag. Returns whether the counter has changed, so
    /// that a heartbeat is due.
    pub fn review_lag(&self, now: BootInstant) -> bool {
        let (newest, followers) = (self.sent(), self.followers());
        self.collect_written();
        let acked = followers.iter().map(|follower| follower.acked.max(follower.applied)).max();
        let progress = Progress { newest, written: self.lag.written.load(SeqCst), acked: acked.unwrap_or(0) };
        self.update_lag(|tracker| tracker.review(progress, now))
    }

    /// Releases the withheld replies whose batches a replica's socket has accepted meanwhile.
    pub(super) fn release_written(&self) {
        if self.lag.gate() < self.sent() {
            self.collect_written();
        }
    }

    /// Records the batches that the followers' own tasks have written, and releases their replies.
    fn collect_written(&self) {
        let (gate, followers) = (self.lag.gate(), self.followers());
        let streaming = followers.iter().filter(|follower| follower.is_streaming);
        streaming.for_each(|follower| self.lag.record_written(follower.sent));
        self.wake_if_opened(gate);
    }

    fn update_lag<T>(&self, change: impl FnOnce(&mut Tracker) -> T) -> T {
        let mut tracker = self.lag.tracker.lock();
        let (gate, result) = (self.lag.gate(), change(&mut tracker));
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
