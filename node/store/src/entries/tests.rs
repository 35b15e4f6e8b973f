//! Compares the table with a map, under varying rates of hash collisions.

use super::*;
use crate::hash::Hasher;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// The number of hash bits that differ between keys. With 0, all keys have the same home group.
#[derive(Debug, Clone, Copy)]
struct Bits(u32);

impl Bits {
    fn hash(self, key: &[u8]) -> u64 {
        Hasher::seeded(7).hash(key) & !(u64::MAX.checked_shr(self.0).unwrap_or(0))
    }
}

fn key(number: u16) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

fn insert(table: &mut Entries, entry: StoredEntry, hash_of: impl Fn(&StoredEntry) -> u64) -> usize {
    let hash = hash_of(&entry);
    if let Some(step) = table.resize_before_insert(hash) {
        table.resize(step, hash_of, |_, _| {});
    }
    table.insert_unique(hash, entry)
}

/// Checks that the table contains exactly the entries of `there`, and that lookups find them.
fn check(table: &Entries, there: &BTreeMap<u16, u16>, bits: Bits) {
    assert_eq!((table.len(), table.is_empty()), (there.len(), there.is_empty()));
    assert!(table.len() <= table.capacity());
    let mut seen: Vec<_> =
        table.iter().map(|entry| (entry.key().to_vec(), entry.expanded().value().to_vec())).collect();
    let mut want: Vec<_> = there.iter().map(|(k, v)| (key(*k), v.to_le_bytes().to_vec())).collect();
    seen.sort();
    want.sort();
    assert_eq!(seen, want);
    for number in there.keys() {
        let key = key(*number);
        let place = table.find_bucket_index(bits.hash(&key), |entry| entry.is(0, &key)).expect("it is there");
        assert!(place < table.num_buckets());
        assert_eq!(table.get_bucket(place).expect("found").key(), key);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(u16, u16),
    Remove(u16),
    RemoveMany(u16),
    Shrink,
}

fn step() -> impl Strategy<Value = Step> {
    let number = 0u16..400;
    prop_oneof![
        30 => (number.clone(), any::<u16>()).prop_map(|(key, value)| Step::Put(key, value)),
        12 => number.prop_map(Step::Remove),
        1 => (2u16..5).prop_map(Step::RemoveMany),
        1 => Just(Step::Shrink),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 96 }, ..Default::default() })]
    #[test]
    fn table_matches_a_map_and_moves_entries_only_on_resize(
        steps in proptest::collection::vec(step(), 0..900), bits in 0u32..=64
    ) {
        let (bits, mut table, mut there) = (Bits(bits), Entries::default(), BTreeMap::new());
        let hash_of = |entry: &StoredEntry| bits.hash(entry.key());
        for (i, step) in steps.iter().enumerate() {
            match step {
                Step::Put(number, value) => {
                    let (key, value_bytes) = (key(*number), value.to_le_bytes());
                    let hash = bits.hash(&key);
                    if let Some(entry) = table.find_mut(hash, |entry| entry.is(0, &key)) {
                        entry.replace(&key, &value_bytes, None);
                    } else {
                        let at = |table: &Entries, i| table.get_bucket(i).map(|entry| entry.key().as_ptr());
                        let before: Vec<_> = (0..table.num_buckets()).map(|i| at(&table, i)).collect();
                        let full = table.len() == table.capacity();
                        let place = insert(&mut table, crate::Entry::new(0, &key, &value_bytes, None).into(), hash_of);
                        prop_assert!(table.get_bucket(place).is_some_and(|entry| entry.is(0, &key)));
                        let stays = |(i, there): (usize, &Option<_>)| i == place || *there == at(&table, i);
                        prop_assert!(full || before.iter().enumerate().all(stays), "others have moved");
                    }
                    there.insert(*number, *value);
                }
                Step::Remove(number) => {
                    let key = key(*number);
                    let found = table.find_bucket_index(bits.hash(&key), |entry| entry.is(0, &key));
                    let gone = found.and_then(|place| table.remove(bits.hash(&key), place));
                    prop_assert_eq!(gone.is_some(), there.remove(number).is_some());
                }
                Step::RemoveMany(of) => {
                    let wanted = |entry: &StoredEntry| entry.expanded().value()[0].is_multiple_of(*of as u8);
                    let gone = table.extract_if(hash_of, wanted).len();
                    let before = there.len();
                    there.retain(|_, value| !value.to_le_bytes()[0].is_multiple_of(*of as u8));
                    prop_assert_eq!(gone, before - there.len());
                }
                Step::Shrink => {
                    if let Some(step) = table.resize_after_removal() {
                        table.resize(step, hash_of, |_, _| {});
                        prop_assert!(table.capacity() <= 3 * table.len() + GROUP_BUCKETS);
                    }
                }
            }
            if i % 64 == 0 {
                check(&table, &there, bits);
            }
        }
        check(&table, &there, bits);
        for entry in table.iter_mut() {
            entry.set_db(1);
        }
        prop_assert!(table.iter().all(|entry| entry.db() == 1));
        prop_assert_eq!(table.into_entries().count(), there.len());
    }
}

