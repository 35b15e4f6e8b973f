//! Hashes. A small hash stores fields and values alternately in its entry; a large one is a table. As in
//! Redis, a hash never converts back. The first field deadline converts a small hash to a second packed form,
//! [`Timed`].

#[cfg(test)]
mod deadline_tests;
mod large;
mod live;
mod load;
mod pairs;
pub(super) mod timed;
mod timers;

pub use large::Large;
pub use live::{Field, Live};
pub(crate) use load::load_field;
pub use pairs::Pairs;
pub(super) use pairs::inline_value;
pub use timed::Timed;

use super::{Collection, Done, Expiring, Kind, Object, Places, Value};
use crate::effect;
use crate::hash::Hasher;
use crate::raw::Entry;
use capstan_base::time::UnixMs;

/// The latest deadline that Redis' file formats can store.
pub const DEADLINE_MAX: UnixMs = UnixMs((1 << 48) - 1);

/// The marker type that implements `Collection` for hashes.
#[derive(Debug)]
pub enum Hash {}

/// A change to a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Sets the field's value and removes its deadline.
    Set { field: &'a [u8], value: &'a [u8] },
    /// Sets the field's value and deadline.
    SetExpiring { field: &'a [u8], value: &'a [u8], at: UnixMs },
    /// Sets or removes the field's deadline, if the field exists.
    Expire { field: &'a [u8], at: Option<UnixMs> },
    /// Removes the field.
    Delete { field: &'a [u8] },
}

impl<'a> Change<'a> {
    /// Returns the change that sets a field's value and optional deadline.
    #[inline]
    #[must_use]
    pub const fn set(field: &'a [u8], value: &'a [u8], deadline: Option<UnixMs>) -> Self {
        match deadline {
            Some(at) => Self::SetExpiring { field, value, at },
            None => Self::Set { field, value },
        }
    }
}

/// A read-only view of a hash, including fields that have expired but are not removed yet. [`Live`] hides
/// those.
#[derive(Debug, Clone, Copy)]
pub enum View<'a> {
    /// Packed pairs of field and value.
    Small(Pairs<'a>),
    /// Packed triples of field, value and deadline.
    Timed(Timed<'a>),
    /// A hash table.
    Large(&'a Large),
}

impl Collection for Hash {
    const KIND: Kind = Kind::Hash;
    type View<'a> = View<'a>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<View<'_>> {
        if let Value::Hash(hash) = value { Some(hash) } else { None }
    }

    #[inline]
    fn creates(change: Change<'_>) -> bool {
        match change {
            Change::Set { .. } | Change::SetExpiring { .. } => true,
            Change::Expire { .. } | Change::Delete { .. } => false,
        }
    }

    #[inline]
    fn change(entry: &mut Entry, hasher: &Hasher, change: Change<'_>) -> Done {
        match change {
            Change::Set { field, value } => set(entry, hasher, field, value),
            Change::SetExpiring { field, value, at } => {
                timed::convert(entry);
                set_timed(entry, hasher, field, value, Some(at))
            }
            Change::Expire { field, at } => expire(entry, field, at),
            Change::Delete { field } => delete(entry, field),
        }
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::Hash(change)
    }
}

impl Expiring for Hash {
    #[inline]
    fn deadline(hash: View<'_>, name: &[u8]) -> Option<Option<UnixMs>> {
        hash.field(name).map(|field| field.deadline)
    }

    fn expire(field: &[u8], at: Option<UnixMs>) -> Change<'_> {
        Change::Expire { field, at }
    }

    fn remove(field: &[u8]) -> Change<'_> {
        Change::Delete { field }
    }
}

fn set(entry: &mut Entry, hasher: &Hasher, field: &[u8], value: &[u8]) -> Done {
    if let Some(Object::Hash(large)) = entry.object_mut() {
        return large.set(field, value, None);
    }
    let View::Small(_) = View::packed(entry.inline_value().unwrap_or_default()) else {
        return set_timed(entry, hasher, field, value, None);
    };
    pairs::set(entry, field, value)
        .or_else(|| Some(enlarged(entry, hasher)?.set(field, value, None)))
        .unwrap_or(Done::Nothing)
}

