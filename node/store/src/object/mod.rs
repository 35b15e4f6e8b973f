//! Collections: the types of values beside strings, one file or folder each.
//!
//! A small collection is packed into its entry; a large one is an [`Object`] that the entry points to. Each type is a
//! [`Collection`]: what its values look like ([`Collection::View`]), and in which ways they change
//! ([`Collection::Change`]). A new type is a file of its own and a line in each list that the compiler then asks for.
//! The names that OBJECT ENCODING shows for the forms, and the sizes at which one becomes the other, are those of
//! Redis 7.2. Pure data: who changes one is `store::effect` or `store::edit`, under the lane lock.

pub mod array;
pub mod hash;
pub mod list;
pub(crate) mod packed;
pub(crate) mod ranked;
mod reserve;
pub(crate) mod score;
pub mod set;
pub mod stream;
pub(crate) mod table;
pub(crate) mod whole;
pub mod zset;

pub use array::Array;
pub use hash::Hash;
pub use list::{End, List};
pub use reserve::Room;
pub use score::Score;
pub use set::{Member, Set};
pub use stream::Stream;
pub use whole::Whole;
pub use zset::Zset;

use super::effect::Change;
use super::hash::Hasher;
use super::raw::Entry;
use capstan_base::level::Level;
use packed::Packed;
use table::{Table, Text};

/// A packed hash, set or sorted set has at most so many elements (`*-max-listpack-entries` of Redis).
pub const PACKED_ELEMENTS_MAX: usize = 128;
/// And none of its texts is longer than this (`*-max-listpack-value`).
pub const PACKED_TEXT_MAX: usize = 64;

/// What type a value has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// A string.
    Text = 0,
    /// Fields with values.
    Hash = 1,
    /// A list.
    List = 2,
    /// A set.
    Set = 3,
    /// A sorted set.
    Zset = 4,
    /// A stream.
    Stream = 5,
    /// A sparse array.
    Array = 6,
}

impl Kind {
    /// Every type there is, by its number.
    pub const ALL: [Self; 7] = match Self::Text {
        // The match exists so that a new type fails to compile here. Add it to both the pattern and the list.
        Self::Text | Self::Hash | Self::List | Self::Set | Self::Zset | Self::Stream | Self::Array => {
            [Self::Text, Self::Hash, Self::List, Self::Set, Self::Zset, Self::Stream, Self::Array]
        }
    };

    /// Returns the lowest feature level at which a value of this type may exist.
    #[must_use]
    pub const fn level(self) -> Level {
        match self {
            Self::Text | Self::Hash | Self::List | Self::Set | Self::Zset => Level::FIRST,
            Self::Stream | Self::Array => Level::SIXTH,
        }
    }

    /// As TYPE and SCAN call it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Text => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Stream => "stream",
            Self::Array => "array",
        }
    }
}

/// A type of collection.
pub trait Collection {
    /// Its name among the types.
    const KIND: Kind;
    /// What is there, to be read.
    type View<'a>: Copy;
    /// How it changes, as effects say it.
    type Change<'a>: Copy;

