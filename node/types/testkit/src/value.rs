//! Values and changes that own their bytes.

use capstan_node_datatype::erased::{AnyChange, AnyStored, AnyValue, Holder, Large};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{self, FormatError};
use capstan_node_datatype::{Descriptor, Done, Stored};
use std::ops::Range;

/// An encoded change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedChange {
    pub data_type: &'static Descriptor,
    pub op: u8,
    pub bytes: Vec<u8>,
}

impl OwnedChange {
    /// Copies `change`. Panics unless a replica would accept it.
    #[must_use]
    pub fn checked(change: AnyChange<'_>) -> Self {
        assert!(change.data_type.ops.contains(&change.op), "op {} is not among the type's", change.op);
        assert!(change.is_valid(), "a replica would refuse a change with op {}", change.op);
        Self { data_type: change.data_type, op: change.op, bytes: change.bytes.to_vec() }
    }

    #[must_use]
    pub fn borrowed(&self) -> AnyChange<'_> {
        AnyChange { data_type: self.data_type, op: self.op, bytes: &self.bytes }
    }

    /// Applies the change to a key's value as a replica does.
    pub fn apply_to(&self, value: &mut Option<OwnedValue>) -> Done {
        let has_type = |value: &OwnedValue| value.data_type == self.data_type;
        if !value.as_ref().is_some_and(has_type) && self.borrowed().creates() {
            *value = Some(OwnedValue::blank(self.data_type));
        }
        value
            .as_mut()
            .filter(|value| has_type(value))
            .map_or(Done::Nothing, |value| self.borrowed().apply(value))
    }
}

/// A value of a registered type.
#[derive(Debug, Clone)]
pub struct OwnedValue {
    data_type: &'static Descriptor,
    packed: Vec<u8>,
    large: Option<Box<dyn Large>>,
}

impl OwnedValue {
    #[must_use]
    pub const fn blank(data_type: &'static Descriptor) -> Self {
        Self { data_type, packed: Vec::new(), large: None }
    }

    /// Reads a DUMP payload without its last ten bytes, which are the version and the checksum.
    pub fn from_rdb(data_type: &'static Descriptor, bytes: &[u8]) -> Result<Self, FormatError> {
        let mut input = Input::new(bytes);
        let value = rdb::read_value(&[data_type], input.byte()?, &mut input, Self::blank)?;
        if input.rest().is_empty() { Ok(value) } else { Err(FormatError::Corrupt("trailing bytes")) }
    }

    /// Returns what [`Self::from_rdb`] reads.
    #[must_use]
    pub fn to_rdb(&self) -> Vec<u8> {
        self.to_rdb_of(rdb::Owner { key: b"key", links: rdb::Links::Kept })
    }

    /// Like [`Self::to_rdb`], for a type whose RDB form depends on `owner`.
    #[must_use]
    pub fn to_rdb_of(&self, owner: rdb::Owner<'_>) -> Vec<u8> {
        let mut bytes = vec![rdb::form_of(self.data_type)];
        rdb::write_value(self.borrowed(), owner, &mut bytes);
        bytes
    }

    #[must_use]
    pub fn borrowed(&self) -> AnyValue<'_> {
        AnyValue { data_type: self.data_type, stored: self.stored() }
    }

    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.borrowed().checksum()
    }
}

impl Holder for OwnedValue {
    fn stored(&self) -> AnyStored<'_> {
        self.large.as_deref().map_or(Stored::Packed(&self.packed), Stored::Large)
    }

    fn large_mut(&mut self) -> Option<&mut dyn Large> {
        self.large.as_deref_mut()
    }

    fn set_large(&mut self, value: Box<dyn Large>) {
        (self.packed, self.large) = (Vec::new(), Some(value));
    }

    fn set_packed(&mut self, _: &'static Descriptor, bytes: &[u8]) {
        (self.packed, self.large) = (bytes.to_vec(), None);
    }

    fn splice_packed(&mut self, range: Range<usize>, bytes: &[u8]) {
        self.packed.splice(range, bytes.iter().copied());
    }
}
