//! FLUSHDB and SWAPDB for a single slot. A backup and the link to a standby consist of effects on slots, so they
//! have these commands once for each slot. One such command adds about 200 KiB to them.

use super::places::{self, KeyLocation};
use crate::lane::{DatabaseCount, Lane};
use capstan_base::slot::Slot;

/// Deletes the keys of database `db` in `slot`.
pub(super) fn clear(lane: &mut Lane, slot: Slot, db: u8) {
    announce(lane, slot, [db, db]);
    let entries = lane.slot(slot).entries().filter(|entry| entry.db() == db);
    let keys: Vec<Box<[u8]>> = entries.map(|entry| entry.key().into()).collect();
    for key in &keys {
        let hash = lane.hasher.hash(key);
        places::delete(lane, KeyLocation { slot, hash, db, key });
    }
}

/// Swaps the databases `first` and `second` in `slot`.
pub(super) fn swap(lane: &mut Lane, slot: Slot, first: u8, second: u8) {
    announce(lane, slot, [first, second]);
    // A running slot stream remembers a partly copied value by database and key, so it must restart the slot.
    let table = lane.slot_mut(slot);
    table.renames = table.renames.wrapping_add(1);
    (0..lane.slot(slot).table().num_buckets()).for_each(|bucket| lane.preserve(slot, bucket));
    let (mut from_first, mut from_second) = (DatabaseCount::default(), DatabaseCount::default());
    for entry in lane.slot_mut(slot).entries.iter_mut() {
        if entry.db() == first {
            from_first = from_first + DatabaseCount::of(entry);
            entry.set_db(second);
        } else if entry.db() == second {
            from_second = from_second + DatabaseCount::of(entry);
            entry.set_db(first);
        }
    }
    for (db, left, arrived) in [(first, from_first, from_second), (second, from_second, from_first)] {
        if let Some(count) = lane.count_mut(slot, db) {
            *count = *count + arrived - left;
        }
    }
    lane.publish_counts();
}

/// Notifies watchers, tracking clients, indexes and blocked clients of a change to the slot's keys in `databases`.
/// Each key is reported in both databases, because a swap moves it from one to the other.
fn announce(lane: &mut Lane, slot: Slot, databases: [u8; 2]) {
    lane.waiting.nudge_all();
    if lane.watchers.is_idle() {
        return;
    }
    let entries = lane.slot(slot).entries().filter(|entry| databases.contains(&entry.db()));
    let keys: Vec<Box<[u8]>> = entries.map(|entry| entry.key().into()).collect();
    for key in &keys {
        databases.iter().for_each(|db| lane.watchers.touch(*db, key));
    }
}
