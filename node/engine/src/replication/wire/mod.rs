//! The wire format of the peer port, which connects data nodes. This module does no I/O.
//!
//! Every message starts with eight bytes, little-endian: version `u8`, magic `u8`, kind `u16`, and the length
//! of the body `u32`. Log frames are sent unchanged. They start the same way, with their own magic
//! (`store/frame.rs`).
//!
//! The replica connects and sends [`Hello`]. The primary sends [`Answer`], followed by pieces and frames, and
//! the replica reports its progress with [`Ack`]. The authentication that precedes this is in
//! `capstan_proto::auth`.
//!
//! Declared lengths are not trusted: a header alone reserves at most [`RESERVE_MAX`] bytes (I12). Each side
//! accepts only the message kinds that the other side should send.

mod inbox;
pub(crate) mod migration;
mod opening;

pub(crate) use inbox::{Inbox, Received};
pub(crate) use opening::{LinkKind, Opening};

use super::scripts::{self, ScriptUpdate};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use capstan_node_store::frame::FrameError;
use capstan_proto::codec::{self, CodecError};
use capstan_proto::ids::{GroupId, Incarnation, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use migration::MigrationMessage;
use serde::{Deserialize, Serialize};

/// The version of the peer protocol.
pub(crate) const VERSION: u8 = 2;
/// The second byte of every message. It distinguishes messages from log frames.
const MAGIC: u8 = 0xC9;
/// The length of a message header, in bytes.
const PREFIX: usize = 8;
/// The format version with which [`Hello`] and [`Answer`] are serialized.
const FORMAT: u8 = 1;
/// The format of a [`Hello`] that is followed by its `primary`. Requires feature level 11.
const FORMAT_WITH_PRIMARY: u8 = 2;
/// The most bytes that are reserved for a message before its body arrives.
pub(crate) const RESERVE_MAX: usize = 1 << 20;
/// The usual size of a read on a replica or a migration target.
pub(crate) const READ_BYTES: usize = 256 * 1024;
/// The length limit for message kinds that have no limit of their own.
const SHORT_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Maximum bytes of a replica's list of the keys that its tail has touched: about 150,000 keys.
pub(super) const TOUCHED_KEYS_BYTES_MAX: usize = 4 << 20;

/// An epoch and the number of its first batch.
pub(crate) type Start = (u64, u64);

/// A replica's first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The replica's meta group.
    pub group: GroupId,
    pub shard: ShardId,
    /// The replica's id.
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The newest epoch of the shard that the replica knows. It must equal the primary's (I5).
    pub epoch: ShardEpoch,
    /// The end of the replica's log, or `None` if it has no complete copy.
    pub position: Option<Position>,
    /// The epochs in the replica's log, oldest first.
    pub starts: Vec<Start>,
    /// The incarnation that was promoted in `epoch`. A meta group that was rolled back gives the same epoch to
    /// another incarnation, which has another log (rule `same-history`).
    #[serde(skip)]
    pub primary: Option<Incarnation>,
}

impl Hello {
    /// Returns the value for `primary`, if the feature level of `topology` allows that field.
    pub(crate) fn primary_in(topology: &Topology, shard: ShardId, epoch: ShardEpoch) -> Option<Incarnation> {
        let row = topology.shards.get(&shard).filter(|row| row.epoch == epoch)?;
        (topology.level >= Level::INCARNATION_IN_HELLO).then_some(row.incarnation)
    }

    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        match self.primary {
            Some(primary) => codec::encode(FORMAT_WITH_PRIMARY, &(self, primary)),
            None => codec::encode(FORMAT, self),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        if bytes.first() != Some(&FORMAT_WITH_PRIMARY) {
            return codec::decode(FORMAT, bytes);
        }
        let (hello, primary): (Self, Incarnation) = codec::decode(FORMAT_WITH_PRIMARY, bytes)?;
        Ok(Self { primary: Some(primary), ..hello })
    }
}

/// Why a primary refuses a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The node belongs to another cluster, or to none.
    #[error("the two nodes belong to different meta groups")]
    OtherGroup,
    /// This node is not the primary of that shard, as far as it knows.
    #[error("the node that was asked is not the primary of this shard")]
    NotPrimary,
    /// One of the two nodes does not know the newest epoch yet (I5).
    #[error("the two nodes know different epochs of this shard")]
    OtherEpoch,
    /// The peer is not a replica of this shard, or has a different incarnation than the cluster state
    /// records.
    #[error("this incarnation of the asking node is not a replica of this shard")]
    NoReplica,
    /// The limit of concurrent sessions is reached.
    #[error("too many replicas are served already")]
    Full,
}