#[test]
fn table_of_any_size_has_little_overhead_per_key() {
    let (bits, mut table, mut sum) = (Bits(64), Entries::default(), 0.0);
    for number in 0..4000 {
        let key = key(number);
        insert(&mut table, crate::Entry::new(0, &key, b"", None).into(), |entry| bits.hash(entry.key()));
        let bytes = table.allocation_size() as f64 / table.len() as f64;
        assert!(bytes <= if number < 32 { 80.0 } else { 18.0 }, "{bytes} at {number}");
        sum += bytes;
    }
    assert!(sum / 4000.0 < 14.0, "{} on average", sum / 4000.0);
}

/// A large table, the keys that it should have, and the resizes that it has gone through.
struct Large {
    table: Entries,
    keys: BTreeSet<u16>,
    hash: fn(&[u8]) -> u64,
    /// Each step, with the number of entries that it has moved.
    steps: Vec<(Resize, usize)>,
}

impl Large {
    fn with_hash(hash: fn(&[u8]) -> u64) -> Self {
        Self { table: Entries::default(), keys: BTreeSet::new(), hash, steps: Vec::new() }
    }

    fn take(&mut self, step: Option<Resize>) {
        let (Some(step), hash, mut moved) = (step, self.hash, 0) else { return };
        self.table.resize(
            step,
            |entry| hash(entry.key()),
            |from, to| {
                assert!(from < to || matches!(step, Resize::Rebuild { .. }), "{step:?}: from {from} to {to}");
                moved += 1;
            },
        );
        self.steps.push((step, moved));
        if self.table.groups.len() > SEGMENT_GROUPS {
            assert_eq!((self.table.len(), self.table.iter().count()), (self.keys.len(), self.keys.len()));
            assert!(self.keys.iter().all(|number| self.find(*number).is_some()), "after {step:?}");
        }
    }

    fn find(&self, number: u16) -> Option<usize> {
        let key = number.to_le_bytes();
        self.table.find_bucket_index((self.hash)(&key), |entry| entry.is(0, &key))
    }

    fn add(&mut self, number: u16) {
        let key = number.to_le_bytes();
        assert_eq!(self.find(number), None);
        self.take(self.table.resize_before_insert((self.hash)(&key)));
        self.table.insert_unique((self.hash)(&key), crate::Entry::new(0, &key, b"", None).into());
        self.keys.insert(number);
    }

    fn remove(&mut self, number: u16) {
        let bucket = self.find(number).expect("it was added");
        assert!(self.table.remove((self.hash)(&number.to_le_bytes()), bucket).is_some());
        self.keys.remove(&number);
        self.take(self.table.resize_after_removal());
    }

    fn count(&self, step: Resize) -> usize {
        self.steps.iter().filter(|(taken, _)| *taken == step).count()
    }
}

/// A hash that is cheap without optimisation.
fn mixed(key: &[u8]) -> u64 {
    crate::usage::SplitMix64(u64::from(key[0]) << 8 | u64::from(key[1])).next_u64()
}

#[test]
#[cfg_attr(miri, ignore = "too many keys")]
fn large_table_grows_and_shrinks_one_segment_at_a_time() {
    let mut large = Large::with_hash(mixed);
    (0..u16::MAX).for_each(|number| large.add(number));
    assert_eq!((large.table.groups(), large.count(Resize::Split)), (16 * SEGMENT_GROUPS, 15));
    (0..u16::MAX).for_each(|number| large.remove(number));
    assert_eq!((large.table.groups(), large.count(Resize::Merge)), (0, 12));
    let most_moved = large.steps.iter().map(|(_, moved)| *moved).max();
    assert!(most_moved <= Some(SEGMENT_GROUPS * GROUP_BUCKETS), "{most_moved:?}");
}

#[test]
#[cfg_attr(miri, ignore = "too many keys")]
fn resize_finishes_although_the_writes_change_direction() {
    let (mut large, mut next) = (Large::with_hash(mixed), 0);
    while large.count(Resize::Split) < 4 {
        large.add(next);
        next += 1;
    }
    while large.count(Resize::Merge) < 1 {
        next -= 1;
        large.remove(next);
    }
    assert_eq!(large.count(Resize::Split), 7, "the growth went on during the removals");
    (next..20_000).for_each(|number| large.add(number));
    assert_eq!((large.count(Resize::Merge), large.table.groups()), (6, 4 * SEGMENT_GROUPS));
}

#[test]
#[cfg_attr(miri, ignore = "too many keys")]
fn keys_that_all_have_the_same_segment_still_fit() {
    let mut large = Large::with_hash(|key| mixed(key) & !0xffff_ff00);
    (0..20_000).for_each(|number| large.add(number));
    assert!(!has_segments(large.table.groups.len()));
    (0..20_000).for_each(|number| large.remove(number));
    assert_eq!(large.table.groups(), 0);
}
