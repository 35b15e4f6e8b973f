//! Tests of the RDB codec: round trips of every type and encoding, hand-written legacy encodings, and
//! corrupted input.

use super::decode::TargetKey;
use super::file::{self, RdbFileError, RdbItem, RdbWriter};
use super::payload::{self, PayloadError};
use super::{Foreign, FormatError, crc64, form, output};
use crate::hash::Hasher;
use crate::object::{End, Hash, Kind, List, Score, Set, Zset, hash, list, set, zset};
use crate::{Entry, registered, test_harness};
use capstan_base::time::UnixMs;
use proptest::prelude::*;

fn hasher() -> Hasher {
    Hasher::seeded(7)
}

/// Returns an entry's type and contents, in an order that does not depend on how the entry was built.
fn content(entry: &Entry) -> (Kind, Vec<String>) {
    (entry.kind(), test_harness::changes(entry))
}

/// Builds a value of type `kind` with `texts` as its elements.
fn build_entry(kind: Kind, texts: &[Vec<u8>]) -> Entry {
    use crate::object::Collection;
    let (hasher, first) = (hasher(), texts.first().cloned().unwrap_or_default());
    let mut entry = match kind {
        Kind::Text => return Entry::new(0, b"key", &first, None),
        Kind::Registered => registered::blank(&capstan_type_array::ARRAY, 0, b"key", None),
        Kind::Hash | Kind::List | Kind::Set | Kind::Zset | Kind::Stream => {
            Entry::packed(0, b"key", kind, b"", None)
        }
    };
    for (number, text) in texts.iter().enumerate() {
        match kind {
            Kind::Text => {}
            Kind::Registered => {
                registered::array_insertion((number as u64).pow(3), text, &mut Vec::new()).apply(&mut entry);
            }
            Kind::Stream => {
                use crate::object::stream::{Change, Fields, Id, Stream};
                let (added, mut buffer) = (number as u64 + 1, Vec::new());
                let fields = Fields::pack([&first[..], &text[..]].into_iter(), &mut buffer).expect("a pair");
                Stream::change(
                    &mut entry,
                    &hasher,
                    Change::Add { id: Id { ms: added, seq: 0 }, added, fields },
                );
            }
            Kind::Hash => {
                Hash::change(&mut entry, &hasher, hash::Change::Set { field: text, value: &first });
            }
            Kind::List => {
                List::change(&mut entry, &hasher, list::Change::Push { end: End::Right, value: text });
            }
            Kind::Set => {
                Set::change(&mut entry, &hasher, set::Change::Add { member: text });
            }
            Kind::Zset => {
                let score = [number as f64, -0.1 * number as f64, f64::INFINITY, 1e300][number % 4];
                let score = Score::new(score).expect("a number");
                Zset::change(&mut entry, &hasher, zset::Change::Set { member: text, score });
            }
        }
    }
    entry
}

fn read(payload: &[u8]) -> Result<Entry, PayloadError> {
    payload::read(payload, TargetKey { db: 0, key: b"key", hasher: &hasher() })
}

/// Reads `file` and returns only the result.
fn outcome(file: &[u8]) -> Result<usize, RdbFileError> {
    file::read(file, &hasher(), |_| {})
}

/// Wraps a hand-written value in a payload.
fn framed(form: u8, value: &[u8], version: u16) -> Vec<u8> {
    let mut payload = [&[form], value, &version.to_le_bytes()].concat();
    payload.extend_from_slice(&crc64::update(0, &payload).to_le_bytes());
    payload
}

fn texts() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let text = prop_oneof![
        4 => (-5000i64..5000).prop_map(|number| number.to_string().into_bytes()),
        1 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        4 => proptest::collection::vec(any::<u8>(), 0..30),
        1 => (any::<u8>(), 0usize..20_000).prop_map(|(byte, len)| vec![byte; len]),
    ];
    proptest::collection::vec(text, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 128 }, ..Default::default() })]
    #[test]
    fn value_of_each_type_round_trips(texts in texts()) {
        for kind in Kind::ALL {
            let entry = build_entry(kind, &texts);
            let back = read(&payload::write(&entry)).expect("what was written can be read");
            prop_assert_eq!(content(&back), content(&entry));
        }
    }

    #[test]
    fn corrupted_payload_is_refused_or_yields_another_value(
        texts in texts(), changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>()
    ) {
        for kind in Kind::ALL {
            let right = payload::write(&build_entry(kind, &texts));
            let mut value = right[..right.len() - 10].to_vec();
            for (at, byte) in &changes {
                let at = at.index(value.len());
                value[at] = *byte;
            }
            for value in [&value[..], &value[..1 + cut.index(value.len())]] {
                if let Ok(entry) = read(&framed(value[0], &value[1..], 10)) {
                    prop_assert!(!content(&entry).1.is_empty());
                }
            }
        }
    }
}

