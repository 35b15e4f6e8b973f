//! The feature level of the cluster, and what it allows to be written into the log and into snapshots.
//!
//! Two releases read one log during an upgrade. Until every process reads a level, each command is written in the form
//! that the older release reads, and is judged as it judges; a command without such a form is refused at the door, with
//! the reason. So no follower ever meets an entry that it cannot read, and all make the same state of it (I1).

use super::State;
use super::change::{Change, EventText};
use super::command::{Body, Command, Consent, Promote};
use super::history::{BYTES_MAX, Subject};
use super::message::Message;
use super::outcome::{Done, Outcome};
use super::rejection::Rejection;
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::settings::WRITE_SAFETY;
use capstan_proto::topology::Row;

/// Everybody who takes part reads this level, as the leader has heard from each.
pub(super) fn raise(state: &State, level: Level, evidence: &str) -> Result<Change, Rejection> {
    let before = state.topology.level;
    if level <= before {
        return Ok(Change::nothing(Done::Updated));
    }
    let told = EventText {
        what: format!("raised the feature level from {before} to {level}"),
        why: "every process reads it".to_owned(),
        evidence: evidence.to_owned(),
        subject: Subject::default(),
    };
    Ok(Change::told(Done::Updated, vec![Row::Level(level)], told))
}

/// What is remembered of an outcome, if anything. From the second level on a refusal is its code and its text, so that
/// reasons can grow, and a decision under a leader that has lost its office is forgotten: its sender may try again.
pub(super) fn remembered(level: Level, outcome: &Outcome) -> Option<Outcome> {
    match outcome {
        Outcome::Done { .. } => Some(outcome.clone()),
        Outcome::Rejected(_) if level < Level::SECOND => Some(outcome.clone()),
        Outcome::Rejected(Rejection::ForeignLeader { .. }) => None,
        Outcome::Rejected(why) => Some(Outcome::Rejected(why.in_words())),
    }
}

/// What the history may take. The first release counts events only, and all must forget the same ones (I1).
pub(super) fn history_bytes_max(level: Level) -> usize {
    if level < Level::SECOND { usize::MAX } else { BYTES_MAX }
}

/// A message that says nothing. None is written, and none is read from a log: this only keeps `apply` total.
pub(super) fn unreadable(bad: BadMessage) -> Rejection {
    Rejection::BadField {
        field: "the command".to_owned(),
        value: bad.to_string(),
        want: "one that this version knows".to_owned(),
    }
}

impl Command {
    /// The command as it is written into the log of a cluster at this level; refused if it has no form there.
    pub(crate) fn for_log(self, level: Level) -> Result<Self, Rejection> {
        Ok(Self { body: self.body.for_log(level)?, ..self })
    }
}

fn needs_strict_mode(name: &str, value: &str) -> bool {
    WriteSafety::shard_of(name).is_some()
        || name.eq_ignore_ascii_case(WRITE_SAFETY)
            && value.trim().eq_ignore_ascii_case(WriteSafety::Strict.name())
}

impl Body {
    fn for_log(self, level: Level) -> Result<Self, Rejection> {
        match self {
            Self::Batch(commands) => {
                let written = commands.into_iter().map(|command| command.for_log(level));
                Ok(Self::Batch(written.collect::<Result<_, _>>()?))
            }
            Self::Promote(Promote { consent: Consent::Recovered, .. }) if level < Level::FIFTH => {
                Err(Rejection::LevelTooLow { needs: Level::FIFTH, level })
            }
            Self::SetSetting { name, value } if level < Level::SIXTH && needs_strict_mode(&name, &value) => {
                Err(Rejection::LevelTooLow { needs: Level::SIXTH, level })
            }
            // They have an older form, which the first release reads.
            Self::Register(_) | Self::Update { .. } if level < Level::SECOND => Ok(self),
            body => match Message::of(&body) {
                // Its form is that of the first release.
                None => Ok(body),
                // A raise is written before the level is in force, and only because everybody reads it.
                Some(message) if message.needs() > level && !matches!(body, Self::Raise { .. }) => {
                    Err(Rejection::LevelTooLow { needs: message.needs(), level })
                }
                Some(message) => Ok(Self::Message(message)),
            },
        }
    }
}
