//! The deadlines of the fields of a large hash: a binary min-heap, and each field's position in it.

use crate::compaction::Relocator;
use crate::object::blocks::Relocatable;
use crate::object::table::{ElementId, Renumbered, release_spare_capacity};
use crate::raw::class;
use capstan_base::time::UnixMs;
use std::num::NonZeroU32;

/// Up to this many deadlines are found by a search of the heap, and need no positions.
const UNINDEXED_MAX: usize = 16;
/// The number of consecutive ids whose heap positions share an allocation.
const GROUP_IDS: usize = 32;

/// For each of [`GROUP_IDS`] fields that has a deadline, one more than its position in the heap.
type PositionGroup = [Option<NonZeroU32>; GROUP_IDS];

#[derive(Debug, Clone, Copy)]
#[repr(Rust, packed(4))]
struct Timer {
    at: UnixMs,
    field: ElementId,
}

impl Timer {
    const fn at(self) -> UnixMs {
        self.at
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::object) struct Timers {
    heap: Vec<Timer>,
    /// Indexed by id. A group exists only while one of its fields has a deadline. The vector is empty until
    /// the heap outgrows [`UNINDEXED_MAX`], and again once the heap is empty.
    positions: Vec<Option<Box<PositionGroup>>>,
    /// The number of groups in `positions`.
    groups: usize,
}

impl Timers {
    /// Returns the bytes used, including `self`.
    pub(super) const fn memory(&self) -> usize {
        class(size_of::<Self>())
            + self.heap.capacity() * size_of::<Timer>()
            + self.positions.capacity() * size_of::<Option<Box<PositionGroup>>>()
            + self.groups * size_of::<PositionGroup>()
    }

    #[inline]
    pub(super) fn earliest(&self) -> Option<UnixMs> {
        self.heap.first().map(|timer| timer.at())
    }

    #[inline]
    pub(super) fn deadline(&self, field: ElementId) -> Option<UnixMs> {
        self.heap.get(self.position(field)?).map(|timer| timer.at())
    }

    /// Iterates over the fields whose deadlines have passed. Visits only those and their children in the
    /// heap.
    pub(super) fn due(&self, now: UnixMs) -> impl Iterator<Item = ElementId> {
        let is_due = move |position: &usize| self.heap.get(*position).is_some_and(|timer| timer.at() <= now);
        let mut pending: Vec<usize> = Some(0).into_iter().filter(is_due).collect();
        std::iter::from_fn(move || {
            let position = pending.pop()?;
            pending.extend([2 * position + 1, 2 * position + 2].into_iter().filter(is_due));
            Some(self.heap[position].field)
        })
    }

    /// Sets the deadline of `field`, and returns whether it changed.
    pub(super) fn set(&mut self, field: ElementId, at: UnixMs) -> bool {
        let timer = Timer { at, field };
        match self.position(field) {
            Some(position) if self.heap[position].at() == at => return false,
            Some(position) => self.settle(position, timer),
            None => {
                if self.heap.is_empty() {
                    // Many hashes never get a second deadline.
                    self.heap.reserve_exact(1);
                }
                self.heap.push(timer);
                if self.heap.len() > UNINDEXED_MAX && !self.is_indexed() {
                    (0..self.heap.len()).for_each(|position| self.record_position(position));
                }
                self.settle(self.heap.len() - 1, timer);
            }
        }
        true
    }

    /// Removes the deadline of `field`, and returns whether it had one.
    pub(super) fn remove(&mut self, field: ElementId) -> bool {
        let Some(position) = self.take_position(field) else { return false };
        if let Some(last) = self.heap.pop().filter(|_| position < self.heap.len()) {
            self.settle(position, last);
        }
        if self.heap.is_empty() {
            *self = Self::default();
        }
        release_spare_capacity(&mut self.heap);
        true
    }

    /// Follows a field to its new id.
    pub(super) fn renumber(&mut self, Renumbered { from, to }: Renumbered) {
        if let Some(position) = self.take_position(from) {
            self.put(position, Timer { field: to, ..self.heap[position] });
        }
    }

    const fn is_indexed(&self) -> bool {
        !self.positions.is_empty()
    }

    #[inline]
    fn position(&self, field: ElementId) -> Option<usize> {
        if !self.is_indexed() {
            return self.heap.iter().position(|timer| { timer.field } == field);
        }
        let group = self.positions.get(field.place() / GROUP_IDS)?.as_ref()?;
        group[field.place() % GROUP_IDS].map(|number| number.get() as usize - 1)
    }

    /// Forgets the position of `field`, and returns it.
    fn take_position(&mut self, field: ElementId) -> Option<usize> {
        let position = self.position(field)?;
        let Some(group) = self.positions.get_mut(field.place() / GROUP_IDS) else { return Some(position) };
        group.as_mut()?[field.place() % GROUP_IDS] = None;
        if group.take_if(|group| group.iter().all(Option::is_none)).is_some() {
            self.groups -= 1;
        }
        Some(position)
    }

    /// Puts `timer` into the heap, sifting up or down from the unused position `hole`.
    fn settle(&mut self, mut hole: usize, timer: Timer) {
        while let Some(next) = self.next_to_sift(hole, timer.at()) {
            self.put(hole, self.heap[next]);
            hole = next;
        }
        self.put(hole, timer);
    }

    /// Returns the parent or child that must move into `hole` before the deadline `at` can be placed, if any.
    fn next_to_sift(&self, hole: usize, at: UnixMs) -> Option<usize> {
        let parent = hole.checked_sub(1).map(|before| before / 2).filter(|up| self.heap[*up].at() > at);
        parent.or_else(|| {
            let children = 2 * hole + 1..self.heap.len().min(2 * hole + 3);
            children.min_by_key(|down| self.heap[*down].at()).filter(|down| self.heap[*down].at() < at)
        })
    }

    fn put(&mut self, position: usize, timer: Timer) {
        self.heap[position] = timer;
        if self.is_indexed() {
            self.record_position(position);
        }
    }

    /// Records where the timer at `position` is.
    fn record_position(&mut self, position: usize) {
        let place = { self.heap[position].field }.place();
        if self.positions.len() <= place / GROUP_IDS {
            self.positions.resize(place / GROUP_IDS + 1, None);
        }
        let group = &mut self.positions[place / GROUP_IDS];
        self.groups += usize::from(group.is_none());
        group.get_or_insert_default()[place % GROUP_IDS] = NonZeroU32::new((position + 1) as u32);
    }
}

impl Relocatable for Box<Timers> {
    fn steps(&self) -> usize {
        1 + self.positions.len()
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        let Some(group) = step.checked_sub(1) else {
            relocator.visit_box(self);
            relocator.visit_vec(&mut self.heap);
            return relocator.visit_vec(&mut self.positions);
        };
        match &mut self.positions[group] {
            Some(group) => relocator.visit_box(group),
            None => relocator.skip(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_deadlines_take_little_memory_however_large_the_hash() {
        let (mut timers, field) = (Timers::default(), ElementId::at(4_000_000).unwrap());
        timers.set(field, UnixMs(7));
        assert_eq!((timers.deadline(field), timers.memory()), (Some(UnixMs(7)), 76));
    }
}
