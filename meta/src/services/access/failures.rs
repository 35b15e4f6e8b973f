//! Computes the delay before replying to a failed login, with the same rules as the client port. It does no
//! I/O.

use capstan_proto::env::BootInstant;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The number of failed logins per IP address that are answered without delay.
const UNDELAYED_FAILURES: u32 = 5;
/// The delay that each failed login beyond `UNDELAYED_FAILURES` adds, up to [`DELAY_MAX`].
const DELAY_STEP: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_millis(200);
/// An IP address's count of failed logins is reset after this long without a failure.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of IP addresses whose failed logins are counted. Once it is reached, failures from any
/// other address are delayed by [`DELAY_MAX`].
const ADDRESSES_MAX: usize = 1024;

/// For each address, the number of failed logins and the time of the last one.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<IpAddr, (u32, BootInstant)>);

impl Failures {
    /// Records a failed login, and returns how long to delay the reply.
    pub(super) fn add(&mut self, from: IpAddr, now: BootInstant) -> Duration {
        self.0.retain(|_, (_, last)| now.since(*last) < FORGET_AFTER);
        if self.0.len() >= ADDRESSES_MAX && !self.0.contains_key(&from) {
            return DELAY_MAX;
        }
        let (count, last) = self.0.entry(from).or_insert((0, now));
        (*count, *last) = (count.saturating_add(1), now);
        DELAY_STEP.saturating_mul(count.saturating_sub(UNDELAYED_FAILURES)).min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_delay_grows_with_each_failure_and_resets_after_a_quiet_period() {
        let (mut failures, address) = (Failures::default(), |n: u32| IpAddr::from(n.to_be_bytes()));
        let waits = Vec::from_iter((0..20).map(|_| failures.add(address(0), BootInstant(0)).as_millis()));
        assert_eq!((&waits[3..8], waits[19]), (&[0, 0, 20, 40, 60][..], 200));
        let others =
            (1..2 * ADDRESSES_MAX as u32).filter(|n| failures.add(address(*n), BootInstant(0)).is_zero());
        assert_eq!(others.count(), ADDRESSES_MAX - 1);
        assert!(failures.add(address(0), BootInstant(0).after(FORGET_AFTER)).is_zero());
    }
}
