//! Since when this server has known that the TTL was lowered (rule `delay-shorter-lease`). Pure.
//!
//! The cluster state says until when the old TTL stays in force by the wall clock of whoever lowered it. One wrong clock,
//! once, can put that end years away, and every new leader would wait the old TTL until then. But leases of the old length
//! were granted before the change was committed, so this server can count their end by its own clock, from the moment in
//! which it saw the change: that moment came later.

use crate::state::LoweredTtl;
use capstan_proto::env::Boot;
use capstan_proto::ids::Version;
use capstan_proto::timing::counted_by_leader;
use std::time::Duration;

/// A TTL that was lowered, and the version at which the TTL was last set.
type Lowering = (LoweredTtl, Version);

/// What was last seen of it, and since when.
#[derive(Debug, Default)]
pub(super) struct Lowered(Option<(Lowering, Boot)>);

impl Lowered {
    /// Looks at what the state says now.
    pub(super) fn look(&mut self, lowered: Option<Lowering>, now: Boot) {
        if self.0.map(|(seen, _)| seen) != lowered {
            self.0 = lowered.map(|lowered| (lowered, now));
        }
    }

    /// Whether every lease of the old length has ended, whatever the wall clocks say.
    pub(super) fn is_over(&self, lowered: Option<Lowering>, now: Boot) -> bool {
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
    fn an_old_ttl_ends_by_our_own_clock_though_a_wrong_one_has_stamped_it() {
        let at = |ms: u64| Boot(ms * 1_000_000);
        let lowered = |index| {
            let until = UnixMs(4_000_000_000_000);
            Some((LoweredTtl { ttl_ms: 10_000, until }, Version { generation: 0, index }))
        };
        let mut seen = Lowered::default();
        assert!(!seen.is_over(lowered(7), at(99_000)), "never seen before: it may be new");
        (0..=10).for_each(|second| seen.look(lowered(7), at(second * 1000)));
        assert!(!seen.is_over(lowered(7), at(10_000)));
        assert!(seen.is_over(lowered(7), at(10_200)));
        // Raised and lowered again: the wrong clock's end is the same, the leases are new ones.
        assert!(!seen.is_over(lowered(9), at(10_200)));
        seen.look(lowered(9), at(11_000));
        assert!(!seen.is_over(lowered(9), at(21_000)) && seen.is_over(lowered(9), at(21_200)));
    }
}
