//! Whether the watch stays behind the meta leader: its server may be cut off from the others, or its disk hang. Pure.
//!
//! The intuition: each answer of the leader says how far the cluster state has come, and every server that is well has that
//! within milliseconds. What the watch has not brought for [`LAG_MAX`] it will not bring.

use capstan_proto::env::Boot;
use capstan_proto::ids::Version;
use std::time::Duration;

/// A version that the watch lacks for so long has to come from another server.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(1);

/// The oldest version that the leader has named and the watch has not brought, and since when that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Lag(Option<(Version, Boot)>);

impl Lag {
    /// The leader has come to `newest`, the watch to `seen`. Says whether another server has to be asked; that one has as long
    /// again.
    pub(crate) fn look(&mut self, seen: Version, newest: Version, now: Boot) -> bool {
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

    const fn ms(ms: u64) -> Boot {
        Boot(ms * 1_000_000)
    }

    #[test]
    fn a_watch_that_does_not_bring_what_the_leader_has_is_left_for_another_server() {
        let mut lag = Lag::default();
        assert!(!lag.look(at(7), at(7), ms(0)));
        // The leader goes on meanwhile: what counts is the first version that is missing.
        for (now, newest) in [(500, 8), (900, 9), (1499, 12)] {
            assert!(!lag.look(at(7), at(newest), ms(now)), "{now} ms");
        }
        assert!(lag.look(at(7), at(12), ms(1500)));
        assert!(!lag.look(at(7), at(12), ms(1600)), "the next one has as long");
        assert!(lag.look(at(7), at(12), ms(2600)));
    }

    #[test]
    fn a_watch_that_follows_is_never_left_however_fast_the_state_changes() {
        let mut lag = Lag::default();
        assert!((1..500).all(|index| !lag.look(at(index), at(index + 1), ms(index * 100))));
    }
}
