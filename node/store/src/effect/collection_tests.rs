//! Applies random effects to values of every type, matching or not. Counters must stay correct, and decoding
//! the encoded effects must produce the same data.

use super::*;
use crate::lanes::Lanes;
use crate::object::{End, Kind, Score};
use crate::{codec, test_harness};
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
struct Step {
    key: u8,
    what: u8,
    member: u16,
    number: u32,
    len: usize,
}

fn step() -> impl Strategy<Value = Step> {
    // Lengths around the limit of a packed element, and a few that fill chunks.
    let len = prop_oneof![8 => 0usize..70, 1 => 2000usize..3000];
    (0u8..4, 0u8..16, 0u16..300, 0u32..400, len).prop_map(|(key, what, member, number, len)| Step {
        key,
        what,
        member,
        number,
        len,
    })
}

/// Applies `step` to `direct`, and after encoding and decoding to `through_bytes`.
fn apply(step: &Step, direct: &Lanes, through_bytes: &Lanes) {
    let key = format!("key{}", step.key).into_bytes();
    let member = format!("m{}", step.member).into_bytes();
    let value = vec![b'v'; step.len];
    let indices: Vec<u8> = (step.number..step.number + 5).flat_map(u32::to_le_bytes).collect();
    let end = if step.number.is_multiple_of(2) { End::Left } else { End::Right };
    let digits = step.number.to_string();
    let change = match step.what {
        0 | 1 => Change::Hash(hash::Change::Set { field: &member, value: &value }),
        2 => Change::Hash(hash::Change::Delete { field: &member }),
        3 | 4 => Change::List(list::Change::Push { end, value: &value }),
        5 => Change::List(list::Change::Pop { end, count: step.number % 4 }),
        6 => Change::List(list::Change::Set { index: step.number % 20, value: &value }),
        7 => Change::List(list::Change::Insert { index: step.number % 20, value: &value }),
        8 => Change::List(list::Change::Remove { indices: Indices::new(&indices).expect("whole") }),
        9 | 10 => Change::Set(set::Change::Add { member: &member }),
        11 => Change::Set(set::Change::Remove { member: &member }),
        12 => Change::Zset(zset::Change::Set {
            member: &member,
            score: Score::new(f64::from(step.number)).expect("a number"),
        }),
        13 => Change::Zset(zset::Change::Remove { member: &member }),
        14 => Change::expire(Some(UnixMs(u64::from(step.number)))),
        _ if step.number < 40 => Change::DELETE,
        _ if step.number < 60 => Change::set(&value, None),
        _ => Change::Set(set::Change::Add { member: digits.as_bytes() }),
    };
    let slot = Slot::of_key(&key);
    let effect = Effect { slot, db: 0, key: &key, change };
    direct.lock(direct.of(slot)).apply(&effect);
    let mut bytes = Vec::new();
    codec::encode(&effect, &mut bytes);
    let (read, rest) = codec::decode(&bytes).expect("was encoded");
    assert!(rest.is_empty());
    through_bytes.lock(through_bytes.of(slot)).apply(&read);
}

/// Returns the contents, after checking each slot's counters against a recount.
fn content(lanes: &Lanes) -> BTreeMap<Vec<u8>, (Kind, Vec<String>)> {
    let (mut all, mut memory) = (BTreeMap::new(), 0);
    for number in 0..lanes.count() {
        let lane = lanes.lock(number);
        let mut keys = (0, 0);
        for (_, table) in lane.slots() {
            let bytes: usize = table.entries().map(|entry| entry.allocated()).sum();
            let expiring = table.entries().filter(|entry| entry.expires().is_some()).count();
            assert_eq!((table.bytes(), table.expiring() as usize), (bytes, expiring));
            keys = (keys.0 + table.len() as u64, keys.1 + expiring as u64);
            memory += bytes + table.table().allocation_size();
            for entry in table.entries() {
                all.insert(entry.key().to_vec(), (entry.kind(), test_harness::changes(&entry.expanded())));
            }
        }
        assert_eq!((lane.databases()[0].keys, lane.databases()[0].expiring), keys);
    }
    let off = lanes.memory().abs_diff(memory);
    assert!(off <= lanes.count() * 16 * 1024, "{} bytes reported, {memory} there", lanes.memory());
    all
}

fn check_random_effects(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        steps in proptest::collection::vec(step(), 0..600)
    )| {
        let (direct, through_bytes) = (Lanes::new(2, 1, 1), Lanes::new(4, 1, 2));
        for (i, step) in steps.iter().enumerate() {
            apply(step, &direct, &through_bytes);
            if i % 50 == 0 {
                content(&direct);
            }
        }
        prop_assert_eq!(content(&direct), content(&through_bytes));
    });
}

#[test]
fn a_few_sequences_of_collection_effects_replay_from_their_encoding() {
    check_random_effects(if cfg!(miri) { 2 } else { 12 });
}

#[test]
#[ignore = "slow"]
fn collection_effects_keep_the_counters_right_and_replay_from_their_encoding() {
    check_random_effects(96);
}
