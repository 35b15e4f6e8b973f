//! Decides what counting an item does to a top-k sketch, by the HeavyKeeper algorithm.
//!
//! A bucket counts one fingerprint. Each occurrence of another item lowers the count by one with the
//! probability `decay ^ count`, and takes the bucket over when the count reaches zero.

use super::change::{Count, Ranking};
use super::heap::{Entry, Heap};
use crate::grid::{Grid, Shape};

/// Maximum number of items that a sketch lists.
pub(super) const K_MAX: u64 = 1_000_000;
/// Maximum increment, as in Redis.
pub(super) const INCREMENT_MAX: u32 = 100_000;
pub(super) const BUCKET_BYTES: usize = 8;
const FINGERPRINT_SEED: u32 = 1919;

pub(super) type Buckets = Grid<BUCKET_BYTES>;

pub(super) fn fingerprint_of(item: &[u8]) -> u32 {
    murmur2::murmur2(item, FINGERPRINT_SEED)
}

pub(super) fn is_valid_decay(decay: f64) -> bool {
    decay > 0.0 && decay <= 1.0
}

/// The parameters of TOPK.RESERVE, within their limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) k: usize,
    pub(super) shape: Shape<BUCKET_BYTES>,
    pub(super) decay: f64,
}

impl Settings {
    pub(super) fn new(k: u64, shape: Shape<BUCKET_BYTES>, decay: f64) -> Option<Self> {
        ((1..=K_MAX).contains(&k) && is_valid_decay(decay)).then_some(Self { k: k as usize, shape, decay })
    }

    /// Returns the size of a new sketch.
    pub(super) fn bytes(self) -> usize {
        self.shape.bytes() + self.k * size_of::<Entry>()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

impl Bucket {
    fn from_cell(cell: [u8; BUCKET_BYTES]) -> Self {
        let bits = u64::from_le_bytes(cell);
        Self { fingerprint: bits as u32, count: (bits >> 32) as u32 }
    }

    fn to_cell(self) -> [u8; BUCKET_BYTES] {
        (u64::from(self.count) << 32 | u64::from(self.fingerprint)).to_le_bytes()
    }
}

#[derive(Debug, Clone)]
pub(super) struct TopK {
    pub(super) decay: f64,
    pub(super) buckets: Buckets,
    pub(super) heap: Heap,
}

impl TopK {
    pub(super) fn new(settings: Settings) -> Self {
        Self { decay: settings.decay, buckets: Grid::zeroed(settings.shape), heap: Heap::vacant(settings.k) }
    }

    pub(super) fn settings(&self) -> Settings {
        Settings { k: self.heap.entries().len(), shape: self.buckets.shape(), decay: self.decay }
    }

    /// Returns the highest count among the buckets of `item`. For a listed item, counts below the lowest in
    /// the heap are ignored.
    pub(super) fn estimate(&self, item: &[u8]) -> u32 {
        let fingerprint = fingerprint_of(item);
        let buckets = self.buckets.cells_of(item).map(|(_, cell)| Bucket::from_cell(cell));
        let own = buckets.filter(|bucket| bucket.fingerprint == fingerprint);
        let count = own.map(|bucket| bucket.count).max().unwrap_or(0);
        let is_stale = count < self.heap.entries()[0].count && self.heap.find(fingerprint, item).is_some();
        if is_stale { 0 } else { count }
    }

    /// Returns the change that counts `item` another `increment` times, and the item that it expels.
    pub(super) fn plan_count<'a>(
        &self,
        item: &'a [u8],
        increment: u32,
        writes: &'a mut Vec<u8>,
        random: &mut dyn FnMut() -> u64,
    ) -> (Count<'a>, Option<&[u8]>) {
        let (fingerprint, mut count, mut is_repeatable) = (fingerprint_of(item), 0, true);
        self.buckets.begin_writes(writes);
        for (index, cell) in self.buckets.cells_of(item) {
            let old = Bucket::from_cell(cell);
            let new = if old.count == 0 || old.fingerprint == fingerprint {
                // Redis would wrap around.
                is_repeatable &= old.count.checked_add(increment).is_some();
                Bucket { fingerprint, count: old.count.saturating_add(increment) }
            } else {
                // With a decay of 1, Capstan is deterministic but Redis is not, so a follower needs the value.
                is_repeatable &= self.decay < 1.0;
                self.contest(old, Bucket { fingerprint, count: increment }, &mut || {
                    is_repeatable = false;
                    random()
                })
            };
            if new.fingerprint == fingerprint {
                count = count.max(new.count);
            }
            if new != old {
                Buckets::push_write(writes, index, new.to_cell());
            }
        }
        let (lowest, mut ranking, mut expelled) = (&self.heap.entries()[0], None, None);
        if count >= lowest.count {
            let listed = self.heap.find(fingerprint, item);
            ranking = Some(Ranking { index: listed.unwrap_or(0), fingerprint, count });
            expelled = (listed.is_none() && !lowest.is_vacant()).then_some(lowest.item.as_slice());
        }
        (Count { item, increment, is_repeatable, ranking, writes }, expelled)
    }

    /// Returns what becomes of the bucket `owner` after `rival.count` occurrences of another item.
    fn contest(&self, mut owner: Bucket, mut rival: Bucket, random: &mut dyn FnMut() -> u64) -> Bucket {
        if self.decay == 1.0 {
            return match rival.count.checked_sub(owner.count) {
                Some(left) => Bucket { count: left + 1, ..rival },
                None => Bucket { count: owner.count - rival.count, ..owner },
            };
        }
        while rival.count > 0 {
            let chance = self.decay.powi(i32::try_from(owner.count).unwrap_or(i32::MAX));
            if chance == 0.0 {
                break;
            }
            let misses = misses_before_hit(chance, rival.count, random());
            if misses >= rival.count {
                break;
            }
            (owner.count, rival.count) = (owner.count - 1, rival.count - misses);
            if owner.count == 0 {
                // The occurrence that empties the bucket counts for the new owner too.
                return rival;
            }
            rival.count -= 1;
        }
        owner
    }
}

/// Draws how many attempts fail before the first that succeeds, each with the probability `chance`. One draw
/// from the geometric distribution replaces up to `attempts` single ones.
fn misses_before_hit(chance: f64, attempts: u32, random: u64) -> u32 {
    let uniform = (random >> 11) as f64 / (1u64 << 53) as f64;
    if uniform < chance {
        0
    } else if attempts == 1 {
        1
    } else {
        ((-uniform).ln_1p() / (-chance).ln_1p()) as u32
    }
}
