//! Tests that compression changes the size of entries and nothing else.

use super::*;
use crate::compaction::{Pass, Progress};
use crate::effect::KeyChange;
use crate::object::{End, Score, hash, list, set, zset};
use crate::snapshot::Snapshot;
use crate::test_harness::{changes, contents_of};
use crate::{Access, Change, Data, Effect, Lanes, Locked, NodeWide};
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// Enough records of [`record`] to fill a sample.
const RECORDS: u64 = 4200;

fn mixed(number: u64) -> u64 {
    let number = (number ^ 0x5555).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (number ^ number >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 8
}

/// Returns about 250 bytes. The records of one `nature` share most of their text, which hardly repeats within a record.
fn record(nature: u64, number: u64) -> Vec<u8> {
    let field = |index| format!("{:x}={},", mixed(nature * 100 + index), mixed(number + index) % 7);
    Iterator::map(0..14, field).collect::<String>().into_bytes()
}

fn lanes(is_on: bool) -> Lanes {
    let lanes = Lanes::new(2, 1, 7);
    lanes.set_access(|_| Access::Mine);
    lanes.compression().set_on(is_on);
    lanes.compression().set_capacity(usize::MAX);
    lanes
}

fn apply(lanes: &Lanes, key: &str, change: Change<'_>) {
    let slot = Slot::of_key(key.as_bytes());
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key: key.as_bytes(), change });
}

fn fill(lanes: &Lanes, nature: u64) {
    (0..RECORDS).for_each(|number| {
        apply(
            lanes,
            &format!("{{{}}}{nature}:{number}", number % 9),
            Change::set(&record(nature, number), None),
        )
    });
}

fn convert(lanes: &Lanes, has_room: bool) {
    let mut converter = Converter::default();
    loop {
        lanes.compression().train(TrainingReason::Routine);
        if converter.step(lanes, has_room) == Progress::Done {
            return;
        }
    }
}

fn memory(lanes: &Lanes) -> usize {
    lanes.settle_memory(0);
    lanes.memory()
}

/// Returns lanes with compressed records of nature 0.
fn trained() -> Lanes {
    let lanes = lanes(true);
    fill(&lanes, 0);
    convert(&lanes, true);
    lanes
}

fn key_of<'k>(lanes: &Lanes, key: &'k str) -> Key<'k> {
    Key { bytes: key.as_bytes(), slot: Slot::of_key(key.as_bytes()), hash: lanes.hash(key.as_bytes()) }
}

fn is_compressed(lanes: &Lanes, key: &str) -> bool {
    let key = key_of(lanes, key);
    lanes.lock(lanes.of(key.slot)).find(0, key).expect("the key exists").is_compressed()
}

fn assert_accounts_match(lanes: &Lanes) {
    let Stats { dictionary_bytes: mut occupied, mut saved_bytes, .. } = lanes.compression().stats();
    for lane in lanes.lock_all() {
        for (_, table) in lane.slots() {
            assert_eq!(table.bytes(), table.entries().map(StoredEntry::allocated).sum::<usize>());
            occupied += table.occupied();
            saved_bytes -=
                table.entries().map(|entry| entry.expanded().allocated() - entry.allocated()).sum::<usize>();
        }
    }
    assert_eq!((memory(lanes), saved_bytes), (occupied, 0));
}

