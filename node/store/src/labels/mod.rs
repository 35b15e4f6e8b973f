//! An inverted index of the labels of registered values, with one part in each lane.
//!
//! The index holds only hashes: of a label, and of the keys whose values have it. It names no database, so SWAPDB does not
//! change it. A query therefore gets candidates, and checks each of them. Values charge for the index in their own size.
//!
//! Clearing a slot must take little time, and a query must not visit every slot. So a lane's slots share one tree, in which
//! each may have a limited number of postings. A slot's further postings go to a tree of its own, which is freed as a whole.
//!
//! # Invariants
//!
//! * Each value with labels has one posting for each label, and one for [`ANY_LABEL`].
//! * All postings with the same slot and key hash are in the same tree.

use crate::entries::Entries;
use crate::hash::Hasher;
use crate::lane::Lane;
use crate::lanes::Lanes;
use crate::object::{Collection, Kind, Value};
use crate::raw::StoredEntry;
use crate::reclaim::Garbage;
use crate::registered::Registered;
use capstan_base::slot::Slot;
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::erased::AnyValue;
use std::collections::{BTreeMap, btree_map};
use std::ops::RangeInclusive;

/// A slot adds no key to the shared tree once it has this many postings there. Removing them takes about 0.5 ms.
const SHARED_POSTINGS_MAX: usize = 4096;
/// The term that every value with labels has.
const ANY_LABEL: Term = Term(0);

/// The hash of a label. Its low 16 bits are zero, to leave room for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Term(u64);

impl Term {
    fn of(hasher: &Hasher, label: Label<'_>) -> Self {
        Self(((hasher.hash(label.name).rotate_left(23) ^ hasher.hash(label.value)) | 1) << u16::BITS)
    }

    fn at(self, slot: Slot, key_hash: u64) -> Posting {
        Posting { term_and_slot: self.0 | u64::from(slot.number()), key_hash }
    }

    fn within(self, slots: &RangeInclusive<Slot>) -> RangeInclusive<Posting> {
        self.at(*slots.start(), 0)..=self.at(*slots.end(), u64::MAX)
    }
}

/// States that a key's value has a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Posting {
    term_and_slot: u64,
    key_hash: u64,
}

/// Postings with their counts. Keys of the same name in different databases have equal postings.
pub(crate) type Tree = BTreeMap<Posting, u32>;

#[derive(Debug, Default)]
pub(crate) struct LabelIndex {
    shared: Tree,
    /// The sum of each slot's counts in `shared`. No sum is zero.
    shared_counts: BTreeMap<Slot, usize>,
    /// The trees of single slots. None is empty.
    own: BTreeMap<Slot, Tree>,
}

impl LabelIndex {
    fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.own.is_empty()
    }

    fn add(&mut self, slot: Slot, key_hash: u64, terms: &[Term]) {
        if terms.is_empty() {
            return;
        }
        let has_key = |tree: &Tree| tree.contains_key(&ANY_LABEL.at(slot, key_hash));
        let is_full = self.shared_counts.get(&slot).is_some_and(|count| *count >= SHARED_POSTINGS_MAX);
        let tree = if self.own.get(&slot).is_some_and(has_key) || is_full && !has_key(&self.shared) {
            self.own.entry(slot).or_default()
        } else {
            *self.shared_counts.entry(slot).or_default() += terms.len();
            &mut self.shared
        };
        terms.iter().for_each(|term| *tree.entry(term.at(slot, key_hash)).or_default() += 1);
    }

    fn remove(&mut self, slot: Slot, key_hash: u64, terms: &[Term]) {
        if terms.is_empty() {
            return;
        }
        let remove_from = |tree: &mut Tree| {
            for term in terms {
                if let btree_map::Entry::Occupied(mut count) = tree.entry(term.at(slot, key_hash)) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
        };
        if let Some(tree) = self.own.get_mut(&slot)
            && tree.contains_key(&ANY_LABEL.at(slot, key_hash))
        {
            remove_from(tree);
            if tree.is_empty() {
                self.own.remove(&slot);
            }
        } else if let Some(count) = self.shared_counts.get_mut(&slot) {
            remove_from(&mut self.shared);
            *count = count.saturating_sub(terms.len());
            if *count == 0 {
                self.shared_counts.remove(&slot);
            }
        }
    }

    /// Returns the hashes of the keys of `slot` that are in the shared tree.
    fn shared_keys(&self, slot: Slot) -> Vec<u64> {
        self.shared.range(ANY_LABEL.within(&(slot..=slot))).map(|(posting, _)| posting.key_hash).collect()
    }

    /// Iterates over the postings of `terms` in `slots`. It also yields `None` before each search of a tree, so that
    /// every step takes about the same time.
    fn postings(
        &self,
        terms: &[Term],
        slots: &RangeInclusive<Slot>,
    ) -> impl Iterator<Item = Option<Posting>> {
        let trees = std::iter::once(&self.shared).chain(self.own.range(slots.clone()).map(|(_, tree)| tree));
        trees.flat_map(move |tree| {
            terms.iter().flat_map(move |term| {
                let found = tree.range(term.within(slots)).map(|(posting, _)| Some(*posting));
                std::iter::once(None).chain(found)
            })
        })
    }
}

