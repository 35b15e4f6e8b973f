//! Tests that encode and decode streams, intact and damaged.

use super::{oldest_form, read, write};
use crate::Entry;
use crate::hash::Hasher;
use crate::object::stream::tests::{content, random_stream, rng};
use crate::object::stream::{Activity, Change, Delivery, Id, Idempotency, Progress, Stream};
use crate::object::{Object, Value};
use crate::rdb::decode::TargetKey;
use crate::rdb::input::Input;
use crate::rdb::listpack::ListpackBuilder;
use crate::rdb::{FormatError, file, form, output, payload};
use proptest::prelude::RngExt;

fn written(stream: &Stream) -> (u8, Vec<u8>) {
    // Type 19 would need the active times in a separate field.
    let (form, mut bytes) = (oldest_form(stream).max(form::STREAM_3), Vec::new());
    write(stream, form, &mut bytes);
    (form, bytes)
}

/// Renumbers the released entries from zero, because the encoding keeps their order but not their ranks.
fn ranked_from_zero(mut stream: Stream) -> Stream {
    for (group, it) in stream.clone().groups() {
        for (rank, id) in it.released().enumerate() {
            let delivery = Delivery { time: rank as u64, ..it.pending()[&id].delivery };
            stream.apply(Change::Deliver { group, owner: None, delivery, ids: &[id.raw()] });
        }
    }
    stream
}

/// Checks that a stream which decodes can be encoded again and round-trips.
fn check_if_accepted(form: u8, bytes: &[u8]) {
    if let Ok(stream) = read(form, &mut Input::new(bytes)) {
        let (form, bytes) = written(&stream);
        assert_eq!(read(form, &mut Input::new(&bytes)).map(|back| content(&back)), Ok(content(&stream)));
    }
}

#[test]
fn stream_round_trips_and_a_damaged_one_is_rejected_or_consistent() {
    let mut rng = rng();
    for changes in (0..60).chain([500, 3000]) {
        let stream = ranked_from_zero(random_stream(&mut rng, changes));
        let (form, bytes) = written(&stream);
        let mut input = Input::new(&bytes);
        assert!(read(form, &mut input).map(|back| content(&back)) == Ok(content(&stream)), "{changes}");
        assert!(input.rest().is_empty());
        for _ in 0..if changes < 60 { 30 } else { 2 } {
            let (mut damaged, at) = (bytes.clone(), rng.random_range(0..bytes.len()));
            assert_eq!(read(form, &mut Input::new(&bytes[..at])).err(), Some(FormatError::Truncated));
            damaged[at] = rng.random();
            check_if_accepted(form, &damaged);
        }
    }
}

#[test]
fn a_stream_is_written_in_the_oldest_form_that_holds_it() {
    let (mut stream, group, name) = (Stream::default(), &b"g"[..], &b"c"[..]);
    for (change, form) in [
        (Change::Group { group, progress: Progress::default() }, 19),
        (Change::Consumer { group, name, activity: Activity { seen: 5, active: Some(5) } }, 19),
        (Change::Consumer { group, name, activity: Activity { seen: 6, active: Some(5) } }, 19),
        (Change::Idempotency(Idempotency { seconds: 7, ..Idempotency::DEFAULT }), 26),
        (Change::Deliver { group, owner: None, delivery: Delivery::default(), ids: &[[1; 16]] }, 27),
    ] {
        stream.apply(change);
        assert_eq!(oldest_form(&stream), form, "{change:?}");
    }
}

#[test]
fn active_times_of_type_19_round_trip_in_payloads_and_files() {
    let (mut stream, hasher) = (Stream::default(), Hasher::seeded(1));
    for (group, name, active) in [(b"g", b"b", Some(3)), (b"g", b"a", None), (b"f", b"c", Some(9))] {
        stream.apply(Change::Group { group, progress: Progress::default() });
        stream.apply(Change::Consumer { group, name, activity: Activity { seen: 9, active } });
    }
    let entry = Entry::large(0, b"key", Object::Stream(Box::new(stream.clone())), None);
    let is_same =
        |back: &Entry| matches!(Value::of(back), Value::Stream(it) if content(it) == content(&stream));
    let (bytes, place) = (payload::write(&entry), TargetKey { db: 0, key: b"key", hasher: &hasher });
    assert_eq!((bytes[0], bytes[bytes.len() - 10]), (19, 10));
    assert!(is_same(&payload::read(&bytes, place).expect("it is read")));
    let (mut writing, mut same) = (file::RdbWriter::new(&[]), 0);
    writing.key(&entry);
    let count = |found: file::RdbItem<'_>| {
        same += usize::from(matches!(found, file::RdbItem::Key(back) if is_same(&back)))
    };
    file::read(&writing.finish(), &hasher, count).expect("it is read");
    assert_eq!(same, 1);
}

