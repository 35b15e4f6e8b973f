//! The history's record of a time in which the meta group had no leader, from feature level 8 on.

use super::State;
use super::change::{Change, EventText};
use super::history::Subject;
use super::outcome::Done;
use capstan_proto::env::UnixMs;
use capstan_proto::rpc::v1;

// Do not change these texts: they identify the event, for `apply` and for the CLI.
const WITHOUT_LEADER: &str = "the meta group had no leader for ";
const RESTARTED: &str = "the meta group resumed after its servers had been stopped";

/// A time in which the meta group had no leader with a quorum, by the wall clock of the next leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// The last time at which the group is known to have had a leader.
    pub from: UnixMs,
    pub until: UnixMs,
    /// Whether a running process saw the outage begin. If not, `from` is only the time of the last change.
    pub is_start_known: bool,
}

impl Outage {
    /// Reads the outage from the texts of a history event. Returns `None` for any other event.
    #[must_use]
    pub fn from_event(what: &str, evidence: &str) -> Option<Self> {
        let is_start_known = what.starts_with(WITHOUT_LEADER);
        if !is_start_known && what != RESTARTED {
            return None;
        }
        let (from, until) =
            evidence.strip_prefix("from ")?.strip_suffix(" (Unix ms)")?.split_once(" until ")?;
        Some(Self { from: UnixMs(from.parse().ok()?), until: UnixMs(until.parse().ok()?), is_start_known })
    }

    /// Adds the outage to the history unless it is already there. Changes no rows.
    pub(super) fn record(self, state: &State) -> Change {
        if state.history.iter().any(|event| Self::from_event(&event.what, &event.evidence) == Some(self)) {
            return Change::nothing(Done::Noted);
        }
        let (from, until) = (self.from.0, self.until.0);
        let what = match self.is_start_known {
            true => format!("{WITHOUT_LEADER}{} ms", until.saturating_sub(from)),
            false => RESTARTED.to_owned(),
        };
        let evidence = format!("from {from} until {until} (Unix ms)");
        let text = EventText { evidence, ..EventText::plain(what, Subject::default()) };
        Change::with_event(Done::Noted, Vec::new(), text)
    }
}

impl From<v1::Outage> for Outage {
    fn from(v1::Outage { from_ms, until_ms, is_start_known }: v1::Outage) -> Self {
        Self { from: UnixMs(from_ms), until: UnixMs(until_ms), is_start_known }
    }
}

impl From<Outage> for v1::Outage {
    fn from(Outage { from, until, is_start_known }: Outage) -> Self {
        Self { from_ms: from.0, until_ms: until.0, is_start_known }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, Operation, Rejection};
    use capstan_proto::ids::RequestId;
    use capstan_proto::level::Level;

    #[test]
    fn outage_reads_back_from_its_event() {
        for is_start_known in [true, false] {
            let outage = Outage { from: UnixMs(1000), until: UnixMs(9000), is_start_known };
            let text = outage.record(&State::default()).event.expect("an event");
            assert_eq!(Outage::from_event(&text.what, &text.evidence), Some(outage));
            assert_eq!(Outage::from_event("promoted node a", &text.evidence), None);
        }
    }

    #[test]
    fn outage_is_not_written_below_level_8() {
        let operation = Operation::Outage(Outage { from: UnixMs(1), until: UnixMs(9), is_start_known: true });
        let command = Command {
            request: RequestId([1; 16]),
            author: String::new(),
            at: UnixMs(9),
            leader: None,
            operation,
        };
        assert!(matches!(command.clone().for_log(Level::SEVENTH), Err(Rejection::LevelTooLow { .. })));
        let Operation::Message(message) = command.clone().for_log(Level::EIGHTH).expect("a format").operation
        else {
            panic!("not a message")
        };
        assert_eq!(message.read().ok(), Some(command.operation));
    }
}
