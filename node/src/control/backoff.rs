//! The backoff between a node's tries to reach the meta group.
//!
//! When a meta server fails, all its nodes retry at the same moment, while the remaining servers are busy
//! electing a leader. So the delays double, with random jitter. But long delays would let leases expire, so
//! they grow only as far as the number of nodes requires.

use capstan_proto::timing::{FAILURE_TIMEOUT_FLOOR_MS, heartbeat_every_ms};
use std::time::Duration;

/// Each node in the cluster adds this much to the maximum retry delay, which limits all nodes together to
/// about 4,000 retries per second.
const DELAY_PER_NODE: Duration = Duration::from_micros(300);
/// The maximum retry delay: a tenth of the shortest failure timeout, so that every node reaches a new leader
/// long before it counts as failed.
const DELAY_MAX: Duration = Duration::from_millis(heartbeat_every_ms(FAILURE_TIMEOUT_FLOOR_MS));

/// Returns a duration between half of `pause` and `pause`, chosen by `random`.
pub(crate) fn jittered(pause: Duration, random: u64) -> Duration {
    pause - pause / 2048 * (random % 1024) as u32
}

/// Exponential backoff between failed attempts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff {
    first: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) const fn starting_at(first: Duration) -> Self {
        Self { first, next: first }
    }

    /// Resets the delay after a successful attempt.
    pub(crate) const fn reset(&mut self) {
        self.next = self.first;
    }

    /// Returns the delay after a failed attempt, in a cluster of `nodes` nodes.
    pub(crate) fn pause(&mut self, nodes: usize, random: u64) -> Duration {
        let longest = DELAY_PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX)).min(DELAY_MAX);
        let pause = self.next;
        self.next = (2 * pause).min(longest).max(self.first);
        jittered(pause, random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const FIRST: Duration = Duration::from_millis(50);

    #[test]
    fn delays_double_up_to_a_cap_by_cluster_size_and_reset_on_success() {
        let mut backoff = Backoff::starting_at(FIRST);
        assert_eq!([1000; 5].map(|nodes| backoff.pause(nodes, 0).as_millis()), [50, 100, 200, 300, 300]);
        backoff.reset();
        assert_eq!([6; 3].map(|nodes| backoff.pause(nodes, 0)), [FIRST; 3]);
    }

    #[test]
    fn jitter_spreads_the_retries_of_nodes_that_fail_together() {
        let pause = |chance| Backoff::starting_at(FIRST).pause(1000, chance).as_millis();
        assert_eq!((0..5000).map(pause).collect::<BTreeSet<_>>(), (25..=50).collect());
    }
}
