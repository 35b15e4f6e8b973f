//! Tests that compaction moves blocks and changes nothing else. They run on the system's allocator; the tests
//! of the binary show that memory comes back.

use super::*;
use crate::effect::KeyChange;
use crate::object::{End, Score, Value, hash, list, set, zset};
use crate::{Access, Change, Effect, Entry};
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use std::collections::BTreeMap;

const KEYS: usize = 6000;

/// Returns key number `number`. Half of the keys share a slot, whose table takes many steps.
fn key(number: usize) -> Vec<u8> {
    if number % 20 < 10 { format!("{{shared}}{number}") } else { format!("key{number}") }.into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; [0, 30, 700, 5000, 20_000][number % 97 % 5]]
}

fn apply(lanes: &Lanes, key: &[u8], change: Change<'_>) {
    let slot = Slot::of_key(key);
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key, change });
}

fn set(lanes: &Lanes, number: usize) {
    let expires = number.is_multiple_of(3).then_some(UnixMs(1 << 50));
    apply(lanes, &key(number), Change::set(&value(number), expires));
}

/// Returns lanes from which nine keys in ten have been deleted.
fn thinned_out() -> Lanes {
    let lanes = Lanes::new(4, 1, 7);
    lanes.set_access(|_| Access::Mine);
    (0..KEYS).for_each(|number| set(&lanes, number));
    for number in (0..KEYS).filter(|number| !number.is_multiple_of(10)) {
        apply(&lanes, &key(number), Change::Key(KeyChange::Delete));
    }
    lanes
}

/// Describes every entry by what commands and scans can observe, and returns its address beside that.
fn entries(lanes: &Lanes) -> (Vec<String>, Vec<usize>) {
    let mut all = Vec::new();
    for lane in (0..lanes.count()).map(|number| lanes.lock(number)) {
        for (slot, table) in lane.slots() {
            for bucket in 0..table.entries.num_buckets() {
                let Some(entry) = table.entries.get_bucket(bucket) else { continue };
                let place = (slot, bucket, lane.layout_tag(slot), table.occupied());
                let contents =
                    (entry.key(), crc32c::crc32c(entry.expanded().value()), entry.expires(), entry.access());
                all.push((format!("{place:?} {contents:?}"), entry.address()));
            }
        }
    }
    all.into_iter().unzip()
}

fn run(lanes: &Lanes, gain_bytes_min: usize) -> Counts {
    let mut pass = Pass::new(0, gain_bytes_min);
    while pass.step(lanes) == Progress::More {}
    pass.counts()
}

#[test]
fn a_pass_changes_only_addresses() {
    let lanes = thinned_out();
    let (before, old_addresses) = entries(&lanes);
    let counts = run(&lanes, 0);
    let (after, new_addresses) = entries(&lanes);
    assert_eq!(before, after);
    assert_eq!(counts.moved_entries + counts.kept_entries, after.len() as u64);
    assert!(counts.moved > 0 && old_addresses != new_addresses);
}

#[test]
fn a_pass_that_would_gain_too_little_moves_nothing() {
    let lanes = thinned_out();
    let before = entries(&lanes);
    assert_eq!(run(&lanes, usize::MAX), Counts::default());
    assert_eq!(entries(&lanes), before);
}

#[test]
fn keys_may_come_and_go_between_steps() {
    let lanes = thinned_out();
    let mut model: BTreeMap<usize, bool> = (0..KEYS).map(|number| (number, number % 10 == 0)).collect();
    let (mut pass, mut number) = (Pass::new(0, 0), 0);
    while pass.step(&lanes) == Progress::More {
        for _ in 0..40 {
            number = (number + 7919) % KEYS;
            let exists = model.entry(number).or_default();
            match *exists {
                true => apply(&lanes, &key(number), Change::Key(KeyChange::Delete)),
                false => set(&lanes, number),
            }
            *exists = !*exists;
        }
    }
    assert!(pass.counts().moved > 0);
    for (number, exists) in model {
        let bytes = key(number);
        let key = Key { bytes: &bytes, slot: Slot::of_key(&bytes), hash: lanes.hash(&bytes) };
        let found =
            lanes.lock(lanes.of(key.slot)).find(0, key).map(|entry| entry.expanded().value().to_vec());
        assert_eq!(found, exists.then(|| value(number)), "key {number}");
    }
}

