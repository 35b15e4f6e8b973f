//! Tests of copies under concurrent writes. Whatever happens between two pieces, the pieces plus the log
//! after their markers must equal the source.

use super::*;
use crate::effect::{Indices, KeyChange, NodeWide};
use crate::lanes::Lanes;
use crate::object::{End, Score, ValueType, hash, list, set, zset};
use crate::registered::{array_deletion, array_insertion};
use crate::shadow::Shadow;
use crate::test_harness::contents_of;
use crate::{Data, Locked};
use capstan_base::slot::SLOTS;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use proptest::prelude::*;
use std::collections::VecDeque;
use std::ops::Range;

/// Returns the next piece, with all slots wanted.
fn take(lanes: &Lanes, lane: &Lane, place: &mut StreamCursor, budget: Budget) -> Option<SlotPiece> {
    next_piece(lane, place, budget, lanes.open_batch().level(), |_| true)
}

fn apply(lanes: &Lanes, key: &[u8], change: Change<'_>) {
    let slot = Slot::of_key(key);
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key, change });
}

/// Makes a write during the copy. Uses few slots, so that tables grow and shrink, and some values longer than
/// a piece.
fn write(lanes: &Lanes, key: u16, what: u8, len: usize) {
    let name = format!("{{{}}}{key}", key % 3);
    let value = vec![what; len];
    match what % 10 {
        6 => apply(
            lanes,
            name.as_bytes(),
            Change::Hash(hash::Change::Set { field: &value[..len % 30], value: &value }),
        ),
        7 => {
            apply(lanes, name.as_bytes(), Change::List(list::Change::Push { end: End::Left, value: &value }))
        }
        8 => apply(
            lanes,
            name.as_bytes(),
            Change::List(list::Change::Insert { index: len as u32 % 7, value: &value }),
        ),
        9 => apply(lanes, name.as_bytes(), Change::Set(set::Change::Add { member: &value })),
        0 => apply(lanes, name.as_bytes(), Change::DELETE),
        5 => {
            let to = format!("{{{}}}{}", key % 3, len % 150);
            apply(lanes, name.as_bytes(), Change::Key(KeyChange::Rename { to: to.as_bytes() }));
        }
        1 => apply(lanes, name.as_bytes(), Change::write(700, &value)),
        4 => apply(lanes, name.as_bytes(), Change::write(len as u32 % 30, &value[..len % 14])),
        2 => apply(lanes, name.as_bytes(), Change::expire(Some(UnixMs(u64::from(what))))),
        _ => apply(lanes, name.as_bytes(), Change::set(&value, None)),
    }
}

/// When the marker is written.
#[derive(Clone, Copy, PartialEq)]
enum Marking {
    UnderTheLock,
    /// Violates rule `marker-begins-copy`.
    Later,
}

/// A key, an operation and a length.
type Write = (u16, u8, usize);

/// Returns a callback that makes one of `writes` per call.
fn one_by_one(mut writes: impl Iterator<Item = Write>) -> impl FnMut(&Lanes) {
    move |lanes| {
        if let Some((key, what, len)) = writes.next() {
            write(lanes, key, what, len);
        }
    }
}

/// Copies `source` to `target`, calling `meanwhile` between pieces. The copy receives the log as a replica
/// does. Returns how many times a slot was begun.
fn copy(source: &Lanes, target: &Lanes, mut meanwhile: impl FnMut(&Lanes), marking: Marking) -> usize {
    let mut begun = 0;
    let mut shadow = Shadow::of(target);
    let mut waiting: VecDeque<SlotPiece> = VecDeque::new();
    let budget = Budget { bytes: 300, steps: 20, ..Budget::STANDARD };
    let mut piece = 0;
    let mut follow = |number: usize, waiting: &mut VecDeque<SlotPiece>| {
        let log = source.recorded(number).take_all();
        let mut rest = &log[..];
        while !rest.is_empty() {
            let (effect, after) = codec::decode(rest).expect("written by record");
            rest = after;
            match effect.change {
                Change::Key(KeyChange::Marker { .. }) => {
                    let taken = waiting.pop_front().expect("a piece waits for each marker");
                    shadow.apply_piece(&taken.begins, &taken.effects).expect("effects");
                }
                _ => shadow.apply(&effect),
            }
        }
    };
    for number in 0..source.count() {
        let mut place = StreamCursor::default();
        loop {
            let mut lane = source.lock(number);
            let Some(mut taken) = take(source, &lane, &mut place, budget) else { break };
            if taken.needs_long_budget() {
                let Some(large) = take(source, &lane, &mut place, Budget { long: true, ..budget }) else {
                    break;
                };
                taken = large;
            }
            let slot = Slot::new(number as u16).expect("a lane's first slot");
            if marking == Marking::UnderTheLock {
                lane.mark(slot, 1, piece);
            }
            begun += taken.begins.len();
            waiting.push_back(taken);
            drop(lane);
            meanwhile(source);
            if marking == Marking::Later {
                source.lock(number).mark(slot, 1, piece);
            }
            piece += 1;
            follow(number, &mut waiting);
        }
    }
    for number in 0..source.count() {
        follow(number, &mut waiting);
    }
    assert!(shadow.has_every_slot());
    shadow.swap_into(target, || ());
    begun
}

