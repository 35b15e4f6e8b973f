//! Stores what this node may do with each slot, and whether effects are logged, until the lanes pick up the
//! change.
//!
//! Installing a cluster state never waits for a lane. The state is written here, and each lane is marked as
//! stale. The next thread that locks a lane updates it before anything else (rule `check-under-lane-lock`).
//! On a primary that includes freeing the slots that its shard has released, so no command ever sees their
//! old keys (rule `free-on-release`).

use super::effect::{Change, Effect, KeyChange};
use super::lane::{Access, Lane};
use capstan_base::slot::{Slot, SlotRange};
use capstan_base::slot_version::{ShardVersions, SlotVersion};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// What this node may do with each slot. Each lane copies its part when it is next locked after a change.
#[derive(Debug)]
pub(super) struct AccessTable {
    lanes: usize,
    /// The access and the `SlotVersion` of each slot. They share one lock, so that a lane cannot start to
    /// serve a slot without also seeing the release that frees its old keys.
    access: Mutex<(Arc<[Access]>, Option<ShardVersions>)>,
    /// Per lane: the access of its slots has changed since the lane was last updated.
    behind: Box<[AtomicBool]>,
    /// Whether effects are logged.
    wanted: AtomicBool,
}

impl AccessTable {
    /// Creates an empty table.
    pub(super) fn new(lanes: usize) -> Self {
        let behind = (0..lanes).map(|_| AtomicBool::new(false)).collect();
        Self { lanes, access: Mutex::default(), behind, wanted: AtomicBool::new(false) }
    }

    /// Sets the access of every slot, and the slot versions. Only the lanes of the slots for which either has
    /// changed will copy their part again.
    pub(super) fn put(&self, access: impl Fn(Slot) -> Access, versions: Option<ShardVersions>) {
        let access: Arc<[Access]> = Slot::all().map(access).collect();
        let mut known = self.access.lock();
        let (old_access, old_versions) = &*known;
        if *old_access == access && *old_versions == versions {
            return;
        }
        if old_access.len() == access.len() && old_versions.is_some() == versions.is_some() {
            changed_access(old_access, &access).for_each(|index| self.mark_behind(index));
            if let Some((old, new)) = old_versions.as_ref().zip(versions.as_ref()) {
                let slots = changed_versions(old, new).flat_map(|range| range.slots().take(self.lanes));
                slots.for_each(|slot| self.mark_behind(slot.index()));
            }
        } else {
            (0..self.lanes).for_each(|index| self.mark_behind(index));
        }
        // A lane that sees its mark early still reads the new table, because it waits for this lock.
        *known = (access, versions);
    }

    pub(super) fn current(&self) -> Arc<[Access]> {
        Arc::clone(&self.access.lock().0)
    }

    /// Marks the lane that holds the slot with this `index`.
    fn mark_behind(&self, index: usize) {
        self.behind[index % self.lanes].store(true, SeqCst);
    }

    /// Sets whether effects are logged.
    pub(super) fn want(&self, wanted: bool) {
        self.wanted.store(wanted, SeqCst);
    }

    /// Copies the current access of its slots, and whether effects are logged, into a lane that is marked
    /// `stale`.
    #[cold]
    pub(super) fn refresh(&self, stale: &AtomicBool, lane: &mut Lane) {
        // Clear the flag before reading the table, so that a change in between sets it again.
        stale.swap(false, SeqCst);
        lane.gathered().set_enabled(self.wanted.load(SeqCst));
        if self.behind[lane.number()].swap(false, SeqCst) {
            self.set_access(lane);
        }
    }

    fn set_access(&self, lane: &mut Lane) {
        let (access, versions) = self.access.lock().clone();
        // Mark watched keys as changed if their slot is leaving, because this node will not see their later
        // changes.
        let is_own = |slot: Slot| access.get(slot.index()).is_some_and(|access| access.is_own());
        let leaves = |slot: Slot| lane.slot(slot).access().is_own() && !is_own(slot);
        lane.watchers.touch_where(|db, key| leaves(lane.layout.slot_of(db, key)));
        lane.invalidate_leaving(&access);
        for (slot, wanted) in access.iter().enumerate().skip(lane.number()).step_by(self.lanes) {
            if let Some(slot) = Slot::new(slot as u16) {
                lane.set_access(slot, *wanted);
                versions.iter().for_each(|versions| lane.reach_version(slot, versions.of(slot)));
            }
        }
    }
}