/// The primary's answer to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// Partial sync: the replica's log is a prefix of the primary's, and the missing frames follow.
    Continue {
        /// The replica is in sync for this epoch once it has applied everything up to this position.
        level: Position,
    },
    /// Full sync: all keys follow in pieces, along with the log after `from`.
    Copy {
        /// The id of this copy, which its markers and pieces carry.
        copy: u64,
        /// The position just before the first batch that the primary will send.
        from: Position,
        /// The epochs in the log up to `from`.
        starts: Vec<Start>,
        /// The approximate number of keys.
        keys: u64,
    },
    Refused(Refusal),
    /// Rewind: the replica's log has diverged, and the replica should list the keys that its tail touched
    /// (rule `rewind-diverged-log`). Requires feature level 5.
    Forked(Fork),
}

/// The point where two logs diverge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fork {
    /// The last batch that both logs have.
    pub at: Position,
    /// The id that the markers and pieces of the rewind will carry.
    pub copy: u64,
    /// The replica is in sync for this epoch once it has applied everything up to this position.
    pub level: Position,
}

/// A piece of a full sync or a rewind. The receiver buffers it until its marker is reached in the log (rule
/// `marker-begins-copy`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    /// The id of the full sync or rewind that the piece belongs to.
    pub copy: u64,
    /// The index of the piece within the copy, from 0.
    pub number: u64,
    /// The slots whose copy begins with this piece.
    pub begins: Vec<Slot>,
    /// The effects that build the piece's keys, encoded by `store/codec/`.
    pub effects: Bytes,
}

/// A replica's report of its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Ack {
    /// The newest batch that the replica has logged and applied.
    pub number: u64,
    /// The replica's clock in milliseconds, which the primary echoes.
    pub clock_ms: u64,
    /// Bytes of pieces that the replica has applied in the current full sync.
    pub copied: u64,
}

/// A message of the peer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    /// The replica's first message.
    Hello(Hello),
    /// The primary's first message.
    Answer(Answer),
    /// A piece of a full sync or a rewind.
    Piece(Piece),
    /// All pieces of a full sync or a rewind have been sent.
    CopyEnd {
        /// The id of the copy.
        copy: u64,
        /// The total number of pieces.
        pieces: u64,
    },
    /// The replica's progress.
    Ack(Ack),
    /// The newest batch that the replica has fsynced. Requires feature level 5.
    Synced(u64),
    /// Asks the replica to fsync what it has. Requires feature level 5.
    RequestFsync,
    /// The newest batch that a replica has applied, sent while its disk has failed. Requires feature level 5.
    Applied(u64),
    /// Sends a reading of the replica's clock back, for measuring its lag. Also serves as a keepalive.
    Echo {
        /// 0 if there is no value to echo, or the primary has no lease.
        clock_ms: u64,
    },
    /// How often the replica wants a [`Self::Echo`], in milliseconds. Requires feature level 6.
    EchoEvery(u64),
    /// Requests an immediate acknowledgement, because something is waiting for it.
    RequestAck,
    /// For a rewind: the keys that the replica's tail has touched, encoded as effects that delete them.
    Touched(Bytes),
    /// The replica declines an offered rewind, and asks for a full sync.
    RequestFullSync,
    /// A change to the script cache. Requires feature level 6.
    Script(ScriptUpdate),
    /// A message of a slot migration.
    Migration(MigrationMessage),
}

const KIND_HELLO: u16 = 1;
const KIND_ANSWER: u16 = 2;
const KIND_PIECE: u16 = 3;
const KIND_COPY_END: u16 = 4;
const KIND_ACK: u16 = 5;
const KIND_SYNCED: u16 = 32;
const KIND_ECHO: u16 = 6;
const KIND_REQUEST_ACK: u16 = 7;
const KIND_TOUCHED: u16 = 33;
const KIND_REQUEST_FULL_SYNC: u16 = 34;
const KIND_REQUEST_FSYNC: u16 = 38;
const KIND_APPLIED: u16 = 39;
const KIND_ECHO_EVERY: u16 = 70;

