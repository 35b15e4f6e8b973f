//! A frame is one encoded batch of a shard's log. Its bytes are the same in memory, on the wire and on disk.
//!
//! The header is 40 bytes, little-endian:
//!
//! ```text
//! version u8 | magic 0xCA | flags u16: the kind | body length u32
//! epoch u64
//! number u64
//! entries u32 | 0 u32
//! CRC32C of the 32 bytes before, u32 | CRC32C of the body, u32
//! ```
//!
//! The header has its own checksum, so the length is verified before it is used (I12). The body of a
//! [`Kind::Effects`] frame is a sequence of entries (see `codec/mod.rs`). The body of a [`Kind::NodeWide`]
//! frame is three bytes (an op and two databases), and that of a [`Kind::EpochOpened`] frame is empty (rule
//! `batch-opens-epoch`). This module does no I/O.

use crate::codec::{self, DecodeError};
use crate::{Effect, NodeWide};
use bytes::{Bytes, BytesMut};
use capstan_base::ids::{BatchNumber, Position, ShardEpoch};

/// The size of the header in bytes.
pub const FRAME_HEADER_BYTES: usize = 40;
/// The maximum size of a body in bytes, limited by the 32-bit length field.
pub const BODY_MAX: usize = u32::MAX as usize;

const MAGIC: u8 = 0xCA;
const VERSION: u8 = 1;
/// The number of header bytes that the header checksum covers.
const CHECKSUMMED_BYTES: usize = 32;

/// The kind of a batch's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Effects on individual slots. The order within each lane is preserved.
    Effects,
    /// One change to the whole node, such as FLUSHALL. It is applied after all earlier effects and before all
    /// later ones, in every lane.
    NodeWide,
    /// An empty batch with which a new primary opens its epoch (rule `batch-opens-epoch`).
    EpochOpened,
}

impl Kind {
    const fn number(self) -> u16 {
        match self {
            Self::Effects => 0,
            Self::NodeWide => 1,
            Self::EpochOpened => 2,
        }
    }

    const fn of(number: u16) -> Option<Self> {
        match number {
            0 => Some(Self::Effects),
            1 => Some(Self::NodeWide),
            2 => Some(Self::EpochOpened),
            _ => None,
        }
    }
}

/// An error from parsing a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The input is shorter or longer than the frame.
    #[error("the frame has {got} bytes instead of {want}")]
    Length { want: usize, got: usize },
    /// The magic byte or the version is not supported.
    #[error("not a frame of version {VERSION}")]
    Magic,
    /// The header is corrupt.
    #[error("checksum mismatch in the frame header")]
    HeaderChecksum,
    /// The body is corrupt.
    #[error("checksum mismatch in the frame body")]
    BodyChecksum,
    /// The kind is unknown to this software version.
    #[error("frames of kind {0} are unknown")]
    Kind(u16),
    /// The checksums match, but the kind, entry count and body length are inconsistent.
    #[error("inconsistent frame header")]
    Inconsistent,
    /// An entry of the body cannot be decoded.
    #[error("in the body: {0}")]
    Entry(#[from] DecodeError),
    /// The node-wide change is unknown to this software version.
    #[error("unknown node-wide change")]
    NodeWide,
}

/// A validated frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The batch's epoch and number.
    pub position: Position,
    pub kind: Kind,
    /// The length of the body in bytes.
    pub body_len: usize,
    /// The number of entries in the body.
    pub entries: u32,
    body_sum: u32,
}

impl Head {
    /// Parses and validates a header. The body is not checked.
    pub fn parse(bytes: &[u8; FRAME_HEADER_BYTES]) -> Result<Self, FrameError> {
        if bytes[..2] != [VERSION, MAGIC] {
            return Err(FrameError::Magic);
        }
        if crc32c::crc32c(&bytes[..CHECKSUMMED_BYTES]) != u32_at(bytes, CHECKSUMMED_BYTES) {
            return Err(FrameError::HeaderChecksum);
        }
        let number = u16::from_le_bytes([bytes[2], bytes[3]]);
        let kind = Kind::of(number).ok_or(FrameError::Kind(number))?;
        let head = Self {
            position: Position { epoch: ShardEpoch(u64_at(bytes, 8)), batch: BatchNumber(u64_at(bytes, 16)) },
            kind,
            body_len: u32_at(bytes, 4) as usize,
            entries: u32_at(bytes, 24),
            body_sum: u32_at(bytes, 36),
        };
        let fits = match kind {
            Kind::Effects => head.entries as usize <= head.body_len,
            Kind::NodeWide => head.entries == 1 && head.body_len == NODE_WIDE_LEN,
            Kind::EpochOpened => head.entries == 0 && head.body_len == 0,
        };
        if fits { Ok(head) } else { Err(FrameError::Inconsistent) }
    }

    /// Returns the length of header and body in bytes.
    #[must_use]
    pub const fn frame_len(&self) -> usize {
        FRAME_HEADER_BYTES + self.body_len
    }
}

