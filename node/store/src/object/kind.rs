//! The type of a value: its tag in an entry's header, and its number in the log.

use super::Value;
use crate::raw::StoredEntry;
use crate::registered::{self, TYPES};
use capstan_base::level::Level;
use capstan_node_datatype::Descriptor;

/// The tag of a value in its entry's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// A string.
    Text = 0,
    Hash = 1,
    List = 2,
    Set = 3,
    /// A sorted set.
    Zset = 4,
    Stream = 5,
    /// Any registered type. [`ValueType`] tells them apart.
    Registered = 6,
}

impl Kind {
    /// All tags, indexed by discriminant.
    pub const ALL: [Self; 7] =
        [Self::Text, Self::Hash, Self::List, Self::Set, Self::Zset, Self::Stream, Self::Registered];
}

/// The names of the built-in types, indexed by their number.
const BUILT_IN_NAMES: [&str; Kind::Registered as usize] = ["string", "hash", "list", "set", "zset", "stream"];

/// A built-in or registered type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueType(u8);

impl ValueType {
    /// The type of strings.
    pub const TEXT: Self = Self(Kind::Text as u8);

    /// Returns the type of the value of `entry`.
    #[inline]
    #[must_use]
    pub fn of(entry: &StoredEntry) -> Self {
        if entry.kind() == Kind::Registered
            && let Value::Registered(value) = Value::of(&entry.expanded())
        {
            return Self(value.data_type.number);
        }
        Self(entry.kind() as u8)
    }

    /// Iterates over all types in the order of their numbers.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..BUILT_IN_NAMES.len() + TYPES.len()).map(|number| Self(number as u8))
    }

    pub(crate) fn from_number(number: u32) -> Option<Self> {
        Self::all().nth(number as usize)
    }

    /// Returns the type's number in the log.
    pub(crate) const fn number(self) -> u32 {
        self.0 as u32
    }

    #[must_use]
    pub fn kind(self) -> Kind {
        Kind::ALL.get(usize::from(self.0)).copied().unwrap_or(Kind::Registered)
    }

    /// Returns the description of a registered type, or `None` for a built-in one.
    #[must_use]
    pub fn descriptor(self) -> Option<&'static Descriptor> {
        registered::by_number(self.0)
    }

    /// Returns the lowest feature level at which a value of this type may exist.
    #[must_use]
    pub fn level(self) -> Level {
        match self.descriptor() {
            Some(data_type) => data_type.level,
            None if self.kind() == Kind::Stream => Level::STREAMS,
            None => Level::FIRST,
        }
    }

    /// Returns the name that TYPE and SCAN use.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.descriptor().map_or_else(|| BUILT_IN_NAMES[usize::from(self.0)], |data_type| data_type.name)
    }
}
