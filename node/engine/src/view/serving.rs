//! Whether this node may serve at this moment: its lease (docs/internals/leases.md).
//!
//! Decides nothing: `cluster::lease` moves `lease_until`, connections ask. A node without a meta group holds a lease
//! without end.

use capstan_proto::env::{Boot, Clock};
use capstan_proto::ids::ShardEpoch;
use std::sync::atomic::{AtomicU64, Ordering};

/// One unbroken lease. One that has ended and come back is another, of the same epoch too: who knows what was decided in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tenure {
    /// What is served under it.
    pub epoch: ShardEpoch,
    /// Its number in the life of this process.
    pub number: u64,
}

/// The lease, as the hot path reads it.
#[derive(Debug)]
pub struct Serving {
    /// Nanoseconds on `CLOCK_BOOTTIME`; [`u64::MAX`] when there is no end.
    lease_until: AtomicU64,
    /// The epoch that is served under; 0 when there is none.
    epoch: AtomicU64,
    /// How many leases there were, this one included.
    number: AtomicU64,
}

impl Serving {
    /// Serves for ever: a node without a meta group.
    #[must_use]
    pub const fn forever() -> Self {
        Self { lease_until: AtomicU64::new(u64::MAX), epoch: AtomicU64::new(0), number: AtomicU64::new(0) }
    }

    /// Serves nothing until a lease comes.
    #[must_use]
    pub const fn without_lease() -> Self {
        Self { lease_until: AtomicU64::new(0), epoch: AtomicU64::new(0), number: AtomicU64::new(0) }
    }

    /// The lease ends then.
    pub fn set_until(&self, until: Boot) {
        self.lease_until.store(until.0, Ordering::Release);
    }

    /// The node leads its shard under this epoch from now on.
    pub fn set_epoch(&self, epoch: ShardEpoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    /// What the node holds from now on, until the next call: called by one at a time.
    pub fn hold(&self, epoch: ShardEpoch, until: Boot, now: Boot) {
        let same = self.newest().epoch == epoch;
        if !same || (until > now && !self.covers(now)) {
            // The end first: nobody takes one lease for another.
            self.set_until(Boot(0));
            self.set_epoch(epoch);
            self.number.fetch_add(1, Ordering::AcqRel);
        }
        self.set_until(until);
    }

    /// The newest lease, over or not. A new number never comes with an old epoch: they are read in the other order than they
    /// are written.
    #[inline]
    fn newest(&self) -> Tenure {
        let number = self.number.load(Ordering::Acquire);
        Tenure { epoch: ShardEpoch(self.epoch.load(Ordering::Acquire)), number }
    }

    /// The lease under which whatever begins now is executed, if it is: the present one, or where there is none the next. Replies
    /// that an earlier one has made never leave (rule `reply-under-lease`).
    #[inline]
    #[must_use]
    pub fn tenure(&self, now: Boot) -> Tenure {
        loop {
            let newest = self.newest();
            let number = newest.number + u64::from(!self.covers(now));
            // Else it has changed at this very moment.
            if self.newest() == newest {
                return Tenure { number, ..newest };
            }
        }
    }

    /// Whether a lease has gone on without a break since it was read, and covers this instant.
    #[inline]
    #[must_use]
    pub fn still_covers(&self, tenure: Tenure, now: Boot) -> bool {
        // First its end: what is seen of the next one's comes with its number.
        self.covers(now) && self.newest() == tenure
    }

    /// When the lease ends; [`u64::MAX`]: never.
    #[must_use]
    pub fn until(&self) -> Boot {
        Boot(self.lease_until.load(Ordering::Acquire))
    }

    /// Whether the lease covers this instant. Asked under the lane lock for each command (rule `check-under-lane-lock`).
    #[inline]
    #[must_use]
    pub fn covers(&self, now: Boot) -> bool {
        now.0 < self.lease_until.load(Ordering::Acquire)
    }

    /// What time it is for the lease: no clock is read when the lease has no end.
    #[inline]
    #[must_use]
    pub fn now(&self, clock: &dyn Clock) -> Boot {
        if self.lease_until.load(Ordering::Relaxed) == u64::MAX { Boot(0) } else { clock.boot() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_extended_in_time_goes_on_and_one_that_comes_back_is_another() {
        let (serving, epoch) = (Serving::without_lease(), ShardEpoch(4));
        serving.hold(epoch, Boot(0), Boot(0));
        let first = serving.tenure(Boot(0));
        serving.hold(epoch, Boot(10), Boot(1));
        assert!(
            serving.still_covers(first, Boot(9)),
            "who begins without a lease executes under the next one"
        );
        serving.hold(epoch, Boot(20), Boot(9));
        assert_eq!(serving.tenure(Boot(9)), first);
        assert!(serving.still_covers(first, Boot(19)) && !serving.still_covers(first, Boot(20)));
        // Looked at after its end, without a new one; then there is one.
        serving.hold(epoch, Boot(20), Boot(21));
        serving.hold(epoch, Boot(40), Boot(30));
        let second = serving.tenure(Boot(31));
        assert!(!serving.still_covers(first, Boot(31)) && serving.still_covers(second, Boot(31)));
        // Given up, and taken again at once.
        serving.hold(epoch, Boot(0), Boot(32));
        serving.hold(epoch, Boot(50), Boot(32));
        assert!(!serving.still_covers(second, Boot(33)));
        let third = serving.tenure(Boot(33));
        serving.hold(ShardEpoch(6), Boot(60), Boot(33));
        assert!(!serving.still_covers(third, Boot(34)));
        assert!(serving.still_covers(serving.tenure(Boot(34)), Boot(34)));
    }

    #[test]
    fn a_lease_covers_the_time_before_its_end_and_not_the_end() {
        let serving = Serving::without_lease();
        assert!(!serving.covers(Boot(0)));
        serving.set_until(Boot(5));
        assert!(serving.covers(Boot(4)) && !serving.covers(Boot(5)));
        assert!(Serving::forever().covers(Boot(u64::MAX - 1)));
    }
}
