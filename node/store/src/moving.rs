//! Keys that MIGRATE is sending to another server. Writes to them wait for a limited time, while reads
//! proceed.
//!
//! Towards another server, the wait only avoids wasting the transfer: at its end, a key is removed only if it has
//! not changed since it was sent ([`super::watch`]). A transfer within the cluster is *binding*: no write may pass it,
//! so a write that has waited for too long is refused (rule `one-copy-counts`).

use capstan_base::slot::Slot;
use capstan_base::time::{BootInstant, Clock};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time that a command waits for a transfer, whatever MIGRATE's timeout.
pub const WAIT_MAX: Duration = Duration::from_secs(10);

/// One MIGRATE in progress, which writers to its keys wait for. It lasts from before the first key is sent
/// until this node has either removed the keys or decided to keep them.
#[derive(Debug)]
pub struct KeyTransfer {
    /// The time after which writers pass, unless the transfer is binding.
    until: BootInstant,
    /// The slot of all the keys, once the transfer is binding.
    bound_slot: OnceLock<Slot>,
    /// Whether this node has removed every key that may have arrived at the target.
    is_decided: AtomicBool,
    over: watch::Sender<bool>,
}

impl KeyTransfer {
    #[must_use]
    pub fn new(until: BootInstant) -> Arc<Self> {
        Arc::new(Self {
            until,
            bound_slot: OnceLock::new(),
            is_decided: AtomicBool::new(false),
            over: watch::Sender::new(false),
        })
    }

    /// Removes the time limit of the transfer, all of whose keys are in `slot`.
    pub fn bind(&self, slot: Slot) {
        self.bound_slot.get_or_init(|| slot);
    }

    #[must_use]
    pub fn is_binding(&self) -> bool {
        self.bound_slot.get().is_some()
    }

    /// Records that the target's copies count. The lanes of the keys must be locked.
    pub fn mark_decided(&self) {
        self.is_decided.store(true, Ordering::Relaxed);
    }

    /// Returns whether the target may have a copy of a key that it will have to delete again.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.is_binding() && !self.is_decided.load(Ordering::Relaxed)
    }

    /// Returns whether writers pass the transfer at `now` unless it is binding.
    #[must_use]
    pub fn is_past_time_limit(&self, now: BootInstant) -> bool {
        now >= self.until
    }

    /// Ends the transfer and wakes the waiting writers.
    pub fn end(&self) {
        self.over.send_replace(true);
    }

    fn is_waited_for(&self, now: BootInstant) -> bool {
        (now < self.until || self.is_binding()) && !*self.over.borrow()
    }

    /// Waits until a command should check its keys again. Returns `false` if the transfer is binding and has not ended
    /// within [`WAIT_MAX`].
    pub async fn wait(&self, clock: &dyn Clock) -> bool {
        let mut over = self.over.subscribe();
        if self.is_binding() {
            return tokio::time::timeout(WAIT_MAX, over.wait_for(|over| *over)).await.is_ok();
        }
        let _ = tokio::time::timeout(self.until.since(clock.boot()), over.wait_for(|over| *over)).await;
        true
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

    /// Returns one of the transfers that writers must wait for, if there is any that may have keys in `slot`.
    /// Used for a script, which may write to any key. `None` stands for any slot.
    #[must_use]
    pub fn any_transfer(&self, slot: Option<Slot>, now: BootInstant) -> Option<&Arc<KeyTransfer>> {
        let may_concern = |transfer: &KeyTransfer| {
            slot.zip(transfer.bound_slot.get()).is_none_or(|(one, other)| one == *other)
        };
        self.by_hash.values().find(|transfer| may_concern(transfer) && transfer.is_waited_for(now))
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
    fn binding_transfer_has_no_time_limit_and_concerns_only_its_slot() {
        let [slot, other] = [5, 9].map(|number| Slot::new(number).expect("a slot"));
        let (transfer, mut moving) = (KeyTransfer::new(BootInstant(10)), Moving::default());
        moving.add(1, &transfer);
        let is_held = |slot| moving.any_transfer(slot, BootInstant(11)).is_some();
        assert!(!is_held(Some(slot)));
        transfer.bind(slot);
        assert_eq!([Some(slot), None, Some(other)].map(is_held), [true, true, false]);
    }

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