#[test]
fn fuzzing_finds_no_panic_and_no_empty_collection() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let [form, value @ ..] = bytes else { return };
        for version in [9, 10, 15, 17, 80, 81] {
            if let Ok(entry) = read(&framed(*form, value, version)) {
                assert!(!content(&entry).1.is_empty());
            }
        }
        for head in [b"REDIS0004", b"REDIS0009", b"REDIS0017", b"VALKEY080", b"VALKEY081"] {
            let _ = outcome(&[head, bytes].concat());
        }
        for codec in [1, 2] {
            let _ = super::newer_tests::decompressed(&[&b"VCS\x01"[..], &[codec, 0, 1], bytes].concat());
        }
    });
}

#[test]
fn large_collections_round_trip() {
    let texts: Vec<Vec<u8>> = (0..3000).map(|i| format!("element {i}").into_bytes()).collect();
    for kind in Kind::ALL {
        let entry = build_entry(kind, &texts);
        assert_eq!(read(&payload::write(&entry)).map(|back| content(&back)), Ok(content(&entry)));
    }
}

#[test]
fn checksum_errors_are_distinguished_from_malformed_values() {
    let right = payload::write(&build_entry(Kind::Text, &[b"text".into()]));
    for at in 0..right.len() {
        let mut wrong = right.clone();
        wrong[at] ^= 1;
        assert_eq!(read(&wrong).map(|entry| content(&entry)), Err(PayloadError::Frame), "byte {at}");
    }
    assert_eq!(read(b"").map(drop), Err(PayloadError::Frame));
    let version = |version| read(&framed(form::TEXT, b"\x01a", version)).map(drop);
    assert_eq!(
        (version(17), version(18)),
        (Ok(()), Err(PayloadError::Frame)),
        "newer than all that is known"
    );
    assert_eq!((version(79), version(80)), (Err(PayloadError::Frame), Ok(())));
    let behind = read(&framed(form::TEXT, b"\x01ab", 10)).map(drop);
    assert_eq!(behind, Err(FormatError::Corrupt("trailing bytes after the value").into()));
}

/// Encodes an RDB string.
fn text(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    output::plain(&mut out, text);
    out
}

/// Encodes a ziplist as Redis 6 and earlier do.
fn ziplist(elements: &[&[u8]]) -> Vec<u8> {
    let (mut bytes, mut before) = (vec![0; 10], 0usize);
    for element in elements {
        let begin = bytes.len();
        if before < 254 {
            bytes.push(before as u8);
        } else {
            bytes.push(254);
            bytes.extend_from_slice(&(before as u32).to_le_bytes());
        }
        let number: Option<i64> = std::str::from_utf8(element).ok().and_then(|text| text.parse().ok());
        match number {
            Some(0..=12) => bytes.push(0xf1 + number.unwrap_or(0) as u8),
            Some(number @ -128..=127) => bytes.extend_from_slice(&[0xfe, number as u8]),
            Some(number @ -0x8000..=0x7fff) => {
                bytes.push(0xc0);
                bytes.extend_from_slice(&(number as i16).to_le_bytes());
            }
            Some(number @ -0x80_0000..=0x7f_ffff) => {
                bytes.push(0xf0);
                bytes.extend_from_slice(&number.to_le_bytes()[..3]);
            }
            Some(number) if i32::try_from(number).is_ok() => {
                bytes.push(0xd0);
                bytes.extend_from_slice(&(number as i32).to_le_bytes());
            }
            Some(number) => {
                bytes.push(0xe0);
                bytes.extend_from_slice(&number.to_le_bytes());
            }
            None => {
                match element.len() {
                    len @ 0..0x40 => bytes.push(len as u8),
                    len @ 0x40..0x4000 => bytes.extend_from_slice(&[0x40 | (len >> 8) as u8, len as u8]),
                    len => {
                        bytes.push(0x80);
                        bytes.extend_from_slice(&(len as u32).to_be_bytes());
                    }
                }
                bytes.extend_from_slice(element);
            }
        }
        before = bytes.len() - begin;
    }
    bytes.push(255);
    let all = (bytes.len() as u32).to_le_bytes();
    bytes[..4].copy_from_slice(&all);
    bytes[8..10].copy_from_slice(&(elements.len() as u16).to_le_bytes());
    bytes
}

