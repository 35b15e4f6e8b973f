//! Compares random changes of one entry with a plain struct.

use super::*;
use crate::hash::Hasher;
use crate::object::set::Change as SetChange;
use crate::object::{Collection, Set, Value};
use proptest::prelude::*;

#[test]
fn a_small_entry_occupies_one_class_of_64_bytes_with_and_without_expiry() {
    let key = [b'k'; 16];
    let value = [b'v'; 32];
    assert_eq!(Entry::new(0, &key, &value, None).allocated(), 64);
    assert_eq!(Entry::new(0, &key, &value, Some(UnixMs(1))).allocated(), 64);
}

#[test]
fn classes_waste_at_most_a_quarter_and_never_shrink() {
    let mut last = 0;
    for size in 8..100_000 {
        let class = class(size);
        assert!(class >= size && class >= last && class.is_multiple_of(16), "{size}");
        assert!(size < 64 || class - size <= size / 4, "{size} -> {class}");
        last = class;
    }
}

#[derive(Debug, Clone)]
enum Change {
    Replace(Vec<u8>, Option<u64>),
    Expire(Option<u64>),
    Write(usize, Vec<u8>),
    Splice(usize, usize, Vec<u8>),
    Move(u8),
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => proptest::collection::vec(any::<u8>(), 0..80),
        1 => (65_500usize..65_600, any::<u8>()).prop_map(|(len, byte)| vec![byte; len]),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        (value(), any::<Option<u64>>()).prop_map(|(v, e)| Change::Replace(v, e)),
        any::<Option<u64>>().prop_map(Change::Expire),
        (0usize..100, value()).prop_map(|(at, v)| Change::Write(at, v)),
        (any::<usize>(), 0usize..40, value()).prop_map(|(at, gone, v)| Change::Splice(at, gone, v)),
        any::<u8>().prop_map(Change::Move),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 8 } else { 256 }, ..Default::default() })]
    #[test]
    fn entry_behaves_like_a_plain_struct(
        key in value(), first in value(), changes in proptest::collection::vec(change(), 0..12)
    ) {
        let mut entry = Entry::new(3, &key, &first, None);
        let (mut db, mut model, mut expires) = (3, first, None);
        for change in changes {
            match change {
                Change::Replace(value, at) => {
                    entry.replace(&key, &value, at.map(UnixMs));
                    (model, expires) = (value, at);
                }
                Change::Expire(at) => { entry.set_expires(at.map(UnixMs)); expires = at; }
                Change::Write(offset, bytes) => {
                    entry.write(offset, &bytes);
                    if model.len() < offset + bytes.len() { model.resize(offset + bytes.len(), 0); }
                    model[offset..offset + bytes.len()].copy_from_slice(&bytes);
                }
                Change::Splice(at, gone, bytes) => {
                    let at = at % (model.len() + 1);
                    let gone = gone.min(model.len() - at);
                    let (one, two) = bytes.split_at(bytes.len() / 3);
                    entry.splice(at, gone, &[one, two]);
                    model.splice(at..at + gone, bytes);
                }
                Change::Move(to) => { entry.set_db(to); db = to; }
            }
            prop_assert_eq!(entry.key(), &key[..]);
            prop_assert_eq!(entry.value(), &model[..]);
            prop_assert_eq!(entry.expires(), expires.map(UnixMs));
            prop_assert!(entry.is(db, &key));
            prop_assert!(entry.allocated() >= key.len() + model.len() + 8);
        }
    }
}

#[test]
fn a_large_collection_survives_expiry_and_rename_and_is_freed_with_its_entry() {
    // The hasher's seed is never freed. Keeping it in a static stops it from being reported as a leak.
    static HASHER: std::sync::OnceLock<Hasher> = std::sync::OnceLock::new();
    let hasher = HASHER.get_or_init(|| Hasher::seeded(1));
    let made = |db, key: &[u8]| {
        let mut set = Entry::packed(db, key, Kind::Set, b"", None);
        for member in [&b"member"[..], &[b'm'; 5000]] {
            Set::change(&mut set, hasher, SetChange::Add { member });
        }
        assert!(set.object().is_some());
        set
    };
    let holds = |entry: &Entry, member: &[u8]| {
        Set::of(Value::of(entry)).is_some_and(|set| set.len() == 2 && set.contains(member))
    };
    let long = vec![b'k'; 70_000];
    for key in [&long[..5], &long[..]] {
        let mut entry = made(2, key);
        assert_eq!((entry.kind(), entry.text(), entry.value()), (Kind::Set, None, &b""[..]));
        for expires in [Some(UnixMs(7)), Some(UnixMs(8)), None, Some(UnixMs(9))] {
            entry.set_expires(expires);
            assert_eq!((entry.expires(), entry.kind(), entry.key()), (expires, Kind::Set, key));
            assert!(holds(&entry, b"member"));
        }
        let copy = entry.copied(5, b"copy");
        entry.set_db(4);
        let mut entry = entry.renamed(6, b"another name");
        Set::change(&mut entry, hasher, SetChange::Remove { member: b"member" });
        Set::change(&mut entry, hasher, SetChange::Add { member: b"changed" });
        assert!(
            entry.is(6, b"another name") && entry.expires() == Some(UnixMs(9)) && holds(&entry, b"changed")
        );
        assert!(copy.is(5, b"copy") && copy.expires() == Some(UnixMs(9)) && holds(&copy, b"member"));
        // Overwriting with a string must free the object, even if the string is exactly as long as the
        // pointer.
        entry.replace(b"another name", b"12345678", None);
        assert_eq!((entry.kind(), entry.text(), entry.db()), (Kind::Text, Some(&b"12345678"[..]), 6));
        let mut entry = made(0, key);
        entry.write(2, b"ab");
        assert_eq!((entry.text(), entry.expires()), (Some(&b"\0\0ab"[..]), None));
        drop(made(0, key));
    }
}
