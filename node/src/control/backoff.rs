//! How long a node waits before it tries the meta group again. Pure.
//!
//! All nodes lose a meta server in the same instant, and those that are left have a leader to elect. So pauses double, and
//! chance spreads them. But a lease runs meanwhile: they grow only as far as the number of nodes asks for.

use capstan_proto::timing::{LEASE_TTL_FLOOR_MS, heartbeat_every_ms};
use std::time::Duration;

/// What each node of the cluster adds to the longest pause: all of them together try some 4,000 times a second.
const PER_NODE: Duration = Duration::from_micros(300);
/// No pause costs more than a lost heartbeat, which the shortest lease has room for.
const LONGEST: Duration = Duration::from_millis(heartbeat_every_ms(LEASE_TTL_FLOOR_MS));

/// Between half of a pause and all of it.
pub(crate) fn jittered(pause: Duration, chance: u64) -> Duration {
    pause - pause / 2048 * (chance % 1024) as u32
}

/// The pauses between tries that fail.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff {
    first: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) const fn starting_at(first: Duration) -> Self {
        Self { first, next: first }
    }

    /// A try has succeeded.
    pub(crate) const fn reset(&mut self) {
        self.next = self.first;
    }

    /// The pause after a try that has failed, for one of so many nodes.
    pub(crate) fn pause(&mut self, nodes: usize, chance: u64) -> Duration {
        let longest = PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX)).min(LONGEST);
        let pause = self.next;
        self.next = (2 * pause).min(longest).max(self.first);
        jittered(pause, chance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const FIRST: Duration = Duration::from_millis(50);

    #[test]
    fn pauses_double_as_far_as_the_size_of_the_cluster_asks_for_and_begin_anew_after_a_success() {
        let mut backoff = Backoff::starting_at(FIRST);
        assert_eq!([1000; 5].map(|nodes| backoff.pause(nodes, 0).as_millis()), [50, 100, 200, 300, 300]);
        backoff.reset();
        assert_eq!([6; 3].map(|nodes| backoff.pause(nodes, 0)), [FIRST; 3]);
    }

    #[test]
    fn nodes_that_fail_together_do_not_come_back_together() {
        let pause = |chance| Backoff::starting_at(FIRST).pause(1000, chance).as_millis();
        assert_eq!((0..5000).map(pause).collect::<BTreeSet<_>>(), (25..=50).collect());
    }
}
