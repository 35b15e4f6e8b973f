//! The table form of a hash. A set has it too, with empty values.

use super::Field;
use super::timers::Timers;
use crate::compaction::Relocator;
use crate::hash::Hasher;
use crate::object::Done;
use crate::object::blocks::Relocatable;
use crate::object::table::{Element, ElementId, Page, Table};
use capstan_base::time::UnixMs;

/// A hash or a set that is too large to be packed into its entry.
#[derive(Debug, Clone)]
pub struct Large {
    pub(in crate::object) table: Table,
    /// The deadlines of the fields. `None` until a field gets one.
    pub(in crate::object) timers: Option<Box<Timers>>,
}

impl Large {
    pub(in crate::object) fn new(hasher: &Hasher) -> Self {
        Self { table: Table::new(hasher), timers: None }
    }

    pub(crate) const fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the bytes allocated on the heap.
    pub(crate) fn memory(&self) -> usize {
        self.table.memory() + self.timers.as_deref().map_or(0, Timers::memory)
    }

    /// Empties the hash and returns its pages, for a caller that frees them a few at a time.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Page> {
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
    pub(crate) fn earliest(&self) -> Option<UnixMs> {
        self.timers.as_ref()?.earliest()
    }

    #[inline]
    fn deadline(&self, id: ElementId) -> Option<UnixMs> {
        self.timers.as_ref()?.deadline(id)
    }

    fn field<'a>(&self, id: ElementId, (name, value): Element<'a>) -> Field<'a> {
        Field { name, value, deadline: self.deadline(id) }
    }

    #[inline]
    pub(super) fn value_and_deadline(&self, name: &[u8]) -> Option<(&[u8], Option<UnixMs>)> {
        let (found, value) = self.table.find(name).ok()?;
        Some((value, self.deadline(found.id)))
    }

    /// Returns the field at the index `place` of the table, or `None` if that place is empty.
    pub(super) fn at_place(&self, place: usize) -> Option<Field<'_>> {
        let id = ElementId::at(place)?;
        Some(self.field(id, self.table.element(id)?))
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        self.table.iter().map(|(id, element)| self.field(id, element))
    }

    /// Iterates over the ids of the expired fields.
    pub(super) fn due(&self, now: UnixMs) -> impl Iterator<Item = ElementId> {
        self.timers.iter().flat_map(move |timers| timers.due(now))
    }

    /// Iterates over the names of the expired fields.
    pub(crate) fn expired(&self, now: UnixMs) -> impl Iterator<Item = &[u8]> {
        self.due(now).map(|id| self.table.key(id))
    }

    /// Sets a field's value and its deadline.
    #[inline]
    pub(in crate::object) fn set(&mut self, field: &[u8], value: &[u8], at: Option<UnixMs>) -> Done {
        let (id, done) = match self.table.find(field) {
            Ok((found, _)) => {
                self.table.set_value(found, value);
                (found.id, Done::Changed)
            }
            Err(missing) => match self.table.insert(missing, (field, value)) {
                Some(id) => (id, Done::Added),
                None => return Done::Nothing,
            },
        };
        self.set_deadline(id, at);
        done
    }

    /// Sets or removes the deadline of a field, if the field exists.
    pub(in crate::object) fn expire(&mut self, field: &[u8], at: Option<UnixMs>) -> Done {
        let Ok((found, _)) = self.table.find(field) else { return Done::Nothing };
        if self.set_deadline(found.id, at) { Done::Changed } else { Done::Nothing }
    }

    /// Returns whether the deadline changed.
    #[inline]
    fn set_deadline(&mut self, id: ElementId, at: Option<UnixMs>) -> bool {
        match at {
            Some(at) => self.timers.get_or_insert_default().set(id, at),
            None => self.timers.as_mut().is_some_and(|timers| timers.remove(id)),
        }
    }

    /// Removes a field; returns whether it existed.
    pub(in crate::object) fn delete(&mut self, field: &[u8]) -> bool {
        let Ok((found, _)) = self.table.find(field) else { return false };
        self.set_deadline(found.id, None);
        self.table.remove(found, |_, moved| self.timers.iter_mut().for_each(|timers| timers.renumber(moved)));
        true
    }
}

impl Relocatable for Large {
    fn steps(&self) -> usize {
        self.table.steps() + self.timers.as_ref().map_or(0, Relocatable::steps)
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        match step.checked_sub(self.table.steps()).zip(self.timers.as_mut()) {
            Some((step, timers)) => timers.visit_step(step, relocator),
            None => self.table.visit_step(step, relocator),
        }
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
        fn field_deadlines_match_a_map(
            fields in 1u16..400, now in 0u64..40, kept_one_in in 1usize..20,
            steps in proptest::collection::vec((0u8..5, any::<u16>(), proptest::option::weighted(0.8, 1u64..40)), 0..1200)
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
            // Deleting most fields gives the others new ids.
            for (_, field) in Vec::from_iter(model.keys().cloned()).into_iter().enumerate().filter(|(at, _)| at % kept_one_in > 0) {
                prop_assert!(hash.delete(&field) && model.remove(&field).is_some());
            }
            let there: BTreeMap<_, _> = hash.fields().map(|field| (field.name.to_vec(), field.deadline)).collect();
            prop_assert_eq!(&there, &model);
            let due = model.iter().filter(|(_, at)| at.is_some_and(|at| at.0 <= now)).map(|(field, _)| &field[..]);
            prop_assert_eq!(hash.expired(UnixMs(now)).collect::<BTreeSet<_>>(), due.collect::<BTreeSet<_>>());
        }
    }
}
