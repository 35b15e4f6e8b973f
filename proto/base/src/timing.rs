//! The durations on which meta servers and data nodes must agree, with compile-time checks of the relations
//! between them.
//!
//! Values are in milliseconds unless the name says otherwise. docs/internals/leases.md explains why each
//! relation must hold.

use crate::level::Level;
use std::time::Duration;

/// The interval between the Raft leader's heartbeats.
pub const RAFT_HEARTBEAT_MS: u64 = 100;
/// The shortest Raft election timeout. A meta server draws a new timeout for each election.
pub const ELECTION_MIN_MS: u64 = 250;
/// The longest Raft election timeout. It is also the leader's lease in Raft: a follower supports a silent
/// leader for this long before its election timeout begins, and a leader that no quorum has acknowledged for
/// this long stops acting as one.
pub const ELECTION_MAX_MS: u64 = 570;
/// The longest time from the last heartbeat of a meta leader until every follower has asked for pre-votes.
pub const META_FAILOVER_MAX_MS: u64 = 2 * ELECTION_MAX_MS;
// When the first follower asks for pre-votes, the others must have given up on the leader, although its last
// heartbeat may have reached only them.
const _: () = assert!(ELECTION_MIN_MS >= 2 * RAFT_HEARTBEAT_MS);

/// The shortest lease that an operator can set as `cluster-node-timeout`.
pub const LEASE_TTL_FLOOR_MS: u64 = 1000;
/// The default duration of a grant.
pub const LEASE_TTL_DEFAULT_MS: u64 = 1000;
/// The longest lease, one hour. With a longer one, an unreachable primary could not be replaced in a useful
/// time.
pub const LEASE_TTL_CEILING_MS: u64 = 3_600_000;
/// The shortest failure timeout. Below feature level 7, it is also the shortest lease.
pub const FAILURE_TIMEOUT_FLOOR_MS: u64 = 3000;
/// The failure timeout while `cluster-node-timeout` is below [`FAILURE_TIMEOUT_FLOOR_MS`]. Below feature
/// level 7, it is also the default lease.
pub const FAILURE_TIMEOUT_DEFAULT_MS: u64 = 5000;
/// The duration of a witness's promise. It is a constant, so that a new meta leader or a restarted witness
/// need not know what was promised.
pub const PROMISE_MS: u64 = 1000;
/// The interval at which a primary asks each of its witnesses for a promise.
pub const PROMISE_INTERVAL_MS: u64 = 200;
/// The shortest interval between a node's periodic heartbeats.
pub const HEARTBEAT_MIN_MS: u64 = 200;
/// The longest interval between a node's heartbeats.
pub const HEARTBEAT_MAX_MS: u64 = 500;
/// The heartbeat interval is the lease divided by this, clamped to those two limits.
pub const HEARTBEATS_PER_TTL: u64 = 10;

// The ages of its last heartbeat from which a server counts as unreachable. The more a false alarm would
// cost, the longer the threshold, up to the failure timeout. All are multiples of the longest heartbeat
// interval, not of the current one: they then hold for every lease, and a short lease does not turn a brief
// stall into an alarm.

/// The threshold for a precaution that costs almost nothing: a node watches another meta server than the
/// silent leader, and `capstan apply` checks again that a change is in force on a silent primary.
pub const PRECAUTION_AFTER_MS: u64 = 2 * HEARTBEAT_MAX_MS;
/// The planner acts only on heartbeats newer than this, such as when it chooses the replica for a planned
/// failover. It tolerates one lost heartbeat and a late one.
pub const HEARTBEAT_STALE_AFTER_MS: u64 = 5 * HEARTBEAT_MAX_MS / 2;
/// The threshold for maintenance that needs the silent server. A rolling restart then takes no further step,
/// and a stopping primary no longer waits for the meta group to plan its failover.
pub const MAINTENANCE_UNREACHABLE_AFTER_MS: u64 = 3 * HEARTBEAT_MAX_MS;
/// The meta leader presumes that a process still runs for this long after its last heartbeat. Meanwhile it
/// refuses an operator's statement that the process is gone, and treats a primary as able to hand over or to
/// move slots.
pub const PRESUMED_RUNNING_MS: u64 = 5 * HEARTBEAT_MAX_MS;
/// The CLI and the metrics report a node as unreachable after this long. That may alert somebody, so it
/// outlasts a meta election.
pub const UNREACHABLE_AFTER_MS: u64 = 6 * HEARTBEAT_MAX_MS;
const _: () = assert!(UNREACHABLE_AFTER_MS <= FAILURE_TIMEOUT_FLOOR_MS, "a failed node must be reported");

/// The minimum interval between two rounds, in each of which the meta leader has a quorum confirm its
/// leadership and then answers all waiting heartbeats.
pub const GRANT_ROUND_MIN_MS: u64 = 5;
/// How much faster the meta leader's clock may run than a node's: the leader counts a lease this many percent
/// longer (rule `leader-counts-longer`), and so does a witness with a promise. chrony corrects an offset by
/// changing a clock's rate by up to 8.3% in either direction, so two hosts can differ by 18.2%.
pub const CLOCK_RATE_PERCENT: u64 = 20;

