//! The outcome of a planned failover attempt, according to the newest installed cluster state (rule
//! `commit-ends-attempt`).
//!
//! An attempt ends only when the committed state no longer contains it, so these functions take no time,
//! response or error as input. This node's role in that state determines what happens to the paused clients.

use capstan_node_engine::view::lease::PrimaryRole;
use capstan_node_engine::view::role::{Attempt, CatchUp, ShardRole};

/// The state of a planned failover attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The attempt is still running. Clients are paused.
    InProgress,
    /// The attempt has ended, and another one is running. Clients stay paused.
    Superseded,
    /// The attempt has ended without a promotion. Clients resume on this node once it has its lease again.
    Aborted,
    /// The attempt has ended, and this node is the primary in another epoch.
    PrimaryAgain,
    /// The attempt has ended, and this node is no longer the primary. Clients are redirected.
    Demoted,
}

/// Returns the outcome of `attempt`. `primary_role` is this node's shard and epoch when the attempt began,
/// and `duty` is its current role.
#[must_use]
pub fn of(attempt: Attempt, primary_role: Option<PrimaryRole>, duty: &ShardRole) -> AttemptOutcome {
    match (duty.attempt(), duty.primary_role()) {
        (Some(now), _) if now == attempt => AttemptOutcome::InProgress,
        (Some(_), _) => AttemptOutcome::Superseded,
        (None, now) if now == primary_role => AttemptOutcome::Aborted,
        (None, Some(_)) => AttemptOutcome::PrimaryAgain,
        (None, None) => AttemptOutcome::Demoted,
    }
}

/// Returns whether the lease may be released: the replica to be promoted has acknowledged batch `last`, or an
/// operator has agreed to lose the writes that it lacks.
#[must_use]
pub fn may_release_lease(attempt: Attempt, acked: Option<u64>, last: u64) -> bool {
    match attempt.catch_up {
        CatchUp::Required => acked.is_some_and(|acked| acked >= last),
        CatchUp::Skipped => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::log::LogWanted;
    use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};

    const CANDIDATE: NodeId = NodeId([2; 20]);

    fn attempt(id: u64, catch_up: CatchUp) -> Attempt {
        Attempt { id: AttemptId(id), candidate: CANDIDATE, catch_up }
    }

    fn primary_role(epoch: u64) -> PrimaryRole {
        PrimaryRole { shard: ShardId([9; 20]), epoch: ShardEpoch(epoch) }
    }

    fn primary(epoch: u64, attempt: Option<Attempt>) -> ShardRole {
        ShardRole::Primary { primary_role: primary_role(epoch), wanted: LogWanted::Yes, attempt }
    }

    #[test]
    fn attempt_outcome_follows_from_the_cluster_state() {
        let held = attempt(1, CatchUp::Required);
        for (duty, course) in [
            (primary(4, Some(held)), AttemptOutcome::InProgress),
            (primary(4, Some(attempt(2, CatchUp::Required))), AttemptOutcome::Superseded),
            (primary(4, Some(attempt(1, CatchUp::Skipped))), AttemptOutcome::Superseded),
            (primary(6, Some(attempt(2, CatchUp::Required))), AttemptOutcome::Superseded),
            (primary(4, None), AttemptOutcome::Aborted),
            (primary(6, None), AttemptOutcome::PrimaryAgain),
            (ShardRole::Nothing, AttemptOutcome::Demoted),
        ] {
            assert_eq!(of(held, Some(primary_role(4)), &duty), course, "{duty:?}");
        }
    }

    #[test]
    fn lease_is_released_for_a_caught_up_candidate_or_by_consent() {
        let whole = attempt(1, CatchUp::Required);
        assert!(may_release_lease(whole, Some(7), 7) && may_release_lease(whole, Some(8), 7));
        assert!(
            !may_release_lease(whole, Some(6), 7) && !may_release_lease(whole, None, 0),
            "it may have nothing at all"
        );
        assert!(may_release_lease(attempt(1, CatchUp::Skipped), None, 7));
    }
}
