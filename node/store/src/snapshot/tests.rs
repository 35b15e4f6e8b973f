//! Compares snapshots with the data at their instant, under every kind of change.

use super::*;
use crate::effect::KeyChange;
use crate::object::{Hash, Set, hash, set};
use crate::shadow::Shadow;
use crate::usage::SplitMix64;
use crate::{Access, Change, Data, Effect, Locked, NodeWide, rebuild};
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use std::collections::BTreeMap;

/// The changes that build each value, and its expiry, by database and key.
type Content = BTreeMap<(u8, Vec<u8>), (Vec<String>, Option<UnixMs>)>;

fn add(content: &mut Content, db: u8, entry: &Entry) {
    let mut changes = Vec::new();
    rebuild::all(entry, |change| changes.push(format!("{change:?}")));
    changes.sort();
    let earlier = content.insert((db, entry.key().to_vec()), (changes, entry.expires()));
    assert_eq!(earlier, None, "{} comes twice", entry.key().escape_ascii());
}

fn content_of(lanes: &Lanes) -> Content {
    let mut content = Content::new();
    for lane in lanes.lock_all() {
        let entries = lane.slots().flat_map(|(_, table)| table.entries());
        entries.for_each(|entry| add(&mut content, entry.db(), &entry.expanded()));
    }
    content
}

fn served_lanes() -> Lanes {
    let lanes = Lanes::new(4, 3, 1);
    lanes.set_access(|_| Access::Mine);
    lanes
}

fn begin(lanes: &Lanes) -> Snapshot {
    Snapshot::begin(&mut lanes.lock_all(), |_, _| true).expect("there is room")
}

fn read_all(mut snapshot: Snapshot, lanes: &Lanes) -> Content {
    let mut content = Content::new();
    while snapshot.step(lanes, |db, entry| add(&mut content, db, entry)) {}
    content
}

fn key<'a>(lanes: &Lanes, name: &'a str) -> Key<'a> {
    Key { bytes: name.as_bytes(), slot: Slot::of_key(name.as_bytes()), hash: lanes.hash(name.as_bytes()) }
}

fn data(lanes: &Lanes, db: u8, now: u64) -> Data<'_> {
    Data::new(lanes, Locked::Many(lanes.lock_all().into_iter().map(Some).collect()), db, UnixMs(now))
}

/// Changes a random key, the way that a command or a replica does. Few hash tags make the tables grow and shrink.
fn change_key(lanes: &Lanes, random: &mut SplitMix64, now: u64) {
    let [name, other] = [(); 2].map(|()| format!("{{{}}}{}", random.below(5), random.below(300)));
    let (key, other, value) = (key(lanes, &name), self::key(lanes, &other), random.below(9).to_string());
    let (mut data, value) = (data(lanes, random.below(3) as u8, now), value.as_bytes());
    let soon = UnixMs(now + 1 + random.below(500));
    match random.below(13) {
        0 | 1 => data.apply(key, Change::set(value, None)),
        2 => data.look_up(key).set(value, Some(soon)),
        3 => data.apply(key, Change::DELETE),
        4 if data.peek(key).is_some() => data.apply(key, Change::expire(Some(soon))),
        5 if data.peek(key).is_none_or(|entry| entry.kind() == crate::object::Kind::Text) => {
            data.apply(key, Change::write(2, value));
        }
        6 => data.apply(key, Change::Set(set::Change::Add { member: value })),
        7 => _ = data.edit::<Set>(key).map(|mut edit| edit.apply(set::Change::Add { member: value })),
        8 => _ = data.edit::<Set>(key).map(|mut edit| edit.clear()),
        9 if data.peek(key).is_some() => data.rename(key, random.below(3) as u8, other),
        10 if key.slot == other.slot => data.apply(key, Change::Key(KeyChange::Rename { to: other.bytes })),
        11 => {
            let fields = [&b"a"[..], b"b"].map(|field| hash::Change::Set { field, value });
            data.build::<Hash>(key, fields.into_iter());
            data.apply(key, Change::Hash(hash::Change::Expire { field: b"a", at: Some(soon) }));
        }
        _ => _ = data.read_hash(key, [&b"a"[..]].into_iter()).is_ok(),
    }
}

