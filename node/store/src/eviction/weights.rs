//! Chooses where eviction samples keys. A *probe* reads a few buckets of one slot's table, and a slot's
//! *weight* is the number of probes needed to cover that table.
//!
//! The weights are a cache, so writes maintain no index for eviction. Each round of sampling refreshes some
//! of them, and more when the node holds fewer keys: all are refreshed before an eighth of the keys have been
//! evicted.

use super::{KEYS_PER_PROBE, Progress, ROUND_KEYS, Scope};
use crate::lane::{Access, Lane};
use crate::lanes::Lanes;
use crate::usage::SplitMix64;
use capstan_base::slot::{SLOTS, Slot};

/// The maximum number of slots in a block. A block is a set of slots in one lane whose sampling weights are
/// refreshed together.
const BLOCK_MAX: usize = 64;
/// The maximum number of groups of buckets that one `Probe` reads. It reads several only if the table has few
/// evictable keys.
const SPAN_MAX: usize = 64;
/// How many times all sampling weights are refreshed in the time that it would take to evict every key.
const REFRESHES: usize = 8;

/// A spot in a slot's hash table at which eviction samples keys.
#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    pub(super) slot: Slot,
    /// A random number whose upper half selects the first group of buckets to read.
    pub(super) position: u64,
}

/// Returns the number of groups of buckets that one `Probe` reads in `slot`, or `None` if nothing in it may
/// be evicted.
#[inline]
pub(super) fn span(lane: &Lane, slot: Slot, scope: Scope) -> Option<usize> {
    let table = lane.slot(slot);
    let (groups, keys) = (table.table().groups(), evictable(lane, slot, scope));
    if keys == 0 || !table.access().is_served() {
        return None;
    }
    // Read enough groups to find two evictable keys on average.
    Some(if keys >= 2 * groups { 1 } else { (2 * groups).div_ceil(keys).min(groups).min(SPAN_MAX) })
}

#[inline]
fn evictable(lane: &Lane, slot: Slot, scope: Scope) -> usize {
    let (table, protected) = (lane.slot(slot), lane.protected_count(slot));
    match scope {
        Scope::AllKeys => table.len() - protected.keys as usize,
        Scope::Volatile => (table.expiring() - protected.expiring) as usize,
    }
}

/// How likely eviction is to sample each slot. A slot's weight is the number of `Probe`s that cover its
/// table. Slots are grouped into blocks, and the blocks of a lane are consecutive.
#[derive(Debug)]
pub(super) struct Weights {
    lanes: usize,
    block: usize,
    /// For each slot, the sum of the weights in its block up to and including its own.
    running: Box<[u32]>,
    /// The sum of each block.
    sums: Box<[u32]>,
    total: u64,
    /// The block that is refreshed next.
    next: usize,
    is_valid: bool,
}

impl Weights {
    pub(super) fn new(lanes: usize) -> Self {
        let slots = usize::from(SLOTS);
        let block = (slots / lanes).min(BLOCK_MAX);
        let (running, sums) = (vec![0; slots].into(), vec![0; slots / block].into());
        Self { lanes, block, running, sums, total: 0, next: 0, is_valid: false }
    }

    /// Makes the next refresh recompute all weights.
    pub(super) const fn invalidate(&mut self) {
        self.is_valid = false;
    }

