//! Stores what this node may do with each slot, and whether effects are logged, until the lanes pick up the
//! change.
//!
//! Installing a cluster state never waits for a lane. The state is written here, and each lane is marked as
//! stale. The next thread that locks a lane updates it before anything else (rule `check-under-lane-lock`).
//! On a primary that includes freeing the slots that its shard has released, so no command ever sees their
//! old keys (rule `free-on-release`).

use super::effect::{Change, Effect, KeyChange};
use super::lane::{Access, Lane};
use capstan_base::slot::Slot;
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

    /// Sets the access of every slot, and the slot versions.
    pub(super) fn put(&self, access: impl Fn(Slot) -> Access, versions: Option<ShardVersions>) {
        let fresh = (Slot::all().map(access).collect(), versions);
        let mut known = self.access.lock();
        if *known != fresh {
            *known = fresh;
            self.behind.iter().for_each(|behind| behind.store(true, SeqCst));
        }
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
        lane.watchers.touch_where(|_, key| leaves(Slot::of_key(key)));
        lane.invalidate_leaving(&access);
        for (slot, wanted) in access.iter().enumerate().skip(lane.number()).step_by(self.lanes) {
            if let Some(slot) = Slot::new(slot as u16) {
                lane.set_access(slot, *wanted);
                versions.iter().for_each(|versions| lane.reach_version(slot, versions.of(slot)));
            }
        }
    }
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
    use capstan_base::slot::SlotRange;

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