/// Changes many keys at once.
fn change_many(lanes: &Lanes, random: &mut SplitMix64) {
    let (db, other, tag) = (random.below(3) as u8, random.below(3) as u8, random.below(5));
    let slot = Slot::of_key(tag.to_string().as_bytes());
    let on_slot = |change| {
        lanes.lock(lanes.of(slot)).apply(&Effect { slot, db, key: b"", change: Change::Key(change) });
    };
    match random.below(12) {
        0 => lanes.apply_node_wide(NodeWide::FlushAll),
        1 | 2 => lanes.apply_node_wide(NodeWide::FlushDb(db)),
        3..6 => lanes.apply_node_wide(NodeWide::SwapDb(db, other)),
        6 => on_slot(KeyChange::Clear),
        7 => on_slot(KeyChange::ClearDatabase),
        8 => on_slot(KeyChange::SwapDatabases { other }),
        9 => {
            let mut shadow = Shadow::of(lanes);
            let name = format!("{{{tag}}}1");
            shadow.lane(slot).apply(&Effect {
                slot,
                db,
                key: name.as_bytes(),
                change: Change::set(b"new", None),
            });
            shadow.swap_into(lanes, || ());
        }
        _ => {
            for (db, number) in (0..3).flat_map(|db| (4..300).map(move |number| (db, number))) {
                data(lanes, db, 0).apply(key(lanes, &format!("{{{tag}}}{number}")), Change::DELETE);
            }
        }
    }
}

fn check_overlapping_snapshots(seeds: u64) {
    for seed in 0..seeds {
        let (lanes, mut random) = (served_lanes(), SplitMix64(seed));
        let mut running: Vec<(Snapshot, Content, Content)> = Vec::new();
        for now in 0..12_000 {
            change_key(&lanes, &mut random, now);
            if random.below(700) == 0 {
                change_many(&lanes, &mut random);
            }
            if random.below(500) == 0 {
                running.push((begin(&lanes), content_of(&lanes), Content::new()));
            }
            let index = random.below(40) as usize;
            let Some((snapshot, wanted, found)) = running.get_mut(index) else { continue };
            // A second step gets past the old values, and walks on.
            if !(0..2).all(|_| snapshot.step(&lanes, |db, entry| add(found, db, entry))) {
                assert!(found == wanted, "seed {seed}, step {now}");
                running.remove(index);
            } else if random.below(300) == 0 {
                running.remove(index);
            }
        }
        for (mut snapshot, wanted, mut found) in running {
            while snapshot.step(&lanes, |db, entry| add(&mut found, db, entry)) {}
            assert!(found == wanted, "seed {seed}");
        }
    }
}

#[test]
fn a_few_overlapping_snapshots_have_the_data_of_their_instants() {
    check_overlapping_snapshots(2);
}

#[test]
#[ignore = "slow"]
fn overlapping_snapshots_have_the_data_of_their_instants_under_random_changes() {
    check_overlapping_snapshots(20);
}

#[test]
fn old_value_is_kept_once_and_only_until_it_is_read() {
    let (lanes, large) = (served_lanes(), vec![1; 300_000]);
    let write = |name, change| data(&lanes, 0, 0).apply(key(&lanes, name), change);
    let owes_large = || lanes.lock(lanes.of(Slot::of_key(b"old"))).owes_large(0, key(&lanes, "old"));
    write("old", Change::set(&large, None));
    let mut snapshot = begin(&lanes);
    write("new", Change::set(&large, None));
    write("new", Change::DELETE);
    assert!(snapshot.preserved_bytes() == 0 && owes_large());
    (0..3).for_each(|_| write("old", Change::write(0, b"changed")));
    assert!((300_000..600_000).contains(&snapshot.preserved_bytes()) && !owes_large());
    assert!(snapshot.step_preserved(|_, entry| assert!(entry.value() == large)));
    assert_eq!(snapshot.preserved_bytes(), 0);
    assert_eq!(read_all(snapshot, &lanes), Content::new());
    assert!(lanes.lock_all().iter().all(|lane| !lane.is_captured()));
}

#[test]
fn excluded_slot_stays_out_and_dropped_snapshot_makes_room() {
    let lanes = served_lanes();
    for name in ["in", "out"] {
        data(&lanes, 0, 0).apply(key(&lanes, name), Change::set(b"1", None));
    }
    let mut all = Vec::from_iter((0..SNAPSHOTS_MAX).map(|_| begin(&lanes)));
    let begin = || Snapshot::begin(&mut lanes.lock_all(), |slot, _| slot != Slot::of_key(b"out"));
    assert!(begin().is_none());
    all.pop();
    let snapshot = begin().expect("there is room");
    lanes.apply_node_wide(NodeWide::FlushAll);
    assert_eq!(Vec::from_iter(read_all(snapshot, &lanes).into_keys()), [(0, b"in".to_vec())]);
    assert!(all.into_iter().all(|snapshot| read_all(snapshot, &lanes).len() == 2));
}