#[test]
fn a_pass_skips_a_lane_that_a_long_command_holds() {
    let lanes = thinned_out();
    let _held = lanes.lock_long(0);
    assert!(run(&lanes, 0).moved > 0);
}

#[test]
fn a_relocated_entry_keeps_its_stamp_and_its_encoding() {
    let mut entry = Entry::new(3, b"key", b"old", Some(UnixMs(9)));
    entry.write(0, b"new");
    entry.set_access(77);
    let address = entry.address();
    entry.relocate();
    assert_ne!(entry.address(), address);
    assert_eq!((entry.db(), entry.key(), entry.value()), (3, &b"key"[..], &b"new"[..]));
    assert_eq!((entry.expires(), entry.access(), entry.was_written()), (Some(UnixMs(9)), 77, true));
}

/// Returns the elements of every collection in the order in which a copy visits them, and their addresses.
fn collections(lanes: &Lanes) -> (Vec<String>, Vec<usize>) {
    let (mut described, mut addresses) = (Vec::new(), Vec::new());
    for lane in (0..lanes.count()).map(|number| lanes.lock(number)) {
        for entry in lane.slots().flat_map(|(_, table)| table.entries()) {
            described.push(format!("{:?} {}", entry.key(), entry.allocated()));
            crate::rebuild::all(&entry.expanded(), |change| described.push(format!("{change:?}")));
            let first = match Value::of(entry.plain().unwrap()) {
                Value::Hash(hash) => hash.iter().next().map(|(_, value)| crate::object::Member::Text(value)),
                Value::List(list) => list.get(0),
                Value::Zset(zset) => zset.iter().next().map(|(member, _)| member),
                Value::Set(_) | Value::Text(_) | Value::Stream(_) | Value::Registered(_) => None,
            };
            addresses.extend(first.map(|bytes| bytes.as_ptr().addr()));
        }
    }
    (described, addresses)
}

#[test]
fn a_pass_moves_the_contents_of_large_collections_in_steps_and_changes_none() {
    let lanes = Lanes::new(1, 1, 7);
    lanes.set_access(|_| Access::Mine);
    let keys = || (0..60).map(|number| (number, format!("{{shared}}{number}").into_bytes()));
    for (number, key) in keys() {
        for element in 0..if number < 4 { 12_000 } else { 600 } {
            let text = &format!("{element:0width$}", width = [20, 20, 300][element % 3]).into_bytes();
            let changes = [
                Change::Hash(hash::Change::Set { field: text, value: text }),
                Change::List(list::Change::Push { end: End::Right, value: text }),
                Change::Set(set::Change::Add { member: text }),
                Change::Zset(zset::Change::Set { member: text, score: Score::ONE }),
            ];
            apply(&lanes, &key, changes[number % 4]);
        }
    }
    keys()
        .filter(|(number, _)| *number >= 4 && number % 5 > 0)
        .for_each(|(_, key)| apply(&lanes, &key, Change::DELETE));
    let (before, old_addresses) = collections(&lanes);
    let mut pass = Pass::new(0, 0);
    while pass.step(&lanes) == Progress::More {
        assert!(pass.relocator.work < 4 * STEP_WORK, "a step did {} units of work", pass.relocator.work);
    }
    let (after, new_addresses) = collections(&lanes);
    assert!(before == after && old_addresses != new_addresses);
    assert!(pass.counts().moved + pass.counts().kept > 3 * 4000, "every long element is visited");
}

#[test]
fn a_pass_visits_the_deadlines_of_a_hash() {
    let visited_blocks = |deadline: Option<UnixMs>| {
        let lanes = Lanes::new(1, 1, 7);
        lanes.set_access(|_| Access::Mine);
        for number in 0..640 {
            apply(&lanes, b"hash", Change::Hash(hash::Change::set(&key(number), b"value", deadline)));
        }
        let counts = run(&lanes, 0);
        counts.moved + counts.kept
    };
    // The box, its two vectors, and a group of positions for every 32 fields.
    assert_eq!(visited_blocks(Some(UnixMs(u64::from(u32::MAX)))), visited_blocks(None) + 3 + 20);
}
