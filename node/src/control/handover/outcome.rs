//! The outcome of a planned failover attempt, according to the newest installed cluster state (rule
//! `commit-ends-attempt`).
//!
//! An attempt ends only when the committed state no longer contains it, so these functions take no time,
//! response or error as input. This node's role in that state determines what happens to the paused clients.

use crate::view::lease::Lead;
use crate::view::role::{Attempt, CatchUp, Duty};

/// The state of a planned failover attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The attempt is still running. Clients are paused.
    Stands,
    /// The attempt has ended, and another one is running. Clients stay paused.
    Followed,
    /// The attempt has ended without a promotion. Clients resume on this node once it has its lease again.
    Kept,
    /// The attempt has ended, and this node is the primary in another epoch.
    LeadsAnew,
    /// The attempt has ended, and this node is no longer the primary. Clients are redirected.
    Left,
}

/// Returns the outcome of `attempt`. `lead` is this node's shard and epoch when the attempt began, and `duty`
/// is its current role.
#[must_use]
pub fn of(attempt: Attempt, lead: Option<Lead>, duty: &Duty) -> AttemptOutcome {
    match (duty.attempt(), duty.lead()) {
        (Some(now), _) if now == attempt => AttemptOutcome::Stands,
        (Some(_), _) => AttemptOutcome::Followed,
        (None, now) if now == lead => AttemptOutcome::Kept,
        (None, Some(_)) => AttemptOutcome::LeadsAnew,
        (None, None) => AttemptOutcome::Left,
    }
}

/// Returns whether the lease may be released: the candidate has acknowledged batch `last`, or an operator has
/// agreed to lose the writes that it lacks.
#[must_use]
pub fn may_give_up(attempt: Attempt, acked: Option<u64>, last: u64) -> bool {
    match attempt.catch_up {
        CatchUp::Whole => acked.is_some_and(|acked| acked >= last),
        CatchUp::Skipped => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Wanted;
    use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};

    const CANDIDATE: NodeId = NodeId([2; 20]);

    fn attempt(id: u64, catch_up: CatchUp) -> Attempt {
        Attempt { id: AttemptId(id), candidate: CANDIDATE, catch_up }
    }

    fn lead(epoch: u64) -> Lead {
        Lead { shard: ShardId([9; 20]), epoch: ShardEpoch(epoch) }
    }

    fn primary(epoch: u64, attempt: Option<Attempt>) -> Duty {
        Duty::Primary { lead: lead(epoch), wanted: Wanted::Yes, attempt }
    }

    #[test]
    fn an_attempt_stands_until_the_state_has_another_one_or_none_and_what_follows_is_what_the_state_has() {
        let held = attempt(1, CatchUp::Whole);
        for (duty, course) in [
            (primary(4, Some(held)), AttemptOutcome::Stands),
            (primary(4, Some(attempt(2, CatchUp::Whole))), AttemptOutcome::Followed),
            (primary(4, Some(attempt(1, CatchUp::Skipped))), AttemptOutcome::Followed),
            (primary(6, Some(attempt(2, CatchUp::Whole))), AttemptOutcome::Followed),
            (primary(4, None), AttemptOutcome::Kept),
            (primary(6, None), AttemptOutcome::LeadsAnew),
            (Duty::Nothing, AttemptOutcome::Left),
        ] {
            assert_eq!(of(held, Some(lead(4)), &duty), course, "{duty:?}");
        }
    }

    #[test]
    fn a_lease_is_given_up_for_a_candidate_that_has_everything_or_by_consent() {
        let whole = attempt(1, CatchUp::Whole);
        assert!(may_give_up(whole, Some(7), 7) && may_give_up(whole, Some(8), 7));
        assert!(
            !may_give_up(whole, Some(6), 7) && !may_give_up(whole, None, 0),
            "it may have nothing at all"
        );
        assert!(may_give_up(attempt(1, CatchUp::Skipped), None, 7));
    }
}
