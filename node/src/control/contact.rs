//! When this node last had evidence that its cluster state is current. The Sentinel port answers only from a
//! current state.

use capstan_proto::env::BootInstant;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The time of the latest occurrence of an event.
#[derive(Debug, Default)]
pub(crate) struct LastSeen(AtomicU64);

impl LastSeen {
    pub(super) fn record(&self, now: BootInstant) {
        self.0.store(now.0, Relaxed);
    }

    /// Returns the time of the event, or 0 if it has never occurred.
    pub(super) fn at(&self) -> BootInstant {
        BootInstant(self.0.load(Relaxed))
    }

    /// Returns whether the event has occurred within `limit` before `now`.
    pub(crate) fn is_within(&self, limit: Duration, now: BootInstant) -> bool {
        let at = self.at();
        at.0 != 0 && now.since(at) < limit
    }
}

/// The times of this node's latest contact with the meta leader and with its primary.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// The meta leader has replied to a heartbeat.
    pub(crate) leader_reply: LastSeen,
    /// This node has sent a heartbeat whose reply showed that the cluster state in force was the newest.
    pub(crate) state_confirmed: LastSeen,
    /// This node has given a promise to a primary, as its witness.
    pub(crate) promise: LastSeen,
    /// Wakes one task when a cluster state has come into force.
    pub(crate) state_changed: tokio::sync::Notify,
}
