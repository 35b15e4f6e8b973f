//! What commands will look up is brought into the cache before they run. Nothing here waits for a lane, or changes one.

use super::Lanes;
use crate::entries::{Entries, Reach, Step};
use crate::raw::prefetch;
use crate::{Lane, SlotTable};
use capstan_base::slot::Slot;

/// Keys whose lines are asked for in one go: enough for the first to have come when the last is asked for.
const TOGETHER: usize = 32;

impl Lanes {
    /// Asks for the lock and the table's head of a slot that will be looked up in a moment.
    #[inline]
    pub fn prefetch_slot(&self, slot: Slot) {
        let lane = self.of(slot);
        prefetch(&self.lanes[lane]);
        let at =
            self.tables[lane] + (slot.index() >> self.lanes.len().trailing_zeros()) * size_of::<SlotTable>();
        prefetch(std::ptr::without_provenance::<SlotTable>(at));
    }

    /// Every step of the lookups of many keys, of which `place` tells slot and hash; `held` is a lane that the caller has.
    #[inline]
    pub fn prefetch<K>(
        &self,
        held: Option<&Lane>,
        reach: Reach,
        keys: &[K],
        place: impl Fn(&K) -> (Slot, u64),
    ) {
        for keys in keys.chunks(TOGETHER) {
            // Which key, and how it goes on.
            let mut walks = [(0, Step::Group); TOGETHER];
            for (at, (slot, hash)) in keys.iter().map(&place).enumerate() {
                if let Some(lines) = self.glance(held, slot, |entries| Some(entries.first_line(hash))) {
                    lines.fetch();
                }
                walks[at].0 = at;
            }
            let mut left = keys.len();
            while left > 0 {
                for walk in 0..std::mem::take(&mut left) {
                    let (at, step) = walks[walk];
                    let (slot, hash) = place(&keys[at]);
                    let ahead = self.glance(held, slot, |entries| entries.step(step, reach, hash));
                    let Some((lines, next)) = ahead else { continue };
                    lines.fetch();
                    if let Some(next) = next {
                        walks[left] = (at, next);
                        left += 1;
                    }
                }
            }
        }
    }

    /// Looks at a slot's table if nobody else has its lane. Nothing is done here that a holder has to do.
    #[inline(always)]
    pub(crate) fn glance<T>(
        &self,
        held: Option<&Lane>,
        slot: Slot,
        look: impl FnOnce(&Entries) -> Option<T>,
    ) -> Option<T> {
        let taken;
        let lane = match held {
            Some(lane) if lane.number() == self.of(slot) => lane,
            Some(_) | None => {
                taken = self.lanes[self.of(slot)].lane.try_lock()?;
                &*taken
            }
        };
        look(&lane.slot(slot).entries)
    }
}
