//! The built-in collections, each in its own module. The other types are in [`crate::registered`].
//!
//! A small collection is packed into its entry; a large one is an [`Object`] that the entry points to. Each
//! type implements [`Collection`], which defines its read-only view ([`Collection::View`]) and its changes
//! ([`Collection::Change`]).
//!
//! The encoding names in OBJECT ENCODING, and the sizes at which they change, are those of Redis 7.2. Unlike
//! in Redis, a few long texts do not turn a small collection into a table, which would double its size. These
//! are plain data structures; `store::effect` and `store::edit` change them under the lane lock.

pub(crate) mod blocks;
mod buffer;
pub(crate) mod encoded;
pub mod hash;
mod kind;
pub mod list;
mod member;
pub(crate) mod name_filter;
pub(crate) mod packed;
pub(crate) mod ranked;
mod reserve;
pub(crate) mod score;
pub mod set;
pub mod stream;
pub(crate) mod table;
pub mod zset;

pub use capstan_node_datatype::Done;
pub use encoded::EncodedCollection;
pub use hash::Hash;
pub use kind::{Kind, ValueType};
pub use list::{End, List};
pub use member::Member;
pub use reserve::Preallocation;
pub use score::Score;
pub use set::Set;
pub use stream::Stream;
pub use zset::Zset;

use super::effect::Change;
use super::hash::Hasher;
use super::raw::{Entry, class};
use super::registered;
use capstan_base::time::UnixMs;
use capstan_node_datatype::erased::{AnyValue, Large};
use packed::Packed;

/// The maximum number of members in a packed set or sorted set (Redis' `set-max-listpack-entries` and
/// `zset-max-listpack-entries`).
pub const PACKED_ELEMENTS_MAX: usize = 128;
/// The maximum number of fields in a packed hash (Redis' `hash-max-listpack-entries`).
pub const PACKED_FIELDS_MAX: usize = 512;
/// A value or member of more than this many bytes is a *long text* (Redis' `*-max-listpack-value`). A longer name
/// of a field turns its hash into a table.
pub const PACKED_TEXT_MAX: usize = 64;
/// The maximum size in bytes of a packed hash, set or sorted set that has had a long text. It bounds the bytes
/// that a change moves.
pub const PACKED_WITH_LONG_TEXT_BYTES_MAX: usize = 4000;

/// The maximum number of elements in a hash, set or sorted set.
pub const ELEMENTS_MAX: usize = u32::MAX as usize;

/// A hash, set or sorted set would have more than [`ELEMENTS_MAX`] elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a hash, set or sorted set holds at most {ELEMENTS_MAX} elements; spread them over several keys")]
pub struct TooManyElements;

impl From<TooManyElements> for capstan_node_resp::Error {
    fn from(error: TooManyElements) -> Self {
        Self::err(error.to_string())
    }
}

/// Checks that a hash, set or sorted set of `len` elements can take `additions` more.
#[inline]
pub const fn ensure_room(len: usize, additions: usize) -> Result<(), TooManyElements> {
    if len.saturating_add(additions) <= ELEMENTS_MAX { Ok(()) } else { Err(TooManyElements) }
}

/// Returns whether the packed collection in `entry` may take `text`, after which it has about `bytes`. Records
/// in `entry` if that is a long text.
#[inline]
fn admit_to_packed(entry: &mut Entry, text: &[u8], bytes: usize) -> bool {
    if text.len() > PACKED_TEXT_MAX {
        entry.note_long_text();
    }
    bytes <= PACKED_WITH_LONG_TEXT_BYTES_MAX || !entry.has_had_long_text()
}

/// A type of collection.
pub trait Collection {
    const KIND: Kind;
    /// A read-only view of a value of this type.
    type View<'a>: Copy;
    /// A change to a value of this type, as recorded in effects.
    type Change<'a>: Copy;

