//! The messages between the two primaries of a slot migration. They are part of the peer protocol
//! (`replication/wire/`). This module does no I/O.
//!
//! The target connects and sends a [`MigrationRequest`]. The source refuses it, or announces the size and
//! then sends effects in the order in which they must be applied. The target acknowledges the bytes that it
//! has safely replicated. The source sends `End` once it has stopped serving the slots. In a standby,
//! the origins of the slots precede `End`.
//!
//! These messages are sent only if the cluster state has a migration, which requires
//! [`capstan_proto::level::Level::SLOT_MIGRATION`].

use crate::replication::wire::WireError;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use capstan_proto::codec;
use capstan_proto::ids::{AttemptId, GroupId, Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use serde::{Deserialize, Serialize};

/// The format version with which [`MigrationRequest`] and [`Refusal`] are serialized.
const FORMAT: u8 = 1;

pub(crate) const REQUEST: u16 = 8;
const REFUSED: u16 = 9;
const BEGIN: u16 = 10;
pub(crate) const PART: u16 = 11;
const KEEPALIVE: u16 = 12;
const END: u16 = 13;
pub(crate) const TAKEN: u16 = 14;
pub(crate) const ORIGIN: u16 = 15;
/// The length limit of an origin, which has up to 8,192 ranges of slots at 8 bytes each.
pub(crate) const ORIGIN_BYTES_MAX: usize = 128 * 1024;

/// The first message from the target's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MigrationRequest {
    /// The target's meta group.
    pub group: GroupId,
    /// The shard that owns the slots.
    pub source: ShardId,
    /// The newest epoch of `source` that the target knows.
    pub source_epoch: ShardEpoch,
    /// Identifies the migration within `source`.
    pub attempt: AttemptId,
    /// The shard that will own the slots.
    pub target: ShardId,
    /// The epoch in which the requesting node leads `target`.
    pub target_epoch: ShardEpoch,
    /// The requesting node.
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl MigrationRequest {
    /// Returns the id of the requested migration.
    #[must_use]
    pub(crate) const fn id(&self) -> MigrationId {
        MigrationId { source: self.source, attempt: self.attempt }
    }
}

/// Why a source refuses a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The node belongs to another cluster, or to none.
    #[error("the two nodes belong to different meta groups")]
    OtherGroup,
    /// This node is not the primary of the source shard, as far as it knows.
    #[error("the node that was asked is not the primary of the slots' owner")]
    NotPrimary,
    /// One of the two nodes does not know the newest epoch of one of the shards.
    #[error("the two nodes know different epochs of their shards")]
    OtherEpoch,
    /// There is no such migration, or it has another target.
    #[error("the node that was asked knows of no such migration")]
    NoMigration,
    /// The source has already stopped serving the slots, after sending them over an earlier connection. From
    /// then on, only a change of the cluster state can complete or abort the migration.
    #[error("the owner has already stopped serving the slots")]
    LetGo,
    /// The limit of concurrent sessions is reached.
    #[error("too many peers are served already")]
    Full,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MigrationMessage {
    /// The target's first message.
    Request(MigrationRequest),
    /// The source refuses the request, and sends nothing more.
    Refused(Refusal),
    /// The source accepts the request, and announces the approximate size of the data.
    Begin {
        keys: u64,
        /// The memory that the keys occupy.
        bytes: u64,
        /// An estimate of the memory of their search indexes. It is 0 below feature level 10, and left out
        /// if it would be the last field and is 0.
        index_bytes: u64,
        /// An estimate of the bytes by which compression has reduced `bytes`. It is left out if 0, which it must be below
        /// feature level 11.
        saved_bytes: u64,
    },
    /// Effects to apply in order.
    Part {
        /// The number of keys copied so far.
        keys: u64,
        /// Encoded by `store/codec/`.
        effects: Bytes,
    },
    /// Sent by a source that has nothing else to send.
    Keepalive,
    /// The origin of some of the slots, as `bookmarks/origins.rs` encodes it. Only a standby sends this, after the last effects.
    Origin(Bytes),
    /// The source has sent everything, and no longer serves the slots.
    End {
        /// The total bytes of effects sent.
        bytes: u64,
    },
    /// Acknowledges effects that are applied on the target's primary and on every replica that may be
    /// promoted.
    Taken {
        /// The total bytes of effects acknowledged so far.
        bytes: u64,
    },
}

impl MigrationMessage {
    pub(crate) const fn kind(&self) -> u16 {
        match self {
            Self::Request(_) => REQUEST,
            Self::Refused(_) => REFUSED,
            Self::Begin { .. } => BEGIN,
            Self::Part { .. } => PART,
            Self::Keepalive => KEEPALIVE,
            Self::Origin(_) => ORIGIN,
            Self::End { .. } => END,
            Self::Taken { .. } => TAKEN,
        }
    }

    /// Returns whether `kind` is a migration message.
    pub(crate) fn has(kind: u16) -> bool {
        (REQUEST..=ORIGIN).contains(&kind)
    }

    /// Returns whether `kind` is a message that a source sends.
    pub(crate) const fn is_of_source(kind: u16) -> bool {
        matches!(kind, REFUSED | BEGIN | PART | KEEPALIVE | ORIGIN | END)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) -> Result<(), WireError> {
        match self {
            Self::Request(request) => out.extend_from_slice(&codec::encode(FORMAT, request)?),
            Self::Refused(refusal) => out.extend_from_slice(&codec::encode(FORMAT, refusal)?),
            Self::Begin { keys, bytes, index_bytes, saved_bytes } => {
                out.put_u64_le(*keys);
                out.put_u64_le(*bytes);
                if *index_bytes > 0 || *saved_bytes > 0 {
                    out.put_u64_le(*index_bytes);
                }
                if *saved_bytes > 0 {
                    out.put_u64_le(*saved_bytes);
                }
            }
            Self::Part { keys, effects } => {
                out.reserve(12 + effects.len());
                out.put_u32_le(crc32c::crc32c(effects));
                out.put_u64_le(*keys);
                out.extend_from_slice(effects);
            }
            Self::Keepalive => {}
            Self::Origin(record) => out.extend_from_slice(record),
            Self::End { bytes } | Self::Taken { bytes } => out.put_u64_le(*bytes),
        }
        Ok(())
    }

    pub(crate) fn read(kind: u16, mut body: Bytes) -> Result<Self, WireError> {
        let exactly = |want| if body.len() == want { Ok(()) } else { Err(WireError::Length(kind)) };
        match kind {
            REQUEST => Ok(Self::Request(codec::decode(FORMAT, &body)?)),
            REFUSED => Ok(Self::Refused(codec::decode(FORMAT, &body)?)),
            BEGIN => exactly(16).or(exactly(24)).or(exactly(32)).map(|()| Self::Begin {
                keys: body.get_u64_le(),
                bytes: body.get_u64_le(),
                index_bytes: body.try_get_u64_le().unwrap_or(0),
                saved_bytes: body.try_get_u64_le().unwrap_or(0),
            }),
            PART if body.len() < 12 => Err(WireError::Length(kind)),
            PART => {
                let (sum, keys) = (body.get_u32_le(), body.get_u64_le());
                match crc32c::crc32c(&body) == sum {
                    true => Ok(Self::Part { keys, effects: body }),
                    false => Err(WireError::Checksum),
                }
            }
            KEEPALIVE => exactly(0).map(|()| Self::Keepalive),
            ORIGIN => Ok(Self::Origin(body)),
            END => exactly(8).map(|()| Self::End { bytes: body.get_u64_le() }),
            TAKEN => exactly(8).map(|()| Self::Taken { bytes: body.get_u64_le() }),
            unknown => Err(WireError::OutOfPlace(unknown)),
        }
    }
}
