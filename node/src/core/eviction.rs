//! What commands and the background task share about eviction.

use crate::store::eviction::Evictor;
use capstan_proto::env::Boot;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The state of a node's eviction.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// Made by the first eviction.
    pub(crate) evictor: Mutex<Option<Evictor>>,
    /// The memory that was in use when an eviction last ran out of time; 0 once it has caught up.
    pub(crate) level: AtomicUsize,
    /// The memory that was in use when the evictable keys got out of reach; 0 while they are within it.
    pub(crate) blocked_at: AtomicUsize,
    /// Since when the node is above its limit, and for how long it was before.
    exceeded: Mutex<(Option<Boot>, Duration)>,
    /// `evicted_clients`.
    pub(crate) clients: AtomicU64,
    /// Wakes the background task.
    pub(crate) wake: Notify,
}
impl Eviction {
    /// Notes whether the node is above its limit.
    pub(crate) fn note_exceeded(&self, is_over: bool, now: Boot) {
        let (since, before) = &mut *self.exceeded.lock();
        if is_over {
            since.get_or_insert(now);
        } else if let Some(since) = since.take() {
            *before += now.since(since);
        }
    }

    /// For how long the node has been above its limit: this time, and in all.
    pub(crate) fn time_exceeded(&self, now: Boot) -> (Duration, Duration) {
        let (since, before) = *self.exceeded.lock();
        let current = since.map_or(Duration::ZERO, |since| now.since(since));
        (current, before + current)
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&self) {
        *self.exceeded.lock() = Default::default();
        self.clients.store(0, Relaxed);
    }
}
