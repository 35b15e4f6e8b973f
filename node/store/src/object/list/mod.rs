//! Lists. A small list is packed into its entry, and a large one is stored in chunks. A list that shrinks is
//! packed again.

mod change_counters;

use super::packed::{self, Head, Packed};
use super::{Collection, Done, Kind, Object, Value};
use crate::effect::{self, Indices};
use crate::hash::Hasher;
use crate::raw::Entry;

mod chunk;
mod chunks;

pub(crate) use change_counters::{ChangeCounters, InvalidTail};
pub use chunks::Chunks;

/// A list of up to this many bytes is packed into its entry, where a push may move all elements.
const SMALL_BYTES: usize = 512;
/// A list of up to this many bytes stays packed in its entry if it has at most [`FEW_ELEMENTS`] elements.
/// Scanning so few is fast, whereas reaching a chunk means following three pointers.
const FEW_BYTES: usize = 2048;
const FEW_ELEMENTS: usize = 64;
/// Counting a packed list's elements takes a scan, so they are counted only each time the list has grown by
/// this many bytes.
const COUNT_INTERVAL_BYTES: usize = 256;
/// A large list is packed again when it shrinks to this many bytes.
const REPACK_BYTES: usize = SMALL_BYTES / 2;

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
    /// Packed into the entry.
    Small(Packed<'a>),
    /// Stored in chunks.
    Large(&'a Chunks),
}

/// Returns whether a list built by pushing `elements` one by one is certain to stay packed.
pub(super) fn stays_small(elements: Packed<'_>) -> bool {
    elements.size() <= SMALL_BYTES || elements.size() <= FEW_BYTES && elements.len() <= FEW_ELEMENTS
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
        if let Some(Object::List(chunks)) = entry.object_mut() {
            let done = chunks.change(change);
            if let Some(bytes) = chunks.packed(REPACK_BYTES) {
                entry.replace_with(Entry::packed(
                    entry.db(),
                    entry.key(),
                    Kind::List,
                    &bytes,
                    entry.expires(),
                ));
            }
            return done;
        }
        let more = match change {
            Change::Push { value, .. } | Change::Set { value, .. } | Change::Insert { value, .. } => {
                value.len()
            }
            Change::Pop { .. } | Change::Remove { .. } => 0,
        };
        let packed = Packed::new(entry.inline_value().unwrap_or_default());
        let size = packed.size() + Head::of(more).bytes().len() + more;
        let grows = more > 0 || Self::creates(change);
        let is_due = size.div_ceil(COUNT_INTERVAL_BYTES) > packed.size().div_ceil(COUNT_INTERVAL_BYTES);
        if grows && size > SMALL_BYTES && (size > FEW_BYTES || is_due && packed.len() >= FEW_ELEMENTS) {
            let mut chunks = Chunks::of(packed.iter());
            let done = chunks.change(change);
            entry.enlarge(Object::List(chunks));
            return done;
        }
        change_small(entry, change)
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::List(change)
    }
}

fn change_small(entry: &mut Entry, change: Change<'_>) -> Done {
    let packed = Packed::new(entry.inline_value().unwrap_or_default());
    match change {
        Change::Push { end, value } => {
            let at = if end == End::Left { 0 } else { packed.size() };
            entry.splice(at, 0, &[Head::of(value.len()).bytes(), value]);
            Done::Added
        }
        Change::Insert { index, value } => {
            entry.splice(packed.offset(index as usize), 0, &[Head::of(value.len()).bytes(), value]);
            Done::Added
        }
        Change::Set { index, value } => {
            let at = packed.offset(index as usize);
            let Some((_, next)) = packed.read(at) else { return Done::Nothing };
            entry.splice(at, next - at, &[Head::of(value.len()).bytes(), value]);
            Done::Changed
        }
        Change::Pop { end, count } => {
            let count = count as usize;
            let (at, next) = match end {
                End::Left => (0, packed.offset(count)),
                End::Right => (packed.offset(packed.len().saturating_sub(count)), packed.size()),
            };
            entry.splice(at, next - at, &[]);
            if next > at { Done::Removed } else { Done::Nothing }
        }
        Change::Remove { indices } => {
            let (mut kept, mut gone) = (Vec::with_capacity(packed.size()), indices.iter().peekable());
            for (index, element) in packed.iter().enumerate() {
                while gone.next_if(|at| *at < index).is_some() {}
                if gone.peek() != Some(&index) {
                    packed::push(&mut kept, &[element]);
                }
            }
            let size = packed.size();
            let done = if kept.len() < size { Done::Removed } else { Done::Nothing };
            entry.splice(0, size, &[&kept]);
            done
        }
    }
}

impl<'a> View<'a> {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Small(packed) => packed.len(),
            Self::Large(chunks) => chunks.len(),
        }
    }

    /// Returns an upper bound on the number of elements without a scan. Each element takes at least one byte.
    #[must_use]
    pub const fn len_upper_bound(self) -> usize {
        match self {
            Self::Small(packed) => packed.size(),
            Self::Large(chunks) => chunks.len(),
        }
    }

    #[must_use]
    pub const fn is_empty(self) -> bool {
        match self {
            Self::Small(packed) => packed.is_empty(),
            Self::Large(chunks) => chunks.is_empty(),
        }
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
    pub fn get(self, index: usize) -> Option<&'a [u8]> {
        match self {
            Self::Small(packed) => packed.get(index),
            Self::Large(chunks) => chunks.get(index),
        }
    }

    /// Returns the first or the last element.
    #[must_use]
    pub fn at_end(self, end: End) -> Option<&'a [u8]> {
        match (self, end) {
            (Self::Small(packed), End::Left) => packed.get(0),
            (Self::Small(packed), End::Right) => packed.last(),
            (Self::Large(chunks), End::Left) => chunks.get(0),
            (Self::Large(chunks), End::Right) => chunks.get(chunks.len().checked_sub(1)?),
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
            Self::Small(packed) => {
                let first = packed.offset(begin);
                Iter::Small(packed.between(first, packed.offset_from(first, end.saturating_sub(begin))))
            }
            Self::Large(chunks) => Iter::Large(chunks.iter_between(begin, end)),
        }
    }
}

/// A double-ended iterator over a range of a list.
#[derive(Debug, Clone)]
pub enum Iter<'a> {
    Small(packed::Iter<'a>),
    Large(chunks::Iter<'a>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            Self::Small(all) => all.next(),
            Self::Large(all) => all.next(),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(all) => all.next_back(),
            Self::Large(all) => all.next_back(),
        }
    }
}

#[cfg(test)]
mod tests;
