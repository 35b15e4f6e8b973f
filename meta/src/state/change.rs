//! What a command would do, decided but not done: the value that every judge returns and `apply.rs` alone carries out.
//!
//! It decides nothing but how long a text may be.

use super::access::Credentials;
use super::command::Noted;
use super::history::Subject;
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::ShardId;
use capstan_proto::topology::Row;
use serde::{Deserialize, Serialize};

/// What a command would do.
#[derive(Debug)]
pub(super) struct Change {
    /// What its sender will be told.
    pub(super) done: Done,
    /// The rows that it changes, in order.
    pub(super) rows: Vec<Row>,
    /// What the history will say; none if there is nothing to say.
    pub(super) told: Option<EventText>,
    /// A TTL that stays in force beside the new one (rule `delay-shorter-lease`).
    pub(super) lowered: Option<LoweredTtl>,
    /// How many shards are founded: the count goes on.
    pub(super) founds: u32,
    /// News of a shard that are in the history from now on.
    pub(super) noted: Option<(ShardId, Noted)>,
    /// The generation that begins with it (rule `one-meta-group`).
    pub(super) generation: Option<u64>,
    /// The admin credentials from now on.
    pub(super) credentials: Option<Credentials>,
}

/// The part of an event that the command's own kind knows. For people: two releases may word it differently, so no
/// judgement reads it, but for the notes of `notes.rs` below the second level.
#[derive(Debug)]
pub(super) struct EventText {
    pub(super) what: String,
    pub(super) why: String,
    pub(super) evidence: String,
    pub(super) subject: Subject,
}

/// A TTL that was lowered: leases of the old length may run until one old length later (rule `delay-shorter-lease`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoweredTtl {
    /// The old TTL, milliseconds.
    pub ttl_ms: u64,
    /// Until when it may be in force, by the proposers' wall clocks. A leader that counts on its own clock from when
    /// it saw the change needs this only for changes from before its time.
    pub until: UnixMs,
}

impl EventText {
    /// Something that explains itself.
    pub(super) fn plain(what: String, subject: Subject) -> Self {
        Self { what, why: String::new(), evidence: String::new(), subject }
    }
}

impl Change {
    /// What was asked for is so already.
    pub(super) fn nothing(done: Done) -> Self {
        Self {
            done,
            rows: Vec::new(),
            told: None,
            lowered: None,
            founds: 0,
            noted: None,
            generation: None,
            credentials: None,
        }
    }

    /// Changed rows and an event.
    pub(super) fn told(done: Done, rows: Vec<Row>, told: EventText) -> Self {
        Self { rows, told: Some(told), ..Self::nothing(done) }
    }
}

/// A text of at most this many bytes.
pub(super) fn within(field: &str, text: &str, most: usize) -> Result<(), Rejection> {
    match text.len() <= most {
        true => Ok(()),
        false => Err(Rejection::TooLong {
            field: field.to_owned(),
            length: text.len() as u64,
            most: u32::try_from(most).unwrap_or(u32::MAX),
        }),
    }
}
