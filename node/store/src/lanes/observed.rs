//! The lanes as seen by clients that watch, track or wait for keys.

use super::Lanes;
use crate::deferred_cleanup::Left;
use crate::observe::Observers;
use crate::watch::Watched;

impl Lanes {
    /// A client has left a queue, or watches a key no more. Never waits: what cannot be cleared away now is left to the
    /// lane's next holder.
    pub fn leave(&self, lane: usize, left: Left) {
        match self.try_lock(lane) {
            Some(mut held) => left.clear_from(&mut held),
            None => self.lanes[lane].leavings.add(left),
        }
    }

    /// A connection watches nothing any more.
    pub fn unwatch(&self, watched: &mut Watched) {
        for (slot, left) in watched.leave() {
            self.leave(self.of(slot), left);
        }
    }

    /// What is observed in these lanes, and by whom.
    #[inline]
    #[must_use]
    pub fn observers(&self) -> &Observers {
        &self.observers
    }
}