fn filled(keys: u16) -> Lanes {
    let lanes = Lanes::new(2, 1, 7);
    for number in 0..lanes.count() {
        lanes.lock(number).gathered().set_enabled(true);
    }
    for key in 0..keys {
        write(&lanes, key, 3, usize::from(key) * 10);
    }
    for number in 0..lanes.count() {
        lanes.recorded(number).take_all();
    }
    lanes
}

fn writes() -> impl Strategy<Value = Vec<(u16, u8, usize)>> {
    proptest::collection::vec((0u16..400, any::<u8>(), 0usize..900), 1..200)
}

fn check_copies_under_writes(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(writes in writes())| {
        let (source, target) = (filled(150), Lanes::new(8, 1, 9));
        source.open_batch().raise_level(Level(3 + writes.len() as u32 % 3));
        apply(&target, b"of old", Change::set(b"gone afterwards", None));
        copy(&source, &target, one_by_one(writes.into_iter().cycle()), Marking::UnderTheLock);
        prop_assert_eq!(contents_of(&source), contents_of(&target));
    });
}

#[test]
fn a_few_copies_under_writes_equal_the_data() {
    check_copies_under_writes(6);
}

#[test]
#[ignore = "slow"]
fn a_copy_and_the_log_after_its_markers_equal_the_data_whatever_is_written_meanwhile() {
    check_copies_under_writes(64);
}

