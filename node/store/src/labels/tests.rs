//! Compares the index with a scan of all entries.

use super::*;
use crate::effect::{Change, Effect, KeyChange, NodeWide};
use crate::shadow::Shadow;
use crate::usage::SplitMix64;
use crate::{Access, Data, Locked, rebuild};
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use capstan_type_testkit::{OwnedChange, Sandbox};

const ALL_SLOTS: RangeInclusive<Slot> = Slot::FIRST..=Slot::LAST;
const RED: Label<'_> = Label { name: b"colour", value: b"red" };
const SMALL: Label<'_> = Label { name: b"size", value: b"small" };

/// Returns the changes that `line` makes to the series `key`, which exists unless the line creates it.
fn changes_of(line: &str) -> Vec<OwnedChange> {
    let mut sandbox = Sandbox::new(&capstan_type_time_series::TIME_SERIES, 0);
    if !line.starts_with("TS.CREATE") {
        sandbox.run_line("TS.CREATE key LABELS old label");
    }
    sandbox.run_line(line);
    let changes = Vec::from_iter(sandbox.log().iter().filter_map(|(_, change)| change.clone()));
    assert!(!changes.is_empty(), "{line}");
    changes
}

fn apply(lanes: &Lanes, db: u8, key: &[u8], change: Change<'_>) {
    let slot = lanes.slot_of(db, key);
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db, key, change });
}

fn apply_all(lanes: &Lanes, db: u8, key: &[u8], changes: &[OwnedChange]) {
    changes.iter().for_each(|change| apply(lanes, db, key, Change::Registered(change.borrowed())));
}

/// Asserts that the index of `lane` has exactly the postings of its entries, and returns their number.
#[track_caller]
fn check(lane: &Lane, context: &str) -> usize {
    let mut expected = Tree::new();
    for (slot, table) in lane.slots().filter(|(_, table)| !table.is_empty()) {
        for entry in table.entries() {
            let key_hash = lane.hasher.hash(entry.key());
            let terms = terms_of(&lane.hasher, entry);
            terms.iter().for_each(|term| *expected.entry(term.at(slot, key_hash)).or_default() += 1);
        }
    }
    let index = &lane.labels;
    let mut found = Vec::from_iter(index.own.values().chain([&index.shared]).flatten());
    found.sort();
    assert_eq!(found, Vec::from_iter(&expected), "{context}");
    let shared_count = index.shared.values().sum::<u32>() as usize;
    assert_eq!(index.shared_counts.values().sum::<usize>(), shared_count, "{context}");
    assert_eq!(lane.has_labels(), !expected.is_empty(), "{context}");
    expected.len()
}

/// Replaces the data by a copy, as a full sync does. The copy loses one entry on the way.
fn resynchronise(lanes: &Lanes) {
    let mut shadow = Shadow::of(lanes);
    let mut last_slot = None;
    for (slot, table) in lanes.lock(0).slots().filter(|(_, table)| !table.is_empty()) {
        for entry in table.entries() {
            let (db, key) = (entry.db(), entry.key());
            rebuild::all(&entry.expanded(), |change| {
                shadow.lane(slot).apply(&Effect { slot, db, key, change })
            });
            last_slot = Some(slot);
        }
    }
    if let Some(slot) = last_slot {
        let buckets = shadow.lane(slot).slot(slot).table().num_buckets();
        assert!((0..buckets).any(|bucket| shadow.remove(slot, bucket).is_some()));
    }
    shadow.swap_into(lanes, || ());
}

