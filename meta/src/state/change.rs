//! `Change`: the effect of a validated command, as a value. Every validator returns one, and only `apply.rs`
//! commits it.

use super::access::Credentials;
use super::acknowledged::AcknowledgedPositions;
use super::command::NodeEvent;
use super::key_moves::Step;
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::env::UnixMs;
use capstan_proto::epoch_ends::EpochEnd;
use capstan_proto::event::{Facts, Subject};
use capstan_proto::ids::ShardId;
use capstan_proto::topology::Row;
use serde::{Deserialize, Serialize};

/// The effect of a validated command that has not been committed yet.
#[derive(Debug)]
pub(super) struct Change {
    /// The result for the command's sender.
    pub(super) done: Done,
    /// The changed rows, in order.
    pub(super) rows: Vec<Row>,
    /// The event to add to the history, if any.
    pub(super) event: Option<EventText>,
    /// The events that record what the command means for the pairing. They follow `event`.
    pub(super) further_events: Vec<EventText>,
    /// The shard that the command gives a primary without the shard's data.
    pub(super) lost_shard: Option<ShardId>,
    /// The shard that the command gives a primary which may lack keys that MIGRATE has moved there.
    pub(super) shard_lacking_moved_keys: Option<ShardId>,
    /// The epoch that the command ends by a promotion.
    pub(super) ended_epoch: Option<EpochEnd>,
    /// Set if the event is a step of a key-by-key slot move.
    pub(super) key_move: Option<Step>,
    /// If the command lowers the lease duration, the old duration, for which existing leases may still run
    /// (rule `delay-shorter-lease`).
    pub(super) lowered: Option<LoweredTtl>,
    /// The number of shards that the command creates.
    pub(super) shards_created: u32,
    /// The event that a node reported about a shard, if the command records one. It is remembered, so that a
    /// repeated report is not added to the history again.
    pub(super) noted: Option<(ShardId, NodeEvent)>,
    /// The new generation of the cluster state's version, if the command restores a lost meta group (rule
    /// `one-meta-group`).
    pub(super) generation: Option<u64>,
    /// The new set of admin credentials, if it changes.
    pub(super) credentials: Option<Credentials>,
    /// The new positions of the primaries, if the command records any.
    pub(super) acknowledged: Option<AcknowledgedPositions>,
}

/// The command-specific part of a history event. Its sentences are for people, and code reads `facts`.
#[derive(Debug)]
pub(super) struct EventText {
    pub(super) facts: Facts,
    pub(super) what: String,
    pub(super) why: String,
    pub(super) evidence: String,
    pub(super) subject: Subject,
}

/// The record that the lease duration was lowered. Leases granted before the change may still run for up to
/// the old duration (rule `delay-shorter-lease`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoweredTtl {
    /// The old lease duration.
    pub ttl_ms: u64,
    /// The time until which leases of the old duration may run, by the wall clocks of the commands'
    /// proposers. A leader uses this only for a change from before its term. It times a change that it saw on
    /// its own clock.
    pub until: UnixMs,
}

impl EventText {
    /// Creates an event without a reason or evidence.
    pub(super) fn plain(facts: impl Into<Facts>, what: String, subject: Subject) -> Self {
        Self { facts: facts.into(), what, why: String::new(), evidence: String::new(), subject }
    }
}

impl Change {
    /// Creates a change that modifies nothing, for a request that is already satisfied.
    pub(super) fn nothing(done: Done) -> Self {
        Self {
            done,
            rows: Vec::new(),
            event: None,
            further_events: Vec::new(),
            lost_shard: None,
            shard_lacking_moved_keys: None,
            ended_epoch: None,
            key_move: None,
            lowered: None,
            shards_created: 0,
            noted: None,
            generation: None,
            credentials: None,
            acknowledged: None,
        }
    }

    /// Creates a change with modified rows and a history event.
    pub(super) fn with_event(done: Done, rows: Vec<Row>, told: EventText) -> Self {
        Self { rows, event: Some(told), ..Self::nothing(done) }
    }
}

/// Checks that `text` is at most `most` bytes long.
pub(super) fn check_length(field: &str, text: &str, most: usize) -> Result<(), Rejection> {
    match text.len() <= most {
        true => Ok(()),
        false => Err(Rejection::TooLong {
            field: field.to_owned(),
            length: text.len() as u64,
            most: u32::try_from(most).unwrap_or(u32::MAX),
        }),
    }
}
