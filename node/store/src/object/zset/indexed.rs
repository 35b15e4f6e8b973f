//! A large sorted set: a table from member to score, and a tree of the table's ids in the order of the set.
//!
//! The tree has a copy of each score, so a search reads a member only to break a tie.

use super::Element;
use crate::compaction::Relocator;
use crate::hash::Hasher;
use crate::object::blocks::Relocatable;
use crate::object::ranked::Ranked;
use crate::object::table::{self, ElementId, Renumbered, Table};
use crate::object::{Done, Member, Places, Score};

/// A large sorted set, indexed by member and by rank.
#[derive(Debug, Clone)]
pub struct Indexed {
    /// Each member with its encoded score.
    pub(in crate::object) members: Table,
    ranks: Ranked<RankedMember>,
}

/// An element of the tree. It is packed, because padding would add a third to its size.
#[derive(Debug, Clone, Copy)]
#[repr(Rust, packed(4))]
struct RankedMember {
    score: Score,
    id: ElementId,
}

/// Returns a predicate that is true for `target` and the elements before it. `member` is the target's member.
/// The predicate never looks up the target's id, which may be out of date.
#[inline]
fn up_to<'a>(members: &'a Table, target: RankedMember, member: &'a [u8]) -> impl Fn(RankedMember) -> bool {
    move |RankedMember { score, id }| {
        let RankedMember { score: target_score, id: target_id } = target;
        if score == target_score { id == target_id || members.key(id) < member } else { score < target_score }
    }
}

#[inline]
fn decoded(code: &[u8]) -> Score {
    // Cannot fail: every value of the table is an encoded score.
    Score::decode(code).map_or(Score::ONE, |(score, _)| score)
}

#[inline]
fn with_score((member, code): table::Element<'_>) -> Element<'_> {
    (Member::Text(member), decoded(code))
}

impl Indexed {
    pub(in crate::object) fn new(hasher: &Hasher) -> Self {
        Self { members: Table::new(hasher), ranks: Ranked::default() }
    }

    pub(in crate::object) const fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the bytes allocated for the table and the tree.
    pub(in crate::object) fn memory(&self) -> usize {
        self.members.memory() + self.ranks.memory()
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<Score> {
        self.members.get(member).map(decoded)
    }

    pub(super) fn rank(&self, member: &[u8]) -> Option<usize> {
        let (found, code) = self.members.find(member).ok()?;
        let target = RankedMember { score: decoded(code), id: found.id };
        self.ranks.partition(up_to(&self.members, target, member)).checked_sub(1)
    }

    pub(super) fn partition_by_score(&self, mut is_in_prefix: impl FnMut(Score) -> bool) -> usize {
        self.ranks.partition(|there| is_in_prefix(there.score))
    }

    pub(super) fn partition_by_member(&self, mut is_in_prefix: impl FnMut(&[u8]) -> bool) -> usize {
        self.ranks.partition(|there| is_in_prefix(self.members.key(there.id)))
    }

    pub(super) fn at_place(&self, place: usize) -> Option<Element<'_>> {
        self.members.at_place(place).map(with_score)
    }

    /// Iterates over the elements with ranks in `begin..end`, which must be within the set.
    pub(super) const fn range(&self, begin: usize, end: usize) -> Iter<'_> {
        Iter { zset: self, begin, end, front: &[], back: &[] }
    }

    /// Prefetches for the pops that will follow that of the lowest element.
    pub fn prefetch_lowest(&self) {
        let Some((leaf, _)) = self.ranks.leaf(0) else { return };
        self.members.prefetch_removals(leaf.iter().skip(1).map(|ranked| ranked.id));
    }

    /// Prefetches for the pops that will follow that of the highest element.
    pub fn prefetch_highest(&self) {
        let Some((leaf, _)) = self.ranks.leaf(self.len().saturating_sub(1)) else { return };
        self.members.prefetch_removals(leaf.iter().rev().skip(1).map(|ranked| ranked.id));
    }

    /// Adds `member` or updates its score. An existing member keeps its id, so a scan in progress does not
    /// miss it.
    pub(super) fn set(&mut self, member: &[u8], score: Score) -> Done {
        let (id, done) = match self.members.find(member) {
            Ok((found, code)) => {
                let old_score = decoded(code);
                if old_score == score {
                    return Done::Nothing;
                }
                self.ranks.remove(up_to(
                    &self.members,
                    RankedMember { score: old_score, id: found.id },
                    member,
                ));
                self.members.set_value(found, score.code().bytes());
                (found.id, Done::Changed)
            }
            Err(missing) => match self.members.insert(missing, (member, score.code().bytes())) {
                Some(id) => (id, Done::Added),
                None => return Done::Nothing,
            },
        };
        let new = RankedMember { score, id };
        self.ranks.insert(new, up_to(&self.members, new, member));
        done
    }

    /// Removes `member`, and returns whether it was present.
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let Ok((found, code)) = self.members.find(member) else { return false };
        self.ranks.remove(up_to(&self.members, RankedMember { score: decoded(code), id: found.id }, member));
        self.members.remove(found, |members, Renumbered { from, to }| {
            let Some((member, score)) = members.element(to).map(with_score) else { return };
            let old = RankedMember { score, id: from };
            self.ranks.replace(RankedMember { score, id: to }, up_to(members, old, &member));
        });
        true
    }

    #[inline]
    fn element(&self, ranked: RankedMember) -> Element<'_> {
        (Member::Text(self.members.key(ranked.id)), ranked.score)
    }
}

impl Relocatable for Indexed {
    fn steps(&self) -> usize {
        self.members.steps() + self.ranks.steps()
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        match step.checked_sub(self.members.steps()) {
            Some(step) => self.ranks.visit_step(step, relocator),
            None => self.members.visit_step(step, relocator),
        }
    }
}

/// An iterator over a range of ranks.
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    zset: &'a Indexed,
    /// The remaining ranks are `begin..end`.
    begin: usize,
    end: usize,
    /// The remaining elements of the leaf that `next` is reading.
    front: &'a [RankedMember],
    /// The remaining elements of the leaf that `next_back` is reading.
    back: &'a [RankedMember],
}

impl<'a> Iterator for Iter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.begin >= self.end {
            return None;
        }
        if self.front.is_empty() {
            let (leaf, at) = self.zset.ranks.leaf(self.begin)?;
            self.front = leaf.get(at..leaf.len().min(at + self.end - self.begin))?;
            self.zset.members.prefetch(self.front.iter().map(|ranked| ranked.id));
        }
        self.begin += 1;
        self.front.split_off_first().map(|ranked| self.zset.element(*ranked))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.begin >= self.end {
            return None;
        }
        if self.back.is_empty() {
            let (leaf, at) = self.zset.ranks.leaf(self.end - 1)?;
            self.back = leaf.get((at + 1).saturating_sub(self.end - self.begin)..=at)?;
            self.zset.members.prefetch(self.back.iter().map(|ranked| ranked.id));
        }
        self.end -= 1;
        self.back.split_off_last().map(|ranked| self.zset.element(*ranked))
    }
}
