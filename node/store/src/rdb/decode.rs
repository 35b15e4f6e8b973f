//! Decodes a value of a supported type from any encoding that Redis or Valkey writes.
//!
//! An entry is built one element at a time, as effects build it, so the result equals what the corresponding
//! commands would have produced. Duplicate elements and empty collections are errors, because no server
//! writes them.

use super::input::Input;
use super::listpack::Item;
use super::{FormatError, Origin, form, intset, listpack, stream, ziplist};
use crate::hash::Hasher;
use crate::object::name_filter::NameFilter;
use crate::object::{
    Collection, Done, End, Hash, List, Object, Score, Set, Value, Zset, hash, list, set, zset,
};
use crate::{Entry, registered};
use capstan_base::time::UnixMs;
use capstan_node_datatype::rdb::read_value;
use capstan_node_resp::numbers::double;
use std::marker::PhantomData;

/// The key for which a value is decoded.
#[derive(Debug, Clone, Copy)]
pub struct TargetKey<'a> {
    pub db: u8,
    pub key: &'a [u8],
    /// The hasher for the tables of large collections.
    pub hasher: &'a Hasher,
}

/// Decodes a value with the type byte `form` (see [`form`]). Leaves `input` just after the value on success,
/// and also after [`FormatError::Foreign`], so that the caller can skip an unsupported value.
pub(crate) fn value(
    form: u8,
    origin: Origin,
    input: &mut Input<'_>,
    place: TargetKey<'_>,
) -> Result<Entry, FormatError> {
    match form {
        _ if origin == Origin::Valkey && form > form::HASH_EXPIRING_AMBIGUOUS => {
            Err(FormatError::UnknownType(form))
        }
        form::TEXT => Ok(Entry::new(place.db, place.key, &input.text()?, None)),
        form::LIST | form::LIST_ZIPLIST | form::LIST_ZIPLISTS | form::LIST_LISTPACKS => {
            CollectionBuilder::new(place).list(form, input)
        }
        form::SET | form::SET_INTEGERS | form::SET_LISTPACK => CollectionBuilder::new(place).set(form, input),
        form::SET_EXPIRING_LISTPACK | form::SET_EXPIRING => {
            CollectionBuilder::new(place).expiring_set(form, input)
        }
        form::HASH | form::HASH_ZIPMAP | form::HASH_ZIPLIST | form::HASH_LISTPACK => {
            CollectionBuilder::new(place).hash(form, input)
        }
        form::HASH_EXPIRING_AMBIGUOUS
        | form::HASH_EXPIRING_LISTPACK_EARLY
        | form::HASH_EXPIRING
        | form::HASH_EXPIRING_LISTPACK => CollectionBuilder::new(place).expiring_hash(form, origin, input),
        form::ZSET_DIGITS | form::ZSET | form::ZSET_ZIPLIST | form::ZSET_LISTPACK => {
            CollectionBuilder::new(place).zset(form, input)
        }
        form::STREAM_1 | form::STREAM_2 | form::STREAM_3 | form::STREAM_4 | form::STREAM_5 => {
            let stream = Object::Stream(Box::new(stream::read(form, input)?));
            Ok(Entry::large(place.db, place.key, stream, None))
        }
        _ => read_value(registered::TYPES, form, input, |data_type| {
            registered::blank(data_type, place.db, place.key, None)
        }),
    }
}

/// Builds a collection of type `T` element by element.
struct CollectionBuilder<'a, T> {
    entry: Entry,
    hasher: &'a Hasher,
    /// The fields so far, if `T` is a hash.
    names: NameFilter,
    of: PhantomData<T>,
}

impl<'a, T: Collection> CollectionBuilder<'a, T> {
    fn new(place: TargetKey<'a>) -> Self {
        let entry = Entry::packed(place.db, place.key, T::KIND, b"", None);
        Self { entry, hasher: place.hasher, names: NameFilter::new(), of: PhantomData }
    }

    fn add(&mut self, change: T::Change<'_>) -> Result<(), FormatError> {
        require_added(T::change(&mut self.entry, self.hasher, change))
    }

    fn finish(self) -> Result<Entry, FormatError> {
        if Value::of(&self.entry).is_empty() {
            return Err(FormatError::Corrupt("empty collection"));
        }
        Ok(self.entry)
    }
}

const fn require_added(done: Done) -> Result<(), FormatError> {
    match done {
        Done::Added => Ok(()),
        Done::Nothing | Done::Changed | Done::Removed => Err(FormatError::Corrupt("duplicate element")),
    }
}

