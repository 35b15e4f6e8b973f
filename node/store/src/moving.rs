//! Keys that MIGRATE is sending to another server. Writes to them wait for a limited time, while reads
//! proceed.
//!
//! The wait only avoids wasting the transfer. Safety does not depend on it: at the end of the transfer, a key
//! is removed only if it has not changed since it was sent ([`super::watch`]).

use capstan_base::time::{BootInstant, Clock};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;

/// One MIGRATE in progress, which writers to its keys wait for. It lasts from before the first key is sent
/// until this node has either removed the keys or decided to keep them.
#[derive(Debug)]
pub struct KeyTransfer {
    /// The time after which writers stop waiting.
    until: BootInstant,
    over: watch::Sender<bool>,
}

impl KeyTransfer {
    #[must_use]
    pub fn new(until: BootInstant) -> Arc<Self> {
        Arc::new(Self { until, over: watch::Sender::new(false) })
    }

    /// Ends the transfer and wakes the waiting writers.
    pub fn end(&self) {
        self.over.send_replace(true);
    }

    fn is_waited_for(&self, now: BootInstant) -> bool {
        now < self.until && !*self.over.borrow()
    }

    /// Waits until the transfer ends or its time limit passes.
    pub async fn wait(&self, clock: &dyn Clock) {
        let mut over = self.over.subscribe();
        let left = self.until.since(clock.boot());
        // Whether the wait timed out does not matter, because the waiting command checks its key again.
        let _ = tokio::time::timeout(left, over.wait_for(|over| *over)).await;
    }
}

/// The keys of a lane that MIGRATE is sending. They are identified only by their 64-bit hash, so a write to a
/// colliding key waits unnecessarily.
#[derive(Debug, Default)]
pub struct Moving {
    /// The transfer of each key, by the key's hash. While this is empty, checking it costs a write one
    /// comparison.
    by_hash: HashMap<u64, Arc<KeyTransfer>>,
}

impl Moving {
    /// Returns the transfer that a write to the key with this `hash` must wait for, if any.
    #[inline]
    #[must_use]
    pub fn transfer_of(&self, hash: u64, now: BootInstant) -> Option<&Arc<KeyTransfer>> {
        if self.is_empty() {
            return None;
        }
        self.by_hash.get(&hash).filter(|transfer| transfer.is_waited_for(now))
    }

    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_hash.is_empty()
    }

    /// Returns one of the transfers that writers must wait for, if there is any. Used for a script, which may
    /// write to any key.
    #[must_use]
    pub fn any_transfer(&self, now: BootInstant) -> Option<&Arc<KeyTransfer>> {
        self.by_hash.values().find(|transfer| transfer.is_waited_for(now))
    }

    /// Registers a key as part of `transfer`.
    pub fn add(&mut self, hash: u64, transfer: &Arc<KeyTransfer>) {
        self.by_hash.insert(hash, transfer.clone());
    }

    /// Unregisters a key if it is still part of `transfer`.
    pub fn remove(&mut self, hash: u64, transfer: &Arc<KeyTransfer>) {
        // After `transfer` ran out of time, another MIGRATE may have registered the same key. Leave that one.
        if self.by_hash.get(&hash).is_some_and(|there| Arc::ptr_eq(there, transfer)) {
            self.by_hash.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_until_the_transfer_ends_or_times_out() {
        let (transfer, other) = (KeyTransfer::new(BootInstant(10)), KeyTransfer::new(BootInstant(10)));
        let mut moving = Moving::default();
        moving.add(1, &transfer);
        assert!(
            moving.transfer_of(1, BootInstant(9)).is_some()
                && moving.transfer_of(2, BootInstant(9)).is_none()
        );
        assert!(moving.transfer_of(1, BootInstant(10)).is_none(), "it has lasted for too long");
        moving.add(1, &other);
        moving.remove(1, &transfer);
        assert!(moving.transfer_of(1, BootInstant(9)).is_some(), "the next one goes on");
        other.end();
        assert!(moving.transfer_of(1, BootInstant(9)).is_none());
        moving.remove(1, &other);
        assert!(moving.by_hash.is_empty());
    }
}
