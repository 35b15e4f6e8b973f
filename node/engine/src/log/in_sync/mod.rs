//! The gate of strict mode: replies are sent only when the in-sync set has acknowledged their batch (I7, I8).
//!
//! The [`Tracker`] makes the decisions. This module publishes them in atomics, so that a reply can check them
//! with one load.
//!
//! A read waits for the newest batch of the node, and so for writes to unrelated keys. A number for each lane
//! would cost a load in every command, and would gain nothing when all lanes are written.

mod tracker;

pub use tracker::{StrictParams, Tracker};

use super::Log;
use capstan_proto::ids::ShardEpoch;
use capstan_proto::in_sync::{InSyncSet, Member};
use capstan_proto::rules::Rules;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};

/// The strict-mode state of this node.
#[derive(Debug)]
pub struct InSync {
    tracker: Mutex<Tracker>,
    is_strict: AtomicBool,
    gate: AtomicU64,
    /// The last batch whose writes have enough copies; later ones are on fewer replicas than `min-in-sync`.
    /// It is `u64::MAX` while there are enough replicas.
    short_after: AtomicU64,
    refuses_writes: AtomicBool,
    /// Whether this node's shard is in strict mode, whatever the node's role.
    is_of_strict_shard: AtomicBool,
}

impl InSync {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            tracker: Mutex::new(Tracker::new(rules)),
            is_strict: false.into(),
            gate: u64::MAX.into(),
            short_after: u64::MAX.into(),
            refuses_writes: false.into(),
            is_of_strict_shard: false.into(),
        }
    }

    /// Returns whether this node is the primary of a strict shard.
    #[inline]
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.is_strict.load(SeqCst)
    }

    /// Returns the newest batch that the in-sync set has acknowledged, or [`u64::MAX`] if no replica is
    /// waited for.
    #[inline]
    #[must_use]
    pub fn gate(&self) -> u64 {
        self.gate.load(SeqCst)
    }

    /// Returns whether a write in `batch`, which has passed the gate, is on at least `min-in-sync` replicas.
    #[inline]
    #[must_use]
    pub fn has_enough_copies(&self, batch: u64) -> bool {
        batch <= self.short_after.load(SeqCst)
    }

    /// Returns whether writes must be refused because fewer than `min-in-sync` replicas keep up.
    #[inline]
    #[must_use]
    pub fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Relaxed)
    }

    /// Returns whether this node's shard is strict. On a replica, that means that the primary's clients wait
    /// for its acknowledgements.
    #[must_use]
    pub fn is_of_strict_shard(&self) -> bool {
        self.is_of_strict_shard.load(Relaxed)
    }

    pub fn set_of_strict_shard(&self, is_strict: bool) {
        self.is_of_strict_shard.store(is_strict, Relaxed);
    }

    /// Returns the in-sync set that the next heartbeat should propose, if any, with the primary's epoch.
    #[must_use]
    pub fn proposal(&self) -> Option<(ShardEpoch, InSyncSet)> {
        self.tracker.lock().proposal()
    }
}

impl Log {
    #[inline]
    #[must_use]
    pub const fn in_sync(&self) -> &InSync {
        &self.in_sync
    }

    /// Applies the strict-mode parameters of a new cluster state. Must be called before any command runs
    /// under that state.
    pub fn follow_in_sync(&self, params: Option<StrictParams>) {
        if params.is_some() || self.in_sync.is_strict() {
            self.update_in_sync(|tracker| tracker.follow(params));
        }
    }

    /// Re-evaluates which replicas should leave the in-sync set because they have stalled, or join it because
    /// they have caught up.
    pub fn review_in_sync(&self) {
        self.update_in_sync(|_| ());
    }

    fn update_in_sync(&self, first: impl FnOnce(&mut Tracker)) {
        let cells = &self.in_sync;
        let mut tracker = cells.tracker.lock();
        first(&mut tracker);
        tracker.review(
            &self.followers(),
            self.lanes.open_batch().newest().max(self.sent()),
            self.clock.boot(),
        );
        let (before, gate) = (cells.gate(), tracker.gate());
        // Lower `short_after` before advancing the gate, and raise it only afterwards. Otherwise a concurrent
        // reply could pass both checks with too few copies.
        if tracker.is_short() {
            cells.short_after.fetch_min(before.min(self.sent()), SeqCst);
        }
        cells.gate.store(gate, SeqCst);
        if !tracker.is_short() {
            cells.short_after.store(u64::MAX, SeqCst);
        }
        cells.refuses_writes.store(tracker.refuses_writes(), Relaxed);
        cells.is_strict.store(tracker.is_strict(), SeqCst);
        drop(tracker);
        if gate > before {
            // The gate has advanced, so wake the batcher to send the replies that waited for it.
            self.lanes.open_batch().schedule();
            self.progress.notify_waiters();
        }
    }

    /// Records that a replica has acknowledged `batch` on a connection of `epoch`. Returns whether more
    /// replies may now be sent.
    pub(crate) fn record_in_sync_ack(&self, epoch: ShardEpoch, member: Member, batch: u64) -> bool {
        let cells = &self.in_sync;
        if !cells.is_strict() {
            return false;
        }
        let mut tracker = cells.tracker.lock();
        // The acknowledgement can arrive before the batcher has marked the batch as sent. It must count,
        // because an idle replica does not repeat it soon.
        tracker.acked(epoch, member, batch.min(self.lanes.open_batch().newest()));
        let gate = tracker.gate();
        cells.gate.swap(gate, SeqCst) < gate
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::view::samples::{cluster, incarnation, node, set, shard};
    use capstan_proto::env::Env;

    #[tokio::test]
    async fn early_ack_counts_but_ack_of_a_nonexistent_batch_does_not() {
        let (core, mut topology) =
            (crate::services::Services::bare(Env::real(), Config::default()), cluster());
        let member = Member { node: node(4), incarnation: incarnation(4) };
        set(&mut topology, "write-safety", "strict");
        let row = topology.shards.get_mut(&shard(1)).expect("it is there");
        row.safety.in_sync.members.push(member);
        let (log, epoch) = (&core.engine.log, row.epoch);
        log.open_epoch(epoch);
        log.follow_in_sync(StrictParams::of(&topology, node(1), incarnation(1)));
        let closed = log.sent() + 1;
        core.engine.lanes.open_batch().set_open(closed + 1);
        assert!(log.record_in_sync_ack(epoch, member, closed + 7));
        assert_eq!((log.in_sync().gate(), log.reply_gate()), (closed, closed - 1));
    }
}
