//! The cluster's feature level, and the formats that it allows in the Raft log and in snapshots.
//!
//! During an upgrade, two releases read the same log. Until every process supports a level, each command is
//! written in the older release's format and validated by the older release's rules. A command that has no
//! such format is rejected before it is written. So no follower gets an entry that it cannot read, and all
//! servers compute the same state (I1).

use super::State;
use super::change::{Change, EventText};
use super::command::{Command, Operation};
use super::history::BYTES_MAX;
use super::message::Message;
use super::migrations::MigrationOutcome;
use super::outcome::{Done, Outcome};
use super::promotion::{Consent, Promote};
use super::rejection::Rejection;
use capstan_proto::env::UnixMs;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::settings::{NODE_TIMEOUT, WRITE_SAFETY};
use capstan_proto::timing::default_lease_ttl_ms;
use capstan_proto::topology::Row;

/// Raises the feature level. The leader has already confirmed that every process supports `level`.
pub(super) fn raise(state: &State, level: Level, evidence: &str, now: UnixMs) -> Result<Change, Rejection> {
    let before = state.topology.level;
    if level <= before {
        return Ok(Change::nothing(Done::Updated));
    }
    let told = EventText {
        facts: Kind::LevelRaised.into(),
        what: format!("raised the feature level from {before} to {level}"),
        why: "every process reads it".to_owned(),
        evidence: evidence.to_owned(),
        subject: Subject::default(),
    };
    // Level 7 changes a default. A cluster that has passed it already runs with the new one, and keeps it.
    let keeps_defaults = before < Level::SHORT_LEASES && level >= Level::KEPT_DEFAULTS;
    let mut rows =
        if keeps_defaults { super::settings::rows_for_explicit_defaults(state) } else { Vec::new() };
    let has_timeout = state.topology.settings.contains_key(NODE_TIMEOUT)
        || rows.iter().any(|row| matches!(row, Row::Setting { name, .. } if name == NODE_TIMEOUT));
    rows.insert(0, Row::Level(level));
    // A new level can lower the default lease, while grants of the old length are still running (rule
    // `delay-shorter-lease`).
    let uses_default = !has_timeout && !state.topology.shards.is_empty();
    let lowered =
        super::settings::lowered_ttl(state, default_lease_ttl_ms(level), now).filter(|_| uses_default);
    Ok(Change { lowered, ..Change::with_event(Done::Updated, rows, told) })
}

/// Returns the form in which `outcome` is stored for retries of its request, or `None` if it is not stored.
/// From feature level 2 on, a rejection is stored as its code and text, so that new reasons can be added. A
/// `ForeignLeader` rejection is then not stored, so that its sender can retry with the same request id.
pub(super) fn remembered(level: Level, outcome: &Outcome) -> Option<Outcome> {
    match outcome {
        Outcome::Done { .. } => Some(outcome.clone()),
        Outcome::Rejected(_) if level < Level::PROTOBUF_STATE => Some(outcome.clone()),
        Outcome::Rejected(Rejection::ForeignLeader { .. }) => None,
        Outcome::Rejected(why) => Some(Outcome::Rejected(why.to_text_form())),
    }
}

/// Returns the history's size limit in bytes. Below feature level 2 there is none: a server may run the first
/// release, which limits only the number of events, and all servers must drop the same events (I1).
pub(super) fn history_bytes_max(level: Level) -> usize {
    if level < Level::PROTOBUF_STATE { usize::MAX } else { BYTES_MAX }
}

/// Builds the rejection of a protobuf command that cannot be decoded. Such a command is never written to or
/// read from a log; this exists only so that `apply` has a result for every input.
pub(super) fn unreadable(bad: BadMessage) -> Rejection {
    Rejection::BadField {
        field: "the command".to_owned(),
        value: bad.to_string(),
        want: "one that this version knows".to_owned(),
    }
}

impl Command {
    /// Converts the command to its log format at `level`, or rejects it if it has none.
    pub(crate) fn for_log(self, level: Level) -> Result<Self, Rejection> {
        Ok(Self { operation: self.operation.for_log(level)?, ..self })
    }
}

fn needs_strict_mode(name: &str, value: &str) -> bool {
    WriteSafety::shard_of(name).is_some()
        || name.eq_ignore_ascii_case(WRITE_SAFETY)
            && value.trim().eq_ignore_ascii_case(WriteSafety::Strict.name())
}

impl Operation {
    /// Removes the fields of feature level 10. The command's sentences state the same facts.
    fn remove_observations(&mut self) {
        if let Self::Promote(promote) = self {
            promote.observed = None;
        } else if let Self::Note { delay_ms, .. } = self {
            *delay_ms = None;
        } else if let Self::EndMigration { end: MigrationOutcome::Completed { is_source_dead, .. }, .. } =
            self
        {
            *is_source_dead = None;
        }
    }

    fn for_log(mut self, level: Level) -> Result<Self, Rejection> {
        if level < Level::OBSERVATION_FIELDS {
            self.remove_observations();
        }
        match self {
            Self::Batch(commands) => {
                let written = commands.into_iter().map(|command| command.for_log(level));
                Ok(Self::Batch(written.collect::<Result<_, _>>()?))
            }
            Self::Promote(Promote { consent: Consent::Recovered, .. }) if level < Level::PERSISTENCE => {
                Err(Rejection::LevelTooLow { needs: Level::PERSISTENCE, level })
            }
            Self::SetSetting { name, value }
                if level < Level::STRICT_MODE && needs_strict_mode(&name, &value) =>
            {
                Err(Rejection::LevelTooLow { needs: Level::STRICT_MODE, level })
            }
            // These commands also have an older format, which the first release can read.
            Self::Register(_) | Self::Update { .. } if level < Level::PROTOBUF_STATE => Ok(self),
            operation => match Message::of(&operation) {
                // The command uses the first release's format.
                None => Ok(operation),
                // `Raise` is exempt, because it is necessarily written before the level that it raises to is
                // in force. It is proposed only when every process can read it.
                Some(message) if message.needs() > level && !matches!(operation, Self::Raise { .. }) => {
                    Err(Rejection::LevelTooLow { needs: message.needs(), level })
                }
                Some(message) => Ok(Self::Message(message)),
            },
        }
    }
}