/// Why a message could not be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    /// Neither a message nor a frame of a known version.
    #[error("not a message of version {VERSION} of the peer protocol")]
    Foreign,
    /// A message kind that the other side should not send.
    #[error("unexpected message of kind {0}")]
    OutOfPlace(u16),
    /// The message exceeds the length limit for its kind.
    #[error("a message of kind {kind} with {length} bytes")]
    TooLong {
        kind: u16,
        /// The declared length of the body, in bytes.
        length: usize,
    },
    /// The body is too short or too long for its kind.
    #[error("a message of kind {0} has the wrong length")]
    Length(u16),
    /// The checksum of a piece, a migration part or a script does not match.
    #[error("checksum mismatch in a message")]
    Checksum,
    #[error("slot {0} does not exist")]
    Slot(u16),
    /// A malformed frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The fields of a serialized message, such as a hello or an answer, are invalid.
    #[error(transparent)]
    Fields(#[from] CodecError),
}

impl Message {
    const fn kind(&self) -> u16 {
        match self {
            Self::Hello(_) => KIND_HELLO,
            Self::Answer(_) => KIND_ANSWER,
            Self::Piece(_) => KIND_PIECE,
            Self::CopyEnd { .. } => KIND_COPY_END,
            Self::Ack(_) => KIND_ACK,
            Self::Synced(_) => KIND_SYNCED,
            Self::RequestFsync => KIND_REQUEST_FSYNC,
            Self::Applied(_) => KIND_APPLIED,
            Self::Echo { .. } => KIND_ECHO,
            Self::EchoEvery(_) => KIND_ECHO_EVERY,
            Self::RequestAck => KIND_REQUEST_ACK,
            Self::Touched(_) => KIND_TOUCHED,
            Self::RequestFullSync => KIND_REQUEST_FULL_SYNC,
            Self::Script(_) => scripts::KIND,
            Self::Migration(moving) => moving.kind(),
        }
    }

    /// Encodes the message, including its header.
    pub(crate) fn to_bytes(&self) -> Result<Bytes, WireError> {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(VERSION);
        out.put_u8(MAGIC);
        out.put_u16_le(self.kind());
        out.put_u32_le(0);
        match self {
            Self::Hello(hello) => out.extend_from_slice(&hello.encode()?),
            Self::Answer(answer) => out.extend_from_slice(&codec::encode(FORMAT, answer)?),
            Self::Piece(piece) => put_piece(piece, &mut out),
            Self::CopyEnd { copy, pieces } => {
                out.put_u64_le(*copy);
                out.put_u64_le(*pieces);
            }
            Self::Ack(ack) => {
                out.put_u64_le(ack.number);
                out.put_u64_le(ack.clock_ms);
                out.put_u64_le(ack.copied);
            }
            Self::Synced(number) | Self::Applied(number) | Self::EchoEvery(number) => out.put_u64_le(*number),
            Self::Echo { clock_ms } => out.put_u64_le(*clock_ms),
            Self::Touched(keys) => out.extend_from_slice(keys),
            Self::RequestAck | Self::RequestFsync | Self::RequestFullSync => {}
            Self::Script(update) => update.put(&mut out),
            Self::Migration(moving) => moving.put(&mut out)?,
        }
        let length = out.len() - PREFIX;
        let fits = u32::try_from(length).ok().filter(|_| length <= length_max(self.kind()));
        let Some(length) = fits else { return Err(WireError::TooLong { kind: self.kind(), length }) };
        out[4..PREFIX].copy_from_slice(&length.to_le_bytes());
        Ok(out.freeze())
    }

    fn read(kind: u16, mut body: Bytes) -> Result<Self, WireError> {
        let exactly = |want| if body.len() == want { Ok(()) } else { Err(WireError::Length(kind)) };
        match kind {
            KIND_HELLO => Ok(Self::Hello(Hello::decode(&body)?)),
            KIND_ANSWER => Ok(Self::Answer(codec::decode(FORMAT, &body)?)),
            KIND_PIECE => read_piece(body).map(Self::Piece),
            KIND_COPY_END => {
                exactly(16).map(|()| Self::CopyEnd { copy: body.get_u64_le(), pieces: body.get_u64_le() })
            }
            KIND_ACK => exactly(24).map(|()| {
                let (number, clock_ms) = (body.get_u64_le(), body.get_u64_le());
                Self::Ack(Ack { number, clock_ms, copied: body.get_u64_le() })
            }),
            KIND_SYNCED => exactly(8).map(|()| Self::Synced(body.get_u64_le())),
            KIND_REQUEST_FSYNC => exactly(0).map(|()| Self::RequestFsync),
            KIND_APPLIED => exactly(8).map(|()| Self::Applied(body.get_u64_le())),
            KIND_ECHO => exactly(8).map(|()| Self::Echo { clock_ms: body.get_u64_le() }),
            KIND_ECHO_EVERY => exactly(8).map(|()| Self::EchoEvery(body.get_u64_le())),
            KIND_REQUEST_ACK => exactly(0).map(|()| Self::RequestAck),
            KIND_TOUCHED => Ok(Self::Touched(body)),
            KIND_REQUEST_FULL_SYNC => exactly(0).map(|()| Self::RequestFullSync),
            scripts::KIND => ScriptUpdate::read(body).map(Self::Script),
            kind if MigrationMessage::has(kind) => MigrationMessage::read(kind, body).map(Self::Migration),
            unknown => Err(WireError::OutOfPlace(unknown)),
        }
    }
}

