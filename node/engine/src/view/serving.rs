//! The lease as connections see it: whether this node may serve right now (docs/internals/leases.md).
//!
//! This module does not decide when the lease ends. The control path stores the end of the lease that
//! `view/lease/` computes, and connections check it. A standalone node has a lease that never ends.
//!
//! A *gap* is a time without a lease. Commands and finished replies wait through a gap that is shorter than
//! the failure timeout. If the lease returns in the same epoch, no other node has served the shard meanwhile,
//! so the replies are still true (docs/internals/leases.md). The time in which this process was suspended
//! does not count as waiting, because the node could not ask for a lease then.

use super::lease::LeaseSource;
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::ShardEpoch;
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// If this process shows no sign of life for longer than this, the excess counts as a suspension.
pub const SILENCE_MAX: Duration = Duration::from_millis(250);

/// One uninterrupted period in which this node holds a lease. If the lease expires and returns, a new tenure
/// begins, even in the same epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tenure {
    /// The shard epoch that is served under this lease.
    pub epoch: ShardEpoch,
    /// The sequence number of this lease within the process.
    pub number: u64,
}

/// What to do with a reply whose command ran under the lease (rule `reply-under-lease`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyAction {
    Send,
    /// The node has no lease, but it may return in time.
    Wait,
    /// The epoch has ended, or a gap has lasted too long. The outcome must remain unknown to the client.
    Discard,
}

/// The start of a gap.
#[derive(Debug, Clone, Copy, Default)]
struct Gap {
    begins: BootInstant,
    /// How long this process has been suspended since `begins`.
    suspended: Duration,
}

impl Gap {
    const fn at(begins: BootInstant) -> Self {
        Self { begins, suspended: Duration::ZERO }
    }

    fn wait_ends(self, wait_max: Duration) -> BootInstant {
        self.begins.after(wait_max + self.suspended)
    }
}

/// The part of [`Serving`] that is read only when a lease check has failed, and for monitoring.
#[derive(Debug, Default)]
struct Gaps {
    /// How long clients wait through a gap.
    wait_max: Duration,
    /// The current gap, or the one that will begin unless the lease is renewed.
    current: Gap,
    /// The last gap that has ended in the current epoch.
    last: Option<Gap>,
    /// When this process was last seen running. `None` if no task calls [`Serving::record_awake`].
    awake_at: Option<BootInstant>,
    /// When the newest tenure began.
    tenure_began: BootInstant,
    /// The number of the oldest tenure whose replies may still be sent.
    oldest_tenure: u64,
    /// When the newest grant ended or will end.
    grant_ends: BootInstant,
}

impl Gaps {
    fn wait_ends(&self) -> BootInstant {
        self.current.wait_ends(self.wait_max)
    }

    /// Records a sign of life, and extends the waits by any suspension before it.
    fn observe(&mut self, now: BootInstant) {
        let Some(before) = self.awake_at.filter(|before| *before < now) else { return };
        self.awake_at = Some(now);
        for gap in std::iter::once(&mut self.current).chain(&mut self.last) {
            gap.suspended += now.since(before.after(SILENCE_MAX).max(gap.begins));
        }
    }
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
    /// Locked while the lease is set.
    gaps: Mutex<Gaps>,
    /// Notified when a tenure begins, and when `Gaps::wait_max` changes.
    gap_changed: Notify,
}

impl Serving {
    /// Creates a lease that never ends, for a standalone node.
    #[must_use]
    pub fn forever() -> Self {
        Self { lease_until: AtomicU64::new(u64::MAX), ..Self::without_lease() }
    }

    /// Creates the state of a node that has no lease yet.
    #[must_use]
    pub fn without_lease() -> Self {
        let (lease_until, epoch, number, gaps, gap_changed) = Default::default();
        Self { lease_until, epoch, number, gaps, gap_changed }
    }

    /// Records that this process is running. Once begun, the calls must be less than [`SILENCE_MAX`] apart.
    pub fn record_awake(&self, now: BootInstant) {
        self.gaps_at(now).awake_at.get_or_insert(now);
    }

