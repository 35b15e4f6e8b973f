//! Names and bytes of the files, as docs/reference/formats.md promises them. Pure.

use crate::log::EpochStart;
use capstan_proto::codec;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch, ShardId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::{fmt, io};

const VERSION: u8 = 1;
/// Bytes before the first frame of a file.
pub(crate) const HEADER: usize = 24;
/// Follows the last frame of a segment, so that nothing older in the file is taken for the next.
pub(crate) const END: [u8; 8] = [0; 8];

/// What a file is, by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Manifest,
    NextManifest,
    Mark,
    Checkpoint(u64),
    Segment { stream: u64, first: u64 },
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest => f.write_str("manifest"),
            Self::NextManifest => f.write_str("manifest.new"),
            Self::Mark => f.write_str("synced"),
            Self::Checkpoint(id) => write!(f, "checkpoint-{id:016x}"),
            Self::Segment { stream, first } => write!(f, "log-{stream:016x}-{first:020}"),
        }
    }
}

impl Name {
    /// Nothing for a file that is not ours.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').skip(1);
        let id = parts.next().and_then(|id| u64::from_str_radix(id, 16).ok()).unwrap_or(0);
        let first = parts.next().and_then(|first| first.parse().ok()).unwrap_or(0);
        [
            Self::Manifest,
            Self::NextManifest,
            Self::Mark,
            Self::Checkpoint(id),
            Self::Segment { stream: id, first },
        ]
        .into_iter()
        .find(|name| name.to_string() == text)
    }

    /// What a file of frames begins with: its name once more, so every byte of it is known to its reader.
    pub(crate) fn header(self) -> Vec<u8> {
        let (id, first) = match self {
            Self::Segment { stream, first } => (stream, first),
            Self::Checkpoint(id) => (id, 0),
            Self::Manifest | Self::NextManifest | Self::Mark => (0, 0),
        };
        [&[VERSION][..], b"capstan", &id.to_le_bytes(), &first.to_le_bytes()].concat()
    }
}

/// What a checkpoint's file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) pieces: u64,
    /// Of all pieces.
    pub(crate) bytes: u64,
    /// CRC-32C over the checksums of all pieces.
    pub(crate) sum: u32,
}

impl Tally {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.pieces += 1;
        self.bytes += piece.len() as u64;
        self.sum = crc32c::crc32c_append(self.sum, piece.get(32..40).unwrap_or_default());
    }
}

/// Which files are the data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) stream: u64,
    pub(crate) shard: Option<ShardId>,
    /// The log is needed behind this.
    pub(crate) from: Position,
    /// And up to this batch at least: the last piece was taken behind it.
    pub(crate) to: u64,
    /// Epochs and their first batches.
    pub(crate) epochs: Vec<(u64, u64)>,
    pub(crate) checkpoint: u64,
    pub(crate) tally: Tally,
    /// Those of a slot that began again count twice.
    pub(crate) keys: u64,
    pub(crate) began: UnixMs,
}

impl Manifest {
    pub(crate) fn starts(&self) -> Vec<EpochStart> {
        let start = |&(epoch, first)| EpochStart { epoch: ShardEpoch(epoch), first: BatchNumber(first) };
        self.epochs.iter().map(start).collect()
    }

    /// The first batch of a file, if it is a segment of this history.
    pub(crate) fn first_of(&self, name: Name) -> Option<u64> {
        let Name::Segment { stream, first } = name else { return None };
        (stream == self.stream).then_some(first)
    }

    /// The segment before those that are needed: it is kept for replicas that are a little behind, and for a rewind.
    pub(crate) fn recent(&self, names: impl Iterator<Item = Name>) -> Option<Name> {
        names.filter(|name| self.first_of(*name).is_some_and(|first| first <= self.from.batch.0)).max()
    }
}

/// What holds of everything that was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Promise {
    Nothing,
    Written,
    Synced,
}

/// How far the log was synced at least: what tells damage from a tail that a power cut has torn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) stream: u64,
    pub(crate) batch: u64,
    pub(crate) promise: Promise,
    pub(crate) boot: Option<String>,
}

impl Mark {
    pub(crate) fn to_bytes(&self) -> io::Result<Vec<u8>> {
        pad(self)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        unpad(bytes)
    }

    /// Whether the files hold everything that was acknowledged, for who reads them in this boot.
    pub(crate) fn vouches(&self, boot: Option<&String>) -> bool {
        match self.promise {
            Promise::Nothing => false,
            Promise::Written => boot.is_some() && self.boot.as_ref() == boot,
            Promise::Synced => true,
        }
    }
}

/// What is written in place lies within one sector, and is always so long.
pub(crate) const PADDED: usize = 128;

/// A length, the sealed value, zeros.
pub(crate) fn pad(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = seal(value)?;
    bytes.insert(0, bytes.len() as u8);
    bytes.resize(PADDED, 0);
    Ok(bytes)
}

pub(crate) fn unpad<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (len, rest) = bytes.split_first()?;
    unseal(rest.get(..usize::from(*len))?).ok()
}

/// Version, value, and the CRC-32C of both.
pub(super) fn seal(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = codec::encode(VERSION, value).map_err(io::Error::other)?;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    Ok(bytes)
}

pub(super) fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let sound =
        bytes.split_last_chunk().filter(|(body, sum)| crc32c::crc32c(body) == u32::from_le_bytes(**sum));
    let (body, _) = sound.ok_or("its checksum does not fit")?;
    codec::decode(VERSION, body).map_err(|error| format!("{error}: a newer capstan may have written it"))
}
