//! Tests of pinned databases in the store.

use super::*;
use crate::Access;
use crate::shadow::{PieceError, Shadow};
use capstan_base::time::UnixMs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

const HOME: Slot = Slot::home_of(1).unwrap();

fn set(slot: Slot, db: u8, key: &[u8]) -> Effect<'_> {
    Effect { slot, db, key, change: Change::set(b"v", Some(UnixMs(1 << 50))) }
}

fn on_home(db: u8, change: KeyChange<'static>) -> Effect<'static> {
    Effect { slot: HOME, db, key: b"", change: Change::Key(change) }
}

/// Returns one lane with two keys in database 1, and one of database 0 in each of the home and another slot.
fn filled(home_access: Access) -> Lanes {
    let lanes = Lanes::pinned(1, 1);
    lanes.set_access(|slot| if slot == HOME { home_access } else { Access::Mine });
    for effect in [set(HOME, 1, b"a"), set(HOME, 1, b"b"), set(HOME, 0, b"a"), set(Slot::FIRST, 0, b"")] {
        lanes.lock(0).apply(&effect);
    }
    lanes
}

/// Returns the number of keys in the databases 0 and 1, all of which expire.
fn keys(lanes: &Lanes) -> [u64; 2] {
    let lane = lanes.lock(0);
    assert!(lane.databases().iter().all(|count| count.keys == count.expiring));
    [0, 1].map(|db| lane.databases()[db].keys)
}

#[test]
fn only_sharded_lanes_pin_databases() {
    let (pinned, by_name) = (Lanes::pinned(4, 1), Lanes::new(4, 16, 1));
    assert_eq!((pinned.databases(), pinned.home(0), pinned.home(1)), (16, None, Some(HOME)));
    assert_eq!([0, 1].map(|db| pinned.slot_of(db, b"a")), [Slot::of_key(b"a"), HOME]);
    assert_eq!((by_name.home(1), by_name.slot_of(1, b"a")), (None, Slot::of_key(b"a")));
}

#[test]
fn clearing_a_home_counts_out_both_of_its_databases() {
    let lanes = filled(Access::Mine);
    assert_eq!(lanes.occupant(HOME), Some(1));
    lanes.lock(0).empty(HOME);
    assert_eq!((keys(&lanes), lanes.occupant(HOME)), ([1, 0], None));
}

#[test]
fn staged_keys_are_counted_in_their_own_database_once_they_arrive() {
    let lanes = filled(Access::Staged);
    assert_eq!(keys(&lanes), [1, 0]);
    lanes.set_access(|_| Access::Mine);
    assert_eq!(keys(&lanes), [2, 2]);
}

#[test]
fn flush_of_database_0_keeps_pinned_keys_even_if_staged() {
    for access in [Access::Mine, Access::Staged] {
        let lanes = filled(access);
        lanes.apply_node_wide(NodeWide::FlushDb(0));
        lanes.set_access(|_| Access::Mine);
        assert_eq!(keys(&lanes), [0, 2], "{access:?}");
        assert_eq!([HOME, Slot::FIRST].map(|slot| lanes.lock(0).slot(slot).len()), [2, 0]);
    }
}

#[test]
fn flush_of_a_pinned_database_keeps_database_0() {
    let lanes = filled(Access::Mine);
    lanes.lock(0).apply(&on_home(1, KeyChange::ClearDatabase));
    assert_eq!(keys(&lanes), [2, 0]);
}

#[test]
fn watcher_of_a_pinned_key_notices_flushes_and_the_departure_of_its_home() {
    let changes: [fn(&Lanes); 4] = [
        |lanes| lanes.lock(0).apply(&on_home(1, KeyChange::ClearDatabase)),
        |lanes| lanes.lock(0).empty(HOME),
        |lanes| lanes.apply_node_wide(NodeWide::FlushAll),
        |lanes| lanes.set_access(|slot| if slot == HOME { Access::Elsewhere } else { Access::Mine }),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (lanes, is_dirty) = (filled(Access::Mine), Arc::<AtomicBool>::default());
        lanes.lock(0).watchers.add(1, b"b", Arc::clone(&is_dirty));
        change(&lanes);
        drop(lanes.lock(0));
        assert!(is_dirty.load(SeqCst), "change {number}");
    }
}

#[test]
fn flush_of_database_0_clears_every_slot_whole_except_homes() {
    let change =
        |db, slot| NodeWide::FlushDb(db).on_slot(slot, Databases::Pinned).map(|effect| effect.change);
    assert_eq!(change(0, Slot::FIRST), Some(Change::Key(KeyChange::Clear)));
    assert_eq!(change(0, HOME), Some(Change::Key(KeyChange::ClearDatabase)));
    assert_eq!(change(1, Slot::FIRST), None);
}

#[test]
fn keys_are_refused_where_commands_would_not_find_them() {
    let (pinned, by_name) = (set(HOME, 1, b"a"), set(Slot::of_key(b"a"), 1, b"a"));
    let checked = |databases: Databases| [pinned, by_name].map(|effect| databases.check(&effect));
    assert_eq!(checked(Databases::Pinned), [Ok(()), Err(Misplaced::ByName(1))]);
    assert_eq!(checked(Databases::ByName(16)), [Err(Misplaced::Pinned(1)), Ok(())]);
    assert_eq!(Databases::ByName(1).check(&by_name), Err(Misplaced::ByName(1)));
    assert_eq!(Databases::ByName(16).check(&on_home(1, KeyChange::ClearDatabase)), Ok(()));
}

#[test]
fn pinned_databases_cannot_be_swapped() {
    let swap = on_home(0, KeyChange::SwapDatabases { other: 1 });
    assert_eq!(Databases::Pinned.check(&swap), Err(Misplaced::ByName(1)));
    assert_eq!(Databases::Pinned.check_node_wide(NodeWide::SwapDb(0, 1)), Err(Misplaced::ByName(1)));
    assert_eq!(Databases::ByName(2).check_node_wide(NodeWide::SwapDb(0, 1)), Ok(()));
}

#[test]
fn full_sync_refuses_a_key_outside_its_home() {
    let mut piece = Vec::new();
    crate::codec::encode(&set(Slot::FIRST, 1, b""), &mut piece);
    let applied = Shadow::of(&Lanes::pinned(1, 1)).apply_piece(&[Slot::FIRST], &piece);
    assert_eq!(applied, Err(PieceError::Misplaced(Misplaced::ByName(1))));
}

#[test]
fn replay_accepts_pinned_keys_only_in_a_sharded_cluster() {
    use crate::frame::{FRAME_HEADER_BYTES, Frame, Kind};
    use crate::replay::ReplayError;
    let mut bytes = vec![0; FRAME_HEADER_BYTES];
    crate::codec::encode(&set(HOME, 1, b"a"), &mut bytes);
    let frames = [Frame::seal(bytes[..].into(), Default::default(), Kind::Effects, 1)];
    let replayed = |lanes: Lanes| Shadow::of(&lanes).shares(1)[0].apply(&frames);
    assert_eq!(replayed(Lanes::pinned(1, 1)), Ok(()));
    assert_eq!(replayed(Lanes::new(1, 16, 1)), Err(ReplayError::Pinned(1)));
}