impl CollectionBuilder<'_, List> {
    fn list(mut self, form: u8, input: &mut Input<'_>) -> Result<Entry, FormatError> {
        if form == form::LIST_ZIPLIST {
            self.push_all(ziplist::open(&input.text()?)?)?;
            return self.finish();
        }
        for _ in 0..input.count()? {
            match form {
                form::LIST => self.push(&input.text()?)?,
                form::LIST_ZIPLISTS => self.push_all(ziplist::open(&input.text()?)?)?,
                _ => match input.number()? {
                    ONE_ELEMENT => self.push(&input.text()?)?,
                    PACKED => self.push_all(listpack::open(&input.text()?)?)?,
                    _ => return Err(FormatError::Corrupt("unknown kind of list node")),
                },
            }
        }
        self.finish()
    }

    fn push_all<'i>(
        &mut self,
        items: impl Iterator<Item = Result<Item<'i>, FormatError>>,
    ) -> Result<(), FormatError> {
        for item in items {
            self.push(item?.text(&mut itoa::Buffer::new()))?;
        }
        Ok(())
    }

    fn push(&mut self, value: &[u8]) -> Result<(), FormatError> {
        self.add(list::Change::Push { end: End::Right, value })
    }
}

/// The kinds of quicklist node: a single plain element, or a listpack.
pub(super) const ONE_ELEMENT: u64 = 1;
pub(super) const PACKED: u64 = 2;

impl CollectionBuilder<'_, Set> {
    fn set(mut self, form: u8, input: &mut Input<'_>) -> Result<Entry, FormatError> {
        match form {
            form::SET => {
                for _ in 0..input.count()? {
                    self.add(set::Change::Add { member: &input.text()? })?;
                }
            }
            form::SET_INTEGERS => intset::each(&input.text()?, |value| {
                let mut digits = itoa::Buffer::new();
                self.add(set::Change::Add { member: digits.format(value).as_bytes() })
            })?,
            _ => {
                for item in listpack::open(&input.text()?)? {
                    self.add(set::Change::Add { member: item?.text(&mut itoa::Buffer::new()) })?;
                }
            }
        }
        self.finish()
    }

    fn add_member(&mut self, member: &[u8], deadline: Option<UnixMs>) -> Result<(), FormatError> {
        self.add(set::Change::Add { member })?;
        // A deadline of 0 is raised for the same reason as that of a field.
        if let Some(at) = deadline.map(|at| at.clamp(UnixMs(1), hash::DEADLINE_MAX)) {
            Set::change(&mut self.entry, self.hasher, set::Change::Expire { member, at: Some(at) });
        }
        Ok(())
    }

    /// Decodes a set whose members may expire.
    fn expiring_set(mut self, form: u8, input: &mut Input<'_>) -> Result<Entry, FormatError> {
        let earliest = u64::from_le_bytes(input.array()?);
        let mut add = |member: &[u8], at: Option<u64>| match at.map(UnixMs) {
            Some(at) if at > hash::DEADLINE_MAX => Err(INVALID_EXPIRY),
            deadline => self.add_member(member, deadline),
        };
        if form == form::SET_EXPIRING_LISTPACK {
            each_pair(listpack::open(&input.text()?)?, |member, at| {
                let Item::Integer(at @ 0..) = at else { return Err(INVALID_EXPIRY) };
                add(member.text(&mut itoa::Buffer::new()), Some(at.unsigned_abs()).filter(|at| *at != 0))
            })?;
        } else {
            for _ in 0..input.count()? {
                let at = input.number()?.checked_sub(1).map(|distance| earliest.saturating_add(distance));
                add(&input.text()?, at)?;
            }
        }
        self.finish()
    }
}

impl CollectionBuilder<'_, Hash> {
    fn hash(mut self, form: u8, input: &mut Input<'_>) -> Result<Entry, FormatError> {
        match form {
            form::HASH => {
                for _ in 0..input.count()? {
                    let field = input.text()?;
                    self.set(&field, &input.text()?)?;
                }
            }
            form::HASH_ZIPMAP => {
                ziplist::each_pair(&input.text()?, |field, value| self.set(field, value))?;
            }
            form::HASH_ZIPLIST => each_pair(ziplist::open(&input.text()?)?, |field, value| {
                self.set(field.text(&mut itoa::Buffer::new()), value.text(&mut itoa::Buffer::new()))
            })?,
            _ => each_pair(listpack::open(&input.text()?)?, |field, value| {
                self.set(field.text(&mut itoa::Buffer::new()), value.text(&mut itoa::Buffer::new()))
            })?,
        }
        self.finish()
    }

    fn set(&mut self, field: &[u8], value: &[u8]) -> Result<(), FormatError> {
        self.add_field(hash::Field { name: field, value, deadline: None })
    }

    fn add_field(&mut self, field: hash::Field<'_>) -> Result<(), FormatError> {
        require_added(hash::load_field(&mut self.entry, self.hasher, &mut self.names, field))
    }

    /// Decodes a hash whose fields may expire.
    fn expiring_hash(
        mut self,
        form: u8,
        origin: Origin,
        input: &mut Input<'_>,
    ) -> Result<Entry, FormatError> {
        let has_earliest = matches!(form, form::HASH_EXPIRING | form::HASH_EXPIRING_LISTPACK);
        let earliest = if has_earliest { u64::from_le_bytes(input.array()?) } else { 1 };
        let mut set = |field: &[u8], value: &[u8], at: Option<u64>| {
            // Reject a deadline beyond Redis' maximum if Redis wrote it. Valkey has no maximum, so its
            // deadlines are clamped below instead.
            if origin == Origin::Redis && at.is_some_and(|at| at > hash::DEADLINE_MAX.0) {
                return Err(INVALID_EXPIRY);
            }
            // Raise a deadline of 0 to 1. During an import the clock is held at 0 so that nothing expires,
            // and a deadline of 0 would still count as passed.
            let deadline = at.map(|at| UnixMs(at.clamp(1, hash::DEADLINE_MAX.0)));
            self.add_field(hash::Field { name: field, value, deadline })
        };
        if matches!(form, form::HASH_EXPIRING_LISTPACK | form::HASH_EXPIRING_LISTPACK_EARLY) {
            let bytes = input.text()?;
            let mut items = listpack::open(&bytes)?;
            while let Some(field) = items.next() {
                let (Some(value), Some(at)) = (items.next(), items.next()) else {
                    return Err(INCOMPLETE_TUPLE);
                };
                let Item::Integer(at @ 0..) = at? else {
                    return Err(INVALID_EXPIRY);
                };
                let at = Some(at.unsigned_abs()).filter(|at| *at != 0);
                set(field?.text(&mut itoa::Buffer::new()), value?.text(&mut itoa::Buffer::new()), at)?;
            }
        } else if origin == Origin::Valkey {
            for _ in 0..input.count()? {
                let (field, value, at) = (input.text()?, input.text()?, i64::from_le_bytes(input.array()?));
                set(
                    &field,
                    &value,
                    (at != -1).then(|| u64::try_from(at).map_err(|_| INVALID_EXPIRY)).transpose()?,
                )?;
            }
        } else {
            for _ in 0..input.count()? {
                // The stored number is 0 for no deadline, and otherwise one more than the deadline's offset
                // from the earliest deadline.
                let at = input.number()?.checked_sub(1).map(|distance| earliest.saturating_add(distance));
                set(&input.text()?, &input.text()?, at)?;
            }
        }
        self.finish()
    }
}