/// Decodes a stream of type 15 with one node, whose first ID is 1-0.
fn with_node(items: &str, len: u8, last_ms: u8, groups: &[u8]) -> Result<usize, FormatError> {
    let (mut bytes, mut packing) = (vec![1], ListpackBuilder::default());
    items.split(' ').for_each(|item| packing.push(item.as_bytes()));
    output::plain(&mut bytes, &Id { ms: 1, seq: 0 }.raw());
    output::plain(&mut bytes, &packing.finish());
    bytes.extend([len, last_ms, 0].iter().chain(groups));
    read(form::STREAM_1, &mut Input::new(&bytes)).map(|stream| stream.entries.len())
}

#[test]
fn a_payload_whose_names_would_flood_the_log_is_refused() {
    for (len, is_taken) in [(1024, true), (1025, false)] {
        let (mut stream, hasher, group) = (Stream::default(), Hasher::seeded(1), &vec![0; len][..]);
        let ids: Vec<_> = (0..300).map(|seq| Id { ms: 1, seq }.raw()).collect();
        stream.apply(Change::Group { group, progress: Progress::default() });
        stream.apply(Change::Deliver { group, owner: Some(b"c"), delivery: Delivery::default(), ids: &ids });
        let bytes = payload::write(&Entry::large(0, b"key", Object::Stream(Box::new(stream)), None));
        assert_eq!(
            payload::read(&bytes, TargetKey { db: 0, key: b"key", hasher: &hasher }).is_ok(),
            is_taken
        );
    }
}

#[test]
fn a_stream_that_contradicts_itself_is_refused() {
    let sound = "2 1 1 f 0 2 0 0 v 4 3 1 0 v 4 0 2 0 1 g w 6";
    assert_eq!(with_node(sound, 2, 3, &[0]), Ok(2));
    let is_corrupt = |outcome| matches!(outcome, Err(FormatError::Corrupt(_)));
    assert!(is_corrupt(with_node(sound, 3, 3, &[0])), "another length");
    assert!(is_corrupt(with_node(sound, 2, 2, &[0])), "an entry above the last ID");
    let bomb = format!("0 4000 1 {} 0{}", "n".repeat(50_000), " 3 0 0 v 4".repeat(4000));
    for (items, len) in [
        ("2 0 1 f 0 2 0 0 v 4 2 0 0 v 4", 2),
        ("1 0 1 f 0 2 0 0 v 5", 1),
        ("1 0 1 f 0 3 0 0 v 4", 0),
        ("1 0 0 0 2 0 0 3", 1),
        ("1 0 1 f 0 2 0 0 v 4 x", 1),
        ("1 0 4000000000 f", 1),
        ("1 0 1 f 0 0 0 0 4000000000 f v", 1),
        ("-1 2 1 f 0 2 0 0 v 4", 1),
        (&bomb, 0),
    ] {
        assert!(is_corrupt(with_node(items, len, 9, &[0])), "{items:.60}");
    }
    let pending = [&[7; 16][..], &[0; 8], &[1]].concat();
    let owner = |name: u8| [&[1, name][..], &[0; 8], &[1], &[7; 16]].concat();
    let group = |entries: usize, names: &[u8]| {
        let consumers: Vec<u8> = names.iter().copied().flat_map(owner).collect();
        let head = [1, 1, b'g', 0, 0, entries as u8];
        with_node(
            sound,
            2,
            3,
            &[&head[..], &pending.repeat(entries), &[names.len() as u8], &consumers].concat(),
        )
    };
    assert_eq!(group(1, b"a"), Ok(2));
    for (entries, names) in [(1, &b""[..]), (0, b"a"), (1, b"ab"), (1, b"aa"), (2, b"a")] {
        assert!(is_corrupt(group(entries, names)), "{entries} pending, consumers {names:?}");
    }
}

#[test]
fn long_names_are_not_shared_by_many_entries() {
    let node = |count: u8| {
        let entries: String = (0..count).map(|seq| format!(" 2 0 {seq} v 4")).collect();
        with_node(&format!("{count} 0 1 {} 0{entries}", "n".repeat(50_000)), count, 2, &[0])
    };
    assert_eq!(node(1), Ok(1));
    assert!(matches!(node(60), Err(FormatError::Corrupt(_))));
}

#[test]
fn fuzzing_stream_payloads_finds_no_panic() {
    let sound = written(&random_stream(&mut rng(), 60));
    bolero::check!().for_each(|bytes: &[u8]| {
        for form in [form::STREAM_1, form::STREAM_2, form::STREAM_3, form::STREAM_4, form::STREAM_5] {
            check_if_accepted(form, bytes);
        }
        // Random bytes rarely get past the first node, so they are also used as edits to a valid stream.
        let mut edited = sound.1.clone();
        for [high, low, byte] in bytes.as_chunks().0.iter().take(3) {
            edited[usize::from(u16::from_be_bytes([*high, *low])) % sound.1.len()] = *byte;
        }
        check_if_accepted(sound.0, &edited);
    });
}
