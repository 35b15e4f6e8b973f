//! Tests of payloads for hashes with expiring fields.

use super::decode::TargetKey;
use super::{form, payload};
use crate::Entry;
use crate::hash::Hasher;
use crate::object::hash::{Change, DEADLINE_MAX};
use crate::object::{Collection, Hash, Kind, Value};
use capstan_base::time::UnixMs;
use proptest::prelude::*;
use std::collections::BTreeMap;

type Fields = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

fn fields(entry: &Entry) -> Fields {
    let all = Hash::of(Value::of(entry)).into_iter().flat_map(|hash| hash.fields());
    all.map(|it| (it.name.to_vec(), (it.value.to_vec(), it.deadline.map(|at| at.0)))).collect()
}

/// Decodes `value` after appending `version` and a zero checksum.
fn read(value: &[u8], version: u16) -> Option<Entry> {
    let bytes = [value, &version.to_le_bytes(), &[0; 8]].concat();
    payload::read(&bytes, TargetKey { db: 0, key: b"key", hasher: &Hasher::seeded(7) }).ok()
}

/// A hash with one field in each encoding: Redis 8.8 listpack, Redis 8.8 table, and Valkey 9.
const SAMPLES: [(&[u8], u16, u64); 3] = [
    (
        b"\x19&\xab_\xb0\xa2\x01\0\0\x16\x16\0\0\0\x03\0\x81a\x02\x01\x01\xf4&\xab_\xb0\xa2\x01\0\0\t\xff",
        14,
        0x01a2_b05f_ab26,
    ),
    (b"\x18\x10\0\0\0\0\0\0\0\x01\x05\x01a\x011", 12, 20),
    (b"\x16\x01\x01a\x011\x07\0\0\0\0\0\0\0", 80, 7),
];

#[test]
fn the_forms_of_redis_and_valkey_are_read_with_their_deadlines() {
    for (value, version, at) in SAMPLES {
        let wanted = Fields::from([(b"a".to_vec(), (b"1".to_vec(), Some(at)))]);
        assert_eq!(read(value, version).map(|entry| fields(&entry)), Some(wanted));
    }
    assert!(read(b"\x18\0\0\0\0\0\0\x01\0\x01\x05\x01a\x011", 12).is_none(), "a deadline beyond 48 bits");
    assert!(read(b"\x18\x10\0\0\0\0\0\0\0\x02\x05\x01a\x011\x06\x01a\x012", 12).is_none(), "a field twice");
    assert!(read(b"\x16\x01\x01a\x011\xfe\xff\xff\xff\xff\xff\xff\xff", 80).is_none(), "a negative deadline");
}

#[test]
fn fuzzing_payloads_with_deadlines_finds_no_panic() {
    bolero::check!().for_each(|bytes: &[u8]| {
        for (sample, version, _) in SAMPLES {
            // Random bytes rarely form a value, so they are also used as edits to a valid one.
            let mut edited = sample.to_vec();
            for [at, byte] in bytes.as_chunks().0.iter().take(3) {
                edited[1 + usize::from(*at) % (sample.len() - 1)] = *byte;
            }
            for entry in [edited, [&sample[..1], bytes].concat()].iter().filter_map(|it| read(it, version)) {
                let again = payload::write(&entry);
                assert_eq!(read(&again[..again.len() - 10], 12).map(|it| fields(&it)), Some(fields(&entry)));
            }
        }
    });
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 256 }, ..Default::default() })]
    #[test]
    fn a_payload_reads_back_and_a_damaged_one_is_refused_or_sound(
        wanted in proptest::collection::btree_map(
            proptest::collection::vec(any::<u8>(), 0..4),
            (proptest::collection::vec(any::<u8>(), 0..4), proptest::option::of(1..=DEADLINE_MAX.0)),
            1..6,
        ),
        damage in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..4),
    ) {
        let mut entry = Entry::packed(0, b"key", Kind::Hash, b"", None);
        for (field, (value, at)) in &wanted {
            Hash::change(&mut entry, &Hasher::seeded(1), Change::set(field, value, at.map(UnixMs)));
        }
        let bytes = payload::write(&entry);
        let value = &bytes[..bytes.len() - 10];
        prop_assert_eq!(value[0] == form::HASH_EXPIRING, wanted.values().any(|(_, at)| at.is_some()));
        prop_assert_eq!(read(value, 12).map(|entry| fields(&entry)), Some(wanted));
        for (value, version) in SAMPLES.into_iter().map(|it| (it.0, it.1)).chain([(value, 12)]) {
            let mut value = value.to_vec();
            let len = value.len();
            prop_assert!(read(&value[..damage[0].0 % len], version).is_none());
            damage.iter().for_each(|(at, byte)| value[1 + at % (len - 1)] = *byte);
            if let Some(entry) = read(&value, version) {
                let again = payload::write(&entry);
                prop_assert_eq!(read(&again[..again.len() - 10], 12).map(|it| fields(&it)), Some(fields(&entry)));
            }
        }
    }
}
