//! What this node may do with each slot, and whether it logs what it does: put down for lanes that nobody has taken since
//! that changed.
//!
//! The cluster state never waits for a lane: it is written here, and each lane is marked as stale. Whoever takes a lane next
//! brings it up to date before anything else (►8).

use super::lane::{Access, Lane};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// One for all lanes of a node.
#[derive(Debug)]
pub(super) struct Standing {
    lanes: usize,
    access: Mutex<Arc<[Access]>>,
    /// By lane: what may be done with its slots has changed since it was brought up to date.
    behind: Box<[AtomicBool]>,
    /// Effects are recorded.
    wanted: AtomicBool,
    /// Slots that are to be emptied.
    doomed: Mutex<BTreeSet<Slot>>,
}

impl Standing {
    /// Nothing is said yet.
    pub(super) fn new(lanes: usize) -> Self {
        let behind = (0..lanes).map(|_| AtomicBool::new(false)).collect();
        Self {
            lanes,
            access: Mutex::default(),
            behind,
            wanted: AtomicBool::new(false),
            doomed: Mutex::default(),
        }
    }

    /// This is so from now on.
    pub(super) fn put(&self, access: impl Fn(Slot) -> Access) {
        let fresh: Arc<[Access]> = Slot::all().map(access).collect();
        let mut known = self.access.lock();
        if *known != fresh {
            *known = fresh;
            self.behind.iter().for_each(|behind| behind.store(true, SeqCst));
        }
    }

    /// Whether effects are recorded from now on.
    pub(super) fn want(&self, wanted: bool) {
        self.wanted.store(wanted, SeqCst);
    }

    /// What these slots hold now, nobody is to see.
    pub(super) fn doom(&self, slots: Vec<Slot>) {
        self.doomed.lock().extend(slots);
    }

    /// Brings a stale lane up to date.
    #[cold]
    pub(super) fn freshen(&self, stale: &AtomicBool, lane: &mut Lane) {
        // First the flag, then the table: what is said in between raises the flag once more.
        stale.swap(false, SeqCst);
        lane.gathered().want(self.wanted.load(SeqCst));
        if self.behind[lane.number()].swap(false, SeqCst) {
            self.set_access(lane);
        }
        // Last: a slot is doomed before it is opened, so whoever has found it open finds that, too.
        let is_here = |slot: &Slot| slot.index() % self.lanes == lane.number();
        let doomed: Vec<Slot> = self.doomed.lock().extract_if(.., is_here).collect();
        doomed.into_iter().for_each(|slot| lane.empty(slot));
    }

    fn set_access(&self, lane: &mut Lane) {
        let access = self.access.lock().clone();
        // Whoever watches a key of a slot that leaves cannot know what becomes of it.
        let is_own = |slot: Slot| access.get(slot.index()).is_some_and(|access| access.is_own());
        let leaves = |slot: Slot| lane.slot(slot).access().is_own() && !is_own(slot);
        lane.watchers.touch_where(|_, key| leaves(Slot::of_key(key)));
        for (slot, wanted) in access.iter().enumerate().skip(lane.number()).step_by(self.lanes) {
            if let Some(slot) = Slot::new(slot as u16) {
                lane.set_access(slot, *wanted);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Effect, Lanes};

    #[test]
    fn a_slot_of_a_held_lane_is_emptied_once_by_its_next_holder_and_nobody_waits() {
        let (lanes, slot) = (Lanes::new(4, 1, 0), Slot::of_key(b"k"));
        let (lane, set) =
            (lanes.of(slot), Effect { slot, db: 0, key: b"k", change: Change::set(b"v", None) });
        let mut held = lanes.lock_long(lane);
        held.apply(&set);
        lanes.empty_when_taken(vec![slot]);
        drop(held);
        assert!(lanes.lock(lane).slot(slot).is_empty());
        lanes.lock(lane).apply(&set);
        lanes.set_access(|_| Access::Mine);
        assert_eq!(lanes.lock(lane).slot(slot).len(), 1);
    }
}
