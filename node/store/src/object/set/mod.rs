//! Sets. A small set is stored as sorted integers if all members are integers, and otherwise as packed
//! strings. A large set is a table.
//!
//! The inline value of a small set starts with the width of its integers, or with 0 for packed strings. The first
//! deadline of a member converts a small set to [`Timed`](hash::Timed), the packed form of hashes with deadlines.

use super::hash::{self, timed};
use super::packed::{self, Head, Packed};
use super::table::Table;
use super::{
    Collection, Done, Expiring, Kind, Object, PACKED_ELEMENTS_MAX, PACKED_TEXT_MAX, Value, admit_to_packed,
};
use crate::effect;
use crate::hash::Hasher;
use crate::raw::Entry;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::same;
use capstan_node_resp::numbers::text::parse_int;

mod integers;
mod view;

pub use view::View;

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
    /// Adds the member. An existing one keeps its deadline.
    Add { member: &'a [u8] },
    /// Removes the member.
    Remove { member: &'a [u8] },
    /// Sets or removes the member's deadline, if the member exists.
    Expire { member: &'a [u8], at: Option<UnixMs> },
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
            Change::Remove { .. } | Change::Expire { .. } => false,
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
            Change::Expire { member, at } => expire(entry, hasher, member, at),
        }
    }

    #[inline]
    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::Set(change)
    }
}

impl Expiring for Set {
    #[inline]
    fn deadline(set: View<'_>, member: &[u8]) -> Option<Option<UnixMs>> {
        set.deadline(member)
    }

    fn expire(member: &[u8], at: Option<UnixMs>) -> Change<'_> {
        Change::Expire { member, at }
    }

    fn remove(member: &[u8]) -> Change<'_> {
        Change::Remove { member }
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
    if let Some(Object::Set(large)) = entry.object_mut() {
        return add_to_table(&mut large.table, member);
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
        View::Expiring(_) if set.contains(member) => false,
        View::Expiring(_) => {
            if set.len() >= PACKED_ELEMENTS_MAX || timed::append(entry, member, b"", None).is_none() {
                enlarge(entry, hasher);
                return add(entry, hasher, member);
            }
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
    let (set, mut large) = (View::small(entry.inline_value().unwrap_or_default()), hash::Large::new(hasher));
    match set.with_deadlines() {
        Some(members) => members.fields().for_each(|member| _ = large.set(member.name, b"", member.deadline)),
        None => set.iter().for_each(|member| _ = add_to_table(&mut large.table, &member)),
    }
    entry.enlarge(Object::Set(large));
}

fn expire(entry: &mut Entry, hasher: &Hasher, member: &[u8], at: Option<UnixMs>) -> Done {
    if let Some(Object::Set(large)) = entry.object_mut() {
        return large.expire(member, at);
    }
    let bytes = entry.inline_value().unwrap_or_default();
    let set = View::small(bytes);
    if let View::Expiring(_) = set {
        return timed::expire(entry, member, at);
    }
    if at.is_none() || !set.contains(member) {
        return Done::Nothing;
    }
    if set.len() <= PACKED_ELEMENTS_MAX && set.iter().all(|other| other.len() <= PACKED_TEXT_MAX) {
        let converted = timed::inline_value(set.iter().map(|other| (other, &b""[..])));
        entry.splice(0, bytes.len(), &[&converted]);
    } else {
        enlarge(entry, hasher);
    }
    expire(entry, hasher, member, at)
}

/// Removes `member`, and returns whether it was present.
fn remove(entry: &mut Entry, member: &[u8]) -> bool {
    if let Some(Object::Set(large)) = entry.object_mut() {
        return large.delete(member);
    }
    let found = match View::small(entry.inline_value().unwrap_or_default()) {
        View::Integers(integers) => {
            let index = parse_int(member).and_then(|value| integers.find(value).ok());
            index.map(|index| integers.place(index))
        }
        View::Small(packed) => find(packed, member).ok().map(|(at, next)| (1 + at, next - at)),
        View::Expiring(_) => return timed::delete(entry, member),
        // Handled above.
        View::Large(_) => None,
    };
    if let Some((at, len)) = found {
        entry.splice(at, len, &[]);
    }
    found.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Places;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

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

        #[test]
        fn set_with_deadlines_behaves_like_a_map(
            kinds in 1u8..11, numbers in prop_oneof![1i64..20, 20i64..400], now in 0u64..40,
            steps in proptest::collection::vec(
                (0u8..6, any::<u8>(), 0i64..400, proptest::option::weighted(0.8, 1u64..40)), 0..900
            )
        ) {
            let hasher = Hasher::seeded(7);
            let (mut set, mut model) = (empty(), BTreeMap::new());
            for (what, kind, number, at) in steps {
                let (member, at) = (member(kind % kinds, number % numbers), at.map(UnixMs));
                let (change, is_changed) = match what {
                    0 => (Change::Remove { member: &member }, model.remove(&member).is_some()),
                    1 | 2 => {
                        let is_changed = model.get_mut(&member).is_some_and(|old| std::mem::replace(old, at) != at);
                        (Change::Expire { member: &member, at }, is_changed)
                    }
                    _ => {
                        let is_new = !model.contains_key(&member);
                        model.entry(member.clone()).or_default();
                        (Change::Add { member: &member }, is_new)
                    }
                };
                prop_assert_eq!(Set::change(&mut set, &hasher, change) != Done::Nothing, is_changed);
                prop_assert_eq!(crate::field_expiry::earliest(&set), model.values().flatten().min().copied());
            }
            prop_assert!(model.iter().all(|(member, at)| view(&set).deadline(member) == Some(*at)));
            model.retain(|_, at| at.is_none_or(|at| at.0 > now));
            let (live, expected) = (view(&set).at(UnixMs(now)), BTreeSet::from_iter(model.into_keys()));
            let placed = (0..live.places()).filter_map(|place| live.at_place(place));
            prop_assert_eq!(&BTreeSet::from_iter(placed.map(|member| member.to_vec())), &expected);
            prop_assert_eq!(&BTreeSet::from_iter(live.iter().map(|member| member.to_vec())), &expected);
            prop_assert_eq!(live.len(), expected.len());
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