fn u32_at(bytes: &[u8; FRAME_HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8; FRAME_HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

/// One encoded batch, which was either validated by `parse` or built on this node. Immutable and cheap to
/// clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    head: Head,
    bytes: Bytes,
}

impl Frame {
    /// Parses and validates `bytes`, which must be exactly one frame.
    pub fn parse(bytes: Bytes) -> Result<Self, FrameError> {
        let Some(head) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Err(FrameError::Length { want: FRAME_HEADER_BYTES, got: bytes.len() });
        };
        let head = Head::parse(head)?;
        if bytes.len() != head.frame_len() {
            return Err(FrameError::Length { want: head.frame_len(), got: bytes.len() });
        }
        if crc32c::crc32c(&bytes[FRAME_HEADER_BYTES..]) != head.body_sum {
            return Err(FrameError::BodyChecksum);
        }
        Ok(Self { head, bytes })
    }

    /// Builds a frame by filling in the header. `buffer` has [`FRAME_HEADER_BYTES`] reserved bytes followed
    /// by the body, which must not exceed [`BODY_MAX`].
    #[must_use]
    pub fn seal(mut buffer: BytesMut, position: Position, kind: Kind, entries: u32) -> Self {
        debug_assert!(
            buffer.len() >= FRAME_HEADER_BYTES && buffer.len() - FRAME_HEADER_BYTES <= BODY_MAX,
            "room for the header, and no more than fits"
        );
        let body_len = buffer.len().saturating_sub(FRAME_HEADER_BYTES);
        let body_sum = crc32c::crc32c(buffer.get(FRAME_HEADER_BYTES..).unwrap_or_default());
        let head = Head { position, kind, body_len, entries, body_sum };
        if let Some(place) = buffer.get_mut(..FRAME_HEADER_BYTES) {
            place.copy_from_slice(&head.to_bytes());
        }
        Self { head, bytes: buffer.freeze() }
    }

    /// Builds the frame for a node-wide change.
    #[must_use]
    pub fn node_wide(position: Position, record: NodeWide) -> Self {
        let mut room = BytesMut::zeroed(FRAME_HEADER_BYTES);
        room.extend_from_slice(&node_wide_to_bytes(record));
        Self::seal(room, position, Kind::NodeWide, 1)
    }

    /// Builds the first batch of an epoch (rule `batch-opens-epoch`).
    #[must_use]
    pub fn epoch_opened(position: Position) -> Self {
        Self::seal(BytesMut::zeroed(FRAME_HEADER_BYTES), position, Kind::EpochOpened, 0)
    }

    /// Returns the batch's epoch and number.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.head.position
    }

    /// Returns the batch number.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.head.position.batch.0
    }

    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.head.kind
    }

    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.bytes.get(FRAME_HEADER_BYTES..).unwrap_or_default()
    }

    /// Returns the whole frame, as it is sent and stored.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Iterates over the effects of a [`Kind::Effects`] frame; other kinds have none. Stops after the first
    /// error. An entry count that differs from the header's is an error too.
    pub fn entries(&self) -> impl Iterator<Item = Result<Effect<'_>, FrameError>> {
        let effects = match self.head.kind {
            Kind::Effects => (self.body(), self.head.entries),
            Kind::NodeWide | Kind::EpochOpened => (&[][..], 0),
        };
        let (mut rest, mut left) = effects;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return (std::mem::take(&mut left) > 0).then_some(Err(FrameError::Inconsistent));
            }
            let read = match (codec::decode(rest), left) {
                (Ok(_), 0) => Err(FrameError::Inconsistent),
                (Ok((effect, after)), _) => {
                    (rest, left) = (after, left - 1);
                    return Some(Ok(effect));
                }
                (Err(error), _) => Err(error.into()),
            };
            (rest, left) = (&[], 0);
            Some(read)
        })
    }

    /// Returns the change in a [`Kind::NodeWide`] frame.
    pub fn node_wide_change(&self) -> Result<NodeWide, FrameError> {
        match (self.head.kind, self.body()) {
            (Kind::NodeWide, &[op, a, b]) => node_wide_of_bytes([op, a, b]).ok_or(FrameError::NodeWide),
            _ => Err(FrameError::NodeWide),
        }
    }
}

const NODE_WIDE_LEN: usize = 3;

const fn node_wide_to_bytes(record: NodeWide) -> [u8; NODE_WIDE_LEN] {
    match record {
        NodeWide::FlushAll => [1, 0, 0],
        NodeWide::FlushDb(db) => [2, db, 0],
        NodeWide::SwapDb(a, b) => [3, a, b],
    }
}

const fn node_wide_of_bytes(bytes: [u8; NODE_WIDE_LEN]) -> Option<NodeWide> {
    match bytes {
        [1, 0, 0] => Some(NodeWide::FlushAll),
        [2, db, 0] => Some(NodeWide::FlushDb(db)),
        [3, a, b] => Some(NodeWide::SwapDb(a, b)),
        _ => None,
    }
}

