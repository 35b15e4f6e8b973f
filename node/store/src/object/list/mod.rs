//! Lists. A small list is packed into its entry, and a large one is stored in chunks. A list that shrinks is
//! packed again.

mod change_counters;
mod chunk;
mod chunks;
mod run;
mod small;

pub(crate) use change_counters::{ChangeCounters, InvalidTail};
pub use chunks::{Chunks, Iter};
pub(super) use small::inline_value;

use super::member::{Member, Stored};
use super::{Collection, Done, Kind, Object, Value};
use crate::effect::{self, Indices};
use crate::hash::Hasher;
use crate::raw::Entry;
use std::iter::Peekable;

/// A large list is packed again when it shrinks to this many bytes.
const REPACK_BYTES: usize = 256;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The end that LPUSH prepends to.
    Left,
    /// The end that RPUSH appends to.
    Right,
}

/// The marker type that implements `Collection` for lists.
#[derive(Debug)]
pub enum List {}

/// A change to a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Adds an element at one end.
    Push { end: End, value: &'a [u8] },
    /// Removes `count` elements from one end.
    Pop { end: End, count: u32 },
    /// Replaces the element at `index`.
    Set { index: u32, value: &'a [u8] },
    /// Inserts an element before the one at `index`.
    Insert { index: u32, value: &'a [u8] },
    /// Removes the elements at `indices`.
    Remove {
        /// In ascending order.
        indices: Indices<'a>,
    },
}

/// A read-only view of a list.
#[derive(Debug, Clone, Copy)]
pub enum View<'a> {
    /// The inline value of the entry.
    Small(&'a [u8]),
    /// Stored in chunks.
    Large(&'a Chunks),
}

impl Collection for List {
    const KIND: Kind = Kind::List;
    type View<'a> = View<'a>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<View<'_>> {
        if let Value::List(list) = value { Some(list) } else { None }
    }

    #[inline]
    fn creates(change: Change<'_>) -> bool {
        match change {
            Change::Push { .. } | Change::Insert { .. } => true,
            Change::Pop { .. } | Change::Set { .. } | Change::Remove { .. } => false,
        }
    }

    #[inline]
    fn change(entry: &mut Entry, _: &Hasher, change: Change<'_>) -> Done {
        let Some(Object::List(chunks)) = entry.object_mut() else {
            return small::change(entry, change).unwrap_or_else(|| enlarge(entry, change));
        };
        let done = chunks.change(change);
        if chunks.can_repack(REPACK_BYTES)
            && let Some(bytes) = inline_value(chunks.iter_between(0, usize::MAX).stored())
        {
            entry.replace_with(Entry::packed(entry.db(), entry.key(), Kind::List, &bytes, entry.expires()));
        }
        done
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::List(change)
    }
}

/// Converts a small list to chunks, and applies `change`.
#[cold]
fn enlarge(entry: &mut Entry, change: Change<'_>) -> Done {
    let mut chunks = Chunks::of(small::elements(entry.inline_value().unwrap_or_default()));
    let done = chunks.change(change);
    entry.enlarge(Object::List(chunks));
    done
}

/// Iterates over `elements` without those at the ascending indexes in `gone`. `base` is the index of the
/// first element.
fn without<'a>(
    elements: impl Iterator<Item = Stored<'a>>,
    base: usize,
    gone: &mut Peekable<impl Iterator<Item = usize>>,
) -> impl Iterator<Item = Stored<'a>> {
    (base..).zip(elements).filter_map(|(index, element)| {
        while gone.next_if(|at| *at < index).is_some() {}
        gone.next_if_eq(&index).is_none().then_some(element)
    })
}

impl<'a> View<'a> {
    /// Returns the number of elements.
    #[inline]
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Small(bytes) => small::elements(bytes).len(),
            Self::Large(chunks) => chunks.len(),
        }
    }

    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the name that OBJECT ENCODING shows.
    #[must_use]
    pub const fn encoding(self) -> &'static str {
        match self {
            Self::Small(_) => "listpack",
            Self::Large(chunks) => chunks.encoding(),
        }
    }

    #[must_use]
    pub fn get(self, index: usize) -> Option<Member<'a>> {
        match self {
            Self::Small(bytes) => small::elements(bytes).get(index).map(Stored::member),
            Self::Large(chunks) => chunks.get(index),
        }
    }

    /// Returns the first or the last element.
    #[must_use]
    pub fn at_end(self, end: End) -> Option<Member<'a>> {
        match end {
            End::Left => self.get(0),
            End::Right => self.get(self.len().checked_sub(1)?),
        }
    }

    /// Iterates over the elements from `index` on.
    #[must_use]
    pub fn iter_from(self, index: usize) -> Iter<'a> {
        self.iter_between(index, usize::MAX)
    }

    /// Iterates over the elements in `begin..end`.
    #[must_use]
    pub fn iter_between(self, begin: usize, end: usize) -> Iter<'a> {
        match self {
            Self::Small(bytes) => Iter::of(small::elements(bytes).between(begin, end)),
            Self::Large(chunks) => chunks.iter_between(begin, end),
        }
    }
}

#[cfg(test)]
mod tests;
