//! Stores the values of the registered data types, which `capstan-node-datatype` defines.
//!
//! They share [`Kind::Registered`] in an entry's header. A packed value begins with the number of its type,
//! and a large one knows its type.

mod links;
mod registry;

pub use links::SplitLink;
pub(crate) use registry::by_op;
pub use registry::{TYPES, by_number};

use crate::effect::Change;
use crate::hash::Hasher;
use crate::object::{Collection, Done, Kind, Object, Value};
use crate::raw::Entry;
use capstan_base::time::UnixMs;
use capstan_node_datatype::erased::{AnyChange, AnyStored, AnyValue, Holder, Large};
use capstan_node_datatype::{Descriptor, Stored};
use std::ops::Range;

/// The values of all registered types, as one kind of collection.
#[derive(Debug, Clone, Copy)]
pub struct Registered;

/// Creates an entry with a blank value of `data_type`.
#[must_use]
pub fn blank(data_type: &Descriptor, db: u8, key: &[u8], expires: Option<UnixMs>) -> Entry {
    Entry::packed(db, key, Kind::Registered, &[data_type.number], expires)
}

/// Interprets the bytes stored inline in an entry of a registered type.
#[inline]
pub(crate) fn packed_value(bytes: &[u8]) -> AnyValue<'_> {
    let known = bytes.split_first().and_then(|(number, packed)| Some((by_number(*number)?, packed)));
    debug_assert!(known.is_some(), "a packed value begins with the number of its type");
    let (data_type, packed) = known.unwrap_or((TYPES[0], &[]));
    AnyValue { data_type, stored: Stored::Packed(packed) }
}

impl Collection for Registered {
    const KIND: Kind = Kind::Registered;
    type View<'a> = AnyValue<'a>;
    type Change<'a> = AnyChange<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<AnyValue<'_>> {
        if let Value::Registered(value) = value { Some(value) } else { None }
    }

    fn accepts(entry: &Entry, change: AnyChange<'_>) -> bool {
        Self::of(Value::of(entry)).is_some_and(|value| value.data_type == change.data_type)
    }

    fn creates(change: AnyChange<'_>) -> bool {
        change.creates()
    }

    #[inline]
    fn changes_labels(change: AnyChange<'_>) -> bool {
        change.changes_labels()
    }

    fn blank(db: u8, key: &[u8], change: AnyChange<'_>) -> Entry {
        blank(change.data_type, db, key, None)
    }

    #[inline]
    fn change(entry: &mut Entry, _: &Hasher, change: AnyChange<'_>) -> Done {
        change.apply(entry)
    }

    fn wrap<'a>(change: Self::Change<'a>) -> Change<'a> {
        Change::Registered(change)
    }
}

impl Holder for Entry {
    fn stored(&self) -> AnyStored<'_> {
        Registered::of(Value::of(self)).map_or(AnyStored::BLANK, |value| value.stored)
    }

    fn large_mut(&mut self) -> Option<&mut dyn Large> {
        if let Object::Registered(large) = self.object_mut()? { Some(&mut **large) } else { None }
    }

    fn set_large(&mut self, value: Box<dyn Large>) {
        self.enlarge(Object::Registered(value));
    }

    fn set_packed(&mut self, data_type: &'static Descriptor, bytes: &[u8]) {
        if self.object().is_some() {
            self.replace_with(blank(data_type, self.db(), self.key(), self.expires()));
        }
        let old_len = self.inline_value().map_or(0, <[u8]>::len);
        self.splice(0, old_len, &[&[data_type.number], bytes]);
    }

    fn splice_packed(&mut self, range: Range<usize>, bytes: &[u8]) {
        self.splice(1 + range.start, range.len(), &[bytes]);
    }
}

/// Returns the change that stores `text` at `index` of an array.
#[cfg(test)]
pub(crate) fn array_insertion<'a>(index: u64, text: &[u8], buffer: &'a mut Vec<u8>) -> AnyChange<'a> {
    *buffer = [&index.to_le_bytes(), text].concat();
    AnyChange { data_type: &capstan_type_array::ARRAY, op: 49, bytes: buffer }
}

/// Returns the change that removes the elements in `from..=to` of an array.
#[cfg(test)]
pub(crate) fn array_deletion(from: u64, to: u64, buffer: &mut Vec<u8>) -> AnyChange<'_> {
    *buffer = [from.to_le_bytes(), to.to_le_bytes()].concat();
    AnyChange { data_type: &capstan_type_array::ARRAY, op: 50, bytes: buffer }
}