impl Head {
    fn to_bytes(self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[..2].copy_from_slice(&[VERSION, MAGIC]);
        bytes[2..4].copy_from_slice(&self.kind.number().to_le_bytes());
        bytes[4..8].copy_from_slice(&(self.body_len as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.position.epoch.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.position.batch.0.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.entries.to_le_bytes());
        let sum = crc32c::crc32c(&bytes[..CHECKSUMMED_BYTES]);
        bytes[32..36].copy_from_slice(&sum.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.body_sum.to_le_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;
    use capstan_base::slot::Slot;
    use proptest::prelude::*;

    fn at(epoch: u64, batch: u64) -> Position {
        Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
    }

    fn sealed(keys: &[Vec<u8>], position: Position) -> Frame {
        let mut room = vec![0; FRAME_HEADER_BYTES];
        for key in keys {
            let change = Change::set(key, None);
            codec::encode(&Effect { slot: Slot::of_key(key), db: 0, key, change }, &mut room);
        }
        Frame::seal(BytesMut::from(&room[..]), position, Kind::Effects, keys.len() as u32)
    }

    proptest! {
        #[test]
        fn sealed_frame_round_trips_with_every_entry(
            keys in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..9),
            epoch in any::<u64>(), number in any::<u64>()
        ) {
            let frame = sealed(&keys, at(epoch, number));
            let read = Frame::parse(frame.bytes().clone()).expect("was sealed here");
            prop_assert_eq!(&read, &frame);
            prop_assert_eq!(read.position(), at(epoch, number));
            let found: Result<Vec<_>, _> = read.entries().map(|e| e.map(|e| e.key.to_vec())).collect();
            prop_assert_eq!(found.expect("entries"), keys);
        }

        #[test]
        fn bit_flips_and_truncations_are_detected(
            keys in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..5),
            at_bit in any::<usize>(), cut in any::<usize>()
        ) {
            let frame = sealed(&keys, at(3, 7));
            let mut bytes = frame.bytes().to_vec();
            let (byte, bit) = (at_bit / 8 % bytes.len(), at_bit % 8);
            bytes[byte] ^= 1 << bit;
            prop_assert!(Frame::parse(Bytes::from(bytes)).is_err(), "byte {} bit {}", byte, bit);
            let cut = cut % frame.bytes().len();
            prop_assert!(Frame::parse(frame.bytes().slice(..cut)).is_err());
        }

        #[test]
        fn arbitrary_bytes_are_refused_without_a_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..120)
        ) {
            prop_assert!(Frame::parse(Bytes::from(bytes)).is_err());
        }
    }

    #[test]
    fn a_wrong_entry_count_is_an_error_after_the_valid_entries() {
        for (said, good) in [(1, 1), (3, 2)] {
            let keys = [b"a".to_vec(), b"b".to_vec()];
            let whole = sealed(&keys, at(1, 1));
            let frame = Frame::seal(BytesMut::from(&whole.bytes()[..]), at(1, 1), Kind::Effects, said);
            let read: Vec<_> = frame.entries().collect();
            assert_eq!(read.iter().filter(|entry| entry.is_ok()).count(), good, "{said}");
            assert_eq!(read.last(), Some(&Err(FrameError::Inconsistent)), "{said}");
        }
    }

    #[test]
    fn node_wide_and_epoch_frames_round_trip() {
        for record in [NodeWide::FlushAll, NodeWide::FlushDb(7), NodeWide::SwapDb(1, 2)] {
            let frame = Frame::node_wide(at(2, 9), record);
            let read = Frame::parse(frame.bytes().clone()).expect("was sealed here");
            assert_eq!((read.kind(), read.node_wide_change()), (Kind::NodeWide, Ok(record)));
            assert_eq!(read.entries().count(), 0);
        }
        let opened = Frame::epoch_opened(at(3, 10));
        let read = Frame::parse(opened.bytes().clone()).expect("was sealed here");
        assert_eq!((read.kind(), read.body()), (Kind::EpochOpened, &[][..]));
        assert_eq!(read.node_wide_change(), Err(FrameError::NodeWide));
    }

    #[test]
    fn frame_encoding_is_stable() {
        let bytes = Frame::node_wide(at(2, 9), NodeWide::FlushDb(7)).bytes().to_vec();
        let head = [
            1, 0xCA, 1, 0, 3, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(bytes[..32], head);
        assert_eq!(bytes[32..36], crc32c::crc32c(&head).to_le_bytes());
        assert_eq!(bytes[36..], [&crc32c::crc32c(&[2, 7, 0]).to_le_bytes()[..], &[2, 7, 0]].concat());
    }

    #[test]
    fn a_whole_header_that_contradicts_itself_or_names_an_unknown_kind_is_refused() {
        let mut head = Frame::epoch_opened(at(1, 1)).head;
        head.body_len = 5;
        assert_eq!(Head::parse(&head.to_bytes()), Err(FrameError::Inconsistent));
        let mut bytes = Frame::epoch_opened(at(1, 1)).head.to_bytes();
        bytes[2] = 9;
        let sum = crc32c::crc32c(&bytes[..CHECKSUMMED_BYTES]);
        bytes[32..36].copy_from_slice(&sum.to_le_bytes());
        assert_eq!(Head::parse(&bytes), Err(FrameError::Kind(9)));
    }
}
