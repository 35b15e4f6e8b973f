//! Holds back the messages of other nodes while this node's ACL users may be outdated. Subscribers stay
//! connected through a gap in the lease, and one whose user was deleted meanwhile must receive nothing.

use capstan_proto::env::{BootInstant, Clock};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use tokio::sync::Notify;

/// Decides whether messages from other nodes may be delivered.
#[derive(Debug)]
pub(crate) struct DeliveryGate {
    /// The instant from which messages wait, or [`u64::MAX`] for never.
    open_until: AtomicU64,
    changed: Notify,
}

impl Default for DeliveryGate {
    fn default() -> Self {
        Self { open_until: AtomicU64::new(u64::MAX), changed: Notify::new() }
    }
}

impl DeliveryGate {
    /// Lets messages pass before `until`, and makes them wait from then on.
    pub(crate) fn open_until(&self, until: BootInstant) {
        self.open_until.store(until.0, Release);
        self.changed.notify_waiters();
    }

    #[inline]
    pub(super) fn is_open(&self, clock: &dyn Clock) -> bool {
        let until = self.open_until.load(Acquire);
        until == u64::MAX || clock.boot().0 < until
    }

    pub(super) async fn wait_until_open(&self, clock: &dyn Clock) {
        loop {
            let changed = self.changed.notified();
            if self.is_open(clock) {
                return;
            }
            changed.await;
        }
    }
}
