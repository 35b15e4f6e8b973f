//! What commands will look up is brought into the cache before they run. Nothing here waits for a lane, or changes one.

use super::Lanes;
use crate::store::SlotTable;
use crate::store::entries::Step;
use crate::store::raw::{Lines, prefetch};
use capstan_proto::slot::Slot;

/// Keys whose lines are asked for in one go: about as many misses as a processor has under way at a time.
const TOGETHER: usize = 16;

impl Lanes {
    /// Asks for the lock and the table's head of a slot that will be looked up in a moment.
    #[inline]
    pub fn prefetch_slot(&self, slot: Slot) {
        let padded = &self.lanes[self.of(slot)];
        prefetch(padded);
        let at = padded.tables + (slot.index() >> self.lanes.len().trailing_zeros()) * size_of::<SlotTable>();
        prefetch(std::ptr::without_provenance::<SlotTable>(at));
    }

    /// A step towards a key's entry, for a command that will run soon.
    #[inline]
    pub fn prefetch(&self, step: Step, slot: Slot, hash: u64) {
        self.lines(step, slot, hash).fetch();
    }

    /// Every step for many keys, of which `place` tells slot and hash. Their addresses are found first and asked for then: a
    /// processor takes no lock until it has translated the address before, so with locks between them no two would overlap.
    #[inline]
    pub fn prefetch_all<K>(&self, keys: &[K], place: impl Fn(&K) -> (Slot, u64)) {
        let mut found = [Lines::NONE; TOGETHER];
        for step in Step::ALL {
            for keys in keys.chunks(TOGETHER) {
                for (lines, (slot, hash)) in found.iter_mut().zip(keys.iter().map(&place)) {
                    *lines = self.lines(step, slot, hash);
                }
                found[..keys.len()].iter().for_each(|lines| lines.fetch());
            }
        }
    }

    #[inline]
    fn lines(&self, step: Step, slot: Slot, hash: u64) -> Lines {
        // Only looked at: nothing is done here that a holder has to do.
        let lane = self.lanes[self.of(slot)].lane.try_lock();
        lane.map_or(Lines::NONE, |lane| lane.slot(slot).entries.lines(step, hash))
    }
}
