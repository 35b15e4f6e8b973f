//! A hash as clients see it at one moment: without the fields that have expired and are not removed yet.

use super::View;
use crate::object::Places;
use capstan_base::time::UnixMs;

/// A field with its value and deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub deadline: Option<UnixMs>,
}

impl Field<'_> {
    #[inline]
    #[must_use]
    pub fn has_expired(&self, now: UnixMs) -> bool {
        self.deadline.is_some_and(|at| at <= now)
    }
}

/// The fields of a hash that have not expired.
#[derive(Debug, Clone, Copy)]
pub struct Live<'a> {
    /// All fields, including the expired ones.
    pub stored: View<'a>,
    /// The time against which deadlines are compared.
    pub now: UnixMs,
}

impl<'a> Live<'a> {
    /// Returns the field called `name`, unless it has expired.
    #[inline]
    #[must_use]
    pub fn field(self, name: &'a [u8]) -> Option<Field<'a>> {
        self.stored.field(name).filter(|field| !field.has_expired(self.now))
    }

    /// Returns the value of a field, unless it has expired.
    #[inline]
    #[must_use]
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        let (value, deadline) = match self.stored {
            View::Small(_) => return self.stored.get(name),
            View::Timed(timed) => timed.field(name).map(|field| (field.value, field.deadline))?,
            View::Large(large) => large.value_and_deadline(name)?,
        };
        (!Field { name, value, deadline }.has_expired(self.now)).then_some(value)
    }

    /// Returns the number of live fields. For a table, the time is proportional to the number of expired
    /// ones.
    #[must_use]
    pub fn count(self) -> usize {
        match self.stored {
            View::Small(_) => self.stored.len(),
            View::Timed(timed) if timed.earliest().is_none_or(|at| at > self.now) => timed.len(),
            View::Timed(timed) => timed.fields().filter(|field| !field.has_expired(self.now)).count(),
            View::Large(large) => large.len() - large.due(self.now).count(),
        }
    }

    /// Calls `show` for every live field and its value, in arbitrary order.
    #[inline]
    pub fn each(self, mut show: impl FnMut(&'a [u8], &'a [u8])) {
        if self.stored.earliest().is_some_and(|at| at <= self.now) {
            let live = self.stored.fields().filter(|field| !field.has_expired(self.now));
            live.for_each(|field| show(field.name, field.value));
        } else {
            self.stored.iter().for_each(|(name, value)| show(name, value));
        }
    }
}

/// The place of an expired field is empty.
impl<'a> Places for Live<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn count(self) -> usize {
        Live::count(self)
    }

    fn places(self) -> usize {
        self.stored.places()
    }

    fn each(self, mut show: impl FnMut(Self::Item)) {
        Live::each(self, |field, value| show((field, value)));
    }

    fn layout_tag(self) -> Option<u16> {
        self.stored.layout_tag()
    }

    fn at_place(self, place: usize) -> Option<Self::Item> {
        let field = self.stored.field_at(place).filter(|field| !field.has_expired(self.now))?;
        Some((field.name, field.value))
    }
}
