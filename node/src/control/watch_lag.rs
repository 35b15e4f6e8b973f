//! Detects a watch that lags behind the meta leader, for example because its server is partitioned from the
//! others or has a hung disk.
//!
//! Each response of the leader carries the current version of the cluster state, and a healthy server has
//! that version within milliseconds. If the watch has not delivered it after [`LAG_MAX`], its server is
//! assumed to be stuck.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::Version;
use std::time::Duration;

/// How long the stream of cluster state changes may lack a version that the meta leader has reported, before
/// the node switches to another meta server.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(1);

/// The oldest version that the meta leader has reported and that this node has not received yet, and when it
/// was first reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Lag(Option<(Version, BootInstant)>);

impl Lag {
    /// Compares `seen`, the newest version that this node has received, with the meta leader's `newest`.
    /// Returns `true` if the node must fetch the state from another server, which then gets a full `LAG_MAX`
    /// again.
    pub(crate) fn check(&mut self, seen: Version, newest: Version, now: BootInstant) -> bool {
        self.0 = match self.0 {
            Some((lacks, since)) if seen < lacks => Some((lacks, since)),
            Some(_) | None => (seen < newest).then_some((newest, now)),
        };
        let lags = self.0.is_some_and(|(_, since)| now.since(since) >= LAG_MAX);
        if lags {
            self.0 = None;
        }
        lags
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(index: u64) -> Version {
        Version { generation: 0, index }
    }

    const fn ms(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    #[test]
    fn lagging_watch_switches_to_another_server() {
        let mut lag = Lag::default();
        assert!(!lag.check(at(7), at(7), ms(0)));
        // The leader keeps advancing, but the lag is measured from the first missing version.
        for (now, newest) in [(500, 8), (900, 9), (1499, 12)] {
            assert!(!lag.check(at(7), at(newest), ms(now)), "{now} ms");
        }
        assert!(lag.check(at(7), at(12), ms(1500)));
        assert!(!lag.check(at(7), at(12), ms(1600)), "the next one has as long");
        assert!(lag.check(at(7), at(12), ms(2600)));
    }

    #[test]
    fn watch_that_keeps_up_never_switches_servers() {
        let mut lag = Lag::default();
        assert!((1..500).all(|index| !lag.check(at(index), at(index + 1), ms(index * 100))));
    }
}
