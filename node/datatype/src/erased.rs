//! The node's view of a [`DataType`]: the same operations on encoded changes and on values of any type. A
//! type's own code needs only [`operations`] from here.

use crate::command::selection::Label;
use crate::command::{Data, Outcome};
use crate::memory::{Relocator, allocation_size};
use crate::rdb::input::Input;
use crate::rdb::{FormatError, Owner};
use crate::resp::key::Key;
use crate::{DataType, Descriptor, Done, Level, NoCommand, Place, SendCommand, Stored};
use std::any::Any;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Range;

/// A large value of any registered type.
pub trait Large: Any + Debug + Send + Sync {
    fn data_type(&self) -> &'static Descriptor;

    /// Returns the bytes used, including the value's own box.
    fn total_memory(&self) -> usize;

    fn boxed_clone(&self) -> Box<dyn Large>;

    /// See [`DataType::relocate`].
    fn relocate_from(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64>;
}

impl<T: DataType> Large for T {
    fn data_type(&self) -> &'static Descriptor {
        T::DESCRIPTOR
    }

    fn total_memory(&self) -> usize {
        allocation_size(size_of::<T>()) + self.memory()
    }

    fn boxed_clone(&self) -> Box<dyn Large> {
        Box::new(self.clone())
    }

    fn relocate_from(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.relocate(from, relocator)
    }
}

impl Clone for Box<dyn Large> {
    fn clone(&self) -> Self {
        self.boxed_clone()
    }
}

/// A stored value of any registered type.
pub type AnyStored<'a> = Stored<'a, dyn Large>;

impl<'a> AnyStored<'a> {
    /// A blank value.
    pub const BLANK: Self = Self::Packed(&[]);

    /// Returns the value as a `T`. A large value of another type counts as blank.
    #[inline]
    pub(crate) fn downcast<T: DataType>(self) -> Stored<'a, T> {
        match self {
            Self::Packed(bytes) => Stored::Packed(bytes),
            Self::Large(large) => {
                (large as &dyn Any).downcast_ref().map_or(Stored::Packed(&[]), Stored::Large)
            }
        }
    }
}

/// What holds a value of a registered type: in the node, an entry.
pub trait Holder {
    fn stored(&self) -> AnyStored<'_>;

    fn large_mut(&mut self) -> Option<&mut dyn Large>;

    fn set_large(&mut self, value: Box<dyn Large>);

    fn set_packed(&mut self, data_type: &'static Descriptor, bytes: &[u8]);

    /// Replaces `range` of the packed bytes. The caller has checked that they exist.
    fn splice_packed(&mut self, range: Range<usize>, bytes: &[u8]);
}

/// A value together with its type.
#[derive(Debug, Clone, Copy)]
pub struct AnyValue<'a> {
    pub data_type: &'static Descriptor,
    pub stored: AnyStored<'a>,
}

impl<'a> AnyValue<'a> {
    #[inline]
    #[must_use]
    pub fn large(value: &'a dyn Large) -> Self {
        Self { data_type: value.data_type(), stored: Stored::Large(value) }
    }

    /// Returns a view of the value, or `None` if its type is not `T`.
    #[inline]
    #[must_use]
    pub fn view<T: DataType>(self) -> Option<T::View<'a>> {
        (self.data_type == T::DESCRIPTOR).then(|| T::view(self.stored.downcast()))
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        self.data_type.operations.is_empty(self.stored)
    }

    #[must_use]
    pub fn len(self) -> usize {
        self.data_type.operations.len(self.stored)
    }

    /// See [`DataType::level`].
    #[must_use]
    pub fn level(self) -> Level {
        self.data_type.operations.level(self.stored)
    }

    /// Returns the bytes that the value uses, without its key.
    #[must_use]
    pub fn memory(self) -> usize {
        match self.stored {
            Stored::Packed(bytes) => bytes.len(),
            Stored::Large(large) => large.total_memory(),
        }
    }

    /// See [`DataType::end`].
    #[must_use]
    pub fn end(self) -> u64 {
        self.data_type.operations.end(self.stored)
    }

    /// See [`DataType::describe`].
    pub fn describe(self, positions: Range<u64>, bytes: usize, each: EachChange<'_>) -> Option<u64> {
        self.data_type.operations.describe(self.stored, positions, bytes, each)
    }

    #[must_use]
    pub fn checksum(self) -> u64 {
        self.data_type.operations.checksum(self.stored)
    }

    /// See [`DataType::links`].
    pub fn links(self, each: &mut dyn FnMut(&'a [u8])) {
        self.data_type.operations.links(self.stored, each);
    }

    /// Returns whether the value has a link to `key`.
    #[must_use]
    pub fn has_link_to(self, key: &[u8]) -> bool {
        let mut is_found = false;
        self.links(&mut |linked| is_found |= linked == key);
        is_found
    }

    /// See [`DataType::labels`].
    pub fn labels(self, each: &mut dyn FnMut(Label<'a>)) {
        self.data_type.operations.labels(self.stored, each);
    }

    /// See [`DataType::digest`].
    pub fn digest(self, append: &mut dyn FnMut(&[u8])) {
        self.data_type.operations.digest(self.stored, append);
    }
}

/// An encoded change to a value of a registered type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnyChange<'a> {
    pub data_type: &'static Descriptor,
    pub op: u8,
    pub bytes: &'a [u8],
}