/// Returns a node's heartbeat interval for a lease of `ttl_ms`.
#[must_use]
pub const fn heartbeat_every_ms(ttl_ms: u64) -> u64 {
    let tenth = ttl_ms / HEARTBEATS_PER_TTL;
    match tenth {
        ..HEARTBEAT_MIN_MS => HEARTBEAT_MIN_MS,
        HEARTBEAT_MIN_MS..HEARTBEAT_MAX_MS => tenth,
        HEARTBEAT_MAX_MS.. => HEARTBEAT_MAX_MS,
    }
}

/// Beyond this many nodes, servers save work at the price of short delays (docs/internals/scale.md).
pub const SMALL_CLUSTER_NODES_MAX: usize = 32;

/// Returns the heartbeat interval of a node that needs no grant, in a cluster of `nodes` nodes.
#[must_use]
pub const fn replica_heartbeat_every_ms(ttl_ms: u64, nodes: usize) -> u64 {
    if nodes > SMALL_CLUSTER_NODES_MAX { HEARTBEAT_MAX_MS } else { heartbeat_every_ms(ttl_ms) }
}

/// Returns the duration of a grant at feature level `level` while `cluster-node-timeout` is not set.
#[must_use]
pub const fn default_lease_ttl_ms(level: Level) -> u64 {
    if level.0 < Level::SHORT_LEASES.0 { FAILURE_TIMEOUT_DEFAULT_MS } else { LEASE_TTL_DEFAULT_MS }
}

/// Returns the failure timeout for a `cluster-node-timeout` of `ttl_ms`. It is the time after which a silent
/// node, link or disk counts as failed. A grant may be much shorter.
#[must_use]
pub const fn failure_timeout_ms(ttl_ms: u64) -> u64 {
    if ttl_ms < FAILURE_TIMEOUT_FLOOR_MS { FAILURE_TIMEOUT_DEFAULT_MS } else { ttl_ms }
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

// Clients wait for a lease for the failure timeout, which must outlast one failed meta election and two lost
// heartbeats.
const _: () = assert!(
    FAILURE_TIMEOUT_FLOOR_MS >= 2 * META_FAILOVER_MAX_MS + 2 * heartbeat_every_ms(FAILURE_TIMEOUT_FLOOR_MS)
);
const _: () =
    assert!(LEASE_TTL_FLOOR_MS <= LEASE_TTL_DEFAULT_MS && LEASE_TTL_DEFAULT_MS <= LEASE_TTL_CEILING_MS);
// The leader's lease must span several Raft heartbeats, or one late heartbeat would cause an election.
const _: () = assert!(ELECTION_MAX_MS >= 5 * RAFT_HEARTBEAT_MS);
const _: () = assert!(GRANT_ROUND_MIN_MS < heartbeat_every_ms(LEASE_TTL_FLOOR_MS));

/// The shortest election timeout of release 0.3.0.
#[deprecated(note = "all meta servers draw from ELECTION_MIN_MS..ELECTION_MAX_MS")]
pub const ELECTION_BASE_MS: u64 = 400;
/// The offset between the ranges from which the meta servers of release 0.3.0 draw their election timeouts.
#[deprecated(note = "all meta servers draw from ELECTION_MIN_MS..ELECTION_MAX_MS")]
pub const ELECTION_STEP_MS: u64 = 60;
/// The width of those ranges.
#[deprecated(note = "all meta servers draw from ELECTION_MIN_MS..ELECTION_MAX_MS")]
pub const ELECTION_WIDTH_MS: u64 = 50;
/// The number of those ranges.
#[deprecated(note = "all meta servers draw from ELECTION_MIN_MS..ELECTION_MAX_MS")]
pub const ELECTION_WINDOWS: u64 = 3;
/// How long a follower waits for a silent leader before its election timeout begins.
#[deprecated(note = "use ELECTION_MAX_MS")]
pub const LEADER_GRACE_MS: u64 = ELECTION_MAX_MS;

/// Returns the range `(min, max)` from which a meta server draws its Raft election timeout.
#[deprecated(note = "all meta servers draw from ELECTION_MIN_MS..ELECTION_MAX_MS")]
#[must_use]
pub const fn election_window_ms(_meta_id: u64) -> (u64, u64) {
    (ELECTION_MIN_MS, ELECTION_MAX_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_counts_longer_than_a_node_whose_clock_chrony_slows() {
        // By default, chrony runs a clock at 11/12 to 13/12 of its true rate.
        let lease = Duration::from_secs(5);
        assert!(counted_by_leader(lease) > lease * 13 / 11);
        assert_eq!(counted_by_leader(lease), Duration::from_secs(6));
        assert!(counted_by_leader(Duration::from_nanos(1)) > Duration::from_nanos(1));
    }

    #[test]
    fn heartbeat_interval_is_a_tenth_of_the_ttl_from_200_to_500_ms() {
        assert_eq!(heartbeat_every_ms(1000), 200);
        assert_eq!(heartbeat_every_ms(3000), 300);
        assert_eq!(heartbeat_every_ms(60_000), 500);
    }

    #[test]
    fn a_node_timeout_from_3000_ms_is_also_the_failure_timeout() {
        assert_eq!([1000, 2999, 3000, 15_000].map(failure_timeout_ms), [5000, 5000, 3000, 15_000]);
    }
}
