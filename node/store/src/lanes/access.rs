//! Changes what the node may do with each slot, and makes the lanes apply the change.

use super::{LaneGuard, Lanes};
use crate::lane::Access;
use capstan_base::slot::Slot;
use capstan_base::slot_version::ShardVersions;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl LaneGuard<'_> {
    /// Applies at least what [`Lanes::access_by_slot`] has returned, even if the lane is not marked as stale yet.
    pub fn apply_access(&mut self) {
        self.padded.access_table.refresh(&self.padded.stale, &mut self.lane);
    }
}

impl Lanes {
    /// Returns the newest access of each slot. The allocation stays the same until an access or a version changes.
    #[must_use]
    pub fn access_by_slot(&self) -> Arc<[Access]> {
        self.access_table.current()
    }

    /// Sets the access of every slot, without waiting for any lane. It applies whenever a lane is locked from
    /// now on. A command that already holds its lane may still be running; see [`Self::settle_access`].
    pub fn put_access_in_force(&self, access: impl Fn(Slot) -> Access) {
        self.put_access_and_versions_in_force(access, None);
    }

    /// Like `put_access_in_force`, but for a primary. When each lane is next locked, it also updates its
    /// slots' `SlotVersion`s to `versions`, and frees the keys of released slots (rule `free-on-release`).
    pub fn put_access_and_versions_in_force(
        &self,
        access: impl Fn(Slot) -> Access,
        versions: Option<ShardVersions>,
    ) {
        self.access_table.put(access, versions);
        self.make_stale();
    }

    /// Sets whether effects are logged, without waiting. Each lane applies this when it is next locked.
    pub fn set_logging(&self, wanted: bool) {
        self.access_table.want(wanted);
        self.make_stale();
    }

    fn make_stale(&self) {
        self.lanes.iter().for_each(|padded| padded.stale.store(true, Ordering::SeqCst));
    }

    /// Waits until every lane has been locked once since the last `put_access_in_force`. After that, no
    /// command that was checked against the old access is still running (rule `check-under-lane-lock`). This
    /// blocks, so do not call it on a worker thread.
    pub fn settle_access(&self) {
        for (number, padded) in self.lanes.iter().enumerate() {
            // If the lane is no longer marked as stale, another thread has locked it since the change.
            if padded.stale.load(Ordering::SeqCst) {
                drop(self.lock(number));
            }
        }
    }

    /// Calls `put_access_in_force` and then `settle_access`. Blocking: not for worker threads.
    pub fn set_access(&self, access: impl Fn(Slot) -> Access) {
        self.put_access_in_force(access);
        self.settle_access();
    }
}