    /// Returns a view of `value`, or `None` if it has another type.
    fn of(value: Value<'_>) -> Option<Self::View<'_>>;

    /// Returns whether the value of `entry` has the type to which `change` applies.
    #[inline]
    fn accepts(entry: &Entry, _: Self::Change<'_>) -> bool {
        entry.kind() == Self::KIND
    }

    /// Returns whether `change` creates the collection if it does not exist.
    fn creates(change: Self::Change<'_>) -> bool;

    /// Creates an entry with the empty collection to which a first change applies.
    #[inline]
    fn blank(db: u8, key: &[u8], _: Self::Change<'_>) -> Entry {
        Entry::packed(db, key, Self::KIND, b"", None)
    }

    /// Gives the empty collection in `entry` the form that a number of distinct elements will need.
    fn reserve(_: &mut Entry, _: &Hasher, _element_count: usize) {}

    /// Returns whether `change` may change the labels by which the lane indexes the value.
    #[inline]
    fn changes_labels(_: Self::Change<'_>) -> bool {
        false
    }

    /// Returns whether this change, when a command makes it, counts as a modification of the key for WATCH.
    #[inline]
    fn is_watched(_: Self::Change<'_>) -> bool {
        true
    }

    /// Applies `change` to an entry of this type. Never fails: a change that does not apply does nothing.
    fn change(entry: &mut Entry, hasher: &Hasher, change: Self::Change<'_>) -> Done;

    /// Wraps `change` in the enum of changes of all types.
    fn wrap<'a>(change: Self::Change<'a>) -> Change<'a>;
}

/// A type of collection whose elements can have deadlines.
pub trait Expiring: Collection {
    /// Returns `None` if the element `name` is not stored, and otherwise its deadline, which may have passed.
    fn deadline(view: Self::View<'_>, name: &[u8]) -> Option<Option<UnixMs>>;

    /// Returns the change that sets or removes the deadline of an element.
    fn expire(name: &[u8], at: Option<UnixMs>) -> Self::Change<'_>;

    /// Returns the change that removes an element.
    fn remove(name: &[u8]) -> Self::Change<'_>;
}

/// A read-only view of an entry's value.
#[derive(Debug, Clone, Copy)]
pub enum Value<'a> {
    /// A string.
    Text(&'a [u8]),
    Hash(hash::View<'a>),
    List(list::View<'a>),
    Set(set::View<'a>),
    /// A sorted set.
    Zset(zset::View<'a>),
    Stream(&'a Stream),
    Registered(AnyValue<'a>),
}

impl<'a> Value<'a> {
    /// Returns the value of `entry`.
    #[inline(always)]
    #[must_use]
    pub fn of(entry: &'a Entry) -> Self {
        match entry.object() {
            Some(Object::Hash(table)) => Self::Hash(hash::View::Large(table)),
            Some(Object::List(chunks)) => Self::List(list::View::Large(chunks)),
            Some(Object::Set(large)) => Self::Set(set::View::large(large)),
            Some(Object::Zset(large)) => Self::Zset(zset::View::Large(large)),
            Some(Object::Stream(stream)) => Self::Stream(stream),
            Some(Object::Registered(large)) => Self::Registered(AnyValue::large(&**large)),
            None => Self::inside(entry.kind(), entry.inline_value().unwrap_or_default()),
        }
    }

    /// Interprets the bytes stored inline in an entry.
    #[inline]
    fn inside(kind: Kind, bytes: &'a [u8]) -> Self {
        match kind {
            Kind::Text => Self::Text(bytes),
            Kind::Hash => Self::Hash(hash::View::packed(bytes)),
            Kind::List => Self::List(list::View::Small(bytes)),
            Kind::Set => Self::Set(set::View::small(bytes)),
            Kind::Zset => Self::Zset(zset::View::Small(Packed::new(bytes))),
            Kind::Stream => Self::Stream(&stream::EMPTY),
            Kind::Registered => Self::Registered(registered::packed_value(bytes)),
        }
    }

    /// Returns whether this is a collection without elements. That occurs only between the effect that
    /// removes the last element and the deletion that follows. Always `false` for a stream, which may exist
    /// without entries.
    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Text(_) | Self::Stream(_) => false,
            Self::Hash(hash) => hash.is_empty(),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::Zset(zset) => zset.is_empty(),
            Self::Registered(value) => value.is_empty(),
        }
    }
}

/// A collection that is stored outside its entry: a large hash, list, set or sorted set, any stream, or a
/// large value of a registered type.
#[derive(Debug, Clone)]
pub enum Object {
    Hash(hash::Large),
    List(list::Chunks),
    Set(hash::Large),
    /// A sorted set.
    Zset(zset::Indexed),
    /// A stream, of any size.
    Stream(Box<Stream>),
    Registered(Box<dyn Large>),
}

impl Object {
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::Zset(_) => Kind::Zset,
            Self::Stream(_) => Kind::Stream,
            Self::Registered(_) => Kind::Registered,
        }
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Hash(large) | Self::Set(large) => large.len(),
            Self::List(chunks) => chunks.len(),
            Self::Zset(large) => large.len(),
            Self::Stream(stream) => stream.elements(),
            Self::Registered(large) => AnyValue::large(&**large).len(),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes used, including `self`. Takes constant time, because every change updates the count.
    #[must_use]
    pub fn memory(&self) -> usize {
        let inside = match self {
            Self::Hash(large) | Self::Set(large) => large.memory(),
            Self::List(chunks) => chunks.memory(),
            Self::Zset(large) => large.memory(),
            Self::Stream(stream) => stream.memory(),
            Self::Registered(large) => large.total_memory(),
        };
        class(size_of::<Self>()) + inside
    }

    /// Returns the serial number of the value's table, which no other table of this node has. Returns `None`
    /// for the types that have no table.
    #[must_use]
    pub const fn serial(&self) -> Option<u32> {
        match self {
            Self::Hash(large) | Self::Set(large) => Some(large.table.serial()),
            Self::Zset(large) => Some(large.members.serial()),
            Self::List(_) | Self::Stream(_) | Self::Registered(_) => None,
        }
    }
}

/// A collection whose elements can be looked up by an index, called a place, for iteration and random
/// sampling.
///
/// Places are the numbers below [`Places::places`]. In a table some may be empty, and a change can move an
/// element only to a lower place. So a scan that goes from the highest place to 0 may be interrupted by
/// changes, as long as [`Places::layout_tag`] stays the same.
pub trait Places: Copy {
    /// The element type.
    type Item;

    /// Returns the number of elements.
    fn count(self) -> usize;

    /// Returns the number of indexes that [`Self::at_place`] accepts, including those that hold no element.
    fn places(self) -> usize;

    /// Returns the element at the index `place`, or `None` if that place is empty.
    fn at_place(self, place: usize) -> Option<Self::Item>;

    /// Calls `show` for every element. On a small collection this is a single pass, whereas each `at_place`
    /// is a linear search.
    fn each(self, show: impl FnMut(Self::Item));

    /// Returns a number that changes whenever elements may have moved to higher places, so that a scan can
    /// tell that its cursor is stale. Returns `None` for a small collection, which is scanned in one call.
    fn layout_tag(self) -> Option<u16>;
}
