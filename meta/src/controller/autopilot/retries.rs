//! Delays a step of autopilot that is needed again soon after it was taken. It does no I/O.
//!
//! The delay doubles each time, whether the step was refused, failed later or was undone. So autopilot does
//! not flap, even against a cause that it cannot see.

use crate::planner::autopilot::{Obstacle, Step, Task};
use crate::state::Action;
use capstan_proto::env::BootInstant;
use std::collections::BTreeMap;
use std::time::Duration;

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(300);
/// Each failover pauses clients, so one that does not last is repeated less often than other steps.
const FAILOVER_DELAY_MAX: Duration = Duration::from_secs(6 * 3600);
/// The tries of a step are forgotten this long after the end of its delay.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// The maximum number of steps whose tries are remembered. Beyond it, those that are not delayed are
/// forgotten.
const REMEMBERED_MAX: usize = 4096;
/// A step that is still needed after this many tries is reported as an obstacle.
const TRIES_BEFORE_OBSTACLE: u32 = 3;

#[derive(Debug, Default)]
struct Tries {
    count: u32,
    not_before: BootInstant,
    /// Why the last try failed, if that is known.
    failure: Option<String>,
}

/// The steps that this leader has taken, by their description.
#[derive(Debug, Default)]
pub(super) struct Retries {
    steps: BTreeMap<String, Tries>,
    /// The description of the last step that began a migration.
    last_move: String,
}

impl Retries {
    pub(super) fn may_try(&self, step: &Step, now: BootInstant) -> bool {
        self.steps.get(&step.what).is_none_or(|tries| tries.not_before <= now)
    }

    /// Records that `step` is being taken.
    pub(super) fn note_try(&mut self, step: &Step, now: BootInstant) {
        let memory = if self.steps.len() < REMEMBERED_MAX { FORGET_AFTER } else { Duration::ZERO };
        self.steps.retain(|_, tries| now < tries.not_before.after(memory));
        let is_failover = matches!(step.task, Task::Cluster(Action::HandOver { .. }));
        let tries = self.steps.entry(step.what.clone()).or_default();
        let delay = DELAY_MIN.saturating_mul(1 << tries.count.min(20));
        tries.not_before = now.after(delay.min(if is_failover { FAILOVER_DELAY_MAX } else { DELAY_MAX }));
        (tries.count, tries.failure) = (tries.count.saturating_add(1), None);
        if let Task::Cluster(Action::MoveSlots { .. }) = step.task {
            self.last_move.clone_from(&step.what);
        } else if let Task::Cluster(Action::CancelMove { .. }) = step.task
            && let Some(tries) = self.steps.get_mut(&self.last_move)
        {
            // The migration has had its time, so report it at once.
            tries.count = tries.count.max(TRIES_BEFORE_OBSTACLE);
            (tries.not_before, tries.failure) =
                (now.after(DELAY_MIN * (1 << tries.count.min(8))), Some(step.why.clone()));
        }
    }

    /// Records why the last try of the step described by `what` failed.
    pub(super) fn note_failure(&mut self, what: &str, why: String) {
        if let Some(tries) = self.steps.get_mut(what) {
            tries.failure = Some(why);
        }
    }

    /// Returns an obstacle if `step` has been tried in vain too often.
    pub(super) fn obstacle(&self, step: &Step) -> Option<Obstacle> {
        let tries = self.steps.get(&step.what).filter(|tries| tries.count >= TRIES_BEFORE_OBSTACLE)?;
        let failure = tries.failure.as_deref().unwrap_or("its effect did not last");
        Some(Obstacle {
            what: format!("the step \"{}\" keeps failing: {failure}", step.what),
            remedy: "see `capstan history` and remove the cause; autopilot tries again, less and less often"
                .to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};

    /// Returns how often a step with `action` is taken in a day if it is always needed.
    fn tries_in_a_day(action: Action) -> (usize, Option<Obstacle>) {
        let (mut retries, step) =
            (Retries::default(), Step { task: Task::Cluster(action), what: "x".into(), why: "y".into() });
        let mut take = |now| retries.may_try(&step, now).then(|| retries.note_try(&step, now));
        let count = (0..86_400).filter_map(|second| take(BootInstant(second * 1_000_000_000))).count();
        (count, retries.obstacle(&step))
    }

    #[test]
    fn step_that_does_not_last_becomes_rare_and_is_reported() {
        let (shard, candidate) = (ShardId([1; 20]), NodeId([1; 20]));
        let (additions, obstacle) = tries_in_a_day(Action::AddReplica { node: candidate, shard });
        assert!((280..300).contains(&additions) && obstacle.is_some(), "{additions}");
        let failover =
            Action::HandOver { shard, candidate, epoch: ShardEpoch(1), last_attempt: AttemptId(0) };
        assert!((10..20).contains(&tries_in_a_day(failover).0));
    }
}