#[test]
fn legacy_encodings_are_read() {
    let (medium, long) = (vec![b'm'; 300], vec![b'l'; 20_000]);
    let elements: [&[u8]; 12] = [
        b"0",
        b"12",
        b"13",
        b"-100",
        b"30000",
        b"-8000000",
        b"2000000000",
        b"9000000000",
        b"text",
        &medium,
        &long,
        b"last",
    ];
    let owned: Vec<Vec<u8>> = elements.iter().map(|element| element.to_vec()).collect();
    let list = content(&build_entry(Kind::List, &owned));
    let packed = text(&ziplist(&elements));
    let read = |form, value: &[u8]| read(&framed(form, value, 6)).map(|entry| content(&entry));
    assert_eq!(read(form::LIST_ZIPLIST, &packed), Ok(list.clone()));
    let parts = [&[2], &text(&ziplist(&elements[..5]))[..], &text(&ziplist(&elements[5..]))].concat();
    assert_eq!(read(form::LIST_ZIPLISTS, &parts), Ok(list.clone()));
    let plain: Vec<u8> = [12].into_iter().chain(elements.iter().flat_map(|element| text(element))).collect();
    assert_eq!(read(form::LIST, &plain), Ok(list));

    let hash = Ok(content(&build_entry(Kind::Hash, &[b"field".into()])));
    assert_eq!(read(form::HASH_ZIPLIST, &text(&ziplist(&[b"field", b"field"]))), hash);
    let zipmap = b"\x01\x05field\x05\x02field--\xff";
    assert_eq!(read(form::HASH_ZIPMAP, &text(zipmap)), hash);

    let zset = Ok(content(&build_entry(Kind::Zset, &[b"a".into(), b"b".into(), b"c".into()])));
    assert_eq!(read(form::ZSET_ZIPLIST, &text(&ziplist(&[b"b", b"-0.1", b"a", b"0", b"c", b"inf"]))), zset);
    assert_eq!(read(form::ZSET_DIGITS, b"\x03\x01a\x010\x01b\x04-0.1\x01c\xfe"), zset);
}

/// Random input rarely gets past the header of these encodings, and Capstan writes none of them, so they need
/// their own test.
#[test]
fn corrupted_legacy_encodings_are_rejected_or_yield_another_value() {
    let packed = text(&ziplist(&[b"a", b"12", b"-100", b"30000", b"-8000000", b"9000000000"]));
    for (form, right) in [
        (form::LIST_ZIPLISTS, [&[1], &packed[..]].concat()),
        (form::HASH_ZIPLIST, packed.clone()),
        (form::ZSET_ZIPLIST, packed),
        (form::HASH_ZIPMAP, text(b"\x01\x05field\x05\x02field--\xff")),
        (form::ZSET_DIGITS, b"\x03\x01a\x010\x01b\x04-0.1\x01c\xfe".to_vec()),
    ] {
        assert!(read(&framed(form, &right, 6)).is_ok(), "form {form}");
        for (at, byte) in (0..right.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut value = right.clone();
            value[at] = byte;
            if let Ok(entry) = read(&framed(form, &value, 6)) {
                assert!(!content(&entry).1.is_empty(), "form {form}, {byte} at {at}");
            }
        }
    }
}