    /// The value, if it is of this type.
    fn of(value: Value<'_>) -> Option<Self::View<'_>>;

    /// Whether a change makes the collection where there is none.
    fn makes(change: Self::Change<'_>) -> bool;

    /// Whether those who watch the key learn of a change that a command makes.
    #[inline]
    fn is_watched(_: Self::Change<'_>) -> bool {
        true
    }

    /// Changes the value of an entry of this type. Total: what does not fit what is there does nothing.
    fn change(entry: &mut Entry, hasher: &Hasher, change: Self::Change<'_>) -> Done;

    /// The change among those of all types.
    fn named<'a>(change: Self::Change<'a>) -> Change<'a>;
}

/// What a change has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// All was as it should be, or there was nothing to change: it need not be logged.
    Nothing,
    /// Something that was there is another now.
    Changed,
    /// There is one element more.
    Added,
    /// One or more have gone.
    Removed,
}

/// The value of an entry, to be read.
#[derive(Debug, Clone, Copy)]
pub enum Value<'a> {
    /// A string.
    Text(&'a [u8]),
    /// Fields with values.
    Hash(hash::View<'a>),
    /// A list.
    List(list::View<'a>),
    /// A set.
    Set(set::View<'a>),
    /// A sorted set.
    Zset(zset::View<'a>),
    /// A stream.
    Stream(&'a Stream),
    /// A sparse array.
    Array(&'a Array),
}

impl<'a> Value<'a> {
    /// The value of an entry.
    #[inline(always)]
    #[must_use]
    pub fn of(entry: &'a Entry) -> Self {
        match entry.object() {
            Some(Object::Hash(table)) => Self::Hash(hash::View::Large(table)),
            Some(Object::List(chunks)) => Self::List(list::View::Large(chunks)),
            Some(Object::Set(table)) => Self::Set(set::View::Large(table)),
            Some(Object::Zset(large)) => Self::Zset(zset::View::Large(large)),
            Some(Object::Stream(stream)) => Self::Stream(stream),
            Some(Object::Array(array)) => Self::Array(array),
            None => Self::inside(entry.kind(), entry.inside().unwrap_or_default()),
        }
    }

    /// The value that these bytes in an entry are.
    #[inline]
    fn inside(kind: Kind, bytes: &'a [u8]) -> Self {
        match kind {
            Kind::Text => Self::Text(bytes),
            Kind::Hash => Self::Hash(hash::View::packed(bytes)),
            Kind::List => Self::List(list::View::Small(Packed::new(bytes))),
            Kind::Set => Self::Set(set::View::small(bytes)),
            Kind::Zset => Self::Zset(zset::View::Small(Packed::new(bytes))),
            Kind::Stream => Self::Stream(&stream::EMPTY),
            Kind::Array => Self::Array(&array::EMPTY),
        }
    }

    /// Whether it is a collection without elements: only between an effect that took the last one and the deletion that
    /// follows it. A stream never is: it stays without entries.
    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Text(_) | Self::Stream(_) => false,
            Self::Hash(hash) => hash.is_empty(),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::Zset(zset) => zset.is_empty(),
            Self::Array(array) => array.count() == 0,
        }
    }
}

/// A large collection.
#[derive(Debug, Clone)]
pub enum Object {
    /// Fields with values.
    Hash(hash::Large),
    /// A list.
    List(list::Chunks),
    /// A set.
    Set(Table<Text>),
    /// A sorted set.
    Zset(zset::Indexed),
    /// A stream, of any size.
    Stream(Box<Stream>),
    /// A sparse array, of any size.
    Array(Array),
}

impl Object {
    /// Its type.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::Zset(_) => Kind::Zset,
            Self::Stream(_) => Kind::Stream,
            Self::Array(_) => Kind::Array,
        }
    }

    /// How many elements it has.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Hash(table) => table.len(),
            Self::List(chunks) => chunks.len(),
            Self::Set(table) => table.len(),
            Self::Zset(large) => large.len(),
            Self::Stream(stream) => stream.elements(),
            Self::Array(array) => array.count(),
        }
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// What it occupies, itself included. Kept up to date by every change, in constant time.
    #[must_use]
    pub fn memory(&self) -> usize {
        let inside = match self {
            Self::Hash(table) => table.memory(),
            Self::List(chunks) => chunks.memory(),
            Self::Set(table) => table.memory(),
            Self::Zset(large) => large.memory(),
            Self::Stream(stream) => stream.memory(),
            Self::Array(array) => array.memory(),
        };
        size_of::<Self>() + inside
    }

    /// How often elements have changed their places; nothing for a list, a stream or an array, whose elements have none.
    #[must_use]
    pub const fn moves(&self) -> Option<u32> {
        match self {
            Self::Hash(table) => Some(table.moves()),
            Self::List(_) | Self::Stream(_) | Self::Array(_) => None,
            Self::Set(table) => Some(table.moves()),
            Self::Zset(large) => Some(large.moves()),
        }
    }

    /// This takes the place of another value, whose elements may have been in other places: iterations notice.
    pub fn follow(&mut self, old: &Self) {
        let Some(moves) = old.moves() else { return };
        match self {
            Self::Hash(table) => table.follow(moves),
            Self::List(_) | Self::Stream(_) | Self::Array(_) => {}
            Self::Set(table) => table.follow(moves),
            Self::Zset(large) => large.follow(moves),
        }
    }
}

/// A collection whose elements have places, for iterations and random choices: numbers from 0 to [`Places::places`],
/// some of which may be empty. Places stay the same until the collection changes.
pub trait Places: Copy {
    /// What is at a place.
    type Item;

    /// How many elements there are.
    fn count(self) -> usize;

    /// How many places there are, empty ones included.
    fn places(self) -> usize;

    /// The element at a place.
    fn at_place(self, place: usize) -> Option<Self::Item>;

    /// Shows every element. For a small collection, whose places are found by a walk, this is one walk.
    fn each(self, show: impl FnMut(Self::Item));

    /// Differs whenever elements may have changed their places; nothing for a small collection, which is always
    /// iterated in one go.
    fn layout_tag(self) -> Option<u16>;
}

// An array needs no allocation of its own, and makes no other object larger.
const _: () = assert!(size_of::<Array>() < size_of::<zset::Indexed>());
