//! The lease as connections see it: whether this node may serve right now (docs/internals/leases.md).
//!
//! This module makes no decisions. The control path stores the end of the lease that `view/lease/` computes,
//! and connections check it. A standalone node has a lease that never ends.

use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::ShardEpoch;
use std::sync::atomic::{AtomicU64, Ordering};

/// One uninterrupted period in which this node holds a lease. If the lease expires and is granted again, a
/// new tenure begins, even in the same epoch, because the meta group may have decided anything in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tenure {
    /// The shard epoch that is served under this lease.
    pub epoch: ShardEpoch,
    /// The sequence number of this lease within the process.
    pub number: u64,
}

/// The node's lease as atomics, so that every command can check it without a lock.
#[derive(Debug)]
pub struct Serving {
    /// The end of the lease, in nanoseconds on `CLOCK_BOOTTIME`. [`u64::MAX`] if it never ends.
    lease_until: AtomicU64,
    /// The epoch that is being served, or 0 if there is none.
    epoch: AtomicU64,
    /// The number of uninterrupted leases (`Tenure`s) so far, including the current one.
    number: AtomicU64,
}

impl Serving {
    /// Creates a lease that never ends, for a standalone node.
    #[must_use]
    pub const fn forever() -> Self {
        Self { lease_until: AtomicU64::new(u64::MAX), epoch: AtomicU64::new(0), number: AtomicU64::new(0) }
    }

    /// Creates the state of a node that has no lease yet.
    #[must_use]
    pub const fn without_lease() -> Self {
        Self { lease_until: AtomicU64::new(0), epoch: AtomicU64::new(0), number: AtomicU64::new(0) }
    }

    /// Sets the end of the lease.
    pub fn set_until(&self, until: BootInstant) {
        self.lease_until.store(until.0, Ordering::Release);
    }

    /// Sets the epoch in which the node leads its shard.
    pub fn set_epoch(&self, epoch: ShardEpoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    /// Sets the lease. A new [`Tenure`] begins if the epoch has changed, or if an expired lease becomes valid
    /// again. Calls must not be concurrent.
    pub fn set_lease(&self, epoch: ShardEpoch, until: BootInstant, now: BootInstant) {
        let same = self.newest().epoch == epoch;
        if !same || (until > now && !self.covers(now)) {
            // End the old lease first, so that no reader sees a valid lease together with a mix of the old
            // and the new epoch and number.
            self.set_until(BootInstant(0));
            self.set_epoch(epoch);
            self.number.fetch_add(1, Ordering::AcqRel);
        }
        self.set_until(until);
    }

    /// Returns the newest `Tenure`, expired or not. The fields are read in the reverse order of their writes,
    /// so a new number never comes with an old epoch.
    #[inline]
    fn newest(&self) -> Tenure {
        let number = self.number.load(Ordering::Acquire);
        Tenure { epoch: ShardEpoch(self.epoch.load(Ordering::Acquire)), number }
    }

    /// Returns the `Tenure` (uninterrupted lease) for a command that starts at `now`: the current one, or the
    /// next one if there is no valid lease. Replies produced under an earlier one are never sent (rule
    /// `reply-under-lease`).
    #[inline]
    #[must_use]
    pub fn tenure(&self, now: BootInstant) -> Tenure {
        loop {
            let newest = self.newest();
            let number = newest.number + u64::from(!self.covers(now));
            // Retry if a new lease has begun between the reads.
            if self.newest() == newest {
                return Tenure { number, ..newest };
            }
        }
    }

    /// Returns whether the lease that `tenure` identifies has continued without a gap and is still valid at
    /// `now`.
    #[inline]
    #[must_use]
    pub fn still_covers(&self, tenure: Tenure, now: BootInstant) -> bool {
        // Check the expiry first. If it already belongs to a newer lease, that lease's number is visible too,
        // and the comparison fails.
        self.covers(now) && self.newest() == tenure
    }

    /// Returns when the lease ends. [`u64::MAX`] means never.
    #[must_use]
    pub fn until(&self) -> BootInstant {
        BootInstant(self.lease_until.load(Ordering::Acquire))
    }

    /// Returns whether the lease covers `now`. Each command checks this under its lane lock (rule
    /// `check-under-lane-lock`).
    #[inline]
    #[must_use]
    pub fn covers(&self, now: BootInstant) -> bool {
        now.0 < self.lease_until.load(Ordering::Acquire)
    }

    /// Returns the time for lease checks. If the lease never ends, returns 0 without reading the clock.
    #[inline]
    #[must_use]
    pub fn now(&self, clock: &dyn Clock) -> BootInstant {
        if self.lease_until.load(Ordering::Relaxed) == u64::MAX { BootInstant(0) } else { clock.boot() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timely_renewal_continues_a_tenure_and_a_gap_starts_a_new_one() {
        let (serving, epoch) = (Serving::without_lease(), ShardEpoch(4));
        serving.set_lease(epoch, BootInstant(0), BootInstant(0));
        let first = serving.tenure(BootInstant(0));
        serving.set_lease(epoch, BootInstant(10), BootInstant(1));
        assert!(
            serving.still_covers(first, BootInstant(9)),
            "who begins without a lease executes under the next one"
        );
        serving.set_lease(epoch, BootInstant(20), BootInstant(9));
        assert_eq!(serving.tenure(BootInstant(9)), first);
        assert!(
            serving.still_covers(first, BootInstant(19)) && !serving.still_covers(first, BootInstant(20))
        );
        // The lease is checked after it has expired, first without a new lease and then with one.
        serving.set_lease(epoch, BootInstant(20), BootInstant(21));
        serving.set_lease(epoch, BootInstant(40), BootInstant(30));
        let second = serving.tenure(BootInstant(31));
        assert!(
            !serving.still_covers(first, BootInstant(31)) && serving.still_covers(second, BootInstant(31))
        );
        // The lease is given up and immediately granted again.
        serving.set_lease(epoch, BootInstant(0), BootInstant(32));
        serving.set_lease(epoch, BootInstant(50), BootInstant(32));
        assert!(!serving.still_covers(second, BootInstant(33)));
        let third = serving.tenure(BootInstant(33));
        serving.set_lease(ShardEpoch(6), BootInstant(60), BootInstant(33));
        assert!(!serving.still_covers(third, BootInstant(34)));
        assert!(serving.still_covers(serving.tenure(BootInstant(34)), BootInstant(34)));
    }

    #[test]
    fn a_lease_covers_the_time_before_its_end_and_not_the_end() {
        let serving = Serving::without_lease();
        assert!(!serving.covers(BootInstant(0)));
        serving.set_until(BootInstant(5));
        assert!(serving.covers(BootInstant(4)) && !serving.covers(BootInstant(5)));
        assert!(Serving::forever().covers(BootInstant(u64::MAX - 1)));
    }
}
