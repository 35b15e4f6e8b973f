//! T-digests, and their connection to the node. A digest is copied whole, in one part.

mod change;
mod commands;
mod digest;
mod estimate;
mod rdb;
mod rows;

use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{
    DataType, Descriptor, Done, Level, NoCommand, Place, Samples, SendCommand, Stored, erased,
};
use change::{Change, decode_centroids, encode_centroids};
use digest::{Centroid, Digest};
use estimate::Distribution;
use std::ops::Range;

pub static T_DIGEST: Descriptor = Descriptor {
    number: 12,
    ops: 128..=135,
    level: Level::SKETCHES,
    name: "TDIS-TYPE",
    plural: "t-digests",
    encoding: "raw",
    group: "tdigest",
    category: "@tdigest",
    provider: crate::PROVIDER,
    is_known_to_valkey: false,
    commands: rows::ROWS,
    samples: Samples {
        create: &["TDIGEST.CREATE <key> COMPRESSION 5", "TDIGEST.ADD <key> 1 2.5 <n>"],
        create_large: &["TDIGEST.CREATE <key>"],
        grow: "TDIGEST.ADD <key> <n> -<n>.5 0.<n>",
    },
    operations: erased::operations::<Digest>(),
};

impl DataType for Digest {
    const DESCRIPTOR: &'static Descriptor = &T_DIGEST;
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    fn is_empty(digest: Option<&Self>) -> bool {
        digest.is_none()
    }

    fn len(digest: Option<&Self>) -> usize {
        digest.map_or(0, |digest| digest.centroids.len().max(1))
    }

    fn memory(&self) -> usize {
        allocation_size(self.centroids.capacity() * size_of::<Centroid>())
            + Distribution::reserved_bytes(self)
    }

    fn relocate(&mut self, _: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        relocator.visit_vec(&mut self.centroids);
        self.distribution.take();
        None
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create { .. } | Change::Replace { .. })
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        match (change, place.large_mut()) {
            (Change::Create { compression }, _) => place.set_large(Self::empty(compression)),
            (Change::Replace { header, centroids, .. }, _) => {
                place.set_large(Self::from_parts(header, decode_centroids(centroids).collect()));
            }
            (Change::Reset, Some(digest)) => *digest = Self::empty(digest.header.compression),
            (Change::Append(values), Some(digest)) if digest.has_room_for(values.len()) => {
                values.iter().for_each(|value| digest.push(Centroid::single(f64::from_le_bytes(*value))));
            }
            (Change::Reset | Change::Append(_), _) => return Done::Nothing,
        }
        Done::Changed
    }

    fn end(digest: Option<&Self>) -> u64 {
        digest.is_some().into()
    }

    fn describe(
        digest: Option<&Self>,
        positions: Range<u64>,
        _: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let digest = digest.filter(|_| positions.start == 0)?;
        each(Change::Replace { header: digest.header, centroids: &encode_centroids(digest) });
        None
    }

    fn write_rdb(digest: Option<&Self>, _: Owner<'_>, out: &mut Vec<u8>) {
        if let Some(digest) = digest {
            rdb::write(digest, out);
        }
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input).map(|digest| place.set_large(digest))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            Change::Create { compression } => {
                send(&[b"TDIGEST.CREATE", key, b"COMPRESSION", compression.to_string().as_bytes()]);
            }
            Change::Reset => send(&[b"TDIGEST.RESET", key]),
            // A follower has loaded a compressed copy, and compresses at other moments, so TDIGEST.ADD would give it
            // other centroids.
            Change::Append(_) | Change::Replace { .. } => return Err(NoCommand),
        }
        Ok(())
    }

    /// Covers the compressed digest, so that DUMP and RESTORE keep the checksum.
    fn checksum(digest: Option<&Self>) -> u64 {
        let Some(digest) = digest.map(Self::compressed) else { return 0 };
        let header = [digest.header.compression, digest.header.min.to_bits(), digest.header.max.to_bits()];
        in_order([
            header.map(u64::to_le_bytes).as_flattened(),
            encode_centroids(&digest).as_flattened().as_flattened(),
        ])
    }
}
