//! Deadlines in every form of a hash, and across the conversions between the forms.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMs>)>;

fn view(entry: &Entry) -> View<'_> {
    Hash::of(Value::of(entry)).expect("a hash")
}

fn change(entry: &mut Entry, change: Change<'_>) -> Done {
    Hash::change(entry, &Hasher::seeded(7), change)
}

fn collect<'a>(fields: impl Iterator<Item = Field<'a>>) -> Model {
    fields.map(|it| (it.name.to_vec(), (it.value.to_vec(), it.deadline))).collect()
}

/// Applies `change` to the model.
fn on_model(model: &mut Model, change: Change<'_>) -> Done {
    let mut set = |field: &[u8], value: &[u8], at| match model.insert(field.into(), (value.into(), at)) {
        Some(_) => Done::Changed,
        None => Done::Added,
    };
    match change {
        Change::Set { field, value } => set(field, value, None),
        Change::SetExpiring { field, value, at } => set(field, value, Some(at)),
        Change::Expire { field, at } => match model.get_mut(field).filter(|(_, old)| *old != at) {
            Some((_, old)) => {
                *old = at;
                Done::Changed
            }
            None => Done::Nothing,
        },
        Change::Delete { field } => model.remove(field).map_or(Done::Nothing, |_| Done::Removed),
    }
}

/// Checks that every way to read the hash agrees with the model.
fn compare(hash: View<'_>, model: &Model, now: UnixMs) {
    assert_eq!((hash.len(), &collect(hash.fields())), (model.len(), model));
    assert_eq!(&collect((0..hash.places()).filter_map(|place| hash.field_at(place))), model);
    assert_eq!(&collect(model.keys().filter_map(|name| hash.field(name))), model);
    assert!(hash.iter().eq(hash.fields().map(|it| (it.name, it.value))));
    assert!(hash.iter().eq((0..hash.places()).filter_map(|place| hash.at_place(place))));
    let (live, mut expired, mut shown) = (Live { stored: hash, now }, BTreeSet::new(), 0);
    for (name, (value, at)) in model {
        let has_expired = at.is_some_and(|at| at <= now);
        assert_eq!(
            (hash.get(name), live.get(name)),
            (Some(&value[..]), (!has_expired).then_some(&value[..]))
        );
        expired.extend(has_expired.then_some(&name[..]));
    }
    live.each(|_, _| shown += 1);
    assert_eq!([live.count(), shown], [model.len() - expired.len(); 2]);
    assert_eq!(hash.expired(now).collect::<BTreeSet<_>>(), expired);
}

fn compare_with_a_map(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        plain in prop_oneof![3 => 0u16..6, 1 => 504u16..514], more in 1u16..20, longest in prop_oneof![3 => Just(65usize), 1 => Just(67)],
        now in 0u64..12,
        steps in proptest::collection::vec((0u8..6, any::<u16>(), any::<usize>(), proptest::option::weighted(0.8,
            prop_oneof![4 => 0u64..12, 1 => (0..64).prop_map(|bits| u64::MAX >> bits), 1 => any::<u64>()]
        )), 0..200)
    )| {
        let (mut hash, mut model) = (Entry::packed(0, b"key", Kind::Hash, b"", Some(UnixMs(9))), Model::new());
        let mut has_had_long_value = false;
        let first = (0..plain).map(|number| (5, number, 3, None));
        for (step, (what, number, len, at)) in first.chain(steps).enumerate() {
            // The first field has the empty name.
            let field = Vec::from_iter((number % (plain + more)).to_string().into_bytes().into_iter().skip_while(|digit| *digit == b'0'));
            let (field, value, at) = (&field[..], &vec![0xff; len % longest], at.map(UnixMs));
            let next = match what {
                0 => Change::Delete { field },
                1 | 2 => Change::Expire { field, at },
                _ => Change::set(field, value, at),
            };
            let was_packed = hash.inline_value().is_some();
            prop_assert_eq!(change(&mut hash, next), on_model(&mut model, next));
            let earliest = model.values().filter_map(|(_, at)| *at).min();
            prop_assert_eq!([view(&hash).earliest(), crate::field_expiry::earliest(&hash)], [earliest; 2]);
            prop_assert_eq!(view(&hash).is_empty(), model.is_empty());
            has_had_long_value |= model.values().any(|(value, _)| value.len() > 64);
            let text_bytes: usize = model.iter().map(|(name, (value, _))| name.len() + value.len()).sum();
            // The head takes 11 bytes, and each field at most as many. Only a new value can end the packed form.
            let (may_fit, must_fit) = (text_bytes <= 4000 || what <= 2, text_bytes + 11 * (model.len() + 1) <= 4000);
            let is_packed_if = |fits: bool| was_packed && model.len() <= 512 && (fits || !has_had_long_value);
            prop_assert!((is_packed_if(must_fit)..=is_packed_if(may_fit)).contains(&hash.inline_value().is_some()));
            if step % 32 == 0 || was_packed != hash.inline_value().is_some() {
                compare(view(&hash), &model, UnixMs(now));
            }
        }
        compare(view(&hash), &model, UnixMs(now));
        prop_assert_eq!((hash.key(), hash.expires()), (&b"key"[..], Some(UnixMs(9))));
    });
}

#[test]
fn a_few_hashes_with_deadlines_behave_like_a_map() {
    compare_with_a_map(if cfg!(miri) { 2 } else { 6 });
}

#[test]
#[ignore = "slow"]
fn hash_with_deadlines_behaves_like_a_map() {
    compare_with_a_map(96);
}

#[test]
fn a_small_hash_with_deadlines_occupies_one_allocation_until_a_text_is_too_long() {
    let mut hash = Entry::packed(0, &[b'k'; 16], Kind::Hash, b"", None);
    let at = Some(UnixMs(1_800_000_000_000));
    for field in [b"f0", b"f1", b"f2", b"f3", b"f4"] {
        change(&mut hash, Change::set(field, &[b'v'; 32], at));
    }
    assert_eq!((hash.allocated(), view(&hash).encoding()), (256, "listpackex"));
    change(&mut hash, Change::set(&[b'f'; 65], b"v", None));
    assert_eq!((view(&hash).encoding(), view(&hash).len(), view(&hash).earliest()), ("hashtable", 6, at));
}