impl CollectionBuilder<'_, Zset> {
    fn zset(mut self, form: u8, input: &mut Input<'_>) -> Result<Entry, FormatError> {
        match form {
            form::ZSET_DIGITS | form::ZSET => {
                for _ in 0..input.count()? {
                    let member = input.text()?;
                    let score = if form == form::ZSET {
                        f64::from_le_bytes(input.array()?)
                    } else {
                        read_decimal_score(input)?
                    };
                    self.score(&member, score)?;
                }
            }
            form::ZSET_ZIPLIST => each_pair(ziplist::open(&input.text()?)?, |m, s| self.scored(m, s))?,
            _ => each_pair(listpack::open(&input.text()?)?, |member, score| self.scored(member, score))?,
        }
        self.finish()
    }

    fn scored(&mut self, member: Item<'_>, score: Item<'_>) -> Result<(), FormatError> {
        let score = double::read(score.text(&mut itoa::Buffer::new())).ok_or(INVALID_SCORE)?;
        self.score(member.text(&mut itoa::Buffer::new()), score)
    }

    fn score(&mut self, member: &[u8], score: f64) -> Result<(), FormatError> {
        let score = Score::new(score).ok_or(INVALID_SCORE)?;
        self.add(zset::Change::Set { member, score })
    }
}

const INVALID_EXPIRY: FormatError = FormatError::Corrupt("invalid expiry time of a hash field");
const INVALID_SCORE: FormatError = FormatError::Corrupt("a score is not a number");
const INCOMPLETE_TUPLE: FormatError = FormatError::Corrupt("incomplete pair or triple of elements");

/// Reads a score stored as a length byte and decimal text. The lengths 253, 254 and 255 stand for NaN,
/// infinity and negative infinity.
fn read_decimal_score(input: &mut Input<'_>) -> Result<f64, FormatError> {
    match input.byte()? {
        253 => Err(INVALID_SCORE),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => double::read(input.take(len.into())?).ok_or(INVALID_SCORE),
    }
}

/// Calls `visit` with each consecutive pair of `items`.
fn each_pair<'i>(
    mut items: impl Iterator<Item = Result<Item<'i>, FormatError>>,
    mut visit: impl FnMut(Item<'i>, Item<'i>) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    while let Some(first) = items.next() {
        visit(first?, items.next().ok_or(INCOMPLETE_TUPLE)??)?;
    }
    Ok(())
}

/// Builds a hash from the fields that `fill` passes to its argument.
pub(super) fn hash_of(
    place: TargetKey<'_>,
    fill: impl FnOnce(&mut dyn FnMut(hash::Field<'_>) -> Result<(), FormatError>) -> Result<(), FormatError>,
) -> Result<Entry, FormatError> {
    let mut builder = CollectionBuilder::<Hash>::new(place);
    fill(&mut |field| builder.add_field(field))?;
    builder.finish()
}

/// Builds a set from its members, each with the time at which it expires.
pub(super) fn set_with_deadlines(
    place: TargetKey<'_>,
    members: &[(impl AsRef<[u8]>, Option<UnixMs>)],
) -> Result<Entry, FormatError> {
    let mut builder = CollectionBuilder::<Set>::new(place);
    members.iter().try_for_each(|(member, deadline)| builder.add_member(member.as_ref(), *deadline))?;
    builder.finish()
}
