//! Throttles failed logins: decides how long each reply is delayed, and when the failures are logged.
//!
//! A correct password is never delayed, so failures cannot lock a user out.

use capstan_proto::env::BootInstant;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The number of failures from one address that are answered without delay.
const UNDELAYED_FAILURES: u32 = 5;
/// Each further failure is delayed this much longer than the previous one, up to [`DELAY_MAX`].
const DELAY_STEP: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_millis(200);
/// An address is forgotten after this long without a failure.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of tracked addresses. Any further address gets the longest delay.
const ADDRESSES_MAX: usize = 4096;
/// The minimum time between two log lines about failed logins.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The recent failed logins.
#[derive(Debug, Default)]
pub struct Throttle {
    /// For each address, the number of failures and the time of the last one.
    by_address: BTreeMap<IpAddr, (u32, BootInstant)>,
    unlogged: u64,
    logged: Option<BootInstant>,
}

impl Throttle {
    /// Records a failure, and returns how long to delay its reply.
    pub fn fail(&mut self, from: IpAddr, now: BootInstant) -> Duration {
        self.unlogged += 1;
        if self.by_address.len() >= ADDRESSES_MAX && !self.by_address.contains_key(&from) {
            return DELAY_MAX;
        }
        let (count, last) = self.by_address.entry(from).or_default();
        (*count, *last) = (count.saturating_add(1), now);
        DELAY_STEP.saturating_mul(count.saturating_sub(UNDELAYED_FAILURES)).min(DELAY_MAX)
    }

    /// Returns whether the next failure from `from` would be delayed.
    #[must_use]
    pub fn is_slowed(&self, from: IpAddr) -> bool {
        self.by_address
            .get(&from)
            .map_or(self.by_address.len() >= ADDRESSES_MAX, |(count, _)| *count >= UNDELAYED_FAILURES)
    }

    /// If a log line is due, returns and resets the number of failures since the previous line.
    pub fn take_unlogged(&mut self, now: BootInstant) -> Option<u64> {
        let is_due = self.unlogged > 0 && self.logged.is_none_or(|at| now.since(at) >= LOG_EVERY);
        is_due.then(|| {
            self.logged = Some(now);
            std::mem::take(&mut self.unlogged)
        })
    }

    /// Forgets the addresses without recent failures.
    pub(super) fn forget(&mut self, now: BootInstant) {
        self.by_address.retain(|_, (_, last)| now.since(*last) < FORGET_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_logins_are_delayed_per_address_logged_in_totals_and_forgotten() {
        let (mut throttle, address) = (Throttle::default(), |n: u32| IpAddr::from(n.to_be_bytes()));
        let delays = Vec::from_iter((0..20).map(|_| throttle.fail(address(1), BootInstant(0)).as_millis()));
        assert_eq!((delays[4], delays[5], delays[6], delays[19]), (0, 20, 40, 200));
        assert_eq!(throttle.take_unlogged(BootInstant(0)), Some(20));
        assert_eq!(throttle.fail(address(2), BootInstant(1)), Duration::ZERO);
        assert_eq!(throttle.take_unlogged(BootInstant(1)), None);
        (3..5000).for_each(|n| _ = throttle.fail(address(n), BootInstant(1)));
        assert_eq!(
            (throttle.by_address.len(), throttle.fail(address(0), BootInstant(1))),
            (ADDRESSES_MAX, DELAY_MAX)
        );
        throttle.forget(BootInstant(1).after(FORGET_AFTER));
        assert!(!throttle.is_slowed(address(1)));
    }
}
