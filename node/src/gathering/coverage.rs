//! Tracks the slots that have no answer yet, and decides whether and when to ask for them again.

use super::Failure;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// The pause before slots are asked for again. It doubles while no slot is answered.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) struct Coverage {
    uncovered: SlotSet,
    deadline: BootInstant,
    pause: Duration,
    /// The result if the time runs out.
    last_failure: Failure,
}

/// What follows a round of questions.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Done,
    AskAgainAfter(Duration),
    GiveUp(Failure),
}

impl Coverage {
    pub(super) fn new(slots: SlotSet, deadline: BootInstant) -> Self {
        Self { uncovered: slots, deadline, pause: RETRY_PAUSE_MIN, last_failure: Failure::SlotsMoving }
    }

    pub(super) fn uncovered(&self) -> &SlotSet {
        &self.uncovered
    }

    /// Records an answer for `slots`. Fails if one of them is already covered, or was never wanted.
    pub(super) fn record_answer(&mut self, slots: &SlotSet) -> Result<(), Failure> {
        if !slots.is_subset(&self.uncovered) {
            return Err(Failure::unasked_slots());
        }
        self.uncovered.remove_all(slots);
        self.pause = RETRY_PAUSE_MIN;
        Ok(())
    }

    /// Records that a share got no answer. Returns `failure` if another round cannot help.
    pub(super) fn record_failure(&mut self, failure: Failure) -> Result<(), Failure> {
        match failure {
            Failure::SlotsMoving | Failure::Unavailable(_) => self.last_failure = failure,
            Failure::Unserved(_) | Failure::Refused(_) | Failure::Stopped => return Err(failure),
        }
        Ok(())
    }

    pub(super) fn end_round(&mut self, now: BootInstant) -> Next {
        if self.uncovered.is_empty() {
            return Next::Done;
        }
        let pause = self.pause;
        // Leave time for a last round, so that the error names the real cause.
        if now.after(2 * pause) >= self.deadline {
            return Next::GiveUp(self.last_failure.clone());
        }
        self.pause = RETRY_PAUSE_MAX.min(2 * pause);
        Next::AskAgainAfter(pause)
    }
}