/// Returns the value of `entry` if it may have labels or links. Such a value is never compressed.
#[must_use]
pub fn selectable_value(entry: &StoredEntry) -> Option<AnyValue<'_>> {
    Registered::of(Value::of(entry.plain()?))
}

/// Returns whether a query by labels may need to read `entry`.
pub(crate) fn has_labels_or_links(entry: &StoredEntry) -> bool {
    let mut is_found = false;
    if let Some(value) = selectable_value(entry) {
        value.labels(&mut |_| is_found = true);
        value.links(&mut |_| is_found = true);
    }
    is_found
}

/// Returns the terms of the value in `entry`, or none if it has no labels.
fn terms_of(hasher: &Hasher, entry: &StoredEntry) -> Vec<Term> {
    let mut terms = Vec::new();
    if let Some(value) = selectable_value(entry) {
        value.labels(&mut |label| terms.push(Term::of(hasher, label)));
    }
    terms.extend((!terms.is_empty()).then_some(ANY_LABEL));
    terms
}

/// Calls `each` with the entry of every registered value whose key has the hash `key_hash`.
fn each_with_hash(table: &Entries, hasher: &Hasher, key_hash: u64, mut each: impl FnMut(&StoredEntry)) {
    table.find(key_hash, |entry| {
        if entry.kind() == Kind::Registered && hasher.hash(entry.key()) == key_hash {
            each(entry);
        }
        false
    });
}

/// The labels that a query requires, as the index knows them.
#[derive(Debug)]
pub struct RequiredLabels(Vec<Vec<Term>>);

impl RequiredLabels {
    /// Requires one label of each of `lists`, or any label if there is no list.
    #[must_use]
    pub fn new(lanes: &Lanes, lists: &[Vec<Label<'_>>]) -> Self {
        let hasher = &lanes.hasher;
        let terms = |list: &Vec<Label<'_>>| list.iter().map(|label| Term::of(hasher, *label)).collect();
        Self(if lists.is_empty() { vec![vec![ANY_LABEL]] } else { lists.iter().map(terms).collect() })
    }
}

/// A key in any database that may have the required labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    pub slot: Slot,
    key_hash: u64,
}

impl Lane {
    /// Returns whether any value in the lane has a label.
    #[must_use]
    pub fn has_labels(&self) -> bool {
        !self.labels.is_empty()
    }

