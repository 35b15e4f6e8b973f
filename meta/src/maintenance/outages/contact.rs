//! Remembers when this server last knew a leader of the meta group. It does no I/O.

use super::OUTAGE_AFTER;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::LeaderId;
use std::time::Duration;

/// A longer gap between two observations means that the process was suspended.
const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(1);
/// A server that was suspended or restarted may name its old leader for up to this long, although that
/// leader is gone.
const STALE_LEADER_MAX: Duration = Duration::from_millis(1500);

/// An unbroken time in which this server knew one leader.
#[derive(Debug, Clone, Copy)]
struct Period {
    leader: LeaderId,
    first: BootInstant,
    last: BootInstant,
    /// Whether the server has seen the leader change to this one, and so does not merely remember it.
    saw_leader_change: bool,
}

/// This server's contact with the leaders of the meta group since its process started.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    current: Option<Period>,
    /// The leader of the latest period that has ended.
    previous_leader: Option<LeaderId>,
    /// The end of the latest period in which there certainly was a leader, not counting `current`.
    lost_at: Option<BootInstant>,
}

impl LeaderContact {
    /// Records the leader that this server knows at `now`.
    pub(super) fn observe(&mut self, leader: Option<LeaderId>, now: BootInstant) {
        let is_over = |period: &mut Period| {
            Some(period.leader) != leader || now.since(period.last) > OBSERVATION_GAP_MAX
        };
        if let Some(ended) = self.current.take_if(is_over) {
            self.previous_leader = Some(ended.leader);
            let was_suspended = now.since(ended.last) > OBSERVATION_GAP_MAX;
            // A leader that is replaced right after an outage may not have recorded it, so the next one must.
            let follows_outage =
                self.lost_at.is_some_and(|lost_at| ended.first.since(lost_at) > OUTAGE_AFTER);
            let is_ordinary_change = ended.saw_leader_change && !follows_outage;
            if is_ordinary_change || was_suspended || ended.last.since(ended.first) >= STALE_LEADER_MAX {
                self.lost_at = Some(ended.last);
            }
        }
        if let Some(leader) = leader {
            let saw_leader_change = self.previous_leader.is_some_and(|previous| previous != leader);
            self.current.get_or_insert(Period { leader, first: now, last: now, saw_leader_change }).last =
                now;
        }
    }

    /// Returns since when this server has known the current leader without a break.
    pub(super) fn regained_at(&self) -> Option<BootInstant> {
        self.current.map(|period| period.first)
    }

    /// Returns when this server last lost its leader, or `None` if it has not had one before.
    pub(super) const fn lost_at(&self) -> Option<BootInstant> {
        self.lost_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::MetaId;

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    /// Observes each leader's term, or 0 for none, from the first to the last millisecond.
    fn after(periods: &[(u64, u64, u64)]) -> (Option<BootInstant>, Option<BootInstant>) {
        let mut contact = LeaderContact::default();
        for &(term, first, last) in periods {
            let leader = (term > 0).then_some(LeaderId { term, node: MetaId(1) });
            (first..=last).step_by(100).for_each(|ms| contact.observe(leader, at(ms)));
        }
        (contact.lost_at(), contact.regained_at())
    }

    #[test]
    fn gap_runs_from_the_last_leader_to_the_next() {
        assert_eq!(after(&[(1, 0, 5000), (0, 5100, 9000)]), (Some(at(5000)), None));
        assert_eq!(
            after(&[(1, 0, 5000), (0, 5100, 9000), (2, 9100, 9500)]),
            (Some(at(5000)), Some(at(9100)))
        );
    }

    #[test]
    fn suspension_is_a_gap_even_if_the_leader_stays() {
        assert_eq!(after(&[(1, 0, 5000), (1, 30_000, 30_100)]), (Some(at(5000)), Some(at(30_000))));
        assert_eq!(after(&[(1, 0, 500), (1, 30_000, 30_100)]).0, Some(at(500)), "soon after the start");
    }

    #[test]
    fn leader_that_is_only_remembered_does_not_end_a_gap() {
        assert_eq!(after(&[(1, 0, 5000), (1, 30_000, 30_500), (2, 31_000, 31_000)]).0, Some(at(5000)));
        assert_eq!(after(&[(1, 0, 500), (0, 600, 900), (2, 1000, 1000)]).0, None, "after a restart");
    }

    #[test]
    fn short_lived_leader_does_not_hide_the_outage_before_it() {
        assert_eq!(after(&[(1, 0, 5000), (2, 30_000, 30_300), (3, 30_400, 30_400)]).0, Some(at(5000)));
        assert_eq!(after(&[(1, 0, 5000), (2, 30_000, 32_000), (3, 32_100, 32_100)]).0, Some(at(32_000)));
    }

    #[test]
    fn quick_hand_overs_leave_no_long_gap() {
        assert_eq!(
            after(&[(1, 0, 5000), (2, 5100, 5600), (3, 5700, 6200), (4, 6300, 6300)]).0,
            Some(at(6200))
        );
    }
}