/// Receives one change after another.
pub type EachChange<'a> = &'a mut dyn FnMut(AnyChange<'_>);

impl<'a> AnyChange<'a> {
    /// Encodes `change` into `buffer`, which loses its contents.
    #[inline]
    pub fn encode<T: DataType>(change: T::Change<'_>, buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        let op = T::encode(change, buffer);
        Self { data_type: T::DESCRIPTOR, op, bytes: buffer }
    }

    /// Returns whether a change from a disk or a peer may be applied.
    #[must_use]
    pub fn is_valid(self) -> bool {
        self.data_type.operations.is_valid(self)
    }

    #[must_use]
    pub fn creates(self) -> bool {
        self.data_type.operations.creates(self)
    }

    /// See [`DataType::level_of_op`].
    #[must_use]
    pub fn level(self) -> Level {
        self.data_type.operations.level_of_op(self.op)
    }

    /// Applies the change to `holder`, whose value must be of the change's type.
    pub fn apply(self, holder: &mut dyn Holder) -> Done {
        self.data_type.operations.apply(holder, self)
    }

    /// See [`DataType::commands`].
    pub fn commands(self, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        self.data_type.operations.commands(self, key, send)
    }

    /// See [`DataType::changes_labels`].
    #[must_use]
    pub fn changes_labels(self) -> bool {
        self.data_type.operations.changes_labels(self.op)
    }

    /// See [`DataType::wakes_readers`].
    #[must_use]
    pub fn wakes_readers(self) -> bool {
        self.data_type.operations.wakes_readers(self)
    }

    /// See [`DataType::begins_derived_changes`].
    #[must_use]
    pub fn begins_derived_changes(self) -> bool {
        self.data_type.operations.begins_derived_changes(self)
    }

    /// See [`DataType::event`].
    #[must_use]
    pub fn event(self) -> Option<&'static str> {
        self.data_type.operations.event(self)
    }
}