#[test]
fn stored_keys_shrink_when_turned_on_and_return_to_their_size_when_turned_off() {
    let lanes = lanes(false);
    fill(&lanes, 0);
    let (contents, plain_bytes, estimate) =
        (contents_of(&lanes), memory(&lanes), lanes.estimate_compression());
    lanes.compression().set_on(true);
    convert(&lanes, false);
    let stats = lanes.compression().stats();
    assert_eq!((stats.compressed_values, stats.dictionaries), (RECORDS as usize, 1));
    assert!(memory(&lanes) - stats.dictionary_bytes < plain_bytes / 2, "{stats:?}");
    let saved_bytes = plain_bytes - memory(&lanes);
    assert_eq!(saved_bytes, stats.saved_bytes - stats.dictionary_bytes);
    assert!(estimate.abs_diff(saved_bytes) < plain_bytes / 8, "{estimate} for {saved_bytes}");
    assert!(!lanes.compression().awaits_first_conversion() && contents_of(&lanes) == contents);
    assert_accounts_match(&lanes);

    lanes.compression().set_on(false);
    convert(&lanes, false);
    assert_eq!(lanes.compression().stats().compressed_values, RECORDS as usize, "there is no room");
    lanes.compression().request_conversion();
    convert(&lanes, true);
    assert_eq!((memory(&lanes), lanes.compression().stats()), (plain_bytes, Stats::default()));
    assert!(contents_of(&lanes) == contents);
}

#[test]
fn allowance_for_uncompressed_values_shrinks_as_they_are_compressed() {
    let lanes = lanes(true);
    fill(&lanes, 0);
    let (compression, plain_bytes) = (lanes.compression(), memory(&lanes));
    assert_eq!(compression.first_saving_bytes(), usize::MAX);
    compression.train(TrainingReason::Routine);
    let (expected_bytes, mut converter) = (compression.first_saving_bytes(), Converter::default());
    assert!((plain_bytes / 2..plain_bytes).contains(&expected_bytes), "{expected_bytes} of {plain_bytes}");
    while compression.stats().compressed_values < RECORDS as usize / 2 {
        assert_eq!(converter.step(&lanes, false), Progress::More);
    }
    assert_eq!(compression.first_saving_bytes(), expected_bytes - compression.stats().saved_bytes);
}

#[test]
fn allowance_for_uncompressed_values_ends_although_the_walk_keeps_restarting() {
    let lanes = lanes(true);
    fill(&lanes, 0);
    lanes.compression().train(TrainingReason::Routine);
    let mut converter = Converter::default();
    for _ in 0..1000 {
        lanes.compression().request_conversion();
        assert_eq!(converter.step(&lanes, false), Progress::More);
    }
    assert_eq!(lanes.compression().stats().compressed_values, RECORDS as usize);
    assert_eq!(lanes.compression().first_saving_bytes(), 0);
}

#[test]
fn new_dictionary_is_allowed_for_until_the_keys_are_converted() {
    let lanes = lanes(true);
    fill(&lanes, 0);
    let bytes_before = memory(&lanes);
    lanes.compression().train(TrainingReason::Routine);
    assert!(memory(&lanes) > bytes_before);
    assert_eq!(memory(&lanes) - lanes.compression().conversion_bytes(), bytes_before);
    convert(&lanes, false);
    assert_eq!(lanes.compression().conversion_bytes(), 0);
}

#[test]
fn allowance_for_a_dictionary_outlasts_a_walk_that_ends_before_its_conversion() {
    let lanes = trained();
    fill(&lanes, 1);
    let bytes_before = memory(&lanes);
    lanes.compression().train(TrainingReason::OutOfMemory);
    lanes.compression().reset_conversion_bytes();
    assert!(memory(&lanes) > bytes_before);
    assert_eq!(memory(&lanes) - lanes.compression().conversion_bytes(), bytes_before);
}

#[test]
fn kind_of_value_that_begins_among_the_first_test_values_gets_a_dictionary() {
    let lanes = lanes(true);
    // Each of the first values has a nature of its own, so that no dictionary from them suits the test values.
    for number in 0..3 * RECORDS {
        let nature = if number < 3500 { 1 + number } else { 0 };
        apply(&lanes, &format!("{{0}}{number}"), Change::set(&record(nature, number), None));
        lanes.compression().train(TrainingReason::Routine);
    }
    let key = format!("{{0}}{}", 3 * RECORDS - 1);
    let key = key_of(&lanes, &key);
    let stored_bytes = lanes.lock(lanes.of(key.slot)).find(0, key).expect("the key exists").allocated();
    assert!(stored_bytes < record(0, 0).len() / 2, "{stored_bytes} bytes");
}

