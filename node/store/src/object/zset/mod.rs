//! Sorted sets: members with scores, ordered by (score, member). A small one is packed into its entry. A
//! large one has a table by member and a tree by rank, which share the member strings.

use super::packed::{self, Head, Packed};
use super::ranked::Ranked;
use super::score::Score;
use super::table::{Keyed, Table};
use super::{Collection, Done, Kind, Object, PACKED_ELEMENTS_MAX, PACKED_TEXT_MAX, Places, Value};
use crate::effect;
use crate::hash::Hasher;
use crate::key::same;
use crate::raw::{Entry, class};
use std::cmp::Ordering;
use std::sync::Arc;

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
    /// Packed elements in order, each an encoded score followed by the member.
    Small(Packed<'a>),
    /// A table and a tree.
    Large(&'a Indexed),
}

/// A large sorted set, indexed by member and by rank.
#[derive(Debug, Clone)]
pub struct Indexed {
    members: Table<Scored>,
    ranks: Ranked<Scored>,
}

/// A member with its score.
#[derive(Debug, Clone)]
pub struct Scored {
    member: Arc<[u8]>,
    score: Score,
}

impl Keyed for Scored {
    fn key(&self) -> &[u8] {
        &self.member
    }

    /// Returns the heap size of the member, including the two reference counts of its `Arc`.
    fn heap(&self) -> usize {
        class(self.member.len() + 16)
    }
}

/// A member and its score, as returned to readers.
pub type Element<'a> = (&'a [u8], Score);

#[inline]
fn unpacked(bytes: &[u8]) -> Element<'_> {
    // Cannot fail: every packed element starts with a score.
    let (score, member) = Score::decode(bytes).unwrap_or((Score::ONE, b""));
    (member, score)
}

/// Compares by score, then by member.
fn order(a: Element<'_>, b: Element<'_>) -> Ordering {
    a.1.cmp(&b.1).then_with(|| a.0.cmp(b.0))
}

/// Returns the inline value of a small sorted set with `elements`, or `None` if they are not in order.
pub(super) fn of_sorted<'a>(elements: impl Iterator<Item = Element<'a>>) -> Option<Vec<u8>> {
    let mut inside = Vec::new();
    let put =
        |(member, score): &Element<'_>| super::packed::push(&mut inside, &[score.code().bytes(), member]);
    elements.inspect(put).is_sorted_by(|a, b| order(*a, *b).is_lt()).then_some(inside)
}

impl Collection for Zset {
    const KIND: Kind = Kind::Zset;
    type View<'a> = View<'a>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<View<'_>> {
        if let Value::Zset(zset) = value { Some(zset) } else { None }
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
    let mut at = 0;
    while let Some((bytes, next)) = packed.read(at) {
        let (there, score) = unpacked(bytes);
        if same(there, member) {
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
    while let Some((bytes, next)) = packed.read(at) {
        let there = unpacked(bytes);
        if same(there.0, member) {
            if there.1 == score {
                return Done::Nothing;
            }
            old = Some((at, next));
        } else if place.is_none() && order(there, (member, score)).is_gt() {
            place = Some(at);
        }
        (at, members) = (next, members + 1);
    }
    if old.is_none() && (members >= PACKED_ELEMENTS_MAX || member.len() > PACKED_TEXT_MAX) {
        let mut large = Indexed { members: Table::new(hasher.clone()), ranks: Ranked::default() };
        for (member, score) in packed.iter().map(unpacked) {
            large.set(member, score);
        }
        entry.enlarge(Object::Zset(large));
        return set(entry, hasher, member, score);
    }
    let place = place.unwrap_or(packed.size());
    let code = score.code();
    let head = Head::of(code.bytes().len() + member.len());
    let parts = [head.bytes(), code.bytes(), member];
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
            Self::Large(large) => large.ranks.len(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Small(packed) => packed.is_empty(),
            Self::Large(large) => large.ranks.is_empty(),
        }
    }

    /// Returns the name that OBJECT ENCODING shows.
    #[must_use]
    pub const fn encoding(self) -> &'static str {
        match self {
            Self::Small(_) => "listpack",
            Self::Large(_) => "skiplist",
        }
    }

    #[must_use]
    pub fn score(self, member: &[u8]) -> Option<Score> {
        match self {
            Self::Small(packed) => find(packed, member).map(|(score, ..)| score),
            Self::Large(large) => large.members.get(member).map(|there| there.score),
        }
    }

