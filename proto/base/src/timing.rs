//! The durations on which meta servers and data nodes must agree, with compile-time checks of the relations
//! between them.
//!
//! Values are in milliseconds unless the name says otherwise. docs/internals/leases.md explains why each
//! relation must hold.

use std::time::Duration;

/// The interval between the Raft leader's heartbeats.
pub const RAFT_HEARTBEAT_MS: u64 = 100;
/// The shortest Raft election timeout. Each meta server draws its timeout from a range, its election window,
/// and the first window starts here.
pub const ELECTION_BASE_MS: u64 = 400;
/// The offset between successive election windows, the ranges from which meta servers draw their Raft
/// election timeouts. It keeps those ranges from overlapping.
pub const ELECTION_STEP_MS: u64 = 60;
/// The width of the range from which a meta server draws its Raft election timeout.
pub const ELECTION_WIDTH_MS: u64 = 50;
/// The number of disjoint ranges (windows) from which meta servers draw their Raft election timeouts. A
/// server uses window `id % ELECTION_WINDOWS`. More windows would lengthen the longest meta failover.
pub const ELECTION_WINDOWS: u64 = 3;
/// The longest Raft election timeout that any meta server can draw.
pub const ELECTION_MAX_MS: u64 =
    ELECTION_BASE_MS + ELECTION_STEP_MS * (ELECTION_WINDOWS - 1) + ELECTION_WIDTH_MS;
/// How long a follower waits for a silent leader before its election timeout begins.
pub const LEADER_GRACE_MS: u64 = 400;
/// The longest meta failover: the grace, an election timeout, and then the pre-vote and the vote. A server of
/// release 0.2.0 waits for two election timeouts instead.
pub const META_FAILOVER_MAX_MS: u64 = 2 * ELECTION_MAX_MS;
const _: () = assert!(LEADER_GRACE_MS + ELECTION_MAX_MS + RAFT_HEARTBEAT_MS <= META_FAILOVER_MAX_MS);
// When the first follower asks for pre-votes, the others must have given up on the leader, although its last
// heartbeat may have reached only them.
const _: () = assert!(LEADER_GRACE_MS + ELECTION_BASE_MS >= ELECTION_MAX_MS + 2 * RAFT_HEARTBEAT_MS);

/// The shortest lease that an operator can set as `cluster-node-timeout`.
pub const LEASE_TTL_FLOOR_MS: u64 = 3000;
/// The default lease duration.
pub const LEASE_TTL_DEFAULT_MS: u64 = 5000;
/// The longest lease, one hour. With a longer one, an unreachable primary could not be replaced in a useful
/// time.
pub const LEASE_TTL_CEILING_MS: u64 = 3_600_000;
/// The longest interval between a node's heartbeats.
pub const HEARTBEAT_MAX_MS: u64 = 500;
/// The minimum number of heartbeats that a node sends per lease duration.
pub const HEARTBEATS_PER_TTL: u64 = 10;
/// The minimum interval between two rounds, in each of which the meta leader has a quorum confirm its
/// leadership and then answers all waiting heartbeats.
pub const GRANT_ROUND_MIN_MS: u64 = 5;
/// How much faster the meta leader's clock may run than a node's: the leader counts a lease this many percent
/// longer (rule `leader-counts-longer`).
pub const CLOCK_RATE_PERCENT: u64 = 1;

/// Returns the range `(min, max)` from which a meta server draws its Raft election timeout.
#[must_use]
pub const fn election_window_ms(meta_id: u64) -> (u64, u64) {
    let min = ELECTION_BASE_MS + ELECTION_STEP_MS * (meta_id % ELECTION_WINDOWS);
    (min, min + ELECTION_WIDTH_MS)
}

/// Returns a node's heartbeat interval for a lease of `ttl_ms`.
#[must_use]
pub const fn heartbeat_every_ms(ttl_ms: u64) -> u64 {
    let tenth = ttl_ms / HEARTBEATS_PER_TTL;
    if tenth < HEARTBEAT_MAX_MS { tenth } else { HEARTBEAT_MAX_MS }
}

/// Returns how long the meta leader counts a lease of `ttl`. The result is rounded up, so it is never shorter
/// than rule `leader-counts-longer` requires.
#[must_use]
pub const fn counted_by_leader(ttl: Duration) -> Duration {
    let nanos = ttl.as_nanos();
    Duration::from_nanos((nanos + nanos.div_ceil(100) * CLOCK_RATE_PERCENT as u128) as u64)
}

/// Returns the longest time for which a primary's current command may have been running when a planned
/// failover begins. A command that has already taken a quarter of `hold_limit` is likely to outlast the
/// limit, so the failover would pause the shard's clients in vain.
#[must_use]
pub const fn busy_max(hold_limit: Duration) -> Duration {
    Duration::from_nanos(hold_limit.as_nanos() as u64 / 4)
}

// A primary's lease must survive one failed meta election and two lost heartbeats.
const _: () =
    assert!(LEASE_TTL_FLOOR_MS >= 2 * META_FAILOVER_MAX_MS + 2 * heartbeat_every_ms(LEASE_TTL_FLOOR_MS));
const _: () =
    assert!(LEASE_TTL_FLOOR_MS <= LEASE_TTL_DEFAULT_MS && LEASE_TTL_DEFAULT_MS <= LEASE_TTL_CEILING_MS);
// The election timeout must span several Raft heartbeats, or one late heartbeat would cause an election.
const _: () = assert!(ELECTION_BASE_MS >= 4 * RAFT_HEARTBEAT_MS);
const _: () = assert!(ELECTION_STEP_MS > ELECTION_WIDTH_MS, "election windows must not touch");
const _: () = assert!(GRANT_ROUND_MIN_MS < heartbeat_every_ms(LEASE_TTL_FLOOR_MS));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_counts_one_percent_more_than_the_node() {
        assert_eq!(counted_by_leader(Duration::from_secs(5)), Duration::from_millis(5050));
        assert!(counted_by_leader(Duration::from_nanos(1)) > Duration::from_nanos(1));
    }

    #[test]
    fn heartbeat_interval_is_a_tenth_of_the_ttl_up_to_500_ms() {
        assert_eq!(heartbeat_every_ms(3000), 300);
        assert_eq!(heartbeat_every_ms(60_000), 500);
    }
}
