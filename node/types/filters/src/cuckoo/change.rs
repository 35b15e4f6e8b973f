//! The effects on a cuckoo filter. They are a stored format, and all numbers are little-endian.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 104 | `Create` | A header (see [`super::header`]) |
//! | 105 | `Chunk` | The position (u64), then the bytes |
//! | 106 to 109 | `Update`, by [`Cause`] | The counts, the number of writes (u32), the writes, the item |
//!
//! The counts are the layers (u16), items (u64) and deletions (u64). A write is a layer's index (u16), an
//! offset in that layer (u32) and the fingerprint to store there (u8).
//!
//! Where a fingerprint goes depends on the other fingerprints, which a half-copied filter lacks. An update
//! therefore states every slot that it writes. Its cause and its item serve only to make a follower's
//! command.

use super::header::Counts;
use capstan_node_datatype::rdb::input::Input;

const CREATE: u8 = 104;
const CHUNK: u8 = 105;
/// The size of an update without its writes and its item.
const UPDATE_BYTES: usize = 22;

/// What an update is for. The value is the op code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Cause {
    Add = 106,
    Delete = 107,
    /// The end of CF.COMPACT.
    Compact = 108,
    /// A part of the compaction that follows a `Delete` or precedes a `Compact`.
    CompactionStep = 109,
}

/// The place of one fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub(super) layer: u16,
    pub(super) offset: u32,
}

/// A slot and its new content, encoded.
pub(super) type Write = [u8; 7];

impl Slot {
    pub(super) const fn write(self, fingerprint: u8) -> Write {
        let ([l0, l1], [o0, o1, o2, o3]) = (self.layer.to_le_bytes(), self.offset.to_le_bytes());
        [l0, l1, o0, o1, o2, o3, fingerprint]
    }

    pub(super) const fn decode([l0, l1, offset @ .., fingerprint]: Write) -> (Self, u8) {
        (Self { layer: u16::from_le_bytes([l0, l1]), offset: u32::from_le_bytes(offset) }, fingerprint)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// Replaces the value with a filter whose slots are all free.
    Create { header: &'a [u8] },
    /// Overwrites a part of one layer.
    Chunk { position: u64, bytes: &'a [u8] },
    /// Sets the counts, which may add or drop one layer, and then writes slots.
    Update { cause: Cause, counts: Counts, writes: &'a [Write], item: &'a [u8] },
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create { header } => {
                out.extend_from_slice(header);
                CREATE
            }
            Self::Chunk { position, bytes } => {
                out.extend_from_slice(&position.to_le_bytes());
                out.extend_from_slice(bytes);
                CHUNK
            }
            Self::Update { cause, counts, writes, item } => {
                out.reserve(UPDATE_BYTES + size_of_val(writes) + item.len());
                out.extend_from_slice(&counts.layers.to_le_bytes());
                out.extend_from_slice(&counts.items.to_le_bytes());
                out.extend_from_slice(&counts.deletions.to_le_bytes());
                out.extend_from_slice(&(writes.len() as u32).to_le_bytes());
                out.extend_from_slice(writes.as_flattened());
                out.extend_from_slice(item);
                cause as u8
            }
        }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        match op {
            CREATE => Some(Self::Create { header: bytes }),
            CHUNK => {
                Some(Self::Chunk { position: u64::from_le_bytes(input.array().ok()?), bytes: input.rest() })
            }
            _ => {
                let causes = [Cause::Add, Cause::Delete, Cause::Compact, Cause::CompactionStep];
                let cause = causes.into_iter().find(|cause| *cause as u8 == op)?;
                let counts = Counts {
                    layers: u16::from_le_bytes(input.array().ok()?),
                    items: u64::from_le_bytes(input.array().ok()?),
                    deletions: u64::from_le_bytes(input.array().ok()?),
                };
                let write_count = u32::from_le_bytes(input.array().ok()?) as usize;
                let (writes, _) = input.take(write_count.checked_mul(size_of::<Write>())?).ok()?.as_chunks();
                Some(Self::Update { cause, counts, writes, item: input.rest() })
            }
        }
    }
}
