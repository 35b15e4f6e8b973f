//! Notices when the leader itself answers heartbeats late, for lack of CPU time or of a quick quorum. It does no I/O.
//!
//! A node's silence then proves little: its heartbeats may be waiting in a socket, or it may have left to look for
//! another leader. Lateness only delays decisions. It never extends a lease.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// How long the loop that answers heartbeats waits for one, before it records that it is running.
pub(super) const IDLE_TICK: Duration = Duration::from_millis(100);
/// The leader is late if that loop takes longer than this for one turn. Nodes look for another leader after about
/// as long.
const TURN_MAX: Duration = Duration::from_millis(500);
/// Lateness delays the replacement of a silent primary by at most this many failure timeouts.
const EXCUSED_TIMEOUTS_MAX: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Lateness {
    last_turn: Option<BootInstant>,
    last_late: Option<BootInstant>,
}

impl Lateness {
    /// Records a turn of the loop that answers heartbeats.
    pub(super) fn record_turn(&mut self, now: BootInstant) {
        (self.last_late, self.last_turn) = (self.last_late(now), Some(now));
    }

    /// Returns when the leader was last late. That is `now` while a turn is overdue.
    pub(super) fn last_late(&self, now: BootInstant) -> Option<BootInstant> {
        if self.last_turn.is_some_and(|turn| now.since(turn) > TURN_MAX) { Some(now) } else { self.last_late }
    }

    /// Returns whether the leader's own lateness may explain why a primary has been silent since `heard`.
    pub(super) fn excuses(&self, heard: BootInstant, failure_timeout: Duration, now: BootInstant) -> bool {
        self.last_late(now)
            .is_some_and(|late| now.since(late) < failure_timeout && heard < late.after(TURN_MAX))
            && now.since(heard) < EXCUSED_TIMEOUTS_MAX * failure_timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn at(ms: u64) -> BootInstant {
        BootInstant(0).after(Duration::from_millis(ms))
    }

    fn after_turns(turns_ms: impl Iterator<Item = u64>) -> Lateness {
        let mut lateness = Lateness::default();
        turns_ms.for_each(|ms| lateness.record_turn(at(ms)));
        lateness
    }

    #[test]
    fn leader_is_late_as_soon_as_a_turn_is_overdue() {
        let lateness = after_turns((1000..=2000).step_by(100));
        assert_eq!([2500, 2501].map(|ms| lateness.last_late(at(ms))), [None, Some(at(2501))]);
    }

    #[test]
    fn one_delay_excuses_the_primaries_not_heard_since_for_one_failure_timeout() {
        let excuses = |heard_ms, now_ms| {
            after_turns([0].into_iter().chain((1000..=now_ms).step_by(100))).excuses(
                at(heard_ms),
                TIMEOUT,
                at(now_ms),
            )
        };
        assert_eq!([excuses(0, 5900), excuses(0, 6000), excuses(2000, 4000)], [true, false, false]);
    }

    #[test]
    fn leader_that_is_always_late_replaces_a_silent_primary_in_the_end() {
        let excuses = |now_ms| after_turns((0..=now_ms).step_by(1000)).excuses(at(0), TIMEOUT, at(now_ms));
        assert_eq!([29_000, 30_000].map(excuses), [true, false]);
    }
}
