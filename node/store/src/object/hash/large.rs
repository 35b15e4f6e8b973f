//! The table form of a hash, and the deadlines of its fields.
//!
//! Deadlines are in a binary min-heap beside the table. A [`Pair`] holds its position in the heap, in bytes
//! that would otherwise be padding, and a timer finds its pair by the field's hash. Changing a deadline moves
//! no pair.

use crate::hash::Hasher;
use crate::object::table::{Keyed, Table};
use crate::object::{Done, Places};
use crate::raw::class;
use capstan_base::time::UnixMs;

/// The heap position of a pair that has no deadline.
const NO_TIMER: u32 = u32::MAX;
/// A placeholder for `Pair::timer` that marks the one pair whose deadline is being moved within the heap.
const MOVING: u32 = u32::MAX - 1;

/// A field and its value in one allocation.
#[derive(Debug, Clone)]
pub struct Pair {
    bytes: Box<[u8]>,
    field: u32,
    timer: u32,
}

impl Pair {
    fn new(field: &[u8], value: &[u8]) -> Self {
        Self { bytes: [field, value].concat().into(), field: field.len() as u32, timer: NO_TIMER }
    }

    pub(super) fn parts(&self) -> (&[u8], &[u8]) {
        self.bytes.split_at(self.field as usize)
    }
}

impl Keyed for Pair {
    fn key(&self) -> &[u8] {
        self.parts().0
    }

    fn heap(&self) -> usize {
        class(self.bytes.len())
    }
}

#[derive(Debug, Clone, Copy)]
struct Timer {
    at: UnixMs,
    /// The hash code of the field's name, by which the field is found in the table.
    hash: u64,
}

#[derive(Debug, Clone, Default)]
struct Timers {
    heap: Vec<Timer>,
}

impl Timers {
    /// Puts `timer` into the heap, sifting up or down from the unused position `hole`. Its field's pair must
    /// be marked [`MOVING`], and receives the final position.
    fn settle(&mut self, table: &mut Table<Pair>, mut hole: usize, timer: Timer) {
        while let Some(next) = self.next_to_sift(hole, timer.at) {
            self.put(table, self.heap[next], next as u32, hole);
            hole = next;
        }
        self.put(table, timer, MOVING, hole);
    }

    /// Returns the parent or child that must move into `hole` before the deadline `at` can be placed, if any.
    fn next_to_sift(&self, hole: usize, at: UnixMs) -> Option<usize> {
        let parent = hole.checked_sub(1).map(|before| before / 2).filter(|up| self.heap[*up].at > at);
        parent.or_else(|| {
            let children = 2 * hole + 1..self.heap.len().min(2 * hole + 3);
            children.min_by_key(|down| self.heap[*down].at).filter(|down| self.heap[*down].at < at)
        })
    }

    fn put(&mut self, table: &mut Table<Pair>, timer: Timer, from: u32, to: usize) {
        self.heap[to] = timer;
        if let Some(pair) = table.find_mut(timer.hash, |pair| pair.timer == from) {
            pair.timer = to as u32;
        }
    }

    /// Removes the deadline at `position` from the heap. No pair in `table` may refer to that position any
    /// more.
    fn remove(&mut self, table: &mut Table<Pair>, position: usize) {
        let Some(last) = self.heap.pop() else { return };
        let len = self.heap.len();
        if position < len {
            if let Some(pair) = table.find_mut(last.hash, |pair| pair.timer as usize == len) {
                pair.timer = MOVING;
            }
            self.settle(table, position, last);
        }
        if len < self.heap.capacity() / 4 {
            self.heap.shrink_to(2 * len);
        }
    }
}

/// A hash that is too large to be packed into its entry.
#[derive(Debug, Clone)]
pub struct Large {
    pub(super) table: Table<Pair>,
    timers: Option<Box<Timers>>,
}

impl Large {
    pub(super) fn new(hasher: &Hasher) -> Self {
        Self { table: Table::new(hasher.clone()), timers: None }
    }

    /// Creates an empty hash with capacity for `count` fields.
    pub(crate) fn expecting(count: usize, hasher: &Hasher) -> Self {
        Self { table: Table::expecting(count, hasher, || Pair::new(b"", b"")), timers: None }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn memory(&self) -> usize {
        let timers = |it: &Timers| class(size_of::<Timers>()) + it.heap.capacity() * size_of::<Timer>();
        self.table.memory() + self.timers.as_deref().map_or(0, timers)
    }

    pub(crate) const fn moves(&self) -> u32 {
        self.table.moves()
    }

    pub(crate) const fn follow(&mut self, moves: u32) {
        self.table.follow(moves);
    }

    /// Takes all fields out, for a caller that frees them a few at a time.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Pair> {
        self.timers = None;
        self.table.drain()
    }

    /// Returns whether any field has ever had a deadline.
    pub(super) const fn has_had_deadlines(&self) -> bool {
        self.timers.is_some()
    }

    /// Records that a field had a deadline before the hash became a table.
    pub(super) fn note_deadlines(&mut self) {
        self.timers.get_or_insert_default();
    }

    #[inline]
    fn heap(&self) -> &[Timer] {
        self.timers.as_deref().map_or(&[], |timers| &timers.heap)
    }

    #[inline]
    pub(crate) fn earliest(&self) -> Option<UnixMs> {
        self.heap().first().map(|timer| timer.at)
    }

    #[inline]
    pub(super) fn deadline_of(&self, pair: &Pair) -> Option<UnixMs> {
        self.heap().get(pair.timer as usize).map(|timer| timer.at)
    }

