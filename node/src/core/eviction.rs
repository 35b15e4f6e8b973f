//! The eviction state shared by commands and the background task.

use capstan_node_store::eviction::Evictor;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The state of a node's eviction.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The `Evictor`, which chooses and removes keys. `None` until the first eviction.
    pub(crate) evictor: Mutex<Option<Evictor>>,
    /// While eviction lags behind, the lowest memory use in bytes at which it has run out of time. Commands
    /// then evict only down to this level, and leave the rest to the background task. 0 once eviction has
    /// caught up.
    pub(crate) timed_out_at_bytes: AtomicUsize,
    /// While there may be evictable keys that cannot be changed at the moment, the lowest memory use in bytes
    /// since that began. Otherwise 0.
    pub(crate) blocked_at_bytes: AtomicUsize,
    /// When the node went above its memory limit (`None` while it is below), and the total time that it spent
    /// above the limit before.
    exceeded: Mutex<(Option<BootInstant>, Duration)>,
    /// The `evicted_clients` counter.
    pub(crate) clients: AtomicU64,
    /// Wakes the background task.
    pub(crate) wake: Notify,
}
impl Eviction {
    /// Records whether the node is above its memory limit.
    pub(crate) fn note_exceeded(&self, is_over: bool, now: BootInstant) {
        let (since, before) = &mut *self.exceeded.lock();
        if is_over {
            since.get_or_insert(now);
        } else if let Some(since) = since.take() {
            *before += now.since(since);
        }
    }

    /// Returns how long the node has been above its memory limit: in the current period, and in total.
    pub(crate) fn time_exceeded(&self, now: BootInstant) -> (Duration, Duration) {
        let (since, before) = *self.exceeded.lock();
        let current = since.map_or(Duration::ZERO, |since| now.since(since));
        (current, before + current)
    }

    /// Resets the counters, for CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&self) {
        *self.exceeded.lock() = Default::default();
        self.clients.store(0, Relaxed);
    }
}
