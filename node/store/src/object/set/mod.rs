//! Sets. A small set is stored as sorted integers if all members are integers, and otherwise as packed
//! strings. A large set is a table.
//!
//! The inline value of a small set starts with the width of its integers, or with 0 for packed strings.

use super::packed::{self, Head, Packed};
use super::table::Table;
use super::{Collection, Done, Kind, Member, Object, PACKED_ELEMENTS_MAX, Places, Value, admit_to_packed};
use crate::effect;
use crate::hash::Hasher;
use crate::raw::Entry;
use capstan_node_resp::key::same;
use capstan_node_resp::numbers::text::parse_int;
use integers::Integers;

mod integers;

/// The maximum number of members in the integer form (Redis' `set-max-intset-entries`).
const INTEGERS_MAX: usize = 512;
/// The first byte of the packed string form.
const TEXTS: u8 = 0;

/// The marker type that implements `Collection` for sets.
#[derive(Debug)]
pub enum Set {}

/// A change to a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    Add { member: &'a [u8] },
    Remove { member: &'a [u8] },
}

/// A read-only view of a set.
#[derive(Debug, Clone, Copy)]
pub enum View<'a> {
    /// Integers only, sorted.
    Integers(Integers<'a>),
    /// Packed strings in insertion order.
    Small(Packed<'a>),
    /// A hash table.
    Large(&'a Table),
}

/// Returns the inline value for a set that stores `members` as packed strings. Returns `None` if the first
/// member is an integer, since the set may then need the integer form, or if `fit` returns false.
pub(super) fn of_texts(members: Packed<'_>, fit: impl FnOnce() -> bool) -> Option<Vec<u8>> {
    (parse_int(members.get(0)?).is_none() && fit()).then(|| [&[TEXTS], members.bytes()].concat())
}

impl Collection for Set {
    const KIND: Kind = Kind::Set;
    type View<'a> = View<'a>;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<View<'_>> {
        if let Value::Set(set) = value { Some(set) } else { None }
    }

    #[inline]
    fn creates(change: Change<'_>) -> bool {
        match change {
            Change::Add { .. } => true,
            Change::Remove { .. } => false,
        }
    }

    fn reserve(entry: &mut Entry, hasher: &Hasher, element_count: usize) {
        if element_count > INTEGERS_MAX {
            enlarge(entry, hasher);
        }
    }

    #[inline]
    fn change(entry: &mut Entry, hasher: &Hasher, change: Change<'_>) -> Done {
        match change {
            Change::Add { member } if add(entry, hasher, member) => Done::Added,
            Change::Remove { member } if remove(entry, member) => Done::Removed,
            Change::Add { .. } | Change::Remove { .. } => Done::Nothing,
        }
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::Set(change)
    }
}

/// Returns the start and end offsets of `member`. If it is missing, returns `Err` with the number of members.
fn find(packed: Packed<'_>, member: &[u8]) -> Result<(usize, usize), usize> {
    let (mut at, mut members) = (0, 0);
    while let Some((there, next)) = packed.read(at) {
        if same(there, member) {
            return Ok((at, next));
        }
        (at, members) = (next, members + 1);
    }
    Err(members)
}

/// Adds `member`, and returns whether it is new.
fn add(entry: &mut Entry, hasher: &Hasher, member: &[u8]) -> bool {
    if let Some(Object::Set(table)) = entry.object_mut() {
        return add_to_table(table, member);
    }
    let set = View::small(entry.inline_value().unwrap_or_default());
    match set {
        View::Integers(integers) => {
            let Some(value) = parse_int(member) else {
                admit_text(entry, hasher);
                return add(entry, hasher, member);
            };
            let Err(index) = integers.find(value) else { return false };
            if integers.len() >= INTEGERS_MAX {
                enlarge(entry, hasher);
                return add(entry, hasher, member);
            }
            if let Some((bytes, width)) = integers.narrow(value) {
                entry.splice(integers.place(index).0, 0, &[&bytes[..width]]);
            } else {
                let (all, old) =
                    (integers.widened(index, value), entry.inline_value().map_or(0, <[u8]>::len));
                entry.splice(0, old, &[&all]);
            }
            true
        }
        View::Small(packed) => {
            let (Err(members), size) = (find(packed, member), packed.size()) else { return false };
            if members >= PACKED_ELEMENTS_MAX || !admit_to_packed(entry, member, size + member.len()) {
                enlarge(entry, hasher);
                return add(entry, hasher, member);
            }
            entry.splice(1 + size, 0, &[Head::of(member.len()).bytes(), member]);
            true
        }
        // Handled above.
        View::Large(_) => false,
    }
}

fn add_to_table(table: &mut Table, member: &[u8]) -> bool {
    table.find(member).err().and_then(|missing| table.insert(missing, (member, b""))).is_some()
}

/// Converts a set from the integer form to one that can hold any member.
fn admit_text(entry: &mut Entry, hasher: &Hasher) {
    let bytes = entry.inline_value().unwrap_or_default();
    let set = View::small(bytes);
    if set.len() >= PACKED_ELEMENTS_MAX {
        return enlarge(entry, hasher);
    }
    let (mut texts, old) = (vec![TEXTS], bytes.len());
    set.iter().for_each(|member| packed::push(&mut texts, &[&member]));
    entry.splice(0, old, &[&texts]);
}

fn enlarge(entry: &mut Entry, hasher: &Hasher) {
    let mut table = Table::new(hasher);
    for member in View::small(entry.inline_value().unwrap_or_default()).iter() {
        add_to_table(&mut table, &member);
    }
    entry.enlarge(Object::Set(table));
}

/// Removes `member`, and returns whether it was present.
fn remove(entry: &mut Entry, member: &[u8]) -> bool {
    if let Some(Object::Set(table)) = entry.object_mut() {
        let Ok((found, _)) = table.find(member) else { return false };
        table.remove(found, |_, _| {});
        return true;
    }
    let found = match View::small(entry.inline_value().unwrap_or_default()) {
        View::Integers(integers) => {
            let index = parse_int(member).and_then(|value| integers.find(value).ok());
            index.map(|index| integers.place(index))
        }
        View::Small(packed) => find(packed, member).ok().map(|(at, next)| (1 + at, next - at)),
        // Handled above.
        View::Large(_) => None,
    };
    if let Some((at, len)) = found {
        entry.splice(at, len, &[]);
    }
    found.is_some()
}

impl<'a> View<'a> {
    /// Interprets an entry's inline bytes as a set.
    #[inline]
    pub(super) const fn small(bytes: &'a [u8]) -> Self {
        match bytes.split_first() {
            Some((&TEXTS, texts)) => Self::Small(Packed::new(texts)),
            Some((&width, integers)) => Self::Integers(Integers::new(width, integers)),
            None => Self::Integers(Integers::new(1, bytes)),
        }
    }

    /// Returns the number of members.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Integers(integers) => integers.len(),
            Self::Small(packed) => packed.len(),
            Self::Large(table) => table.len(),
        }
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Integers(integers) => integers.is_empty(),
            Self::Small(packed) => packed.is_empty(),
            Self::Large(table) => table.is_empty(),
        }
    }

    /// Returns Redis' name for this form.
    #[cfg(test)]
    const fn encoding(self) -> &'static str {
        match self {
            Self::Integers(_) => "intset",
            Self::Small(_) => "listpack",
            Self::Large(_) => "hashtable",
        }
    }

    #[must_use]
    pub fn contains(self, member: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => parse_int(member).is_some_and(|value| integers.find(value).is_ok()),
            Self::Small(packed) => find(packed, member).is_ok(),
            Self::Large(table) => table.get(member).is_some(),
        }
    }

    fn contains_integer(self, value: i64) -> bool {
        match self {
            Self::Integers(integers) => integers.find(value).is_ok(),
            Self::Small(_) | Self::Large(_) => self.contains(&Member::integer(value)),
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
        let (integers, small, large) = match self {
            Self::Integers(integers) => (Some(integers.iter()), None, None),
            Self::Small(packed) => (None, Some(packed.iter()), None),
            Self::Large(table) => (None, None, Some(table.iter())),
        };
        let integers = integers.into_iter().flatten().filter(move |value| keeps_integer(*value));
        let texts = small.into_iter().flatten().chain(large.into_iter().flatten().map(|(_, (text, _))| text));
        integers.map(Member::integer).chain(texts.filter(move |text| keeps_text(text)).map(Member::Text))
    }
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
        }
    }

    fn at_place(self, place: usize) -> Option<Member<'a>> {
        match self {
            Self::Integers(integers) => integers.get(place).map(Member::integer),
            Self::Small(packed) => packed.get(place).map(Member::Text),
            Self::Large(table) => table.at_place(place).map(|(text, _)| Member::Text(text)),
        }
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        match self {
            Self::Integers(_) | Self::Small(_) => None,
            Self::Large(table) => table.layout_tag(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn empty() -> Entry {
        Entry::packed(0, b"key", Kind::Set, b"", None)
    }

    fn view(entry: &Entry) -> View<'_> {
        Set::of(Value::of(entry)).expect("a set")
    }

    fn member(kind: u8, number: i64) -> Vec<u8> {
        match kind {
            0..=4 => number.to_string().into_bytes(),
            // Integers of every width.
            5 => (number << (number.unsigned_abs() % 54)).to_string().into_bytes(),
            6..=8 => format!("m{number}").into_bytes(),
            _ => vec![b'x'; 60 + number.unsigned_abs() as usize % 100],
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 96 }, ..Default::default() })]
        #[test]
        fn set_behaves_like_a_btree_set(
            kinds in 1u8..11,
            steps in proptest::collection::vec((0u8..4, any::<u8>(), -400i64..400), 0..900)
        ) {
            let hasher = Hasher::seeded(7);
            let (mut set, mut model) = (empty(), BTreeSet::new());
            for (what, kind, number) in steps {
                let member = member(kind % kinds, number);
                if what > 0 {
                    let done = Set::change(&mut set, &hasher, Change::Add { member: &member });
                    prop_assert_eq!(done, if model.insert(member) { Done::Added } else { Done::Nothing });
                } else {
                    let done = Set::change(&mut set, &hasher, Change::Remove { member: &member });
                    prop_assert_eq!(done, if model.remove(&member) { Done::Removed } else { Done::Nothing });
                }
                prop_assert_eq!((view(&set).len(), view(&set).is_empty()), (model.len(), model.is_empty()));
            }
            let set = view(&set);
            let there: BTreeSet<Vec<u8>> = set.iter().map(|m| m.to_vec()).collect();
            prop_assert_eq!(&there, &model);
            let placed: BTreeSet<_> = (0..set.places()).filter_map(|at| set.at_place(at)).map(|m| m.to_vec()).collect();
            prop_assert_eq!(&placed, &model);
            prop_assert!(model.iter().all(|m| set.contains(m)) && !set.contains(b"none"));
            if let View::Integers(integers) = set {
                prop_assert!(integers.iter().is_sorted());
            }
        }
    }

    #[test]
    fn set_changes_its_encoding_at_the_thresholds_of_redis() {
        let hasher = Hasher::seeded(7);
        let add = |set: &mut Entry, member: &str| {
            Set::change(set, &hasher, Change::Add { member: member.as_bytes() });
        };
        let mut set = empty();
        (0..512).for_each(|i| add(&mut set, &i.to_string()));
        assert_eq!(view(&set).encoding(), "intset");
        add(&mut set, "512");
        assert_eq!(view(&set).encoding(), "hashtable");
        let mut set = empty();
        add(&mut set, "1");
        (0..127).for_each(|i| add(&mut set, &format!("m{i}")));
        assert_eq!((view(&set).encoding(), view(&set).len()), ("listpack", 128));
        add(&mut set, "more");
        assert_eq!(view(&set).encoding(), "hashtable");
    }

    #[test]
    fn set_with_long_members_is_packed_up_to_4000_bytes() {
        let (hasher, mut set) = (Hasher::seeded(7), empty());
        for (member, is_packed) in [(&b"1"[..], true), (&[b'a'; 3950], true), (&[b'b'; 60], false)] {
            Set::change(&mut set, &hasher, Change::Add { member });
            assert_eq!((set.object().is_none(), view(&set).contains(member)), (is_packed, true));
        }
    }

    #[test]
    fn a_few_integers_take_little_more_than_their_key() {
        let mut set = Entry::packed(0, &[b'k'; 16], Kind::Set, b"", None);
        for member in ["100000", "200000", "300000", "400000", "500000"] {
            Set::change(&mut set, &Hasher::seeded(7), Change::Add { member: member.as_bytes() });
        }
        assert_eq!(set.allocated(), 48);
    }
}
