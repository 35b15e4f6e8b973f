//! Sorted sets: members with scores, ordered by (score, member). A small one is packed into its entry. A
//! large one is [`Indexed`].

mod indexed;

pub use indexed::Indexed;

use super::member::{Member, Stored};
use super::packed::{self, Head, Packed};
use super::score::Score;
use super::{Collection, Done, Kind, Object, PACKED_ELEMENTS_MAX, Places, Value, admit_to_packed};
use crate::effect;
use crate::hash::Hasher;
use crate::raw::Entry;
use std::cmp::Ordering;

/// Begins a packed element whose member is stored as an integer. No encoded score begins with this byte.
const INTEGER_MARK: u8 = u8::MAX;

/// The marker type that implements `Collection` for sorted sets.
#[derive(Debug)]
pub enum Zset {}

/// A change to a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Adds the member, or updates its score.
    Set {
        member: &'a [u8],
        score: Score,
    },
    Remove {
        member: &'a [u8],
    },
}

/// A read-only view of a sorted set.
#[derive(Debug, Clone, Copy)]
pub enum View<'a> {
    /// Packed elements in order, each an encoded score followed by the member. `INTEGER_MARK` comes first
    /// if the member is an integer in binary.
    Small(Packed<'a>),
    /// A table and a tree.
    Large(&'a Indexed),
}

/// A member and its score, as returned to readers.
pub type Element<'a> = (Member<'a>, Score);
/// An element of a small sorted set.
type StoredElement<'a> = (Stored<'a>, Score);

#[inline]
fn stored(bytes: &[u8]) -> StoredElement<'_> {
    let marked = bytes.strip_prefix(&[INTEGER_MARK]);
    // Cannot fail: every packed element has a score.
    let (score, member) = Score::decode(marked.unwrap_or(bytes)).unwrap_or((Score::ONE, b""));
    (if marked.is_some() { Stored::integer(member) } else { Stored::Text(member) }, score)
}

#[inline]
fn unpacked(bytes: &[u8]) -> Element<'_> {
    let (member, score) = stored(bytes);
    (member.member(), score)
}

/// Returns the bytes that precede the score of `member`.
const fn mark(member: Stored<'_>) -> &'static [u8] {
    match member {
        Stored::Text(_) => &[],
        Stored::Integer(_) => &[INTEGER_MARK],
    }
}

/// Compares a stored element with `member` and `score`: by score, then by the members' text.
#[inline]
fn order((there, its_score): StoredElement<'_>, member: &[u8], score: Score) -> Ordering {
    its_score.cmp(&score).then_with(|| (*there.member()).cmp(member))
}

/// Returns the inline value of a small sorted set with `elements`, or `None` if they are not in order.
pub(super) fn of_sorted<'a>(elements: impl Iterator<Item = (&'a [u8], Score)>) -> Option<Vec<u8>> {
    let mut inside = Vec::new();
    let put = |(member, score): &(&[u8], Score)| {
        let member = Stored::of(member);
        packed::push(&mut inside, &[mark(member), score.code().bytes(), member.bytes(&mut [0; 8])]);
    };
    elements.inspect(put).is_sorted_by(|a, b| (a.1, a.0) < (b.1, b.0)).then_some(inside)
}

impl Collection for Zset {
    const KIND: Kind = Kind::Zset;
    type View<'a> = View<'a>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<View<'_>> {
        if let Value::Zset(zset) = value { Some(zset) } else { None }
    }

    fn reserve(entry: &mut Entry, hasher: &Hasher, element_count: usize) {
        if element_count > PACKED_ELEMENTS_MAX {
            entry.enlarge(Object::Zset(Indexed::new(hasher)));
        }
    }

    #[inline]
    fn creates(change: Change<'_>) -> bool {
        match change {
            Change::Set { .. } => true,
            Change::Remove { .. } => false,
        }
    }

    #[inline]
    fn change(entry: &mut Entry, hasher: &Hasher, change: Change<'_>) -> Done {
        match change {
            Change::Set { member, score } => set(entry, hasher, member, score),
            Change::Remove { member } => remove(entry, member),
        }
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::Zset(change)
    }
}

/// Returns the score of a packed `member`, its offset, and the offset of the next element.
fn find(packed: Packed<'_>, member: &[u8]) -> Option<(Score, usize, usize)> {
    let (mut at, wanted) = (0, Stored::of(member));
    while let Some((bytes, next)) = packed.read(at) {
        let (there, score) = stored(bytes);
        if there == wanted {
            return Some((score, at, next));
        }
        at = next;
    }
    None
}