    /// Returns each key in `slots` that may have the `required` labels, once. `should_stop` is called for each step
    /// through the index, and the result is `None` if it returns true.
    ///
    /// The lists of labels advance in turn until one ends, so the time depends on the list with the fewest keys.
    pub fn candidates(
        &self,
        required: &RequiredLabels,
        slots: &RangeInclusive<Slot>,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Option<Vec<Candidate>> {
        let mut shortest = required.0.first()?;
        if required.0.len() > 1 {
            let mut lists = Vec::from_iter(required.0.iter().map(|terms| self.labels.postings(terms, slots)));
            for position in (0..lists.len()).cycle() {
                if should_stop() {
                    return None;
                }
                if lists[position].next().is_none() {
                    shortest = &required.0[position];
                    break;
                }
            }
        }
        let mut found = Vec::new();
        for posting in self.labels.postings(shortest, slots) {
            if should_stop() {
                return None;
            }
            found.extend(posting.and_then(|Posting { term_and_slot, key_hash }| {
                Some(Candidate { slot: Slot::new(term_and_slot as u16)?, key_hash })
            }));
        }
        found.sort_unstable();
        found.dedup();
        Some(found)
    }

    /// Iterates over the buckets of the entries in database `db` for which `candidate` stands. There is more than one
    /// only if the hashes of two keys collide.
    pub fn buckets_of(&self, candidate: Candidate, db: u8) -> impl Iterator<Item = usize> {
        let (table, key_hash) = (self.slot(candidate.slot).table(), candidate.key_hash);
        let is_wanted = move |entry: &StoredEntry| {
            entry.db() == db && entry.kind() == Kind::Registered && self.hasher.hash(entry.key()) == key_hash
        };
        let mut count = 0;
        let first = table.find_bucket_index(key_hash, is_wanted);
        table.find(key_hash, |entry| {
            count += usize::from(is_wanted(entry));
            false
        });
        let further = (1..count).filter_map(move |position| {
            let mut positions = 0..;
            table.find_bucket_index(key_hash, |entry| is_wanted(entry) && positions.next() == Some(position))
        });
        first.into_iter().chain(further)
    }

    /// Adds the labels of `entry`, which is in `slot` or about to be.
    #[inline]
    pub(crate) fn index_labels(&mut self, slot: Slot, entry: &StoredEntry) {
        if entry.kind() == Kind::Registered {
            self.labels.add(slot, self.hasher.hash(entry.key()), &terms_of(&self.hasher, entry));
        }
    }

    /// Removes the labels of `entry`, which has left `slot`.
    #[inline]
    pub(crate) fn unindex_labels(&mut self, slot: Slot, entry: &StoredEntry) {
        if entry.kind() == Kind::Registered && self.has_labels() {
            self.labels.remove(slot, self.hasher.hash(entry.key()), &terms_of(&self.hasher, entry));
        }
    }

    /// Runs `change`, which may change the labels of the entry in `bucket` in place.
    #[inline(never)]
    pub(crate) fn relabel<T>(&mut self, slot: Slot, bucket: usize, change: impl FnOnce(&mut Self) -> T) -> T {
        let look = |lane: &Self| {
            let entry = lane.slot(slot).table().get_bucket(bucket)?;
            Some((lane.hasher.hash(entry.key()), terms_of(&lane.hasher, entry)))
        };
        let before = look(self);
        let result = change(self);
        let after = look(self);
        if before != after {
            before.iter().for_each(|(key_hash, terms)| self.labels.remove(slot, *key_hash, terms));
            after.iter().for_each(|(key_hash, terms)| self.labels.add(slot, *key_hash, terms));
        }
        result
    }

    /// Removes the labels of all entries of `slot`, which must still be in its table.
    pub(crate) fn clear_slot_labels(&mut self, slot: Slot) {
        if let Some(tree) = self.labels.own.remove(&slot) {
            self.reclaimer.free(Garbage::Labels(tree));
        }
        let table = &self.slots[self.index_of(slot)].entries;
        for key_hash in self.labels.shared_keys(slot) {
            each_with_hash(table, &self.hasher, key_hash, |entry| {
                self.labels.remove(slot, key_hash, &terms_of(&self.hasher, entry));
            });
        }
    }

    /// Removes the labels of all slots but `kept`. The time does not depend on the number of removed labels.
    pub(crate) fn clear_labels_except(&mut self, kept: &[Slot]) {
        let mut old = std::mem::take(&mut self.labels);
        for &slot in kept {
            self.labels.own.extend(old.own.remove_entry(&slot));
            let table = &self.slots[self.index_of(slot)].entries;
            for key_hash in old.shared_keys(slot) {
                each_with_hash(table, &self.hasher, key_hash, |entry| {
                    self.labels.add(slot, key_hash, &terms_of(&self.hasher, entry));
                });
            }
        }
        for tree in old.own.into_values().chain([old.shared]).filter(|tree| !tree.is_empty()) {
            self.reclaimer.free(Garbage::Labels(tree));
        }
    }
}

#[cfg(test)]
mod tests;
