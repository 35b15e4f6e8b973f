//! The timeouts of a run's cluster, and the durations of faults that follow from them. Pure.

use super::flags::Flags;
use capstan_proto::level::Level;
use capstan_proto::timing::failure_timeout_ms;
use std::time::Duration;

/// The time that a cluster needs, after a timeout has expired, to replace a primary or to stop waiting for a
/// replica.
const REACTION_TIME: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timing {
    /// The duration of a grant. For Redis and Valkey, it is the node timeout.
    pub(super) lease: Duration,
    /// The time after which a silent node or link counts as failed. Clients wait this long for a lease.
    pub(super) failure_timeout: Duration,
    /// Whether a primary serves on the promises of its witnesses while it gets no grant.
    pub(super) has_witnesses: bool,
}

impl Timing {
    pub(super) fn of_redis(flags: &Flags) -> Self {
        let lease = Duration::from_millis(flags.node_timeout_ms());
        Self { lease, failure_timeout: lease, has_witnesses: false }
    }

    /// Derives the timeouts from a Capstan cluster's feature level, and from the values of
    /// `cluster-node-timeout` and `cluster-serve-without-meta` that are in force.
    pub(super) fn of_capstan(level: Level, lease_ms: u64, serve_without_meta: Option<&str>) -> Self {
        Self {
            lease: Duration::from_millis(lease_ms),
            failure_timeout: Duration::from_millis(failure_timeout_ms(lease_ms)),
            has_witnesses: level >= Level::WITNESSES && serve_without_meta == Some("yes"),
        }
    }

    /// Returns the time in which a primary that is cut off from all servers is replaced.
    pub(super) fn past_lease(self) -> Duration {
        self.lease + REACTION_TIME
    }

    /// Returns the time in which a primary stops counting a silent replica as a witness.
    pub(super) fn past_failure_timeout(self) -> Duration {
        self.failure_timeout + REACTION_TIME
    }

    /// Returns the longest time for which the meta leader lets a silent primary be, before it replaces it.
    pub(super) fn silence_max(self) -> Duration {
        if self.has_witnesses { self.lease + self.failure_timeout } else { self.lease }
    }

    /// Returns how long a fault lasts. By default it outlasts both the lease and the clients' wait after it.
    pub(super) fn fault_time(self, flags: &Flags) -> Duration {
        let usual = Duration::from_millis(2 * flags.node_timeout_ms() + 3000);
        let default = usual.max(self.lease + self.failure_timeout + Duration::from_secs(1));
        flags.fault_seconds.map_or(default, Duration::from_secs)
    }

    /// Returns how long a fault lasts in which a primary loses only its grant. The default also covers a meta
    /// election, and the new leader's wait before it fences that primary.
    pub(super) fn outage_time(self, flags: &Flags) -> Duration {
        let default = self.fault_time(flags).max(self.silence_max() + 2 * REACTION_TIME);
        flags.fault_seconds.map_or(default, Duration::from_secs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    fn seconds(timing: impl Fn(&Flags) -> Timing, arguments: &[&str]) -> (u64, u64) {
        let matches =
            Flags::augment_args(Command::new("run")).get_matches_from([&["run"], arguments].concat());
        let flags = Flags::from_arg_matches(&matches).unwrap();
        (timing(&flags).fault_time(&flags).as_secs(), timing(&flags).outage_time(&flags).as_secs())
    }

    #[test]
    fn only_a_primary_with_witnesses_needs_a_longer_fault_to_be_replaced() {
        let capstan = |level, lease_ms, serves| move |_: &Flags| Timing::of_capstan(level, lease_ms, serves);
        assert_eq!(seconds(capstan(Level::SEVENTH, 1000, Some("yes")), &[]), (7, 9));
        assert_eq!(seconds(capstan(Level::SEVENTH, 1000, Some("no")), &[]), (7, 7));
        assert_eq!(seconds(capstan(Level::SEVENTH, 10_000, Some("yes")), &[]), (21, 23));
        assert_eq!(seconds(capstan(Level::SEVENTH, 1000, Some("yes")), &["--fault-seconds", "2"]), (2, 2));
        assert_eq!(seconds(capstan(Level::SIXTH, 3000, None), &[]), (7, 7));
        assert_eq!(seconds(Timing::of_redis, &[]), (7, 7));
        assert_eq!(seconds(Timing::of_redis, &["--node-timeout", "5000"]), (13, 13));
    }
}