/// Iterates over the indexes at which two tables of equal length differ.
fn changed_access<'a>(old: &'a [Access], new: &'a [Access]) -> impl Iterator<Item = usize> {
    old.iter().zip(new).enumerate().filter(|(_, (old, new))| old != new).map(|(index, _)| index)
}

/// Iterates over ranges that together hold exactly the slots whose versions differ.
fn changed_versions<'a>(old: &'a ShardVersions, new: &'a ShardVersions) -> impl Iterator<Item = SlotRange> {
    // Every range that differs begins where a run of either table begins or has just ended, and ends before
    // the next such place.
    let runs = old.runs().iter().chain(new.runs());
    let mut bounds: Vec<u16> =
        runs.flat_map(|(run, _)| [run.first.number(), run.last.number() + 1]).collect();
    bounds.sort();
    bounds.dedup();
    let ranges = (1..bounds.len()).filter_map(move |next| {
        Some(SlotRange { first: Slot::new(bounds[next - 1])?, last: Slot::new(bounds[next] - 1)? })
    });
    ranges.filter(|range| old.of(range.first) != new.of(range.first))
}

impl Lane {
    /// Brings a slot to the `SlotVersion` `current`. If that records a release since the slot's stored
    /// version, its keys are freed first. Both changes are logged together.
    fn reach_version(&mut self, slot: Slot, current: SlotVersion) {
        let stored = self.slot(slot).version;
        if stored.is_released_by(current) {
            self.empty(slot);
        }
        if stored != current {
            self.set_version(slot, current);
        }
    }

    /// Sets and logs the `SlotVersion` of `slot`, which decides whether a release frees the keys that it
    /// holds now.
    pub fn set_version(&mut self, slot: Slot, version: SlotVersion) {
        self.apply(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Version(version)) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Lanes;

    #[test]
    fn only_the_lanes_of_changed_slots_fall_behind() {
        let (table, slot) = (AccessTable::new(8), |number| Slot::new(number).expect("a slot"));
        let released = |first, last| {
            let range = SlotRange { first: slot(first), last: slot(last) };
            Some([(range, SlotVersion { released: 1, acquired: 0 })].into_iter().collect())
        };
        let behind_after = |open: u16, versions| {
            table.put(|it| if it == slot(open) { Access::Migrating } else { Access::Mine }, versions);
            (0..8).filter(|lane| table.behind[*lane].swap(false, SeqCst)).collect::<Vec<usize>>()
        };
        assert_eq!(behind_after(9, None).len(), 8, "the first table");
        assert!(behind_after(9, None).is_empty());
        assert_eq!(behind_after(10, None), [1, 2]);
        assert_eq!(behind_after(10, released(0, 99)).len(), 8, "a promotion");
        assert_eq!(behind_after(10, released(0, 100)), [4]);
        assert_eq!(behind_after(10, released(2, 100)), [0, 1]);
        assert_eq!(behind_after(10, released(2, 16383)).len(), 8);
    }

    #[test]
    fn released_slot_in_a_held_lane_is_emptied_once_by_the_next_holder() {
        let (lanes, slot) = (Lanes::new(4, 1, 0), Slot::of_key(b"k"));
        let (lane, set) =
            (lanes.of(slot), Effect { slot, db: 0, key: b"k", change: Change::set(b"v", None) });
        let mut held = lanes.lock_long(lane);
        held.apply(&set);
        let released = (SlotRange { first: slot, last: slot }, SlotVersion { released: 1, acquired: 0 });
        lanes.put_access_and_versions_in_force(|_| Access::Elsewhere, Some([released].into_iter().collect()));
        drop(held);
        assert!(lanes.lock(lane).slot(slot).is_empty());
        lanes.lock(lane).apply(&set);
        lanes.put_access_and_versions_in_force(|_| Access::Mine, Some([released].into_iter().collect()));
        assert_eq!(lanes.lock(lane).slot(slot).len(), 1);
    }
}