#[test]
fn read_leaves_the_value_compressed() {
    let lanes = trained();
    let (key, before) = (key_of(&lanes, "{0}0:0"), memory(&lanes));
    let mut data = Data::new(&lanes, Locked::One(lanes.lock(lanes.of(key.slot))), 0, UnixMs(0));
    assert_eq!(data.read(key).and_then(Entry::text), Some(&record(0, 0)[..]));
    data.count_as_written(key);
    drop(data);
    assert!(is_compressed(&lanes, "{0}0:0") && memory(&lanes) == before);
}

#[test]
fn edited_value_stays_expanded_until_other_edits_displace_it() {
    let lanes = trained();
    let edit = |key| apply(&lanes, key, Change::write(3, b"x"));
    for key in ["{0}0:0", "{0}0:9", "{0}0:0", "{0}0:18"] {
        edit(key);
    }
    assert_eq!(["{0}0:0", "{0}0:9", "{0}0:18"].map(|key| is_compressed(&lanes, key)), [false, true, false]);
    convert(&lanes, true);
    assert_eq!(lanes.compression().stats().compressed_values, RECORDS as usize);
}

#[test]
fn long_edited_values_are_left_to_the_converter_only_while_memory_is_plentiful() {
    let (keys, long) = (["{0}a", "{0}b", "{0}c"], record(0, 0).repeat(40));
    for (capacity_bytes, access, is_deferred) in [
        (usize::MAX, Access::Mine, true),
        (1 << 10, Access::Mine, false),
        (usize::MAX, Access::Unassigned, false),
    ] {
        let lanes = trained();
        lanes.compression().set_capacity(capacity_bytes);
        lanes.set_access(|_| access);
        keys.iter().for_each(|key| apply(&lanes, key, Change::write(0, &long)));
        assert_eq!(is_compressed(&lanes, keys[0]), !is_deferred);
        convert(&lanes, true);
        assert_eq!(keys.map(|key| is_compressed(&lanes, key)), [true; 3]);
    }
}

#[test]
fn long_edited_value_does_not_stay_expanded_on_a_small_node_that_is_nearly_full() {
    let lanes = trained();
    lanes.compression().set_capacity(memory(&lanes));
    apply(&lanes, "{0}long", Change::write(0, &record(0, 0).repeat(200)));
    apply(&lanes, "{0}0:0", Change::write(3, b"x"));
    assert_eq!(["{0}long", "{0}0:0"].map(|key| is_compressed(&lanes, key)), [true, false]);
}

#[test]
fn bytes_of_protected_keys_follow_their_compression() {
    let lanes = trained();
    apply(&lanes, "{0}0:0", Change::protect(true));
    let compressed_bytes = lanes.protected_bytes();
    apply(&lanes, "{0}0:0", Change::write(3, b"x"));
    assert!(0 < compressed_bytes && compressed_bytes < lanes.protected_bytes() / 2);
    convert(&lanes, true);
    assert!(lanes.protected_bytes() < record(0, 0).len());
    apply(&lanes, "{0}0:0", Change::DELETE);
    assert_eq!(lanes.protected_bytes(), 0);
}

#[test]
fn random_values_get_no_dictionary_and_uniform_ones_do() {
    let lanes = lanes(true);
    let random =
        |number: u64| Vec::from_iter((0..300).map(|index| (mixed(number * 300 + index) >> 20) as u8));
    (0..RECORDS)
        .for_each(|number| apply(&lanes, &format!("{{r}}{number}"), Change::set(&random(number), None)));
    convert(&lanes, true);
    assert_eq!(lanes.compression().stats(), Stats::default());
    (0..RECORDS).for_each(|number| apply(&lanes, &format!("{{z}}{number}"), Change::set(&[0; 300], None)));
    convert(&lanes, true);
    assert!((0..RECORDS).all(|number| is_compressed(&lanes, &format!("{{z}}{number}"))));
}

