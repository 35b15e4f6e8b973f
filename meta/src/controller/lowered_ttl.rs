//! Tracks when this server first saw that the lease TTL was lowered (rule `delay-shorter-lease`). It does no
//! I/O.
//!
//! The cluster state records until when the old TTL applies, by the wall clock of the server that lowered it.
//! A single wrong clock can put that time years ahead, and until then every new leader would wait for the old
//! TTL. However, all leases of the old length were granted before the change was committed. This server can
//! therefore time their expiry on its own clock, from when it saw the change.

use crate::state::LoweredTtl;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Version;
use capstan_proto::timing::counted_by_leader;
use std::time::Duration;

/// A reduction of the lease TTL, and the version at which the TTL was last set.
type Lowering = (LoweredTtl, Version);

/// The latest reduction of the lease TTL that this server has seen, and when it first saw it.
#[derive(Debug, Default)]
pub(super) struct Lowered(Option<(Lowering, BootInstant)>);

impl Lowered {
    /// Records the reduction of the lease TTL that the cluster state currently has. If it is a new one, `now`
    /// becomes the time at which it was first seen.
    pub(super) fn observe(&mut self, lowered: Option<Lowering>, now: BootInstant) {
        if self.0.map(|(seen, _)| seen) != lowered {
            self.0 = lowered.map(|lowered| (lowered, now));
        }
    }

    /// Returns whether every lease granted before the TTL reduction `lowered` has expired. This is timed from
    /// when this server first saw the reduction, so it does not depend on wall clocks.
    pub(super) fn is_over(&self, lowered: Option<Lowering>, now: BootInstant) -> bool {
        self.0.is_some_and(|(seen, since)| {
            let old = Duration::from_millis(seen.0.ttl_ms);
            Some(seen) == lowered && now.since(since) > counted_by_leader(old)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::env::UnixMs;

    #[test]
    fn old_ttl_expires_on_the_local_clock_despite_a_wrong_timestamp() {
        let at = |ms: u64| BootInstant(ms * 1_000_000);
        let lowered = |index| {
            let until = UnixMs(4_000_000_000_000);
            Some((LoweredTtl { ttl_ms: 10_000, until }, Version { generation: 0, index }))
        };
        let mut seen = Lowered::default();
        assert!(!seen.is_over(lowered(7), at(99_000)), "never seen before: it may be new");
        (0..=10).for_each(|second| seen.observe(lowered(7), at(second * 1000)));
        assert!(!seen.is_over(lowered(7), at(12_000)));
        assert!(seen.is_over(lowered(7), at(12_100)));
        // The TTL was raised and lowered again: the wrong timestamp is unchanged, but there are new leases.
        assert!(!seen.is_over(lowered(9), at(12_100)));
        seen.observe(lowered(9), at(13_000));
        assert!(!seen.is_over(lowered(9), at(25_000)) && seen.is_over(lowered(9), at(25_100)));
    }
}
