//! Prefetches the data that commands will look up. This code never waits for a lane or changes one.

use super::Lanes;
use crate::entries::{Entries, PrefetchDepth, Step};
use crate::raw::prefetch;
use crate::{Lane, SlotTable};
use capstan_base::slot::Slot;

/// The number of keys that are prefetched together: enough that the first key's memory has arrived by the
/// time the last is requested.
const PREFETCH_BATCH: usize = 32;

impl Lanes {
    /// Prefetches the lane lock and the table header of `slot`.
    #[inline]
    pub fn prefetch_slot(&self, slot: Slot) {
        let lane = self.of(slot);
        prefetch(&self.lanes[lane]);
        let at =
            self.tables[lane] + (slot.index() >> self.lanes.len().trailing_zeros()) * size_of::<SlotTable>();
        prefetch(std::ptr::without_provenance::<SlotTable>(at));
    }

    /// Prefetches the memory that lookups of `keys` will read. `place` returns a key's slot and hash, and
    /// `held` is a lane that the caller has already locked.
    #[inline]
    pub fn prefetch<K>(
        &self,
        held: Option<&Lane>,
        reach: PrefetchDepth,
        keys: &[K],
        place: impl Fn(&K) -> (Slot, u64),
    ) {
        for keys in keys.chunks(PREFETCH_BATCH) {
            // For each lookup in progress: the index of its key, and its next stage.
            let mut walks = [(0, Step::Group); PREFETCH_BATCH];
            for (at, (slot, hash)) in keys.iter().map(&place).enumerate() {
                if let Some(lines) = self.peek_table(held, slot, |entries| Some(entries.first_line(hash))) {
                    lines.fetch();
                }
                walks[at].0 = at;
            }
            let mut left = keys.len();
            while left > 0 {
                for walk in 0..std::mem::take(&mut left) {
                    let (at, step) = walks[walk];
                    let (slot, hash) = place(&keys[at]);
                    let ahead = self.peek_table(held, slot, |entries| entries.step(step, reach, hash));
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

    /// Calls `look` on a slot's table, unless another thread has locked its lane. Unlike a normal lock, this
    /// does not apply the lane's pending change of access or cleanup.
    #[inline(always)]
    pub(crate) fn peek_table<T>(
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
