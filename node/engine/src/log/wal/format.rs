//! The names and encodings of the WAL and checkpoint files, as specified in docs/reference/formats.md.

use crate::log::EpochStart;
use capstan_proto::codec;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch, ShardId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::{fmt, io};

const VERSION: u8 = 1;
/// Bytes before the first frame of a file.
pub(crate) const FILE_HEADER_BYTES: usize = 24;
/// Follows the last frame of a segment, so that stale bytes in a reused file are not mistaken for the next
/// frame.
pub(crate) const END_MARKER: [u8; 8] = [0; 8];

/// The parsed name of a file in the WAL directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileName {
    Manifest,
    NextManifest,
    Mark,
    Checkpoint(u64),
    Segment { stream: u64, first: u64 },
}

impl fmt::Display for FileName {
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

impl FileName {
    /// Returns `None` for a name that Capstan does not use.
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

    /// Returns the first batch of a segment of the stream `wanted`, and `None` for any other file.
    pub(crate) fn first_batch_in(self, wanted: u64) -> Option<u64> {
        let Self::Segment { stream, first } = self else { return None };
        (stream == wanted).then_some(first)
    }

    /// Returns the header of a segment or checkpoint. It is derived entirely from the file's name, so a
    /// reader can check every byte of it without a checksum.
    pub(crate) fn header(self) -> Vec<u8> {
        let (id, first) = match self {
            Self::Segment { stream, first } => (stream, first),
            Self::Checkpoint(id) => (id, 0),
            Self::Manifest | Self::NextManifest | Self::Mark => (0, 0),
        };
        [&[VERSION][..], b"capstan", &id.to_le_bytes(), &first.to_le_bytes()].concat()
    }
}

/// The size and checksum of a checkpoint's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct CheckpointTotals {
    pub(crate) pieces: u64,
    /// The total size of all pieces.
    pub(crate) bytes: u64,
    /// CRC-32C over the checksums in the headers of the checkpoint's blocks of keys, in file order.
    pub(crate) sum: u32,
}

impl CheckpointTotals {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.pieces += 1;
        self.bytes += piece.len() as u64;
        self.sum = crc32c::crc32c_append(self.sum, piece.get(32..40).unwrap_or_default());
    }
}

/// The manifest: names the checkpoint and the sequence of WAL segments (`stream`) that together hold the
/// node's data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) stream: u64,
    pub(crate) shard: Option<ShardId>,
    /// Recovery needs the WAL after this position.
    pub(crate) from: Position,
    /// The newest batch at the time that the checkpoint's last piece was copied. The checkpoint is consistent
    /// only once the WAL is replayed at least this far.
    pub(crate) to: u64,
    /// Epochs and their first batches.
    pub(crate) epochs: Vec<(u64, u64)>,
    pub(crate) checkpoint: u64,
    pub(crate) tally: CheckpointTotals,
    /// The number of keys copied. Keys of a slot whose copy restarted count twice.
    pub(crate) keys: u64,
    pub(crate) began: UnixMs,
}

impl Manifest {
    pub(crate) fn starts(&self) -> Vec<EpochStart> {
        let start = |&(epoch, first)| EpochStart { epoch: ShardEpoch(epoch), first: BatchNumber(first) };
        self.epochs.iter().map(start).collect()
    }

    /// Returns the first batch of a file, if it is a segment of this manifest's stream.
    pub(crate) fn first_of(&self, name: FileName) -> Option<u64> {
        name.first_batch_in(self.stream)
    }

    /// Returns the newest segment among `names` that recovery no longer needs. It is kept to refill the
    /// backlog after a restart, for partial syncs and rewinds.
    pub(crate) fn recent(&self, names: impl Iterator<Item = FileName>) -> Option<FileName> {
        names.filter(|name| self.first_of(*name).is_some_and(|first| first <= self.from.batch.0)).max()
    }
}

/// What the sync mark guarantees about every acknowledged write: nothing, that it was written to the WAL, or
/// that it was also fsynced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Promise {
    Nothing,
    Written,
    Synced,
}

/// The sync mark (the file `synced`), which records that the WAL was fsynced at least up to `batch`. Recovery
/// uses it to tell corruption from an incomplete write at a power failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncMark {
    pub(crate) stream: u64,
    pub(crate) batch: u64,
    pub(crate) promise: Promise,
    pub(crate) boot: Option<String>,
}

impl SyncMark {
    /// Returns the mark of a WAL whose node has had other data since. `boot` holds the text "superseded", which all
    /// releases ignore if `promise` is `Nothing`. Any release that continues the WAL replaces the mark.
    pub(crate) fn superseded(stream: u64, batch: u64) -> Self {
        Self { stream, batch, promise: Promise::Nothing, boot: Some("superseded".to_owned()) }
    }

    pub(crate) fn to_bytes(&self) -> io::Result<Vec<u8>> {
        pad(self)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        unpad(bytes)
    }

    /// Returns whether the WAL is guaranteed to hold every acknowledged write. `boot` is the current OS boot
    /// id: writes that were not fsynced are certain to be there only if the OS has not rebooted.
    pub(crate) fn covers_all_acked(&self, boot: Option<&String>) -> bool {
        match self.promise {
            Promise::Nothing => false,
            Promise::Written => boot.is_some() && self.boot.as_ref() == boot,
            Promise::Synced => true,
        }
    }
}

/// The fixed size of a record that is overwritten in place, such as the sync mark. It fits within one disk
/// sector.
pub(crate) const PADDED_BYTES: usize = 128;

/// Encodes a record of `PADDED_BYTES`: a length byte, the value with its format version and checksum, and
/// zero padding.
pub(crate) fn pad(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = seal(value)?;
    bytes.insert(0, bytes.len() as u8);
    bytes.resize(PADDED_BYTES, 0);
    Ok(bytes)
}

pub(crate) fn unpad<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (len, rest) = bytes.split_first()?;
    unseal(rest.get(..usize::from(*len))?).ok()
}

/// Encodes the format version, the value, and a CRC-32C of both.
pub(super) fn seal(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = codec::encode(VERSION, value).map_err(io::Error::other)?;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    Ok(bytes)
}

pub(super) fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let sound =
        bytes.split_last_chunk().filter(|(body, sum)| crc32c::crc32c(body) == u32::from_le_bytes(**sum));
    let (body, _) = sound.ok_or("checksum mismatch")?;
    codec::decode(VERSION, body).map_err(|error| format!("{error}: a newer capstan may have written it"))
}
