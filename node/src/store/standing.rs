//! What this node may do with each slot, and whether it logs what it does: put down for lanes that nobody has taken since
//! that changed.
//!
//! The cluster state never waits for a lane: it is written here, and each lane is marked as stale. Whoever takes a lane next
//! brings it up to date before anything else (►8).

use super::lane::{Access, Lane};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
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
}

impl Standing {
    /// Nothing is said yet.
    pub(super) fn new(lanes: usize) -> Self {
        let behind = (0..lanes).map(|_| AtomicBool::new(false)).collect();
        Self { lanes, access: Mutex::default(), behind, wanted: AtomicBool::new(false) }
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

    /// Brings a stale lane up to date.
    #[cold]
    pub(super) fn freshen(&self, stale: &AtomicBool, lane: &mut Lane) {
        // First the flag, then the table: what is said in between raises the flag once more.
        stale.swap(false, SeqCst);
        lane.gathered().want(self.wanted.load(SeqCst));
        if !self.behind[lane.number()].swap(false, SeqCst) {
            return;
        }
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