/// Returns the maximum body length for a message kind. Messages that carry copied keys may be as long as the
/// format allows, because one value can be very large. Their buffer grows only as the bytes arrive.
const fn length_max(kind: u16) -> usize {
    match kind {
        KIND_PIECE | migration::PART => u32::MAX as usize,
        KIND_TOUCHED => TOUCHED_KEYS_BYTES_MAX,
        scripts::KIND => scripts::LENGTH_MAX,
        migration::ORIGIN => migration::ORIGIN_BYTES_MAX,
        _ => SHORT_MESSAGE_BYTES_MAX,
    }
}

/// Encodes a piece: `copy u64 | number u64 | CRC32C of the rest u32 | slots that begin: count u32, u16 each |
/// effects`.
fn put_piece(piece: &Piece, out: &mut BytesMut) {
    out.reserve(PIECE_HEAD + 4 + 2 * piece.begins.len() + piece.effects.len());
    out.put_u64_le(piece.copy);
    out.put_u64_le(piece.number);
    let sum_at = out.len();
    out.put_u32_le(0);
    out.put_u32_le(piece.begins.len() as u32);
    piece.begins.iter().for_each(|slot| out.put_u16_le(slot.number()));
    out.extend_from_slice(&piece.effects);
    let sum = crc32c::crc32c(&out[sum_at + 4..]);
    out[sum_at..sum_at + 4].copy_from_slice(&sum.to_le_bytes());
}

const PIECE_HEAD: usize = 20;

fn read_piece(mut body: Bytes) -> Result<Piece, WireError> {
    if body.len() < PIECE_HEAD + 4 {
        return Err(WireError::Length(KIND_PIECE));
    }
    let (copy, number, sum) = (body.get_u64_le(), body.get_u64_le(), body.get_u32_le());
    if crc32c::crc32c(&body) != sum {
        return Err(WireError::Checksum);
    }
    let count = body.get_u32_le() as usize;
    if body.len() / 2 < count {
        return Err(WireError::Length(KIND_PIECE));
    }
    let slots = body.split_to(2 * count);
    let begins = slots.as_chunks::<2>().0.iter().map(|bytes| {
        let number = u16::from_le_bytes([bytes[0], bytes[1]]);
        Slot::new(number).ok_or(WireError::Slot(number))
    });
    Ok(Piece { copy, number, begins: begins.collect::<Result<_, _>>()?, effects: body })
}

/// The role of the reading side, which determines the message kinds that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The node that accepted the connection. It reads opening messages and acknowledgements.
    Primary,
    /// A node that connected as a replica.
    Replica,
    /// A node that connected as the target of a migration.
    Target,
}

impl Side {
    const fn accepts(self, kind: u16) -> bool {
        match self {
            Self::Primary => {
                matches!(
                    kind,
                    KIND_HELLO
                        | KIND_ACK
                        | KIND_SYNCED
                        | KIND_APPLIED
                        | KIND_ECHO_EVERY
                        | KIND_TOUCHED
                        | KIND_REQUEST_FULL_SYNC
                        | migration::REQUEST
                        | migration::TAKEN
                )
            }
            Self::Replica | Self::Target if kind == scripts::KIND => true,
            Self::Replica => {
                matches!(
                    kind,
                    KIND_ANSWER
                        | KIND_PIECE
                        | KIND_COPY_END
                        | KIND_ECHO
                        | KIND_REQUEST_ACK
                        | KIND_REQUEST_FSYNC
                )
            }
            Self::Target => MigrationMessage::is_of_source(kind),
        }
    }
}

#[cfg(test)]
mod tests;
