//! Compares streams with a plain model, encodes and decodes their effects, and copies them while they change.

use super::{Activity, Change, Counters, Delivery, Fields, Id, Idempotency, Keep, Progress, Stream, Walk};
use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};
use std::collections::BTreeMap;

pub(crate) fn rng() -> TestRng {
    TestRng::deterministic_rng(RngAlgorithm::ChaCha)
}

pub(crate) fn content(stream: &Stream) -> Vec<String> {
    let mut all = Vec::new();
    stream.describe(|change| all.push(format!("{change:?}")));
    all
}

/// Generates a random change that a command could make to the stream.
pub(crate) fn random_change(
    rng: &mut TestRng,
    Counters { last, added, .. }: Counters,
    show: impl FnOnce(Change<'_>),
) {
    let mut below = |end: u64| rng.random_range(0..end);
    let names: [&[u8]; 3] = [b"", b"a", b"12"];
    let (group, name) = (names[below(3) as usize], names[below(3) as usize]);
    let id = Id { ms: below(last.ms + 1), seq: below(2) };
    let ids = [id.raw(), Id { ms: below(last.ms + 1), seq: 0 }.raw()];
    let (value, mut buffer) = (vec![b'7'; [1, 9, 30, 700][below(4) as usize]], Vec::new());
    let (time, count) = (below(1000), below(5));
    show(match below(200) {
        0..90 => {
            let id =
                if count == 0 { Id { seq: last.seq + 1, ..last } } else { Id { ms: last.ms + 1, seq: 0 } };
            let texts = [name, &value, b"n", group].into_iter().take(if time < 900 { 4 } else { 2 });
            Change::Add { id, added: added + 1, fields: Fields::pack(texts, &mut buffer).expect("pairs") }
        }
        90..105 => Change::Delete(id),
        105 => Change::Trim(Id { ms: id.ms / 2, ..id }),
        106..108 => Change::Counters(Counters { last, max_deleted: id, added }),
        108..118 => Change::Group { group, progress: Progress { last: id, read: count.checked_sub(1) } },
        118 => Change::DestroyGroup(group),
        119..130 => {
            Change::Consumer { group, name, activity: Activity { seen: time, active: count.checked_sub(1) } }
        }
        130..132 => Change::DeleteConsumer { group, name },
        132..170 => {
            let owner = (count > 0).then_some(name);
            Change::Deliver { group, owner, delivery: Delivery { time, count }, ids: &ids }
        }
        170..180 => Change::Acknowledge { group, ids: &ids },
        180..182 => Change::IndexByTime(group),
        182 => Change::Idempotency(Idempotency { added: time, ..Idempotency::DEFAULT }),
        183 => Change::ForgetTokens,
        _ => Change::Token { producer: group, token: name, id: (count > 0).then_some(id) },
    });
}

pub(crate) fn random_stream(rng: &mut TestRng, changes: usize) -> Stream {
    let mut stream = Stream::default();
    (0..changes).for_each(|_| random_change(rng, stream.counters, |change| _ = stream.apply(change)));
    stream
}

#[test]
fn stream_entries_behave_like_a_sorted_map() {
    let (mut rng, mut buffer) = (rng(), Vec::new());
    let (mut stream, mut model) = (Stream::default(), BTreeMap::new());
    for step in 0..3000u64 {
        let id = Id { ms: rng.random_range(0..=step), seq: [0, u64::MAX][rng.random_range(0..2)] };
        let texts = vec![vec![b'f'; rng.random_range(1..3)], vec![step as u8; rng.random_range(0..90)]];
        let fields = Fields::pack(texts.iter().map(Vec::as_slice), &mut buffer).expect("a pair");
        match rng.random_range(0..300) {
            0 => {
                let keep = [Keep::From(id), Keep::Newest(model.len() / 2)][step as usize % 2];
                let excess = stream.entries.excess(keep, None);
                let before = model.len();
                while model.first_key_value().is_some_and(|(id, _)| keep.drops(*id, model.len())) {
                    model.pop_first();
                }
                assert_eq!(excess.map_or(0, |(_, count)| count), before - model.len());
                excess.into_iter().for_each(|(through, _)| assert!(stream.apply(Change::Trim(through))));
            }
            1..100 => assert_eq!(stream.apply(Change::Delete(id)), model.remove(&id).is_some()),
            what => {
                let id = if what < 200 { id } else { Id { ms: step, seq: 5 } };
                assert_eq!(stream.apply(Change::Add { id, added: 0, fields }), !model.contains_key(&id));
                model.entry(id).or_insert(texts);
            }
        }
        assert_eq!(stream.entries.len(), model.len());
        let owned = |record: super::Record<'_>| (record.id, record.texts().map(<[u8]>::to_vec).collect());
        let cloned = |(id, texts): (&Id, &Vec<Vec<u8>>)| (*id, texts.clone());
        assert!(stream.entries.from(id).take(3).map(owned).eq(model.range(id..).take(3).map(cloned)));
        assert!(
            stream.entries.down_from(id).take(3).map(owned).eq(model.range(..=id).rev().take(3).map(cloned))
        );
    }
    let mut copy = stream.clone();
    copy.apply(Change::Trim(Id::MAX));
    assert!(copy.entries.is_empty() && copy.entries.memory() < 600, "{}", copy.entries.memory());
}

#[test]
fn a_stream_that_changes_between_the_parts_of_its_copy_is_copied_exactly() {
    let mut rng = rng();
    for round in 0..60 {
        let (mut source, mut copy) = (random_stream(&mut rng, 600), Stream::default());
        let mut walk = Walk::default();
        while walk.part(&source, 1 + round * 20, &mut |change| _ = copy.apply(change)) {
            for _ in 0..round % 7 {
                random_change(&mut rng, source.counters, |change| {
                    let mut bytes = Vec::new();
                    let op = change.encode(&mut bytes);
                    assert_eq!(Change::decode(op, &bytes), Some(change));
                    if source.apply(change) {
                        copy.apply(change);
                    }
                });
            }
        }
        assert!(content(&source) == content(&copy), "round {round}");
    }
}

#[test]
fn the_indexes_of_a_stream_group_agree_with_its_pending_entries() {
    let mut rng = rng();
    for _ in 0..20 {
        let mut stream = random_stream(&mut rng, 1000);
        let names: Vec<Vec<u8>> = stream.groups().map(|(name, _)| name.to_vec()).collect();
        for name in &names {
            stream.apply(Change::IndexByTime(name));
            let group = stream.group(name).expect("it is there");
            let mut by_time: Vec<_> = group.longest_idle().map(|(time, id)| (id, time)).collect();
            by_time.sort_unstable();
            assert!(by_time.into_iter().eq(group.pending().iter().map(|(id, it)| (*id, it.delivered()))));
            for (name, consumer) in group.consumers() {
                let owned = group.pending().iter().filter(|(_, it)| it.owner() == Some(name));
                assert!(owned.map(|(id, _)| id).eq(&consumer.pending));
            }
            stream.apply(Change::DestroyGroup(name));
        }
        assert_eq!(stream.group_bytes, 0);
    }
}

#[test]
fn a_small_stream_entry_takes_few_bytes_beside_its_values() {
    let (mut stream, mut buffer) = (Stream::default(), Vec::new());
    let texts = [&b"temperature"[..], b"21.5", b"unit", b"celsius"];
    let fields = Fields::pack(texts.into_iter(), &mut buffer).expect("pairs");
    for added in 1..=10_000 {
        stream.apply(Change::Add { id: Id { ms: 1_700_000_000_000 + added, seq: 0 }, added, fields });
    }
    assert!(stream.memory() < 10_000 * (11 + 9), "{}", stream.memory());
}

#[test]
fn fuzzing_stream_effects_finds_no_panic() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let mut stream = Stream::default();
        for effect in bytes.split(|byte| *byte == 0xfe) {
            let [op, value @ ..] = effect else { continue };
            Change::decode(32 + op % 16, value).into_iter().for_each(|change| _ = stream.apply(change));
        }
        let mut copy = Stream::default();
        stream.describe(|change| _ = copy.apply(change));
        assert_eq!(content(&copy), content(&stream));
    });
}
