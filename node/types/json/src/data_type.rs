//! JSON's side of the interface to the node, and the choice between the two forms of a document.

use crate::change::{Action, Change, Event};
use crate::limits::DOCUMENT_BYTES_MAX;
use crate::location::Location;
use crate::tree::{Document, PACKED_BYTES_MAX, REPACK_BYTES};
use crate::value::Json;
use crate::{JSON, follower, packed, rdb};
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::Owner;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, crc64};
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::Range;

/// The bytes of a document that take as long to parse or to write as one element of another type.
pub(crate) const BYTES_PER_ELEMENT: usize = 32;

impl DataType for Document {
    const DESCRIPTOR: &'static Descriptor = &JSON;
    /// The root, which a blank value lacks.
    type View<'a> = Option<Json<'a>>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn view(stored: Stored<'_, Self>) -> Option<Json<'_>> {
        match stored {
            Stored::Packed([]) => None,
            Stored::Packed(value) => Some(Json::Packed(value)),
            Stored::Large(document) => Some(document.root()),
        }
    }

    fn is_empty(root: Option<Json<'_>>) -> bool {
        root.is_none()
    }

    fn len(root: Option<Json<'_>>) -> usize {
        root.map_or(0, |root| root.size().div_ceil(BYTES_PER_ELEMENT))
    }

    fn memory(&self) -> usize {
        self.memory()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.relocate(from, relocator)
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn is_valid(change: Change<'_>) -> bool {
        change.is_valid()
    }

    fn creates(change: Change<'_>) -> bool {
        change.new_root().is_some()
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        if let Some(value) = change.new_root() {
            store(&mut place, value);
            return Done::Changed;
        }
        edit(&mut place, change).map_or(Done::Nothing, |()| Done::Changed)
    }

    fn end(_: Option<Json<'_>>) -> u64 {
        1
    }

    fn describe(
        root: Option<Json<'_>>,
        positions: Range<u64>,
        _: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        match root.filter(|_| positions.start == 0)? {
            Json::Packed(value) => each(Change::set_root(Event::Set, value)),
            expanded @ Json::Expanded(_) => each(Change::set_root(Event::Set, &expanded.to_packed())),
        }
        None
    }

    fn write_rdb(root: Option<Json<'_>>, _: Owner<'_>, out: &mut Vec<u8>) {
        rdb::write(root, out);
    }

    fn read_rdb(input: &mut Input<'_>, version: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input, version).map(|value| store(&mut place, &value))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        follower::send_change(change, key, send)
    }

    fn event(change: Change<'_>) -> Option<&'static str> {
        change.event.map(Event::name)
    }

    fn checksum(root: Option<Json<'_>>) -> u64 {
        let mut sum = 1;
        if let Some(root) = root {
            root.for_each_piece(&mut |piece| sum = crc64::update(sum, piece));
        }
        sum
    }
}

/// Replaces the document with the packed `value`, in the form that suits its size.
fn store(place: &mut Place<'_, Document>, value: &[u8]) {
    if value.len() <= PACKED_BYTES_MAX {
        place.set_packed(value);
    } else {
        place.set_large(Document::new(Json::Packed(value)));
    }
}

/// Applies a change to a part of the document. Returns `None` if it does not fit.
fn edit(place: &mut Place<'_, Document>, Change { location, action, .. }: Change<'_>) -> Option<()> {
    if let Some(document) = place.large_mut() {
        // No command lets a document grow this far. A damaged log could, until its sizes overflow.
        if document.root().size() > 2 * DOCUMENT_BYTES_MAX {
            return None;
        }
        document.edit(location, action)?;
        if document.root().size() <= REPACK_BYTES {
            let value = document.root().to_packed();
            place.set_packed(&value);
        }
        return Some(());
    }
    let Json::Packed(root) = place.view()? else { return None };
    if let Action::Replace(value) = action
        && let Some(range) = range_of(root, location).filter(|range| range.len() == value.len())
    {
        place.splice_packed(range, value);
        return Some(());
    }
    let mut edited = Vec::with_capacity(root.len() + location.0.len() + action.payload().len() + 16);
    edited.extend_from_slice(root);
    packed::edit(&mut edited, 0, location, action)?;
    store(place, &edited);
    Some(())
}

/// Returns where the value at `location` lies in the packed `root`.
fn range_of(root: &[u8], location: Location<'_>) -> Option<Range<usize>> {
    location.steps().try_fold(0..root.len(), |parent, step| {
        let child = packed::find(&root[parent.start..], step)?.value;
        Some(parent.start + child.start..parent.start + child.end)
    })
}
