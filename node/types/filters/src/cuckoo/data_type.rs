//! Connects [`Cuckoo`] to the node. A position counts bytes through all layers.

use super::change::{Cause, Change};
use super::header::Header;
use super::{Cuckoo, rdb};
use crate::command::send_chunk;
use capstan_node_datatype::command::work::BYTES_PER_ELEMENT;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::Range;

static BLANK: Cuckoo = Cuckoo::BLANK;

impl DataType for Cuckoo {
    const DESCRIPTOR: &'static Descriptor = &crate::CUCKOO;
    type View<'a> = &'a Self;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> &Self {
        stored.large().unwrap_or(&BLANK)
    }

    fn is_empty(filter: &Self) -> bool {
        filter.layers.count() == 0
    }

    fn len(filter: &Self) -> usize {
        filter.layers.size().bytes().div_ceil(BYTES_PER_ELEMENT)
    }

    fn memory(&self) -> usize {
        self.layers.memory()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.layers.relocate(from, relocator)
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn is_valid(change: Change<'_>) -> bool {
        !matches!(change, Change::Create { header } if Header::decode(header).is_err())
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create { .. })
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        if let Some(filter) = place.large_mut() {
            return filter.apply(change);
        }
        let mut filter = Self::BLANK;
        let done = filter.apply(change);
        place.set_large(filter);
        done
    }

    fn end(filter: &Self) -> u64 {
        filter.layers.size().bytes() as u64
    }

    fn describe(
        filter: &Self,
        positions: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        if positions.start == 0 && !Self::is_empty(filter) {
            each(Change::Create { header: &filter.header().encode() });
        }
        filter.layers.describe(positions, bytes, |position, bytes| each(Change::Chunk { position, bytes }))
    }

    fn write_rdb(filter: &Self, _: Owner<'_>, out: &mut Vec<u8>) {
        rdb::write(filter, out);
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input).map(|filter| place.set_large(filter))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            Change::Create { header } => send(&[b"CF.LOADCHUNK", key, b"1", header]),
            Change::Chunk { position, bytes } => send_chunk(b"CF.LOADCHUNK", key, position, bytes, send),
            Change::Update { cause, counts, item, .. } => match cause {
                // One CF.INSERT can grow a filter beyond the point at which CF.ADD is refused.
                Cause::Add if counts.layers >= super::LAYERS_FOR_ADDING_MAX => return Err(NoCommand),
                Cause::Add => send(&[b"CF.ADD", key, item]),
                Cause::Delete => send(&[b"CF.DEL", key, item]),
                Cause::Compact => send(&[b"CF.COMPACT", key]),
                // The follower takes the same steps as part of its CF.DEL or CF.COMPACT.
                Cause::CompactionStep => {}
            },
        }
        Ok(())
    }

    fn checksum(filter: &Self) -> u64 {
        filter.layers.checksum(&filter.header().encode())
    }
}