/// The functions of a [`DataType`], callable without knowing the type. Use them through [`AnyValue`],
/// [`AnyChange`] and [`crate::rdb`].
pub trait Operations: Sync {
    fn is_empty(&self, value: AnyStored<'_>) -> bool;
    fn len(&self, value: AnyStored<'_>) -> usize;
    fn level(&self, value: AnyStored<'_>) -> Level;
    fn level_of_op(&self, op: u8) -> Level;
    fn rdb_version(&self, value: AnyStored<'_>) -> Option<u16>;
    fn end(&self, value: AnyStored<'_>) -> u64;
    fn describe(
        &self,
        value: AnyStored<'_>,
        at: Range<u64>,
        bytes: usize,
        each: EachChange<'_>,
    ) -> Option<u64>;
    fn checksum(&self, value: AnyStored<'_>) -> u64;
    fn digest(&self, value: AnyStored<'_>, append: &mut dyn FnMut(&[u8]));
    fn write_rdb(&self, value: AnyStored<'_>, owner: Owner<'_>, out: &mut Vec<u8>);
    fn read_rdb(&self, input: &mut Input<'_>, version: u16, into: &mut dyn Holder)
    -> Result<(), FormatError>;
    fn supplement(&self, value: AnyStored<'_>) -> Option<Vec<u8>>;
    fn read_supplement(&self, into: &mut dyn Holder, bytes: &[u8]) -> Option<()>;
    fn is_valid(&self, change: AnyChange<'_>) -> bool;
    fn creates(&self, change: AnyChange<'_>) -> bool;
    fn apply(&self, holder: &mut dyn Holder, change: AnyChange<'_>) -> Done;
    fn commands(&self, change: AnyChange<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand>;
    fn event(&self, change: AnyChange<'_>) -> Option<&'static str>;
    fn wakes_readers(&self, change: AnyChange<'_>) -> bool;
    fn begins_derived_changes(&self, change: AnyChange<'_>) -> bool;
    fn links<'a>(&self, value: AnyStored<'a>, each: &mut dyn FnMut(&'a [u8]));
    fn follow_rename(&self, data: &mut Data<'_>, from: &[u8], to: Key<'_>) -> Outcome;
    fn labels<'a>(&self, value: AnyStored<'a>, each: &mut dyn FnMut(Label<'a>));
    fn changes_labels(&self, op: u8) -> bool;
    fn remove_links(&self, holder: &mut dyn Holder);
}

/// Returns the operations of `T`, for its [`Descriptor`].
#[must_use]
pub const fn operations<T: DataType>() -> &'static dyn Operations {
    &OperationsOf::<T>(PhantomData)
}

struct OperationsOf<T>(PhantomData<T>);

impl<T: DataType> Operations for OperationsOf<T> {
    fn is_empty(&self, value: AnyStored<'_>) -> bool {
        T::is_empty(T::view(value.downcast()))
    }

    fn len(&self, value: AnyStored<'_>) -> usize {
        T::len(T::view(value.downcast()))
    }

    fn level(&self, value: AnyStored<'_>) -> Level {
        T::level(T::view(value.downcast()))
    }

    fn level_of_op(&self, op: u8) -> Level {
        T::level_of_op(op)
    }

    fn rdb_version(&self, value: AnyStored<'_>) -> Option<u16> {
        T::rdb_version(T::view(value.downcast()))
    }

    fn end(&self, value: AnyStored<'_>) -> u64 {
        T::end(T::view(value.downcast()))
    }

    fn describe(
        &self,
        value: AnyStored<'_>,
        at: Range<u64>,
        bytes: usize,
        each: EachChange<'_>,
    ) -> Option<u64> {
        let mut buffer = Vec::new();
        let mut encode = |change: T::Change<'_>| each(AnyChange::encode::<T>(change, &mut buffer));
        T::describe(T::view(value.downcast()), at, bytes, &mut encode)
    }

    fn checksum(&self, value: AnyStored<'_>) -> u64 {
        T::checksum(T::view(value.downcast()))
    }

    fn digest(&self, value: AnyStored<'_>, append: &mut dyn FnMut(&[u8])) {
        T::digest(T::view(value.downcast()), append);
    }

    fn write_rdb(&self, value: AnyStored<'_>, owner: Owner<'_>, out: &mut Vec<u8>) {
        T::write_rdb(T::view(value.downcast()), owner, out);
    }

    fn read_rdb(
        &self,
        input: &mut Input<'_>,
        version: u16,
        into: &mut dyn Holder,
    ) -> Result<(), FormatError> {
        T::read_rdb(input, version, Place::new(into))
    }

    fn supplement(&self, value: AnyStored<'_>) -> Option<Vec<u8>> {
        T::supplement(T::view(value.downcast()))
    }

    fn read_supplement(&self, into: &mut dyn Holder, bytes: &[u8]) -> Option<()> {
        T::read_supplement(Place::new(into), bytes)
    }

    fn is_valid(&self, change: AnyChange<'_>) -> bool {
        T::decode(change.op, change.bytes).is_some_and(T::is_valid)
    }

    fn creates(&self, change: AnyChange<'_>) -> bool {
        T::decode(change.op, change.bytes).is_some_and(T::creates)
    }

    fn apply(&self, holder: &mut dyn Holder, change: AnyChange<'_>) -> Done {
        T::decode(change.op, change.bytes)
            .map_or(Done::Nothing, |change| T::apply(Place::new(holder), change))
    }

    fn commands(&self, change: AnyChange<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        T::commands(T::decode(change.op, change.bytes).ok_or(NoCommand)?, key, send)
    }

    fn event(&self, change: AnyChange<'_>) -> Option<&'static str> {
        T::event(T::decode(change.op, change.bytes)?)
    }

    fn wakes_readers(&self, change: AnyChange<'_>) -> bool {
        T::decode(change.op, change.bytes).is_some_and(T::wakes_readers)
    }

    fn begins_derived_changes(&self, change: AnyChange<'_>) -> bool {
        T::decode(change.op, change.bytes).is_some_and(T::begins_derived_changes)
    }

    fn links<'a>(&self, value: AnyStored<'a>, each: &mut dyn FnMut(&'a [u8])) {
        T::links(T::view(value.downcast()), each);
    }

    fn follow_rename(&self, data: &mut Data<'_>, from: &[u8], to: Key<'_>) -> Outcome {
        T::follow_rename(data, from, to)
    }

    fn labels<'a>(&self, value: AnyStored<'a>, each: &mut dyn FnMut(Label<'a>)) {
        T::labels(T::view(value.downcast()), each);
    }

    fn remove_links(&self, holder: &mut dyn Holder) {
        T::remove_links(Place::new(holder));
    }

    fn changes_labels(&self, op: u8) -> bool {
        T::changes_labels(op)
    }
}