/// Sets a field's value and deadline in a hash that is in the `Timed` or the table form. Converts the hash to
/// a table if the field does not fit the `Timed` form.
fn set_timed(entry: &mut Entry, hasher: &Hasher, field: &[u8], value: &[u8], at: Option<UnixMs>) -> Done {
    timed::set(entry, field, value, at)
        .or_else(|| Some(enlarged(entry, hasher)?.set(field, value, at)))
        .unwrap_or(Done::Nothing)
}

/// Returns the hash in table form, converting a packed hash first.
fn enlarged<'e>(entry: &'e mut Entry, hasher: &Hasher) -> Option<&'e mut Large> {
    if let Some(bytes) = entry.inline_value() {
        let (small, mut large) = (View::packed(bytes), Large::new(hasher));
        if small.has_had_deadlines() {
            large.note_deadlines();
        }
        for field in small.fields() {
            large.set(field.name, field.value, field.deadline);
        }
        entry.enlarge(Object::Hash(large));
    }
    if let Some(Object::Hash(large)) = entry.object_mut() { Some(large) } else { None }
}

fn expire(entry: &mut Entry, field: &[u8], at: Option<UnixMs>) -> Done {
    if let Some(Object::Hash(large)) = entry.object_mut() {
        return large.expire(field, at);
    }
    if let View::Small(pairs) = View::packed(entry.inline_value().unwrap_or_default()) {
        if at.is_none() || pairs.get(field).is_none() {
            return Done::Nothing;
        }
        timed::convert(entry);
    }
    timed::expire(entry, field, at)
}

fn delete(entry: &mut Entry, field: &[u8]) -> Done {
    let was_there = if let Some(Object::Hash(large)) = entry.object_mut() {
        large.delete(field)
    } else if let View::Small(_) = View::packed(entry.inline_value().unwrap_or_default()) {
        pairs::delete(entry, field)
    } else {
        timed::delete(entry, field)
    };
    if was_there { Done::Removed } else { Done::Nothing }
}

impl<'a> View<'a> {
    /// Interprets an entry's inline bytes as a hash in either packed form.
    #[inline]
    pub(super) fn packed(bytes: &'a [u8]) -> Self {
        Timed::new(bytes).map_or(Self::Small(Pairs::new(bytes)), Self::Timed)
    }

