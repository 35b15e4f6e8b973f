//! Encodes the cluster state for Raft snapshots and exports: a format byte, then the state in that format.
//!
//! Format 1 is bincode, which the first release reads; it is written until the feature level allows format 2.
//! Format 2 is a protobuf message (`stored.rs`), which can gain fields. Both store rows instead of tables, so
//! the owners of 16384 slots take only a few ranges. Equal states encode to equal bytes (I1). Decoding
//! rejects a state that is not well formed, because a server must not start from a damaged one.

use super::change::LoweredTtl;
use super::history::History;
use super::injected_bugs::{Bug, Switches};
use super::invariants::{self, InvariantViolation};
use super::notes::Notes;
use super::past::Past;
use super::requests::Requests;
use super::shard_versions::GrantVersions;
use super::{AcknowledgedPositions, Credentials, State, stored};
use capstan_proto::codec::{self, CodecError};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::topology::{Row, Topology};
use serde::{Deserialize, Serialize};

/// The snapshot format of the first release.
const FORMAT_V1: u8 = 1;
/// The newest snapshot format. A change that readers cannot ignore needs a new number; all older decoders are
/// kept.
pub const SNAPSHOT_FORMAT: u8 = 2;

/// An error from decoding a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSnapshot {
    /// The format byte is missing or unknown, or the bincode is invalid.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The protobuf message is invalid.
    #[error(transparent)]
    Message(#[from] BadMessage),
    /// The snapshot has a feature level that this version does not support.
    #[error("the state of a cluster at feature level {0}, but this version supports level {newest}: upgrade it", newest = Level::NEWEST)]
    Newer(Level),
    /// The snapshot decodes to a state that `apply` could not have produced.
    #[error("a snapshot that breaks an invariant: {0}")]
    Broken(#[from] InvariantViolation),
}

/// A snapshot in format 1. The fields and their order define the format.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: Version,
    rows: Vec<Row>,
    requests: Requests,
    history: History,
    lowered: Option<LoweredTtl>,
    latest: UnixMs,
    shards_founded: u32,
}

impl State {
    /// Encodes the state in a format that every server of this cluster can read.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        self.encode_with(Switches::default())
    }

    /// Like [`State::encode`], but with injected bugs, for tests.
    pub(super) fn encode_with(&self, switches: Switches) -> Result<Vec<u8>, CodecError> {
        let mut requests = self.requests.clone();
        if switches.planted.has(Bug::RequestsNotInSnapshot) {
            requests.forget_all();
        }
        if self.topology.level >= Level::PROTOBUF_STATE {
            return Ok(stored::write(SNAPSHOT_FORMAT, self, &requests));
        }
        let stored = Stored {
            version: self.topology.version,
            rows: self.topology.rows(),
            requests,
            history: self.history.clone(),
            lowered: self.lowered,
            latest: self.latest,
            shards_founded: self.shards_founded,
        };
        codec::encode(FORMAT_V1, &stored)
    }

    /// Decodes a state that [`State::encode`] wrote, in this release or an earlier one.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadSnapshot> {
        let state = match bytes {
            [FORMAT_V1, ..] => Self::from_v1(codec::decode(FORMAT_V1, bytes)?),
            [SNAPSHOT_FORMAT, message @ ..] => stored::read(message)?,
            [] => return Err(CodecError::Empty.into()),
            [found, ..] => return Err(CodecError::Version { found: *found, known: SNAPSHOT_FORMAT }.into()),
        };
        invariants::well_formed(&state)?;
        Ok(state)
    }

    fn from_v1(stored: Stored) -> Self {
        let mut topology = Topology::default();
        stored.rows.into_iter().for_each(|row| topology.set(row));
        topology.version = stored.version;
        Self {
            topology,
            requests: stored.requests,
            history: stored.history,
            past: Past::default(),
            credentials: Credentials::default(),
            lowered: stored.lowered,
            latest: stored.latest,
            shards_founded: stored.shards_founded,
            notes: Notes::default(),
            acknowledged: AcknowledgedPositions::new(),
            timeline_entry: 0,
            touched: GrantVersions::since(stored.version),
        }
    }
}
