//! The eviction state shared by commands and the background task.

use crate::store::eviction::Evictor;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The state of a node's eviction.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// Created by the first eviction.
    pub(crate) evictor: Mutex<Option<Evictor>>,
    /// The lowest memory use, in bytes, at which an eviction has run out of time since it last caught up. 0
    /// once it has caught up.
    pub(crate) timed_out_at_bytes: AtomicUsize,
    /// The lowest memory use, in bytes, since the evictable keys became inaccessible. 0 while they are
    /// accessible.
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