#[test]
fn index_equals_a_scan_after_every_kind_of_change() {
    let lines = [
        "TS.CREATE key LABELS colour red size small",
        "TS.CREATE key LABELS colour blue",
        "TS.CREATE key",
        "TS.ALTER key LABELS colour red",
        "TS.ALTER key LABELS",
        "TS.ADD key 5 1",
    ];
    let (writes, names) = (lines.map(changes_of), ["{a}1", "{a}2", "{a}3", "b", "c"].map(str::as_bytes));
    for (seed, lanes) in [(1, Lanes::new(1, 2, 1)), (2, Lanes::pinned(1, 2))] {
        lanes.set_access(|_| Access::Mine);
        let (mut random, mut postings) = (SplitMix64(seed), 0);
        let mut below = |limit: usize| random.next_u64() as usize % limit;
        for step in 0..500 {
            let (db, name, other) = (below(2) as u8, names[below(5)], names[below(5)]);
            let key = |bytes| Key { bytes, slot: lanes.slot_of(db, bytes), hash: lanes.hash(bytes) };
            let data = || Data::new(&lanes, Locked::One(lanes.lock(0)), db, UnixMs(10));
            let (changes, choice) = (&writes[below(writes.len())], below(64));
            match choice {
                0 => lanes.apply_node_wide(NodeWide::FlushAll),
                1 | 2 => lanes.apply_node_wide(NodeWide::FlushDb(db)),
                3 if lanes.home(1).is_none() => lanes.apply_node_wide(NodeWide::SwapDb(0, 1)),
                4 => resynchronise(&lanes),
                5 | 6 => apply(&lanes, db, name, Change::Key(KeyChange::Clear)),
                7 => apply(&lanes, db, name, Change::Key(KeyChange::ClearDatabase)),
                8..12 => apply(&lanes, db, name, Change::set(b"text", None)),
                12..15 => apply(&lanes, db, name, Change::write(1, b"text")),
                15..18 => apply(&lanes, db, name, Change::DELETE),
                18..21 => {
                    apply(&lanes, db, name, Change::expire(Some(UnixMs(1))));
                    assert!(data().peek(key(name)).is_none());
                }
                21..25 => apply(&lanes, db, names[0], Change::Key(KeyChange::Rename { to: names[below(3)] })),
                25..29 if name != other => data().rename(key(name), db, key(other)),
                29..44 => {
                    if let Ok(mut edit) = data().edit::<Registered>(key(name)) {
                        changes.iter().for_each(|change| _ = edit.apply(change.borrowed()));
                    }
                }
                _ => apply_all(&lanes, db, name, changes),
            }
            postings += check(&lanes.lock(0), &format!("seed {seed}, step {step}, choice {choice}"));
        }
        assert!(postings > 1000, "only {postings} postings were compared");
    }
}

#[test]
fn full_slot_gets_its_own_tree_and_the_rarest_label_decides_the_work() {
    const COUNT: usize = SHARED_POSTINGS_MAX / 2 + 100;
    let lanes = Lanes::pinned(1, 1);
    let [common, rare] =
        ["", "size small"].map(|more| changes_of(&format!("TS.CREATE key LABELS colour red {more}")));
    for number in 0..COUNT {
        let changes = if number % (COUNT - 1) == 0 { &rare } else { &common };
        apply_all(&lanes, 1, number.to_string().as_bytes(), changes);
    }
    apply_all(&lanes, 0, b"other", &rare);
    let find = |lists: &[Vec<Label<'_>>]| {
        let (lane, mut steps) = (lanes.lock(0), 0);
        let mut count_step = || {
            steps += 1;
            false
        };
        let candidates = lane.candidates(&RequiredLabels::new(&lanes, lists), &ALL_SLOTS, &mut count_step);
        (candidates.unwrap().into_iter().flat_map(|candidate| lane.buckets_of(candidate, 1)).count(), steps)
    };
    assert_eq!(lanes.lock(0).labels.own.len(), 1);
    assert_eq!([find(&[]).0, find(&[vec![RED, SMALL]]).0], [COUNT; 2]);
    let (found, steps) = find(&[vec![RED], vec![SMALL]]);
    assert!(found == 2 && steps < 30, "{found} keys in {steps} steps");

    lanes.apply_node_wide(NodeWide::FlushDb(0));
    apply(&lanes, 1, (COUNT - 1).to_string().as_bytes(), Change::DELETE);
    assert_eq!(check(&lanes.lock(0), "after FLUSHDB"), 2 * (COUNT - 1) + 1);
    apply(&lanes, 1, b"", Change::Key(KeyChange::Clear));
    assert_eq!(check(&lanes.lock(0), "after the slot was cleared"), 0);
}