    /// Returns the number of fields.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Small(pairs) => pairs.len(),
            Self::Timed(timed) => timed.len(),
            Self::Large(large) => large.table.len(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Small(pairs) => pairs.is_empty(),
            Self::Timed(timed) => timed.is_empty(),
            Self::Large(large) => large.table.is_empty(),
        }
    }

    /// Returns Redis' name for this form.
    #[cfg(test)]
    const fn encoding(self) -> &'static str {
        match self {
            Self::Small(_) => "listpack",
            Self::Timed(_) => "listpackex",
            Self::Large(_) => "hashtable",
        }
    }

    /// Returns the value of `field`.
    #[must_use]
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        match self {
            Self::Small(pairs) => pairs.get(field),
            Self::Timed(timed) => timed.field(field).map(|field| field.value),
            Self::Large(large) => large.table.get(field),
        }
    }

    /// Returns a field with its value and deadline.
    #[inline]
    #[must_use]
    pub fn field(self, name: &'a [u8]) -> Option<Field<'a>> {
        match self {
            Self::Small(_) => self.get(name).map(|value| Field { name, value, deadline: None }),
            Self::Timed(timed) => timed.field(name),
            Self::Large(large) => {
                large.value_and_deadline(name).map(|(value, deadline)| Field { name, value, deadline })
            }
        }
    }

    /// Returns the field at the index `place`, which in a table may be empty; see [`Places`].
    #[must_use]
    pub fn field_at(self, place: usize) -> Option<Field<'a>> {
        match self {
            Self::Small(_) => self.at_place(place).map(|(name, value)| Field { name, value, deadline: None }),
            Self::Timed(timed) => timed.fields().nth(place),
            Self::Large(large) => large.at_place(place),
        }
    }

    /// Iterates over all fields with their values and deadlines, in arbitrary order.
    pub fn fields(self) -> impl Iterator<Item = Field<'a>> {
        let (small, timed, large) = match self {
            Self::Small(_) => (Some(self.iter()), None, None),
            Self::Timed(timed) => (None, Some(timed.fields()), None),
            Self::Large(large) => (None, None, Some(large.fields())),
        };
        let small = small.into_iter().flatten().map(|(name, value)| Field { name, value, deadline: None });
        small.chain(timed.into_iter().flatten()).chain(large.into_iter().flatten())
    }

    /// Returns the earliest field deadline, if any.
    #[inline]
    #[must_use]
    pub fn earliest(self) -> Option<UnixMs> {
        match self {
            Self::Small(_) => None,
            Self::Timed(timed) => timed.earliest(),
            Self::Large(large) => large.earliest(),
        }
    }

    /// Returns whether any field has ever had a deadline.
    #[must_use]
    pub const fn has_had_deadlines(self) -> bool {
        match self {
            Self::Small(_) => false,
            Self::Timed(_) => true,
            Self::Large(large) => large.has_had_deadlines(),
        }
    }

    /// Iterates over the names of the expired fields.
    pub(crate) fn expired(self, now: UnixMs) -> impl Iterator<Item = &'a [u8]> {
        let (timed, large) = match self {
            Self::Small(_) => (None, None),
            Self::Timed(timed) => (Some(timed.fields().filter(move |field| field.has_expired(now))), None),
            Self::Large(large) => (None, Some(large.expired(now))),
        };
        timed.into_iter().flatten().map(|field| field.name).chain(large.into_iter().flatten())
    }

    /// Iterates over all fields and values, in arbitrary order.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (small, timed, large) = match self {
            Self::Small(pairs) => (Some(pairs.iter()), None, None),
            Self::Timed(timed) => (None, Some(timed.fields().map(|field| (field.name, field.value))), None),
            Self::Large(large) => (None, None, Some(large.table.iter().map(|(_, pair)| pair))),
        };
        small.into_iter().flatten().chain(timed.into_iter().flatten()).chain(large.into_iter().flatten())
    }
}

impl<'a> Places for View<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn count(self) -> usize {
        self.len()
    }

    fn places(self) -> usize {
        match self {
            Self::Small(_) | Self::Timed(_) => self.len(),
            Self::Large(large) => large.table.places(),
        }
    }

    fn at_place(self, place: usize) -> Option<Self::Item> {
        match self {
            Self::Small(pairs) => pairs.iter().nth(place),
            Self::Timed(_) => self.field_at(place).map(|field| (field.name, field.value)),
            Self::Large(large) => large.table.at_place(place),
        }
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        match self {
            Self::Small(_) | Self::Timed(_) => None,
            Self::Large(large) => large.table.layout_tag(),
        }
    }
}

/// A view of a hash that implements `Places` with items that include the fields' deadlines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WithDeadlines<'a>(pub(crate) View<'a>);

impl<'a> Places for WithDeadlines<'a> {
    type Item = Field<'a>;

    fn count(self) -> usize {
        self.0.len()
    }

    fn places(self) -> usize {
        self.0.places()
    }

    fn at_place(self, place: usize) -> Option<Field<'a>> {
        self.0.field_at(place)
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.0.fields().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        self.0.layout_tag()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn empty() -> Entry {
        Entry::packed(0, b"key", Kind::Hash, b"", None)
    }

