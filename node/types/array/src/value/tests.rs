//! Compares an array with a plain map, copies it while it changes, and fuzzes its decoders.

use super::{Array, Change, INDEX_MAX, Slice};
use crate::rdb;
use capstan_node_datatype::Done;
use capstan_node_datatype::rdb::input::Input;
use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
use std::collections::BTreeMap;

/// A kind of change, an index, a number of elements, and the length of their values.
type Step = (u8, u64, u64, usize);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let index =
        prop_oneof![0..40u64, 0..1500u64, 65_000..66_000u64, INDEX_MAX - 9..=INDEX_MAX, 0..=INDEX_MAX];
    let run = prop_oneof![(1..4u64, 0..9usize), (1..700u64, 0..24usize), (1..3u64, 3000..70_000usize)];
    let step = (0..6u8, index, run).prop_map(|(kind, index, (count, len))| (kind, index, count, len));
    proptest::collection::vec(step, 1..if cfg!(miri) { 3 } else { 30 })
}

fn changes_of((kind, from, count, len): Step, mut each: impl FnMut(Change<'_>)) {
    let to = from.saturating_add(count - 1).min(INDEX_MAX);
    let value = |index: u64| vec![index as u8 ^ kind; len];
    match kind {
        0 => (from..=to).for_each(|index| each(Change::Set { index, value: &value(index) })),
        1 => (from..=to).rev().for_each(|index| each(Change::Set { index, value: &value(index) })),
        2 => (from..=to).step_by(3).for_each(|index| each(Change::Insert { index, value: &value(index) })),
        3 => each(Change::Delete { from, to }),
        4 => each(Change::Delete { from, to: if len > 100 { INDEX_MAX } else { from } }),
        _ => each(Change::Seek(from)),
    }
}

fn content(array: &Array) -> (u64, Vec<(u64, &[u8])>) {
    (array.cursor(), array.iter().collect())
}

fn assert_sound(array: &Array) {
    assert_eq!(array.count(), array.iter().count());
    assert_eq!(array.bytes, array.slices().map(Slice::memory).sum::<usize>());
    assert_eq!(array.length(), array.iter().next_back().map_or(0, |(index, _)| index + 1));
    assert!(array.rest.values().all(|slice| slice.len() > 0));
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(if cfg!(miri) { 1 } else { 64 }))]

    #[test]
    fn array_behaves_like_a_map(steps in steps()) {
        let (mut array, mut map) = (Array::default(), BTreeMap::new());
        for step @ (_, from, count, _) in steps {
            changes_of(step, |change| {
                let mut bytes = Vec::new();
                let op = change.encode(&mut bytes);
                assert_eq!(Change::decode(op, &bytes), Some(change));
                let before = map.len();
                match change {
                    Change::Set { index, value } | Change::Insert { index, value } => _ = map.insert(index, value.to_vec()),
                    Change::Delete { from, to } => map.retain(|index, _| !(from..=to).contains(index)),
                    Change::Seek(_) => {}
                }
                let done = array.apply(change);
                assert_eq!((done == Done::Added, done == Done::Removed), (map.len() > before, map.len() < before));
            });
            let (from, to) = (from.saturating_sub(count), from.saturating_add(2 * count));
            prop_assert!(array.range(from, to).rev().eq(map.range(from..=to).rev().map(|(index, value)| (*index, &value[..]))));
            prop_assert_eq!(array.get(from), map.get(&from).map(Vec::as_slice));
        }
        prop_assert!(array.iter().eq(map.iter().map(|(index, value)| (*index, &value[..]))));
        assert_sound(&array);
        assert_sound(&array.clone());
    }

    #[test]
    fn array_is_copied_exactly_while_it_changes(before in steps(), meanwhile in steps()) {
        let (mut array, mut copy) = (Array::default(), Array::default());
        before.into_iter().for_each(|step| changes_of(step, |change| _ = array.apply(change)));
        let (mut from, to, mut meanwhile) = (Some(0), array.length(), meanwhile.into_iter());
        while let Some(index) = from {
            from = array.describe((index, to), 3000, |change| _ = copy.apply(change));
            if let Some(step) = meanwhile.next() {
                changes_of(step, |change| _ = (array.apply(change), copy.apply(change)));
            }
        }
        prop_assert!(content(&copy) == content(&array));
    }

    #[test]
    fn payload_round_trips_and_a_truncated_one_is_refused(steps in steps(), number in any::<i64>(), cut in any::<usize>()) {
        let (mut array, mut bytes) = (Array::default(), Vec::new());
        steps.into_iter().for_each(|step| changes_of(step, |change| _ = array.apply(change)));
        array.apply(Change::Set { index: 7, value: number.to_string().as_bytes() });
        rdb::write(&array, &mut bytes);
        let back = rdb::read(&mut Input::new(&bytes)).expect("what was written");
        prop_assert!(content(&back) == content(&array));
        prop_assert!(rdb::read(&mut Input::new(&bytes[..cut % bytes.len()])).is_err());
    }
}

#[test]
fn an_element_costs_about_five_bytes_beside_its_value() {
    for (gap, overhead_max) in [(1, 5), (1000, 8)] {
        let mut array = Array::default();
        (0..5000).for_each(|at| _ = array.apply(Change::Set { index: at * gap, value: b"21.5" }));
        assert!(
            array.allocated_bytes() < 5000 * (4 + overhead_max),
            "{} bytes with gaps of {gap}",
            array.allocated_bytes()
        );
    }
}

mod fuzz {
    use super::{Array, Change, Input, assert_sound, content, rdb};

    #[test]
    fn array_effects() {
        bolero::check!().for_each(|bytes: &[u8]| {
            let mut array = Array::default();
            for effect in bytes.split(|byte| *byte == 0xfe) {
                let [op, value @ ..] = effect else { continue };
                Change::decode(48 + op % 5, value).into_iter().for_each(|change| _ = array.apply(change));
            }
            assert_sound(&array);
        });
    }

    #[test]
    fn array_payloads() {
        bolero::check!().for_each(|bytes: &[u8]| {
            // Small bytes are more likely to form valid counts, kinds and lengths.
            let small: Vec<u8> =
                bytes.iter().map(|byte| if *byte < 0xe0 { byte % 4 } else { *byte }).collect();
            for bytes in [bytes, &small] {
                let Ok(array) = rdb::read(&mut Input::new(bytes)) else { continue };
                assert_sound(&array);
                assert!(array.count() > 0 && array.allocated_bytes() < 200 + 200 * bytes.len());
                let mut again = Vec::new();
                rdb::write(&array, &mut again);
                assert_eq!(content(&rdb::read(&mut Input::new(&again)).expect("readable")), content(&array));
            }
        });
    }
}
