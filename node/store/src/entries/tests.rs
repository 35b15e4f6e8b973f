//! Compares the table with a map, under varying rates of hash collisions.

use super::*;
use crate::hash::Hasher;
use proptest::prelude::*;
use std::collections::BTreeMap;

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

/// Checks that the table contains exactly the entries of `there`, and that lookups find them.
fn check(table: &Entries, there: &BTreeMap<u16, u16>, bits: Bits) {
    assert_eq!((table.len(), table.is_empty()), (there.len(), there.is_empty()));
    assert!(table.len() <= table.capacity());
    let mut seen: Vec<_> = table.iter().map(|entry| (entry.key().to_vec(), entry.value().to_vec())).collect();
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
        let hash_of = |entry: &Entry| bits.hash(entry.key());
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
                        let place = table.insert_unique(hash, Entry::new(0, &key, &value_bytes, None), hash_of);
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
                    let wanted = |entry: &Entry| entry.value()[0].is_multiple_of(*of as u8);
                    let gone = table.extract_if(hash_of, wanted).len();
                    let before = there.len();
                    there.retain(|_, value| !value.to_le_bytes()[0].is_multiple_of(*of as u8));
                    prop_assert_eq!(gone, before - there.len());
                }
                Step::Shrink => {
                    table.shrink_to(0, hash_of, |_, _| {});
                    prop_assert!(table.capacity() <= 2 * table.len() + GROUP_BUCKETS);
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
        table.insert_unique(bits.hash(&key), Entry::new(0, &key, b"", None), |entry| bits.hash(entry.key()));
        let bytes = table.allocation_size() as f64 / table.len() as f64;
        assert!(bytes <= if number < 32 { 80.0 } else { 18.0 }, "{bytes} at {number}");
        sum += bytes;
    }
    assert!(sum / 4000.0 < 14.0, "{} on average", sum / 4000.0);
}