#[test]
#[ignore = "slow"]
fn dictionaries_follow_the_data_and_stay_bounded() {
    let lanes = trained();
    for nature in 1..=DICTIONARIES_MAX as u64 + 1 {
        lanes.compression().sampling_interval.store(1, Relaxed);
        *lanes.compression().sample.lock() = Sample::default();
        fill(&lanes, nature);
        convert(&lanes, true);
        let key = format!("{{0}}{nature}:0");
        let key = key_of(&lanes, &key);
        let bytes = lanes.lock(lanes.of(key.slot)).find(0, key).map(StoredEntry::allocated);
        assert!(bytes < Some(record(nature, 0).len() / 2), "nature {nature}: {bytes:?}");
        assert!(lanes.compression().stats().dictionaries <= DICTIONARIES_MAX);
        let content_len = lanes.compression().compressor.read().as_ref().map(|it| it.content.len());
        assert!(content_len <= Some(content::CONTENT_BYTES_MAX));
    }
    assert_accounts_match(&lanes);
}

/// The kinds of [`page`] together have far more common text than one training adds to a dictionary.
const PAGE_KINDS: u64 = 4;
const PAGES_PER_KIND: u64 = 5000;
const TEMPLATES_PER_KIND: u64 = 150;

/// Returns about 1,000 bytes, nearly all of which come from a template of `kind`. All templates use the same words.
fn page(kind: u64, number: u64) -> Vec<u8> {
    let template = kind * TEMPLATES_PER_KIND + mixed(number) % TEMPLATES_PER_KIND;
    let words = |indices: std::ops::Range<u64>| {
        let word =
            |index| mixed(mixed(template * 200 + index) % 20_000).to_le_bytes().map(|byte| b'a' + byte % 26);
        indices.flat_map(move |index| word(index).into_iter().take(6).chain(*b" "))
    };
    let own = format!("{:x}{:x}", mixed(number), mixed(!number));
    words(0..70).chain(own.into_bytes()).chain(words(70..140)).collect()
}

fn write_page(lanes: &Lanes, kind: u64, number: u64) {
    apply(lanes, &format!("{{{}}}{kind}:{number}", number % 9), Change::set(&page(kind, number), None));
    lanes.compression().train(TrainingReason::Routine);
}

fn entry_bytes(lanes: &Lanes) -> usize {
    memory(lanes) - lanes.compression().stats().dictionary_bytes
}

#[test]
#[ignore = "slow"]
fn several_kinds_of_values_take_about_the_same_memory_in_any_order_and_after_rewrites() {
    let (in_turn, mixed_up) = (lanes(true), lanes(true));
    for kind in 0..PAGE_KINDS {
        (0..PAGES_PER_KIND).for_each(|number| write_page(&in_turn, kind, number));
        convert(&in_turn, true);
    }
    (0..PAGES_PER_KIND * PAGE_KINDS).for_each(|at| write_page(&mixed_up, at % PAGE_KINDS, at / PAGE_KINDS));
    convert(&mixed_up, false);
    let (bytes, mixed_up_bytes) = (entry_bytes(&in_turn), entry_bytes(&mixed_up));
    assert!(bytes < (PAGE_KINDS * PAGES_PER_KIND) as usize * page(0, 0).len() / 6, "{bytes}");
    assert!(mixed_up_bytes < bytes / 4 * 5, "{mixed_up_bytes} for {bytes}");
    assert_eq!([&in_turn, &mixed_up].map(|lanes| lanes.compression().stats().dictionaries), [1, 1]);

    // These are too few for another training.
    (0..500).for_each(|number| write_page(&in_turn, 0, number));
    assert!(entry_bytes(&in_turn) < bytes / 50 * 51, "{} for {bytes}", entry_bytes(&in_turn));
    assert_accounts_match(&in_turn);
}