    /// Locks the gaps and brings them up to `now`. After a suspension, a command may run before the task that
    /// calls [`Self::record_awake`].
    fn gaps_at(&self, now: BootInstant) -> MutexGuard<'_, Gaps> {
        let mut gaps = self.gaps.lock();
        gaps.observe(now);
        gaps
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
        let mut gaps = self.gaps_at(now);
        let (is_new_epoch, was_valid) = (self.newest().epoch != epoch, self.covers(now));
        if is_new_epoch || (until > now && !was_valid) {
            // End the old lease first, so that no reader sees a valid lease together with a mix of the old
            // and the new epoch and number.
            self.set_until(BootInstant(0));
            self.set_epoch(epoch);
            let number = self.number.fetch_add(1, Ordering::AcqRel) + 1;
            gaps.tenure_began = now;
            gaps.last = (!is_new_epoch).then_some(gaps.current);
            if is_new_epoch || now >= gaps.wait_ends() {
                gaps.oldest_tenure = number;
            }
            // The woken tasks need `gaps`, so they see the new lease.
            self.gap_changed.notify_waiters();
        }
        if until > now || was_valid || is_new_epoch {
            gaps.current = Gap::at(until.max(now));
        }
        self.set_until(until);
    }

    /// Sets how long commands and replies wait through a gap. It is zero at first.
    pub fn set_wait_max(&self, wait_max: Duration) {
        if std::mem::replace(&mut self.gaps.lock().wait_max, wait_max) != wait_max {
            self.gap_changed.notify_waiters();
        }
    }

    /// Returns the newest `Tenure`, expired or not. The fields are read in the reverse order of their writes,
    /// so a new number never comes with an old epoch.
    #[inline]
    fn newest(&self) -> Tenure {
        let number = self.number.load(Ordering::Acquire);
        Tenure { epoch: ShardEpoch(self.epoch.load(Ordering::Acquire)), number }
    }

    /// Returns the number of tenures so far. It grows whenever a gap ends or the epoch changes.
    #[inline]
    #[must_use]
    pub fn tenure_count(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    /// Returns the time since the newest tenure began.
    #[must_use]
    pub fn tenure_age(&self, now: BootInstant) -> Duration {
        now.since(self.gaps.lock().tenure_began)
    }

    /// Returns the `Tenure` (uninterrupted lease) for a command that starts at `now`: the current one, or the
    /// next one if there is no valid lease. [`Self::reply_action`] decides about its reply.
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

    /// Decides about a reply whose command ran in `tenure`. [`Self::still_covers`] is a faster test for the
    /// common case of [`ReplyAction::Send`].
    #[cold]
    #[must_use]
    pub fn reply_action(&self, tenure: Tenure, now: BootInstant) -> ReplyAction {
        let gaps = self.gaps_at(now);
        if tenure.epoch != self.newest().epoch || tenure.number < gaps.oldest_tenure {
            ReplyAction::Discard
        } else if self.covers(now) {
            ReplyAction::Send
        } else if now < gaps.wait_ends() {
            ReplyAction::Wait
        } else {
            ReplyAction::Discard
        }
    }

    /// Returns whether a command that finds no lease at `now` should wait instead of failing. The caller then
    /// awaits [`Self::until_gap_ends`] and retries. The result is also true if the lease has returned
    /// meanwhile.
    #[must_use]
    pub fn is_worth_waiting(&self, now: BootInstant) -> bool {
        now < self.gaps_at(now).wait_ends()
    }

    /// Returns whether the lease is valid, or the gap is shorter than the failure timeout in real time. Only
    /// then may this node tell clients that it is the primary: it may have been replaced while suspended.
    #[must_use]
    pub fn is_held_or_recent(&self, now: BootInstant) -> bool {
        let gaps = self.gaps.lock();
        self.covers(now) || now < gaps.current.begins.after(gaps.wait_max)
    }

    /// Returns how much longer clients wait for the lease. `None` if the lease is valid, or they do not wait.
    #[must_use]
    pub fn remaining_wait(&self, now: BootInstant) -> Option<Duration> {
        let gaps = self.gaps_at(now);
        (!self.covers(now) && now < gaps.wait_ends()).then(|| gaps.wait_ends().since(now))
    }

    /// Like [`Self::remaining_wait`], but counts on after the lease has returned. This bounds the wait for
    /// something that lapses in a gap and may return later than the lease.
    #[must_use]
    pub fn remaining_wait_of_newest_gap(&self, now: BootInstant) -> Option<Duration> {
        let gaps = self.gaps_at(now);
        let ends = if self.covers(now) { gaps.last? } else { gaps.current }.wait_ends(gaps.wait_max);
        (now < ends).then(|| ends.since(now))
    }

    /// Waits until the lease is valid, or clients no longer wait for it.
    pub async fn until_gap_ends(&self, clock: &dyn Clock) {
        loop {
            let changed = self.gap_changed.notified();
            let Some(remaining) = self.remaining_wait(clock.boot()) else { return };
            // After a timeout the loop checks the time again.
            let _ = tokio::time::timeout(remaining, changed).await;
        }
    }

    /// Records the end of the newest grant, or `None` if the node has no grant or has given it up.
    pub fn set_grant(&self, until: Option<BootInstant>, now: BootInstant) {
        let mut gaps = self.gaps.lock();
        gaps.grant_ends = until.unwrap_or(gaps.grant_ends.min(now));
    }

    /// Returns what lets this node serve at `now`, or `None` if it has no valid lease.
    #[must_use]
    pub fn source(&self, now: BootInstant) -> Option<LeaseSource> {
        let is_granted = now < self.gaps.lock().grant_ends;
        self.covers(now).then_some(if is_granted { LeaseSource::Grant } else { LeaseSource::Promises })
    }

    /// Returns the time since the last grant ended, at least 1 ms, if this node serves on promises.
    /// Otherwise returns zero.
    #[must_use]
    pub fn on_promises_for(&self, now: BootInstant) -> Duration {
        match self.source(now) {
            Some(LeaseSource::Promises) => {
                now.since(self.gaps.lock().grant_ends).max(Duration::from_millis(1))
            }
            Some(LeaseSource::Grant) | None => Duration::ZERO,
        }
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

    /// Returns a lease of epoch 1 until time 10, whose clients wait through a gap of less than 50.
    fn patient() -> (Serving, Tenure) {
        let serving = Serving::without_lease();
        serving.set_wait_max(Duration::from_nanos(50));
        serving.set_lease(ShardEpoch(1), BootInstant(10), BootInstant(0));
        let tenure = serving.tenure(BootInstant(0));
        (serving, tenure)
    }

    #[test]
    fn replies_wait_through_a_short_gap_and_are_discarded_after_a_long_one() {
        let (serving, tenure) = patient();
        let action = |at| serving.reply_action(tenure, BootInstant(at));
        assert_eq!(
            [9, 10, 59, 60].map(action),
            [ReplyAction::Send, ReplyAction::Wait, ReplyAction::Wait, ReplyAction::Discard]
        );
        serving.set_lease(ShardEpoch(1), BootInstant(10), BootInstant(40));
        assert_eq!(serving.remaining_wait(BootInstant(40)), Some(Duration::from_nanos(20)));
        serving.set_lease(ShardEpoch(1), BootInstant(100), BootInstant(59));
        assert!(action(59) == ReplyAction::Send && !serving.still_covers(tenure, BootInstant(59)));
        // The lease is given up at 70, so the wait ends at 120.
        serving.set_lease(ShardEpoch(1), BootInstant(0), BootInstant(70));
        assert!(serving.is_worth_waiting(BootInstant(119)) && !serving.is_worth_waiting(BootInstant(120)));
        serving.set_lease(ShardEpoch(1), BootInstant(200), BootInstant(120));
        assert_eq!(action(121), ReplyAction::Discard);
    }

    #[test]
    fn wait_of_the_newest_gap_counts_on_after_the_lease_has_returned() {
        let (serving, tenure) = patient();
        let remaining = |at| serving.remaining_wait_of_newest_gap(BootInstant(at)).map(|it| it.as_nanos());
        assert_eq!([9, 10, 59, 60].map(remaining), [None, Some(50), Some(1), None]);
        serving.set_lease(ShardEpoch(1), BootInstant(100), BootInstant(30));
        assert_eq!([30, 60, 100].map(remaining), [Some(30), None, Some(50)]);
        assert_eq!(serving.tenure_count(), tenure.number + 1);
    }

    #[test]
    fn suspension_does_not_count_as_waiting_but_ends_the_claim_to_be_the_primary() {
        let (serving, ms) = (Serving::without_lease(), |ms: u64| BootInstant(ms * 1_000_000));
        let remaining = |at| serving.remaining_wait(ms(at)).map(|left| left.as_millis());
        serving.set_wait_max(Duration::from_secs(1));
        serving.record_awake(ms(0));
        serving.set_lease(ShardEpoch(1), ms(500), ms(0));
        let tenure = serving.tenure(ms(0));
        assert_eq!([7000, 7200].map(remaining), [Some(1000), Some(800)]);
        assert!(serving.is_worth_waiting(ms(7200)) && !serving.is_held_or_recent(ms(7200)));
        // A second suspension begins `SILENCE_MAX` after the last sign of life.
        assert_eq!(remaining(20_000), Some(550));
        serving.set_lease(ShardEpoch(1), ms(20_200), ms(20_100));
        assert_eq!(serving.reply_action(tenure, ms(20_100)), ReplyAction::Send);
        assert_eq!(serving.remaining_wait_of_newest_gap(ms(20_100)), Some(Duration::from_millis(450)));

        (201..=212).for_each(|tick| serving.record_awake(ms(100 * tick)));
        assert_eq!([21_200, 60_000].map(remaining), [None, None], "a wait that has ended stays ended");
    }

    #[test]
    fn a_new_epoch_discards_replies_and_commands_wait_for_its_first_lease() {
        let (serving, tenure) = patient();
        serving.set_lease(ShardEpoch(2), BootInstant(0), BootInstant(20));
        assert_eq!(serving.reply_action(tenure, BootInstant(20)), ReplyAction::Discard);
        assert_eq!(serving.remaining_wait(BootInstant(20)), Some(Duration::from_nanos(50)));
        // Another shard's epoch may have the same number.
        serving.set_lease(ShardEpoch(1), BootInstant(90), BootInstant(21));
        assert_eq!(serving.reply_action(tenure, BootInstant(21)), ReplyAction::Discard);
    }

    #[test]
    fn the_time_on_promises_counts_from_the_end_of_the_grant() {
        let (serving, ms) = (Serving::without_lease(), |ms: u64| BootInstant(ms * 1_000_000));
        serving.set_grant(Some(ms(100)), ms(0));
        serving.set_lease(ShardEpoch(1), ms(900), ms(0));
        assert_eq!([99, 100, 600, 900].map(|at| serving.on_promises_for(ms(at)).as_millis()), [0, 1, 500, 0]);
        assert_eq!([99, 900].map(|at| serving.source(ms(at))), [Some(LeaseSource::Grant), None]);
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
