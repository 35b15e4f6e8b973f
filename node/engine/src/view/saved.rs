//! Encodes and decodes the copy of the cluster state that a node keeps in its data directory. This module
//! does no I/O.
//!
//! Format 1 is readable by the first Capstan release, and is written until the feature level allows format 2,
//! which is an extensible protobuf message. A node may fetch only the changes since the copy if the software
//! that wrote it had the same newest feature level as this one. Other software may have skipped rows that
//! this one knows.

use capstan_proto::codec::{self, CodecError};
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{Row, Topology};
use prost::Message;

const FORMAT_1: u8 = 1;
const FORMAT_2: u8 = 2;

/// A decoded copy of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Saved {
    /// The state. It may be shown to clients, but never allows serving a slot.
    pub topology: Topology,
    /// The copy has every kind of row that this software knows, so the node need only fetch the changes
    /// since.
    pub complete: bool,
}

/// Why a saved cluster state could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum SavedStateError {
    /// The format byte is unknown, or the data does not match it.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The protobuf message of format 2 is invalid.
    #[error(transparent)]
    Message(#[from] BadMessage),
}

/// Encodes `topology` as a format byte followed by the state.
pub fn write(topology: &Topology) -> Result<Vec<u8>, CodecError> {
    if topology.level < Level::PROTOBUF_STATE {
        return codec::encode(FORMAT_1, &(topology.version, topology.rows()));
    }
    let saved = v1::SavedTopology {
        writer: Level::NEWEST.0,
        version: Some((&topology.version).into()),
        rows: topology.rows().iter().map(Into::into).collect(),
    };
    let mut bytes = vec![FORMAT_2];
    bytes.extend(saved.encode_to_vec());
    Ok(bytes)
}

/// Decodes the output of [`write()`] from this or an earlier software version.
pub fn read(bytes: &[u8]) -> Result<Saved, SavedStateError> {
    let (version, rows, complete) = match bytes {
        // Format 1 does not record which software wrote it, so rows that were unknown to the writer may be
        // missing.
        [FORMAT_1, ..] => {
            let (version, rows): (Version, Vec<Row>) = codec::decode(FORMAT_1, bytes)?;
            (version, rows, Level::NEWEST == Level::FIRST)
        }
        [FORMAT_2, message @ ..] => {
            let garbled =
                |why: prost::DecodeError| BadMessage::Field { field: "state", why: why.to_string() };
            let saved = v1::SavedTopology::decode(message).map_err(garbled)?;
            let known = |row| match Row::try_from(row) {
                Err(BadMessage::UnknownRow) => None,
                row => Some(row),
            };
            let rows = saved.rows.into_iter().filter_map(known).collect::<Result<_, _>>()?;
            let version = saved.version.ok_or(BadMessage::Missing("version"))?.try_into()?;
            (version, rows, saved.writer == Level::NEWEST.0)
        }
        [] => return Err(CodecError::Empty.into()),
        [found, ..] => return Err(CodecError::Version { found: *found, known: FORMAT_2 }.into()),
    };
    let mut topology = Topology::default();
    rows.into_iter().for_each(|row| topology.set(row));
    topology.version = version;
    Ok(Saved { topology, complete })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(level: Level) -> Topology {
        let mut topology = Topology::default();
        topology.version = Version { generation: 1, index: 9 };
        topology.set(Row::Setting { name: "history-length".into(), value: "7".into() });
        topology.set(Row::Level(level));
        topology
    }

    #[test]
    fn file_stays_readable_by_the_first_release_until_the_level_rises() {
        let bytes = write(&state(Level::FIRST)).expect("plain data");
        assert_eq!(bytes, b"\x01\x01\x09\x01\x05\x0ehistory-length\x017", "the bytes of the first release");
        assert_eq!(read(&bytes).expect("whole"), Saved { topology: state(Level::FIRST), complete: false });
        assert_eq!(write(&state(Level::SECOND)).expect("plain data")[0], FORMAT_2);
    }

    #[test]
    fn copy_is_complete_only_if_its_writer_had_the_same_newest_level() {
        let ours = write(&state(Level::SECOND)).expect("plain data");
        assert_eq!(read(&ours).expect("whole"), Saved { topology: state(Level::SECOND), complete: true });
        let mut theirs = v1::SavedTopology::decode(&ours[1..]).expect("a message");
        theirs.writer += 1;
        let bytes = [&[FORMAT_2][..], &theirs.encode_to_vec()].concat();
        assert!(!read(&bytes).expect("whole").complete);
    }
}