    /// Returns the field, value and deadline in bucket `place` of the table, or `None` if the bucket is
    /// empty.
    pub(super) fn at_place(&self, place: usize) -> Option<super::Field<'_>> {
        (&self.table).at_place(place).map(|pair| self.field(pair))
    }

    pub(super) fn field<'a>(&self, pair: &'a Pair) -> super::Field<'a> {
        let (name, value) = pair.parts();
        super::Field { name, value, deadline: self.deadline_of(pair) }
    }

    /// Iterates over the heap positions of the deadlines that have passed. Visits only those and their
    /// children.
    pub(super) fn due(&self, now: UnixMs) -> impl Iterator<Item = usize> {
        let is_due = move |at: &usize| self.heap().get(*at).is_some_and(|timer| timer.at <= now);
        let mut open: Vec<usize> = Some(0).into_iter().filter(is_due).collect();
        std::iter::from_fn(move || {
            let at = open.pop()?;
            open.extend([2 * at + 1, 2 * at + 2].into_iter().filter(is_due));
            Some(at)
        })
    }

    /// Iterates over the names of the expired fields.
    pub(crate) fn expired(&self, now: UnixMs) -> impl Iterator<Item = &[u8]> {
        let pair = |at: usize| self.table.find(self.heap()[at].hash, |pair| pair.timer as usize == at);
        self.due(now).filter_map(pair).map(Pair::key)
    }

    /// Sets a field's value and its deadline.
    #[inline]
    pub(super) fn set(&mut self, field: &[u8], value: &[u8], at: Option<UnixMs>) -> Done {
        let (done, timer) = match self.table.get_mut(field) {
            Some(pair) if pair.parts().1.len() == value.len() => {
                pair.bytes[field.len()..].copy_from_slice(value);
                (Done::Changed, pair.timer)
            }
            Some(&mut Pair { timer, .. }) => {
                self.table.put(Pair { timer, ..Pair::new(field, value) });
                (Done::Changed, timer)
            }
            None => {
                self.table.put(Pair::new(field, value));
                (Done::Added, NO_TIMER)
            }
        };
        if timer != NO_TIMER || at.is_some() {
            self.expire(field, at);
        }
        done
    }

    /// Sets or removes the deadline of a field, if the field exists.
    pub(super) fn expire(&mut self, field: &[u8], at: Option<UnixMs>) -> Done {
        let hash = self.table.hash(field);
        let Some(pair) = self.table.find_mut(hash, |pair| pair.key() == field) else { return Done::Nothing };
        let position = pair.timer as usize;
        let old = self.timers.as_ref().and_then(|timers| timers.heap.get(position)).map(|timer| timer.at);
        if old == at {
            return Done::Nothing;
        }
        let timers = self.timers.get_or_insert_default();
        let Some(at) = at else {
            pair.timer = NO_TIMER;
            timers.remove(&mut self.table, position);
            return Done::Changed;
        };
        pair.timer = MOVING;
        let (timer, hole) = (Timer { at, hash }, position.min(timers.heap.len()));
        if old.is_none() {
            timers.heap.push(timer);
        }
        timers.settle(&mut self.table, hole, timer);
        Done::Changed
    }

    /// Removes a field; returns whether it existed.
    pub(super) fn delete(&mut self, field: &[u8]) -> bool {
        let Some(pair) = self.table.take(field) else { return false };
        if let Some(timers) = self.timers.as_mut().filter(|_| pair.timer != NO_TIMER) {
            timers.remove(&mut self.table, pair.timer as usize);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 48 }, ..Default::default() })]
        #[test]
        fn deadlines_are_those_of_a_map(
            fields in 1u16..200, now in 0u64..40,
            steps in proptest::collection::vec((0u8..5, any::<u16>(), proptest::option::weighted(0.8, 1u64..40)), 0..600)
        ) {
            let (mut hash, mut model) = (Large::new(&Hasher::seeded(7)), BTreeMap::new());
            for (what, number, at) in steps {
                let (field, at) = ((number % fields).to_string().into_bytes(), at.map(UnixMs));
                match what {
                    0 => prop_assert_eq!(hash.delete(&field), model.remove(&field).is_some()),
                    1 | 2 => {
                        let changed = model.get_mut(&field).is_some_and(|old| std::mem::replace(old, at) != at);
                        prop_assert_eq!(hash.expire(&field, at) == Done::Changed, changed);
                    }
                    _ => {
                        let done = hash.set(&field, &vec![b'v'; what.into()], at);
                        prop_assert_eq!(done == Done::Added, model.insert(field, at).is_none());
                    }
                }
                prop_assert_eq!(hash.earliest(), model.values().flatten().min().copied());
            }
            let there: BTreeMap<_, _> = hash.table.iter().map(|it| (it.key().to_vec(), hash.deadline_of(it))).collect();
            prop_assert_eq!(&there, &model);
            let due = model.iter().filter(|(_, at)| at.is_some_and(|at| at.0 <= now)).map(|(field, _)| &field[..]);
            prop_assert_eq!(hash.expired(UnixMs(now)).collect::<BTreeSet<_>>(), due.collect::<BTreeSet<_>>());
        }
    }

    #[test]
    fn a_hash_without_deadlines_pays_no_memory_for_them() {
        assert_eq!(size_of::<Pair>(), 24);
        assert!(size_of::<Large>() < size_of::<crate::object::zset::Indexed>());
    }
}