fn set(entry: &mut Entry, hasher: &Hasher, member: &[u8], score: Score) -> Done {
    if let Some(Object::Zset(large)) = entry.object_mut() {
        return large.set(member, score);
    }
    let packed = Packed::new(entry.inline_value().unwrap_or_default());
    let (mut at, mut members, mut place, mut old) = (0, 0, None, None);
    let new = Stored::of(member);
    while let Some((bytes, next)) = packed.read(at) {
        let there = stored(bytes);
        if there.0 == new {
            if there.1 == score {
                return Done::Nothing;
            }
            old = Some((at, next));
        } else if place.is_none() && order(there, member, score).is_gt() {
            place = Some(at);
        }
        (at, members) = (next, members + 1);
    }
    let size = packed.size();
    if old.is_none() && (members >= PACKED_ELEMENTS_MAX || !admit_to_packed(entry, member, size + new.size()))
    {
        let mut large = Indexed::new(hasher);
        for (member, score) in Packed::new(entry.inline_value().unwrap_or_default()).iter().map(unpacked) {
            large.set(&member, score);
        }
        entry.enlarge(Object::Zset(large));
        return set(entry, hasher, member, score);
    }
    let place = place.unwrap_or(size);
    let (code, mut buffer) = (score.code(), [0; 8]);
    let head = Head::of(mark(new).len() + code.bytes().len() + new.size());
    let parts = [head.bytes(), mark(new), code.bytes(), new.bytes(&mut buffer)];
    let Some((at, next)) = old else {
        entry.splice(place, 0, &parts);
        return Done::Added;
    };
    // Shift the elements between the old and the new position. The entry is not reallocated unless the
    // encoded score changes its length.
    let (bytes, len) = (entry.inline_value_mut().unwrap_or_default(), next - at);
    let (between, to, place) =
        if place > at { (next..place, at, place - len) } else { (place..at, place + len, place) };
    bytes.copy_within(between, to);
    entry.splice(place, len, &parts);
    Done::Changed
}

fn remove(entry: &mut Entry, member: &[u8]) -> Done {
    let was_there = if let Some(Object::Zset(large)) = entry.object_mut() {
        large.remove(member)
    } else {
        let found = find(Packed::new(entry.inline_value().unwrap_or_default()), member);
        if let Some((_, at, next)) = found {
            entry.splice(at, next - at, &[]);
        }
        found.is_some()
    };
    if was_there { Done::Removed } else { Done::Nothing }
}

impl<'a> View<'a> {
    /// Returns the number of members.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Small(packed) => packed.len(),
            Self::Large(large) => large.len(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Small(packed) => packed.is_empty(),
            Self::Large(large) => large.members.is_empty(),
        }
    }

    /// Returns Redis' name for this form.
    #[cfg(test)]
    const fn encoding(self) -> &'static str {
        match self {
            Self::Small(_) => "listpack",
            Self::Large(_) => "skiplist",
        }
    }

    #[must_use]
    pub fn score(self, member: &[u8]) -> Option<Score> {
        match self {
            Self::Small(packed) => find(packed, member).map(|(score, ..)| score),
            Self::Large(large) => large.score(member),
        }
    }

    /// Returns the rank of `member`, counted from the lowest score.
    #[must_use]
    pub fn rank(self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Small(packed) => {
                let wanted = Stored::of(member);
                packed.iter().map(stored).position(|(there, _)| there == wanted)
            }
            Self::Large(large) => large.rank(member),
        }
    }

    /// Returns the number of leading elements for whose score `is_in_prefix` is true, like
    /// `slice::partition_point`.
    pub fn partition_by_score(self, mut is_in_prefix: impl FnMut(Score) -> bool) -> usize {
        match self {
            Self::Small(packed) => {
                packed.iter().map(stored).take_while(|(_, score)| is_in_prefix(*score)).count()
            }
            Self::Large(large) => large.partition_by_score(is_in_prefix),
        }
    }

    /// Like `partition_by_score`, for a predicate on members. Meaningful only if all scores are equal.
    pub fn partition_by_member(self, mut is_in_prefix: impl FnMut(&[u8]) -> bool) -> usize {
        match self {
            Self::Small(packed) => {
                packed.iter().map(unpacked).take_while(|(member, _)| is_in_prefix(member)).count()
            }
            Self::Large(large) => large.partition_by_member(is_in_prefix),
        }
    }

    /// Iterates over the elements with ranks in `begin..end`.
    #[must_use]
    pub fn range(self, begin: usize, end: usize) -> Range<'a> {
        let end = end.min(self.len());
        let begin = begin.min(end);
        match self {
            Self::Small(packed) => {
                let first = packed.offset(begin);
                Range::Small(packed.between(first, packed.offset_from(first, end - begin)))
            }
            Self::Large(large) => Range::Large(large.range(begin, end)),
        }
    }

    /// Iterates over all elements in order.
    #[must_use]
    pub fn iter(self) -> Range<'a> {
        self.range(0, self.len())
    }
}

/// An iterator over a range of a sorted set.
#[derive(Debug, Clone)]
pub enum Range<'a> {
    Small(packed::Iter<'a>),
    Large(indexed::Iter<'a>),
}

impl<'a> Iterator for Range<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Self::Small(all) => all.next().map(unpacked),
            Self::Large(all) => all.next(),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(all) => all.next_back().map(unpacked),
            Self::Large(all) => all.next_back(),
        }
    }
}

impl<'a> Places for View<'a> {
    type Item = Element<'a>;

    fn count(self) -> usize {
        self.len()
    }

    fn places(self) -> usize {
        match self {
            Self::Small(packed) => packed.len(),
            Self::Large(large) => large.members.places(),
        }
    }

    fn at_place(self, place: usize) -> Option<Element<'a>> {
        match self {
            Self::Small(packed) => packed.get(place).map(unpacked),
            Self::Large(large) => large.at_place(place),
        }
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        match self {
            Self::Small(_) => None,
            Self::Large(large) => large.members.layout_tag(),
        }
    }
}

#[cfg(test)]
mod tests;
