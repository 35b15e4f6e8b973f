//! Reads a set in any of its forms.

use super::integers::Integers;
use super::{TEXTS, find};
use crate::object::hash::{self, Field, Live, Timed};
use crate::object::packed::Packed;
use crate::object::table::Table;
use crate::object::{Member, Places};
use capstan_base::time::UnixMs;
use capstan_node_resp::numbers::text::parse_int;

/// A read-only view of a set.
#[derive(Debug, Clone, Copy)]
pub enum View<'a> {
    /// Integers only, sorted.
    Integers(Integers<'a>),
    /// Packed strings in insertion order.
    Small(Packed<'a>),
    /// A hash table.
    Large(&'a Table),
    /// Members that may have deadlines, as the fields of a hash. Expired ones are hidden only after [`View::at`].
    Expiring(Live<'a>),
}

impl<'a> View<'a> {
    /// Interprets an entry's inline bytes as a set.
    #[inline]
    pub(in crate::object) const fn small(bytes: &'a [u8]) -> Self {
        if let Some(timed) = Timed::new(bytes) {
            return Self::expiring(hash::View::Timed(timed));
        }
        match bytes.split_first() {
            Some((&TEXTS, texts)) => Self::Small(Packed::new(texts)),
            Some((&width, integers)) => Self::Integers(Integers::new(width, integers)),
            None => Self::Integers(Integers::new(1, bytes)),
        }
    }

    #[inline]
    pub(in crate::object) fn large(large: &'a hash::Large) -> Self {
        match large.earliest() {
            Some(_) => Self::expiring(hash::View::Large(large)),
            None => Self::Large(&large.table),
        }
    }

    const fn expiring(stored: hash::View<'a>) -> Self {
        Self::Expiring(Live { stored, now: UnixMs(0) })
    }

    /// Returns the set as clients see it at `now`: without the members that have expired and are not removed yet.
    #[inline]
    #[must_use]
    pub const fn at(self, now: UnixMs) -> Self {
        if let Self::Expiring(live) = self { Self::Expiring(Live { now, ..live }) } else { self }
    }

    /// Returns all stored members as the fields of a hash, if any of them has a deadline.
    #[inline]
    #[must_use]
    pub fn with_deadlines(self) -> Option<hash::View<'a>> {
        let Self::Expiring(Live { stored, .. }) = self else { return None };
        stored.earliest().map(|_| stored)
    }

    /// Returns `None` if `member` is missing, and otherwise its deadline.
    #[must_use]
    pub fn deadline(self, member: &[u8]) -> Option<Option<UnixMs>> {
        match self {
            Self::Expiring(live) => live.field(member).map(|field| field.deadline),
            Self::Integers(_) | Self::Small(_) | Self::Large(_) => self.contains(member).then_some(None),
        }
    }

    /// Returns the number of members.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Integers(integers) => integers.len(),
            Self::Small(packed) => packed.len(),
            Self::Large(table) => table.len(),
            Self::Expiring(live) => live.count(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Integers(integers) => integers.is_empty(),
            Self::Small(packed) => packed.is_empty(),
            Self::Large(table) => table.is_empty(),
            Self::Expiring(live) => live.count() == 0,
        }
    }

    /// Returns Redis' name for this form.
    #[cfg(test)]
    pub(super) const fn encoding(self) -> &'static str {
        match self {
            Self::Integers(_) => "intset",
            Self::Small(_) => "listpack",
            Self::Expiring(Live { stored: hash::View::Timed(_), .. }) => "listpackex",
            Self::Large(_) | Self::Expiring(_) => "hashtable",
        }
    }

    #[must_use]
    pub fn contains(self, member: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => parse_int(member).is_some_and(|value| integers.find(value).is_ok()),
            Self::Small(packed) => find(packed, member).is_ok(),
            Self::Large(table) => table.get(member).is_some(),
            Self::Expiring(live) => live.get(member).is_some(),
        }
    }

    fn contains_integer(self, value: i64) -> bool {
        match self {
            Self::Integers(integers) => integers.find(value).is_ok(),
            Self::Small(_) | Self::Large(_) | Self::Expiring(_) => self.contains(&Member::integer(value)),
        }
    }

    /// Iterates over the members that all of `others` have too.
    pub fn intersection(self, others: &[Self]) -> impl Iterator<Item = Member<'a>> {
        self.filtered(
            |value| others.iter().all(|other| other.contains_integer(value)),
            |text| others.iter().all(|other| other.contains(text)),
        )
    }

    /// Iterates over the members that none of `others` has.
    pub fn difference(self, others: &[Self]) -> impl Iterator<Item = Member<'a>> {
        self.filtered(
            |value| !others.iter().any(|other| other.contains_integer(value)),
            |text| !others.iter().any(|other| other.contains(text)),
        )
    }

    /// Iterates over all members: ascending in the integer form, otherwise in arbitrary order.
    pub fn iter(self) -> impl Iterator<Item = Member<'a>> {
        self.filtered(|_| true, |_| true)
    }

    /// Iterates over the members that `keeps_integer` or `keeps_text` selects, depending on how they are stored.
    #[inline]
    fn filtered(
        self,
        keeps_integer: impl Fn(i64) -> bool,
        keeps_text: impl Fn(&[u8]) -> bool,
    ) -> impl Iterator<Item = Member<'a>> {
        let (integers, small, large, expiring) = match self {
            Self::Integers(integers) => (Some(integers.iter()), None, None, None),
            Self::Small(packed) => (None, Some(packed.iter()), None, None),
            Self::Large(table) => (None, None, Some(table.iter()), None),
            Self::Expiring(live) => (None, None, None, Some(live_members(live))),
        };
        let integers = integers.into_iter().flatten().filter(move |value| keeps_integer(*value));
        let texts = small.into_iter().flatten().chain(large.into_iter().flatten().map(|(_, (text, _))| text));
        let texts = texts.chain(expiring.into_iter().flatten());
        integers.map(Member::integer).chain(texts.filter(move |text| keeps_text(text)).map(Member::Text))
    }
}

/// Boxed, so that the iterators of other sets stay small.
fn live_members<'a>(live: Live<'a>) -> Box<dyn Iterator<Item = &'a [u8]> + 'a> {
    let is_live = move |field: &Field<'_>| !field.has_expired(live.now);
    Box::new(live.stored.fields().filter(is_live).map(|field| field.name))
}

impl<'a> Places for View<'a> {
    type Item = Member<'a>;

    fn count(self) -> usize {
        self.len()
    }

    fn places(self) -> usize {
        match self {
            Self::Integers(_) | Self::Small(_) => self.len(),
            Self::Large(table) => table.places(),
            Self::Expiring(live) => live.places(),
        }
    }

    fn at_place(self, place: usize) -> Option<Member<'a>> {
        match self {
            Self::Integers(integers) => integers.get(place).map(Member::integer),
            Self::Small(packed) => packed.get(place).map(Member::Text),
            Self::Large(table) => table.at_place(place).map(|(text, _)| Member::Text(text)),
            Self::Expiring(live) => live.at_place(place).map(|(text, _)| Member::Text(text)),
        }
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        match self {
            Self::Integers(_) | Self::Small(_) => None,
            Self::Large(table) => table.layout_tag(),
            Self::Expiring(live) => live.layout_tag(),
        }
    }
}
