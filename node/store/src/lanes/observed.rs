//! Lane operations for clients that watch, track or block on keys.

use super::Lanes;
use crate::deferred_cleanup::StaleInterest;
use crate::observe::Observers;
use crate::watch::Watched;

impl Lanes {
    /// Removes the registration `left` of a client that has stopped blocking on a key or watching it. Does
    /// not wait: if the lane is locked, the next thread to lock it does the removal.
    pub fn leave(&self, lane: usize, left: StaleInterest) {
        match self.try_lock(lane) {
            Some(mut held) => left.clear_from(&mut held),
            None => self.lanes[lane].cleanup.add(left),
        }
    }

    /// Removes all watches of a connection.
    pub fn unwatch(&self, watched: &mut Watched) {
        for (slot, left) in watched.unwatch_all() {
            self.leave(self.of(slot), left);
        }
    }

    /// Returns the node's settings and listener for keyspace events and invalidations.
    #[inline]
    #[must_use]
    pub fn observers(&self) -> &Observers {
        &self.observers
    }
}