    /// Recomputes some or all of the slots' sampling weights. Fails with the reason if there is nothing to
    /// sample.
    pub(super) fn refresh(&mut self, lanes: &Lanes, scope: Scope) -> Result<(), Progress> {
        let blocks = self.sums.len();
        let keys = self.total as usize * KEYS_PER_PROBE;
        let due = (blocks * ROUND_KEYS * REFRESHES).div_ceil(keys.max(1));
        if self.is_valid && due < blocks {
            for _ in 0..due {
                self.weigh(lanes, scope, self.next);
                self.next = (self.next + 1) % blocks;
            }
            if self.total > 0 {
                return Ok(());
            }
        }
        self.is_valid = true;
        let (per_lane, mut blocked) = (blocks / self.lanes, false);
        for lane in 0..self.lanes {
            let count = lanes.count_of(lane);
            let has_keys = if scope == Scope::Volatile { count.expiring > 0 } else { count.keys > 0 };
            for block in lane * per_lane..(lane + 1) * per_lane {
                // `weigh` also frees empty tables, so it is useful even in a lane without keys. Under a
                // volatile policy that is not worth locking the lane.
                if has_keys || scope == Scope::AllKeys {
                    blocked |= !self.weigh(lanes, scope, block) && has_keys;
                } else {
                    self.set_sum(block, 0);
                }
            }
        }
        match (self.total, blocked) {
            (0, true) => Err(Progress::Blocked),
            (0, false) => Err(Progress::Exhausted),
            _ => Ok(()),
        }
    }

    /// Recomputes the weights of one block of slots. Returns `false` if its lane is busy, or if a paused slot
    /// in it has evictable keys.
    fn weigh(&mut self, lanes: &Lanes, scope: Scope, block: usize) -> bool {
        let (number, first) = self.place(block);
        let Some(mut lane) = lanes.enter_briefly(number) else { return false };
        let (mut sum, mut is_paused) = (0u32, false);
        for (index, running) in (first..).zip(&mut self.running[block * self.block..][..self.block]) {
            if let Some((slot, table)) = lane.slot_at(index) {
                match span(&lane, slot, scope) {
                    Some(1) => sum = sum.saturating_add(table.table().groups() as u32),
                    Some(span) => sum = sum.saturating_add(table.table().groups().div_ceil(span) as u32),
                    None if table.is_empty() => lane.free_empty_table(slot),
                    None => {
                        is_paused |= table.access() == Access::Paused && evictable(&lane, slot, scope) > 0
                    }
                }
            }
            *running = sum;
        }
        lane.report_memory();
        self.set_sum(block, sum);
        !is_paused
    }

    fn set_sum(&mut self, block: usize, sum: u32) {
        self.total = self.total + u64::from(sum) - u64::from(std::mem::replace(&mut self.sums[block], sum));
    }

    /// Returns a block's lane, and the index of the block's first slot in that lane.
    fn place(&self, block: usize) -> (usize, usize) {
        // The numbers of blocks and of lanes are both powers of two.
        let bits = self.sums.len().trailing_zeros() - self.lanes.trailing_zeros();
        (block >> bits, (block & ((1 << bits) - 1)) * self.block)
    }

    /// Chooses `count` spots to sample, by splitting the total weight into equal parts and picking a random
    /// spot in each. Chooses fewer if that already covers all tables.
    pub(super) fn choose(&self, count: usize, rng: &mut SplitMix64, probes: &mut Vec<Probe>) {
        probes.clear();
        let count = self.total.min(count as u64);
        let (mut block, mut before, mut from) = (0, 0, 0);
        for part in 1..=count {
            let to = self.total * part / count;
            let point = from + rng.below(to - from);
            from = to;
            while point >= before + u64::from(self.sums[block]) {
                before += u64::from(self.sums[block]);
                block += 1;
            }
            let (running, point) =
                (&self.running[block * self.block..][..self.block], (point - before) as u32);
            let at = running.partition_point(|sum| *sum <= point);
            let start = at.checked_sub(1).map_or(0, |previous| running[previous]);
            // Express the spot as a fraction of the table, in the upper half of a hash. It then still ranges
            // over the whole table if that has grown since it was weighed.
            let share = (u64::from(point - start) << 32).div_ceil(u64::from(running[at] - start));
            let (lane, first) = self.place(block);
            let slot = Slot::new(((first + at) * self.lanes + lane) as u16);
            probes.extend(slot.map(|slot| Probe { slot, position: share << 32 }));
        }
    }
}