    fn view(entry: &Entry) -> View<'_> {
        Hash::of(Value::of(entry)).expect("a hash")
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 48 }, ..Default::default() })]
        #[test]
        fn hash_behaves_like_a_map(
            fields in prop_oneof![1u16..40, 40u16..1500], longest in prop_oneof![1usize..80, 80usize..400],
            steps in proptest::collection::vec((0u8..4, any::<u16>(), any::<usize>()), 0..1500)
        ) {
            let hasher = Hasher::seeded(7);
            let (mut hash, mut model) = (empty(), BTreeMap::new());
            for (what, field, len) in steps {
                let (field, value) = (format!("f{}", field % fields).into_bytes(), vec![what; len % longest]);
                if what > 0 {
                    let done = Hash::change(&mut hash, &hasher, Change::Set { field: &field, value: &value });
                    let old = model.insert(field, value);
                    prop_assert_eq!(done, if old.is_some() { Done::Changed } else { Done::Added });
                } else {
                    let done = Hash::change(&mut hash, &hasher, Change::Delete { field: &field });
                    let old = model.remove(&field);
                    prop_assert_eq!(done, if old.is_some() { Done::Removed } else { Done::Nothing });
                }
                prop_assert_eq!((view(&hash).len(), view(&hash).is_empty()), (model.len(), model.is_empty()));
            }
            let hash = view(&hash);
            let there: BTreeMap<_, _> = hash.iter().map(|(f, v)| (f.to_vec(), v.to_vec())).collect();
            prop_assert_eq!(&there, &model);
            let placed: BTreeMap<_, _> = (0..hash.places()).filter_map(|at| hash.at_place(at))
                .map(|(f, v)| (f.to_vec(), v.to_vec())).collect();
            prop_assert_eq!(&placed, &model);
            prop_assert!(model.iter().all(|(field, value)| hash.get(field) == Some(value)));
        }
    }

    #[test]
    fn a_hash_is_packed_up_to_512_fields_of_64_bytes() {
        let hasher = Hasher::seeded(7);
        let set = |hash: &mut Entry, field: &str, value: &[u8]| {
            Hash::change(hash, &hasher, Change::Set { field: field.as_bytes(), value })
        };
        let mut hash = empty();
        for i in 0..512 {
            set(&mut hash, &format!("f{i}"), &[b'v'; 64]);
        }
        assert_eq!(view(&hash).encoding(), "listpack");
        set(&mut hash, "f512", b"v");
        assert_eq!((view(&hash).encoding(), view(&hash).len()), ("hashtable", 513));
        let mut hash = empty();
        set(&mut hash, &"f".repeat(65), b"v");
        assert_eq!(view(&hash).encoding(), "hashtable");
    }

    #[test]
    fn hash_with_a_long_value_is_packed_up_to_4000_bytes_in_any_order_of_changes() {
        let hasher = Hasher::seeded(7);
        for deadline in [None, Some(UnixMs(9))] {
            let is_packed = |fields: &[(&str, usize)]| {
                let mut hash = empty();
                for (field, len) in fields {
                    Hash::change(
                        &mut hash,
                        &hasher,
                        Change::set(field.as_bytes(), &vec![b'v'; *len], deadline),
                    );
                    assert_eq!(view(&hash).get(field.as_bytes()).map(<[u8]>::len), Some(*len));
                }
                hash.object().is_none()
            };
            assert!(is_packed(&[("a", 3900), ("b", 50)]));
            assert!(is_packed(&[("a", 3900), ("a", 3950), ("a", 1), ("b", 3900)]));
            assert!(!is_packed(&[("a", 3950), ("b", 60)]));
            assert!(!is_packed(&[("b", 60), ("a", 3950)]));
            assert!(!is_packed(&[("b", 1), ("a", 3950), ("b", 60)]));
        }
    }

    #[test]
    fn a_small_hash_occupies_one_allocation_with_its_key() {
        let mut hash = Entry::packed(0, &[b'k'; 16], Kind::Hash, b"", None);
        for field in [b"field1", b"field2", b"field3", b"field4", b"field5"] {
            Hash::change(&mut hash, &Hasher::seeded(7), Change::Set { field, value: &[b'v'; 32] });
        }
        assert_eq!(hash.allocated(), 224);
    }
}