    /// Returns the rank of `member`, counted from the lowest score.
    #[must_use]
    pub fn rank(self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Small(packed) => packed.iter().map(unpacked).position(|(there, _)| there == member),
            Self::Large(large) => {
                let score = large.members.get(member)?.score;
                Some(large.find((member, score)))
            }
        }
    }

    /// Returns the number of leading elements for which `before` is true, like `slice::partition_point`.
    pub fn partition(self, mut before: impl FnMut(Element<'_>) -> bool) -> usize {
        match self {
            Self::Small(packed) => packed.iter().map(unpacked).take_while(|element| before(*element)).count(),
            Self::Large(large) => large.ranks.partition(|there| before((&there.member, there.score))),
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
            Self::Large(large) => Range::Large { large, begin, end, front: &[], back: &[] },
        }
    }

    /// Iterates over all elements in order.
    #[must_use]
    pub fn iter(self) -> Range<'a> {
        self.range(0, self.len())
    }
}

impl Indexed {
    /// Creates an empty sorted set with capacity for `count` members.
    pub(super) fn expecting(count: usize, hasher: &Hasher) -> Self {
        let blank = || Scored { member: Arc::default(), score: Score::ONE };
        Self { members: Table::expecting(count, hasher, blank), ranks: Ranked::default() }
    }

    pub(super) const fn len(&self) -> usize {
        self.ranks.len()
    }

    /// Returns the bytes used by the table and the tree.
    pub(super) fn memory(&self) -> usize {
        self.members.memory() + self.ranks.memory()
    }

    pub(super) const fn moves(&self) -> u32 {
        self.members.moves()
    }

    pub(super) const fn follow(&mut self, moves: u32) {
        self.members.follow(moves);
    }

    fn find(&self, element: Element<'_>) -> usize {
        self.ranks.find(|there| order((&there.member, there.score), element))
    }

    /// Adds `member` or updates its score. An existing member stays in its hash table bucket, so a scan in
    /// progress does not miss it.
    fn set(&mut self, member: &[u8], score: Score) -> Done {
        let Some(there) = self.members.get_mut(member) else {
            let element = Scored { member: member.into(), score };
            self.ranks.insert(self.find((member, score)), element.clone());
            self.members.put(element);
            return Done::Added;
        };
        if there.score == score {
            return Done::Nothing;
        }
        let old = std::mem::replace(&mut there.score, score);
        let element = there.clone();
        self.ranks.remove(self.find((member, old)));
        self.ranks.insert(self.find((member, score)), element);
        Done::Changed
    }

    fn remove(&mut self, member: &[u8]) -> bool {
        let found = self.members.take(member);
        if let Some(element) = &found {
            self.ranks.remove(self.find((member, element.score)));
        }
        found.is_some()
    }
}

/// An iterator over a range of a sorted set. Use it from either end, but not from both.
#[derive(Debug, Clone)]
pub enum Range<'a> {
    Small(packed::Iter<'a>),
    Large {
        large: &'a Indexed,
        /// The first remaining rank.
        begin: usize,
        /// One past the last remaining rank.
        end: usize,
        /// The remaining elements of the B-tree leaf that `next` is reading.
        front: &'a [Scored],
        /// The remaining elements of the B-tree leaf that `next_back` is reading.
        back: &'a [Scored],
    },
}

fn shown(scored: &Scored) -> Element<'_> {
    (&scored.member, scored.score)
}

impl<'a> Iterator for Range<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Self::Small(all) => all.next().map(unpacked),
            Self::Large { begin, end, .. } if *begin >= *end => None,
            Self::Large { large, begin, front, .. } => {
                if front.is_empty() {
                    let (leaf, at) = large.ranks.leaf(*begin)?;
                    *front = leaf.get(at..)?;
                }
                let (first, rest) = front.split_first()?;
                *begin += 1;
                *front = rest;
                Some(shown(first))
            }
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(all) => all.next_back().map(unpacked),
            Self::Large { begin, end, .. } if *begin >= *end => None,
            Self::Large { large, end, back, .. } => {
                if back.is_empty() {
                    let (leaf, at) = large.ranks.leaf(*end - 1)?;
                    *back = leaf.get(..=at)?;
                }
                let (last, rest) = back.split_last()?;
                *end -= 1;
                *back = rest;
                Some(shown(last))
            }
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
            Self::Large(large) => large.members.at_place(place).map(shown),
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
