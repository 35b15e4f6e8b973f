//! What the two primaries of a migration say to each other: bodies of messages of the peer protocol
//! (`replication/wire.rs`). Pure.
//!
//! The target dials and says its [`Wish`]. The source refuses it, or says how much there is and then sends effects, in the
//! order in which they are to be applied; the target says up to where it has them for good. The source's end mark comes when
//! it has stopped serving the slots. Sent only where the cluster state has a migration, which it has at
//! [`capstan_proto::level::Level::THIRD`] at the earliest.

use crate::replication::wire::WireError;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use capstan_proto::codec;
use capstan_proto::ids::{AttemptId, GroupId, Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use serde::{Deserialize, Serialize};

/// The version byte of [`Wish`] and [`Refusal`].
const FORMAT: u8 = 1;

pub(crate) const WISH: u16 = 8;
const REFUSED: u16 = 9;
const BEGIN: u16 = 10;
pub(crate) const PART: u16 = 11;
const STILL: u16 = 12;
const END: u16 = 13;
pub(crate) const TAKEN: u16 = 14;

/// What a target's primary says first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wish {
    /// The meta group that it obeys.
    pub group: GroupId,
    /// The shard that owns the slots.
    pub source: ShardId,
    /// Its newest epoch, as far as the target knows.
    pub source_epoch: ShardEpoch,
    /// Which migration of that shard.
    pub attempt: AttemptId,
    /// The shard that is to own them.
    pub target: ShardId,
    /// The epoch under which the asking node leads it.
    pub target_epoch: ShardEpoch,
    /// Who asks.
    pub node: NodeId,
    /// In which life.
    pub incarnation: Incarnation,
}

impl Wish {
    /// The migration that it is about.
    #[must_use]
    pub(crate) const fn id(&self) -> MigrationId {
        MigrationId { source: self.source, attempt: self.attempt }
    }
}

/// Why a target gets nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// Another cluster, or none.
    #[error("the two nodes belong to different meta groups")]
    OtherGroup,
    /// This node does not lead the slots' owner, as far as it knows.
    #[error("the node that was asked is not the primary of the slots' owner")]
    NotPrimary,
    /// One of both has not heard of the newest promotion of one of the shards.
    #[error("the two nodes know different epochs of their shards")]
    OtherEpoch,
    /// There is no such migration, or it has another target.
    #[error("the node that was asked knows of no such migration")]
    NoMigration,
    /// The source has stopped serving the slots for an earlier connection: only the cluster state says how that ends.
    #[error("the owner has let the slots go already")]
    LetGo,
    /// As many as there may be are served already.
    #[error("too many peers are served already")]
    Full,
}

/// A message of a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Moving {
    /// The target's first.
    Wish(Wish),
    /// The source's answer, and its last word.
    Refused(Refusal),
    /// The source's answer: about so much will come.
    Begin {
        /// Keys.
        keys: u64,
        /// What they occupy.
        bytes: u64,
    },
    /// Effects to apply, one after the other.
    Part {
        /// So many keys were copied so far.
        keys: u64,
        /// As `store/codec.rs` writes them.
        effects: Bytes,
    },
    /// The source lives, and has nothing to say.
    Still,
    /// Everything was sent, and nothing more will be: the source serves these slots no more.
    End {
        /// Bytes of effects in all.
        bytes: u64,
    },
    /// So many bytes of effects are applied here and at every replica that may be promoted.
    Taken {
        /// In all.
        bytes: u64,
    },
}

impl Moving {
    pub(crate) const fn kind(&self) -> u16 {
        match self {
            Self::Wish(_) => WISH,
            Self::Refused(_) => REFUSED,
            Self::Begin { .. } => BEGIN,
            Self::Part { .. } => PART,
            Self::Still => STILL,
            Self::End { .. } => END,
            Self::Taken { .. } => TAKEN,
        }
    }

    /// Whether a message of this kind is one of these.
    pub(crate) fn has(kind: u16) -> bool {
        (WISH..=TAKEN).contains(&kind)
    }

    /// Whether a source has reason to send it.
    pub(crate) const fn is_of_source(kind: u16) -> bool {
        matches!(kind, REFUSED | BEGIN | PART | STILL | END)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) -> Result<(), WireError> {
        match self {
            Self::Wish(wish) => out.extend_from_slice(&codec::encode(FORMAT, wish)?),
            Self::Refused(refusal) => out.extend_from_slice(&codec::encode(FORMAT, refusal)?),
            Self::Begin { keys, bytes } => {
                out.put_u64_le(*keys);
                out.put_u64_le(*bytes);
            }
            Self::Part { keys, effects } => {
                out.reserve(12 + effects.len());
                out.put_u32_le(crc32c::crc32c(effects));
                out.put_u64_le(*keys);
                out.extend_from_slice(effects);
            }
            Self::Still => {}
            Self::End { bytes } | Self::Taken { bytes } => out.put_u64_le(*bytes),
        }
        Ok(())
    }

    pub(crate) fn read(kind: u16, mut body: Bytes) -> Result<Self, WireError> {
        let exactly = |want| if body.len() == want { Ok(()) } else { Err(WireError::Length(kind)) };
        match kind {
            WISH => Ok(Self::Wish(codec::decode(FORMAT, &body)?)),
            REFUSED => Ok(Self::Refused(codec::decode(FORMAT, &body)?)),
            BEGIN => exactly(16).map(|()| Self::Begin { keys: body.get_u64_le(), bytes: body.get_u64_le() }),
            PART if body.len() < 12 => Err(WireError::Length(kind)),
            PART => {
                let (sum, keys) = (body.get_u32_le(), body.get_u64_le());
                match crc32c::crc32c(&body) == sum {
                    true => Ok(Self::Part { keys, effects: body }),
                    false => Err(WireError::Sum),
                }
            }
            STILL => exactly(0).map(|()| Self::Still),
            END => exactly(8).map(|()| Self::End { bytes: body.get_u64_le() }),
            TAKEN => exactly(8).map(|()| Self::Taken { bytes: body.get_u64_le() }),
            unknown => Err(WireError::OutOfPlace(unknown)),
        }
    }
}
