//! The cluster state as bytes: Raft snapshots and exports. A version byte, then the state in that version's form.
//!
//! Format 1 is bincode and what the first release reads; it is written until the level allows the next. Format 2 is a
//! protobuf message (`stored.rs`), which takes new fields. Rows instead of tables, so that 16384 owners cost a few runs.
//! Equal states have equal bytes (I1). Bytes that are no well-formed state are refused: a server must not start from a
//! damaged one.

use super::change::LoweredTtl;
use super::history::History;
use super::invariants::{self, Broken};
use super::notes::Notes;
use super::past::Past;
use super::planted::{Bug, Switches};
use super::requests::Requests;
use super::touched::Touched;
use super::{Credentials, State, stored};
use capstan_proto::codec::{self, CodecError};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::topology::{Row, Topology};
use serde::{Deserialize, Serialize};

/// The form of the first release.
const FIRST: u8 = 1;
/// The newest version of the format. A change that a reader must know gets a new one; the decoders of all stay.
pub const SNAPSHOT_FORMAT: u8 = 2;

/// Why bytes are no state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSnapshot {
    /// Not the format.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// Not such a message.
    #[error(transparent)]
    Message(#[from] BadMessage),
    /// Written by a cluster whose level this program does not read.
    #[error("the state of a cluster at feature level {0}, but this version supports level {newest}: upgrade it", newest = Level::NEWEST)]
    Newer(Level),
    /// The format, but not a state that `apply` could have made.
    #[error("a snapshot that breaks an invariant: {0}")]
    Broken(#[from] Broken),
}

/// Format 1 as it stands in the bytes: the fields and their order are the format.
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
    /// All of it as bytes, in the form that everybody in this cluster reads.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        self.encode_with(Switches::default())
    }

    /// [`State::encode`] with bugs planted: for tests.
    pub(super) fn encode_with(&self, switches: Switches) -> Result<Vec<u8>, CodecError> {
        let mut requests = self.requests.clone();
        if switches.planted.has(Bug::RequestsNotInSnapshot) {
            requests.forget_all();
        }
        if self.topology.level >= Level::SECOND {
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
        codec::encode(FIRST, &stored)
    }

    /// The state that [`State::encode`] wrote, in this release or an earlier one.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadSnapshot> {
        let state = match bytes {
            [FIRST, ..] => Self::of_first(codec::decode(FIRST, bytes)?),
            [SNAPSHOT_FORMAT, message @ ..] => stored::read(message)?,
            [] => return Err(CodecError::Empty.into()),
            [found, ..] => return Err(CodecError::Version { found: *found, known: SNAPSHOT_FORMAT }.into()),
        };
        invariants::well_formed(&state)?;
        Ok(state)
    }

    fn of_first(stored: Stored) -> Self {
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
            touched: Touched::since(stored.version),
        }
    }
}
