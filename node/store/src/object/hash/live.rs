//! A hash as clients see it at one moment: without the fields that have expired and are not removed yet.

use super::View;
use capstan_base::time::UnixMs;

/// A field with all that belongs to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// When it expires, if ever.
    pub deadline: Option<UnixMs>,
}

impl Field<'_> {
    /// Whether its deadline has passed.
    #[inline]
    #[must_use]
    pub fn has_expired(&self, now: UnixMs) -> bool {
        self.deadline.is_some_and(|at| at <= now)
    }
}

/// The fields of a hash that have not expired.
#[derive(Debug, Clone, Copy)]
pub struct Live<'a> {
    /// All fields, the expired ones too.
    pub stored: View<'a>,
    /// The time that deadlines are judged by.
    pub now: UnixMs,
}

impl<'a> Live<'a> {
    /// A field by its name.
    #[inline]
    #[must_use]
    pub fn field(self, name: &'a [u8]) -> Option<Field<'a>> {
        self.stored.field(name).filter(|field| !field.has_expired(self.now))
    }

    /// The value of a field.
    #[inline]
    #[must_use]
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        let field = match self.stored {
            View::Small(_) => return self.stored.get(name),
            View::Timed(timed) => timed.field(name)?,
            View::Large(large) => large.field(large.table.get(name)?),
        };
        (!field.has_expired(self.now)).then_some(field.value)
    }

    /// The number of fields. For a table, takes time in proportion to the number of expired ones.
    #[must_use]
    pub fn count(self) -> usize {
        match self.stored {
            View::Small(_) => self.stored.len(),
            View::Timed(timed) => timed.fields().filter(|field| !field.has_expired(self.now)).count(),
            View::Large(large) => large.len() - large.due(self.now).count(),
        }
    }

    /// Shows all fields and values, in no order.
    #[inline]
    pub fn each(self, mut show: impl FnMut(&'a [u8], &'a [u8])) {
        if self.stored.earliest().is_some_and(|at| at <= self.now) {
            let live = self.stored.fields().filter(|field| !field.has_expired(self.now));
            live.for_each(|field| show(field.name, field.value));
        } else {
            self.stored.iter().for_each(|(name, value)| show(name, value));
        }
    }

    /// The field and value at a place of [`Self::stored`].
    #[must_use]
    pub fn at_place(self, place: usize) -> Option<(&'a [u8], &'a [u8])> {
        let field = self.stored.field_at(place).filter(|field| !field.has_expired(self.now))?;
        Some((field.name, field.value))
    }
}