#[test]
fn unsupported_values_are_identified() {
    let foreign =
        |form, value: &[u8], version| read(&framed(form, value, version)).map(|entry| content(&entry));
    let says = |what| Err(PayloadError::Value(FormatError::Foreign(what)));
    let hash = Ok(content(&build_entry(Kind::Hash, &[b"f".into()])));
    // Hashes with expiring fields: first Redis' encodings, then Valkey's.
    let head = [0u8; 8];
    assert_eq!(foreign(form::HASH_EXPIRING, &[&head[..], b"\x01\x00\x01f\x01f"].concat(), 12), hash);
    assert_eq!(
        foreign(form::HASH_EXPIRING_AMBIGUOUS, b"\x01\x01f\x01f\xff\xff\xff\xff\xff\xff\xff\xff", 80),
        hash
    );
    assert_eq!(foreign(form::HASH_EXPIRING_AMBIGUOUS, b"\x01\x00\x01f\x01f", 12), hash);
    // A module's value: a number, a string and the end tag.
    assert_eq!(
        foreign(capstan_node_datatype::rdb::module::FORM, b"\x05\x02\x07\x05\x01x\x00", 10),
        says(Foreign::Module(capstan_node_datatype::rdb::module::TypeId(5)))
    );
    // An array with an insertion cursor, a string and an integer.
    let array = b"\x02\x01\x00\x00\x03\x01q\x01\x01\x05\0\0\0\0\0\0\0";
    let mut expected = registered::blank(&capstan_type_array::ARRAY, 0, b"key", None);
    for (index, text) in [(1, b"5"), (0, b"q")] {
        registered::array_insertion(index, text, &mut Vec::new()).apply(&mut expected);
    }
    assert_eq!(foreign(28, array, 14), Ok(content(&expected)));
    assert_eq!(foreign(28, array, 80), Err(PayloadError::Value(FormatError::UnknownType(28))));
    assert_eq!(foreign(99, b"", 14), Err(PayloadError::Value(FormatError::UnknownType(99))));
    // A hash with module metadata attached.
    assert_eq!(foreign(form::KEY_METADATA, b"\x01name\x02\x05\x00\x04\x01\x01f\x01f", 14), hash);
}

#[test]
fn duplicate_elements_and_empty_collections_are_rejected() {
    let fault = |form, value: &[u8]| read(&framed(form, value, 10)).map(drop);
    let twice = Err(FormatError::Corrupt("duplicate element").into());
    assert_eq!(fault(form::SET, b"\x02\x01a\x01a"), twice);
    assert_eq!(fault(form::HASH, b"\x02\x01a\x01b\x01a\x01c"), twice);
    assert_eq!(fault(form::ZSET_DIGITS, b"\x02\x01a\x011\x01a\x011"), twice);
    assert_eq!(fault(form::SET_INTEGERS, &text(b"\x02\0\0\0\x02\0\0\0\x05\0\x05\0")), twice);
    let empty = Err(FormatError::Corrupt("empty collection").into());
    for form in [form::LIST, form::SET, form::HASH, form::ZSET, form::LIST_LISTPACKS] {
        assert_eq!(fault(form, b"\x00"), empty);
    }
}

#[test]
fn a_file_holds_every_key_with_its_database_and_expiry() {
    let texts: Vec<Vec<u8>> = (0..5).map(|i| format!("element {i}").into_bytes()).collect();
    let mut writing = RdbWriter::new(&[("redis-ver", "7.2.4")]);
    let (mut bytes, mut wanted) = (Vec::new(), Vec::new());
    for (db, kind) in Kind::ALL.into_iter().chain(Kind::ALL).enumerate() {
        let mut entry = build_entry(kind, &texts).renamed(db as u8 / 3, format!("key {db}").as_bytes());
        if db % 2 == 0 {
            entry.set_expires(Some(UnixMs(1_700_000_000_000 + db as u64)));
        }
        writing.key(&entry);
        // The result must not depend on when the buffered bytes are taken.
        if db % 4 == 0 {
            bytes.append(&mut writing.take());
        }
        wanted.push(entry);
    }
    bytes.append(&mut writing.finish());
    let facts = |entry: &Entry| (entry.db(), entry.key().to_vec(), entry.expires(), content(entry));
    let mut found = Vec::new();
    let log_behind = [&bytes[..], b"*1\r\n"].concat();
    let read = file::read(&log_behind, &hasher(), |there| match there {
        RdbItem::Key(entry) => found.push(facts(&entry)),
        RdbItem::Foreign { .. }
        | RdbItem::Import { .. }
        | RdbItem::Functions(_)
        | RdbItem::SearchIndexes(_)
        | RdbItem::DragonflySearch(_)
        | RdbItem::Command { .. }
        | RdbItem::SkippedIndex(_) => {
            panic!("{there:?}")
        }
    });
    assert_eq!((read, found), (Ok(bytes.len()), wanted.iter().map(facts).collect()));

    let mut wrong = bytes.clone();
    *wrong.last_mut().expect("a sum") ^= 1;
    assert_eq!(outcome(&wrong), Err(RdbFileError::Checksum));
    assert_eq!(outcome(b"REDIS0018\xff"), Err(RdbFileError::Version(18)));
    assert_eq!(outcome(b"VALKEY011\xff"), Err(RdbFileError::Version(11)));
    let unknown = outcome(b"REDIS0014\x63\x05later").expect_err("a type that is not known");
    assert_eq!(unknown.to_string(), "byte 9, key later: unknown value type 99");
}