#[test]
#[ignore = "slow"]
fn shadow_finds_a_dictionary_for_all_kinds_of_its_values() {
    let lanes = lanes(true);
    let (mut shadow, mut plain_bytes) = (crate::shadow::Shadow::of(&lanes), 0);
    for at in 0..PAGES_PER_KIND * PAGE_KINDS {
        let (key, value) = (at.to_string(), page(at % PAGE_KINDS, at / PAGE_KINDS));
        let slot = Slot::of_key(key.as_bytes());
        shadow.lane(slot).apply(&Effect {
            slot,
            db: 0,
            key: key.as_bytes(),
            change: Change::set(&value, None),
        });
        plain_bytes += value.len();
    }
    shadow.compress(lanes.compression());
    let bytes: usize = Slot::all().map(|slot| shadow.lane(slot).slot(slot).bytes()).sum();
    assert!(bytes < plain_bytes / 6, "{bytes} for {plain_bytes}");
    assert_eq!(lanes.compression().stats().dictionaries, 1);
}

#[test]
fn long_values_get_a_dictionary_after_one_mebibyte() {
    let lanes = lanes(true);
    let text = Iterator::map(0..4000, |index| format!("{:x}", mixed(index))).collect::<String>();
    for number in 0..20 {
        apply(&lanes, &format!("{{0}}{number}"), Change::set(format!("{number}{text}").as_bytes(), None));
    }
    convert(&lanes, true);
    assert!(entry_bytes(&lanes) < 20 * text.len() / 4, "{}", entry_bytes(&lanes));
}

#[test]
fn snapshot_expands_values_that_were_deleted_after_compression_was_turned_off() {
    let lanes = trained();
    let contents = contents_of(&lanes);
    let mut snapshot = Snapshot::begin(&mut lanes.lock_all(), |_, _| true).expect("a snapshot");
    apply(&lanes, "{0}0:0", Change::write(0, b"changed"));
    apply(&lanes, "{1}0:1", Change::DELETE);
    lanes.apply_node_wide(NodeWide::FlushAll);
    lanes.compression().set_on(false);
    convert(&lanes, true);
    let mut copied = crate::test_harness::Contents::new();
    while snapshot.step(&lanes, |db, entry| {
        _ = copied.insert((db, entry.key().to_vec()), (changes(entry), entry.expires()))
    }) {}
    assert!(copied == contents);
}

/// Applies the change that `what` selects to one of a few keys.
fn change(lanes: &Lanes, what: u8, key: u8, number: u64) {
    let (text, to) = (record(0, number), format!("{{t}}{}", number % 5));
    let (member, at) = (&text[..40], number.is_multiple_of(2).then_some(UnixMs(1 << 50)));
    let score = Score::new(number as f64).expect("a number");
    let change = match what {
        0 => Change::set(&text, at),
        1 => Change::write(number as u32 * 20, &text),
        2 | 3 => Change::Hash(hash::Change::set(member, &text, at.filter(|_| what == 3))),
        4 => Change::Hash(hash::Change::Delete { field: member }),
        5 => Change::List(list::Change::Push { end: End::Left, value: &text }),
        6 => Change::Set(set::Change::Add { member: &text }),
        7 => Change::Zset(zset::Change::Set { member: &text, score }),
        8 => Change::expire(at),
        9 => Change::Key(KeyChange::Rename { to: to.as_bytes() }),
        10 => Change::DELETE,
        _ => return (0..lanes.count()).for_each(|lane| lanes.lock(lane).compress_edited()),
    };
    apply(lanes, &format!("{{t}}{key}"), change);
}

#[test]
fn any_changes_give_the_same_keys_with_and_without_compression() {
    let (compressed, plain) = (trained(), lanes(false));
    (0..RECORDS)
        .for_each(|number| apply(&compressed, &format!("{{{}}}0:{number}", number % 9), Change::DELETE));
    let config = ProptestConfig { cases: 20, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    proptest!(config, |(steps in prop::collection::vec((0..13_u8, 0..5_u8, 0..12_u64), 100))| {
        for (what, key, number) in steps {
            change(&compressed, what, key, number);
            change(&plain, what, key, number);
        }
        let mut compaction = Pass::new(1 << 20, 0);
        while compaction.step(&compressed) == Progress::More {}
        prop_assert_eq!(contents_of(&compressed), contents_of(&plain));
        assert_accounts_match(&compressed);
    });
}