#[test]
fn markers_that_come_after_the_copy_lose_writes() {
    let differs = (0..20u64).any(|seed| {
        let (source, target) = (filled(150), Lanes::new(8, 1, 9));
        // Each write differs, because a repeated write would repair what an earlier one broke.
        let writes = (0u64..).map(|n| {
            let drawn = (n + 1000 * seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
            ((drawn % 150) as u16, (drawn >> 16) as u8, (drawn >> 24) as usize % 300)
        });
        copy(&source, &target, one_by_one(writes), Marking::Later);
        contents_of(&source) != contents_of(&target)
    });
    assert!(differs, "without marker-begins-copy a copy is still right: the test above tests nothing");
}

/// Applies the effects of RENAME.
fn rename(lanes: &Lanes, from: &str, to: &str) {
    let slot = Slot::of_key(from.as_bytes());
    let held = Locked::One(lanes.lock(lanes.of(slot)));
    let [from, to] = [from, to].map(str::as_bytes).map(|bytes| Key { bytes, slot, hash: lanes.hash(bytes) });
    Data::new(lanes, held, 0, UnixMs(0)).rename(from, 0, to);
}

#[test]
fn repeatedly_renamed_value_is_not_lost_and_does_not_stall_the_copy() {
    for (len, level, again_most) in [
        (1000, Level::SECOND, 3),
        (20_000, Level::FIRST, 3),
        // The rename moves the value itself, so its slot restarts each time, until it is copied in one piece.
        (20_000, Level::SECOND, ATTEMPTS_MAX as usize),
    ] {
        let (source, target) = (filled(150), Lanes::new(8, 1, 9));
        source.open_batch().raise_level(level);
        let name = |n: usize| format!("{{1}}name{}", n % 7);
        apply(&source, name(0).as_bytes(), Change::set(&vec![1; len], None));
        let mut n = 0;
        let begun = copy(
            &source,
            &target,
            |lanes| {
                rename(lanes, &name(n), &name(n + 1));
                n += 1;
            },
            Marking::UnderTheLock,
        );
        let again = begun - usize::from(SLOTS);
        assert!(again <= again_most, "{len} {level:?}: slots began {again} times again");
        assert!(contents_of(&source) == contents_of(&target), "{len} {level:?}: the copy differs");
    }
}

#[test]
fn copy_misses_no_key_when_a_table_resizes_between_pieces() {
    for at in 1..24 {
        let (source, target) = (Lanes::new(1, 1, at), Lanes::new(1, 1, 9));
        source.lock(0).gathered().set_enabled(true);
        // This hash tag maps to the first slot, which the first pieces copy.
        let name = |key: u16| format!("{{afps}}{key}");
        let each = |keys: Range<u16>, change| {
            keys.for_each(|key| apply(&source, name(key).as_bytes(), change));
        };
        let is_full = || {
            let lane = source.lock(0);
            let table = lane.slot(Slot::of_key(name(0).as_bytes())).table();
            table.capacity() == table.len()
        };
        each(0..400, Change::set(b"here", None));
        // Fill the table to capacity, so that one more key moves all entries.
        let mut full = 400;
        while !is_full() {
            each(full..full + 1, Change::set(b"here", None));
            full += 1;
        }
        source.recorded(0).take_all();
        let mut holds = 0;
        let between = |_: &Lanes| {
            holds += 1;
            if holds == at && at % 2 == 0 {
                each(full..full + 1, Change::set(b"new", None));
            } else if holds == at {
                each(20..full, Change::DELETE);
            }
        };
        copy(&source, &target, between, Marking::UnderTheLock);
        assert!(contents_of(&source) == contents_of(&target), "changed after hold {at}");
    }
}

#[test]
fn slot_that_keeps_restarting_is_copied_in_one_piece() {
    let source = filled(200);
    let mut place = StreamCursor::default();
    let number = source.of(Slot::of_key(b"{1}"));
    let mut holds = 0;
    let budget = Budget { bytes: 300, steps: 20, ..Budget::STANDARD };
    let mut piece = |budget| take(&source, &source.lock(number), &mut place, budget);
    while let Some(taken) = piece(budget) {
        holds += 1;
        assert!(taken.effects.len() < 3000, "too much for who may hold a lane for a moment only");
        if taken.stopped_at_restarts {
            // With a long budget, the whole slot is copied at once.
            let long = Budget { long: true, ..budget };
            assert!(piece(long).is_some());
        }
        // Move the tables' entries, wherever the copy has got to.
        let mut lane = source.lock(number);
        lane.slots.iter_mut().for_each(|table| table.moves += 1);
        assert!(holds < 20_000);
    }
}

/// A key in the first slot, which the first pieces copy.
const LARGE: &[u8] = b"{afps}large";

/// Adds to or removes from the large value of type `kind`.
fn change_large(lanes: &Lanes, kind: Kind, n: u64, adds: bool) {
    let text = format!("element {n}").into_bytes();
    let (text, end) = (&text[..], if n.is_multiple_of(2) { End::Left } else { End::Right });
    let (id, mut buffer) = (crate::object::stream::Id { ms: n, seq: 1 }, Vec::new());
    let fields = crate::object::stream::Fields::pack([text, text].into_iter(), &mut buffer).expect("a pair");
    let mut encoded = Vec::new();
    let change = match (kind, adds) {
        (Kind::Stream, true) => {
            Change::Stream(crate::object::stream::Change::Add { id, added: n + 1, fields })
        }
        (Kind::Stream, false) => Change::Stream(crate::object::stream::Change::Delete(id)),
        (Kind::Registered, true) => Change::Registered(array_insertion(n * n, text, &mut encoded)),
        (Kind::Registered, false) => Change::Registered(array_deletion(n * n, n * n + 99, &mut encoded)),
        (Kind::Text, _) => Change::write(n as u32 * 11 + u32::from(adds), text),
        (Kind::Hash, true) => {
            Change::Hash(hash::Change::set(text, text, n.is_multiple_of(3).then_some(UnixMs(n + 1))))
        }
        (Kind::Hash, false) if n % 5 < 2 => Change::Hash(hash::Change::Expire {
            field: text,
            at: n.is_multiple_of(5).then_some(UnixMs(n + 9)),
        }),
        (Kind::Hash, false) => Change::Hash(hash::Change::Delete { field: text }),
        (Kind::List, true) => Change::List(list::Change::Push { end, value: text }),
        (Kind::List, false) => Change::List(list::Change::Pop { end, count: 1 }),
        (Kind::Set, true) => Change::Set(set::Change::Add { member: text }),
        (Kind::Set, false) => Change::Set(set::Change::Remove { member: text }),
        (Kind::Zset, true) => Change::Zset(zset::Change::Set { member: text, score: Score::ONE }),
        (Kind::Zset, false) => Change::Zset(zset::Change::Remove { member: text }),
    };
    apply(lanes, LARGE, change);
}

fn with_large(kind: Kind, level: Level, elements: u64) -> Lanes {
    let lanes = Lanes::new(1, 1, 7);
    lanes.open_batch().raise_level(level);
    (0..elements).for_each(|n| change_large(&lanes, kind, n, true));
    apply(&lanes, LARGE, Change::expire(Some(UnixMs(u64::MAX))));
    lanes.lock(0).gathered().set_enabled(true);
    lanes
}

fn check_copies_of_large_values(seeds: u64) {
    for (kind, seed) in Kind::ALL.into_iter().flat_map(|kind| (0..seeds).map(move |seed| (kind, seed))) {
        let (source, target) = (with_large(kind, Level(3 + seed as u32 % 2), 220), Lanes::new(1, 1, 9));
        let mut draws =
            (0..400u64).map(|n| (n + 1000 * seed).pow(2).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24);
        let between = |lanes: &Lanes| {
            for drawn in draws.by_ref().take(1 + seed as usize % 5) {
                match (drawn % 100, seed % 4) {
                    (0, 1) => {
                        apply(lanes, LARGE, Change::DELETE);
                        (0..220).for_each(|n| change_large(lanes, kind, n + drawn % 7, true));
                    }
                    (0, 2) => {
                        rename(lanes, "{afps}large", "{afps}other");
                        rename(lanes, "{afps}other", "{afps}large");
                    }
                    (0..20, 3) => apply(
                        lanes,
                        LARGE,
                        Change::List(list::Change::Set { index: (drawn >> 8) as u32 % 220, value: b"set" }),
                    ),
                    (20..40, 3) if kind == Kind::List && seed > 12 => {
                        apply(lanes, LARGE, Change::List(list::Change::Insert { index: 9, value: b"new" }));
                    }
                    (what, _) => change_large(lanes, kind, (drawn >> 8) % 500, what < 60),
                }
            }
        };
        copy(&source, &target, between, Marking::UnderTheLock);
        assert!(contents_of(&source) == contents_of(&target), "{kind:?} differs with seed {seed}");
    }
}

#[test]
fn a_few_large_values_are_copied_while_they_change() {
    check_copies_of_large_values(4);
}

#[test]
#[ignore = "slow"]
fn large_values_are_copied_while_changed_replaced_and_renamed() {
    check_copies_of_large_values(24);
}

#[test]
fn large_value_is_copied_once_in_small_pieces_while_its_slot_grows() {
    for kind in Kind::ALL {
        let (source, mut place) = (with_large(kind, Level::FOURTH, 5000), StreamCursor::default());
        let (budget, slot) = (Budget { bytes: 2000, steps: 20, ..Budget::STANDARD }, Slot::of_key(LARGE));
        let mut piece = || next_piece(&source.lock(0), &mut place, budget, Level::FOURTH, |it| it == slot);
        let mut holds = 0;
        while let Some(taken) = piece() {
            assert!(!taken.stopped_at_restarts && taken.effects.len() < 2 * budget.bytes, "{kind:?}");
            assert_eq!(taken.begins.is_empty(), holds > 0, "{kind:?}");
            holds += 1;
            apply(&source, LARGE, Change::List(list::Change::Set { index: 9, value: b"set" }));
            (0..4).for_each(|n| change_large(&source, kind, holds * 7 + n, n < 2));
            if kind == Kind::List {
                [true, false]
                    .into_iter()
                    .for_each(|adds| change_middle(&source, holds as u32 * 37 % 4000, adds));
            }
            apply(&source, format!("{{afps}}{holds}").as_bytes(), Change::set(b"more", None));
        }
        assert!(holds > 20, "{kind:?}: {holds}");
    }
}

#[test]
fn long_string_is_reserved_before_the_log_can_write_into_it() {
    let (source, mut place) = (with_large(Kind::Text, Level::FOURTH, 1), StreamCursor::default());
    apply(&source, LARGE, Change::write(2 << 20, b""));
    (0..500).for_each(|n| apply(&source, format!("{{afps}}{n}").as_bytes(), Change::set(b"v", None)));
    let budget = Budget { bytes: 300, steps: 20, ..Budget::STANDARD };
    let mut pieces = std::iter::from_fn(|| take(&source, &source.lock(0), &mut place, budget));
    let first = pieces.find(|taken| taken.begins.contains(&Slot::of_key(LARGE))).expect("it begins");
    let room = Preallocation { value_type: ValueType::TEXT, size: 2 << 20, expires: Some(UnixMs(u64::MAX)) };
    assert_eq!(
        codec::decode(&first.effects).expect("an effect").0.change,
        Change::Key(KeyChange::Preallocate(room))
    );
}

#[test]
fn a_large_value_whose_database_is_swapped_between_two_parts_is_copied_whole() {
    for kind in Kind::ALL {
        let (source, target) = (Lanes::new(1, 2, 7), Lanes::new(1, 2, 9));
        (0..220).for_each(|n| change_large(&source, kind, n, true));
        let (mut shadow, mut place, mut holds) = (Shadow::of(&target), StreamCursor::default(), 0);
        let budget = Budget { bytes: 300, steps: 20, ..Budget::STANDARD };
        let mut piece = || take(&source, &source.lock(0), &mut place, budget);
        while let Some(taken) = piece() {
            shadow.apply_piece(&taken.begins, &taken.effects).expect("effects");
            holds += 1;
            if holds == 2 {
                source.lock(0).apply_node_wide(NodeWide::SwapDb(0, 1));
                shadow.apply_node_wide(NodeWide::SwapDb(0, 1));
            }
        }
        shadow.swap_into(&target, || ());
        assert!(contents_of(&source) == contents_of(&target), "{kind:?} differs");
    }
}

/// Applies the effect of LINSERT, or of LREM, to the large list.
fn change_middle(lanes: &Lanes, index: u32, adds: bool) {
    let bytes = [index, index + 9].map(u32::to_le_bytes).concat();
    let change = match adds {
        true => list::Change::Insert { index, value: &bytes },
        false => list::Change::Remove { indices: Indices::new(&bytes).expect("whole") },
    };
    apply(lanes, LARGE, Change::List(change));
}

#[test]
fn large_list_is_copied_exactly_despite_insertions_and_removals() {
    for seed in 0..40u64 {
        let (source, target) = (with_large(Kind::List, Level::FOURTH, 400), Lanes::new(1, 1, 9));
        let mut draws =
            (0..300u64).map(|n| (n + 1000 * seed).pow(2).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24);
        let between = |lanes: &Lanes| {
            for drawn in draws.by_ref().take(1 + seed as usize % 7) {
                match drawn % 8 {
                    what @ 0..5 => change_middle(lanes, (drawn >> 8) as u32 % 420, what < 3),
                    what => change_large(lanes, Kind::List, drawn >> 8, what < 7),
                }
            }
        };
        copy(&source, &target, between, Marking::UnderTheLock);
        assert!(contents_of(&source) == contents_of(&target), "it differs with seed {seed}");
    }
}

#[test]
fn copy_of_a_fast_growing_string_ends() {
    let (source, target) = (with_large(Kind::Text, Level::FOURTH, 220), Lanes::new(1, 1, 9));
    let mut holds = 0;
    let append = |lanes: &Lanes| {
        holds += 1;
        assert!(holds < 2000, "the other slots take some 820 holds");
        apply(lanes, LARGE, Change::write(2000 + holds * 400, &[holds as u8; 400]));
    };
    copy(&source, &target, append, Marking::UnderTheLock);
    assert!(contents_of(&source) == contents_of(&target));
}
