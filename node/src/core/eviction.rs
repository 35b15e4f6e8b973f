//! What commands and the background task share about eviction.

use crate::store::eviction::Evictor;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use tokio::sync::Notify;

/// The state of a node's eviction.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// Made by the first eviction.
    pub(crate) evictor: Mutex<Option<Evictor>>,
    /// The memory that was in use when an eviction last ran out of time; 0 once it has caught up.
    pub(crate) level: AtomicUsize,
    /// `evicted_clients`.
    pub(crate) clients: AtomicU64,
    /// Wakes the background task.
    pub(crate) wake: Notify,
}
