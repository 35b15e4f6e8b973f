//! Memory accounting of the lanes, and the lane access that eviction needs.

use super::{LaneGuard, Lanes, PARKED_MAX};
use crate::accounts::Account;
use crate::compression::Compression;
use crate::lane::{DatabaseCount, Lane};
use crate::reclaim::Reclaimer;
use crate::usage::Usage;
use capstan_base::time::UnixMs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Acquire, Ordering::Relaxed};

/// Without a memory limit, a lane adds the change in its memory use to the node's total once that change
/// reaches this many bytes.
const STEP_UNLIMITED: i64 = 16 * 1024;
/// With a memory limit, the most bytes that a lane accumulates before it adds them to the node's total. The
/// step is small because a jump in the total causes an equally large burst of eviction.
const STEP_LIMITED: u64 = 2048;
/// With a memory limit, the lanes report often enough that an `Account`'s total is off by at most the limit
/// divided by this number.
const PRECISION: u64 = 256;

/// What all lanes of a node share to manage their memory.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) reclaimer: Arc<Reclaimer>,
    pub(crate) memory: Arc<MemorySum>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) compression: Arc<Compression>,
}

impl Shared {
    pub(crate) fn new(reclaimer: Reclaimer) -> Self {
        let memory = Arc::<MemorySum>::default();
        let compression = Arc::new(Compression::new(Arc::clone(&memory)));
        Self { reclaimer: Arc::new(reclaimer), memory, usage: Arc::default(), compression }
    }
}

/// The bytes used by the entries and tables of all lanes.
#[derive(Debug)]
pub(crate) struct MemorySum {
    /// The bytes used, in total for each [`Account`].
    bytes: [AtomicI64; 2],
    step: AtomicI64,
    has_had_protected_keys: AtomicBool,
}

impl Default for MemorySum {
    fn default() -> Self {
        let (bytes, has_had_protected_keys) = Default::default();
        Self { bytes, step: AtomicI64::new(STEP_UNLIMITED), has_had_protected_keys }
    }
}

impl MemorySum {
    /// Adds `bytes` that belong to no slot, and count against `maxmemory`.
    pub(crate) fn add_counted(&self, bytes: i64) {
        self.bytes[Account::Counted as usize].fetch_add(bytes, Relaxed);
    }

    #[inline]
    pub(crate) fn total(&self) -> usize {
        self.bytes.iter().map(|bytes| usize::try_from(bytes.load(Relaxed)).unwrap_or(0)).sum()
    }
}

/// One lane's memory changes, which it adds to the node's total in steps.
#[derive(Debug)]
pub(crate) struct LaneMemory {
    unreported: [i64; 2],
    /// The number of unreported bytes at which the lane updates the node's total. Copied from `sum` at each
    /// update.
    step: i64,
    sum: Arc<MemorySum>,
}

impl LaneMemory {
    pub(crate) const fn new(sum: Arc<MemorySum>) -> Self {
        Self { unreported: [0; 2], step: STEP_UNLIMITED, sum }
    }

    #[inline]
    pub(crate) fn add(&mut self, account: Account, bytes: i64) {
        self.unreported[account as usize] += bytes;
        if self.unreported[account as usize].abs() >= self.step {
            self.report();
        }
    }

    pub(crate) fn note_protected(&self) {
        self.sum.has_had_protected_keys.store(true, Relaxed);
    }

    #[inline(never)]
    pub(crate) fn report(&mut self) {
        for (sum, unreported) in self.sum.bytes.iter().zip(&mut self.unreported).filter(|(_, it)| **it != 0) {
            sum.fetch_add(std::mem::take(unreported), Relaxed);
        }
        self.step = self.sum.step.load(Relaxed);
    }
}

impl Lanes {
    /// Creates empty lanes for a shadow. They share the hasher and the memory totals of these lanes, so that
    /// their tables can be swapped in later.
    pub(crate) fn empty_copies(&self) -> Vec<Lane> {
        (0..self.count()).map(|number| self.empty_lane(number, self.shared.memory.clone())).collect()
    }

    /// Creates an empty placeholder lane whose memory is not accounted.
    pub(crate) fn stand_in(&self) -> Lane {
        self.empty_lane(0, Arc::default())
    }

    fn empty_lane(&self, number: usize, memory: Arc<MemorySum>) -> Lane {
        Lane::new(
            number,
            self.count(),
            self.databases,
            self.hasher.clone(),
            Shared { memory, ..self.shared.clone() },
        )
    }

    #[inline]
    #[must_use]
    pub fn compression(&self) -> &Compression {
        &self.shared.compression
    }

    pub(crate) fn has_had_protected_keys(&self) -> bool {
        self.shared.memory.has_had_protected_keys.load(Relaxed)
    }

    /// Returns the bytes used by keys and indexes. Lanes report with a delay, so the result can be off by
    /// 16 KiB per lane and [`Account`].
    #[inline]
    #[must_use]
    pub fn memory(&self) -> usize {
        self.shared.memory.total()
    }

    /// Returns the part of [`Self::memory`] that is in `account`.
    #[inline]
    #[must_use]
    pub fn memory_in(&self, account: Account) -> usize {
        usize::try_from(self.shared.memory.bytes[account as usize].load(Relaxed)).unwrap_or(0)
    }

    /// Adds `bytes` of search indexes to the memory that counts against `maxmemory`.
    pub fn account_indexes(&self, bytes: i64) {
        self.shared.memory.add_counted(bytes);
    }

    /// Returns the bytes of deleted values that wait to be freed in the background.
    #[inline]
    #[must_use]
    pub fn memory_pending(&self) -> usize {
        self.shared.reclaimer.pending()
    }

    /// Returns how many deleted values wait to be freed in the background.
    #[must_use]
    pub fn objects_pending(&self) -> u64 {
        self.shared.reclaimer.pending_objects()
    }

    /// Returns how many deleted values have been queued and freed since the statistics were reset.
    #[must_use]
    pub fn objects_freed(&self) -> u64 {
        self.shared.reclaimer.freed_objects()
    }

    /// Whether a key or hash field in a served slot of `lane` may have expired. Does not lock the lane.
    #[inline]
    #[must_use]
    pub fn may_have_expired(&self, lane: usize, now: UnixMs) -> bool {
        self.lanes[lane].counters.earliest_deadline().has_passed(now)
    }

    /// Makes each lane that is not locked report its pending memory changes, so that [`Self::memory`] is
    /// exact for it. Also adapts how often lanes report to the memory limit `limit` (bytes, 0 for no limit).
    pub fn settle_memory(&self, limit: u64) {
        let step = match limit {
            0 => STEP_UNLIMITED,
            _ => (limit / PRECISION / self.count() as u64).clamp(1, STEP_LIMITED) as i64,
        };
        self.shared.memory.step.store(step, Relaxed);
        for padded in &self.lanes {
            if let Some(mut lane) = padded.lane.try_lock() {
                lane.report_memory();
            }
        }
    }

    /// Returns the clock and settings for the entries' LRU and LFU stamps.
    #[inline]
    #[must_use]
    pub fn usage(&self) -> &Usage {
        &self.shared.usage
    }

    /// Iterates over the counters of all lanes.
    pub(crate) fn counters(&self) -> impl Iterator<Item = &crate::counters::Counters> {
        self.lanes.iter().map(|lane| &*lane.counters)
    }

    /// Returns the key counts of `lane` over all databases.
    pub(crate) fn count_of(&self, lane: usize) -> DatabaseCount {
        (0..self.databases()).map(|db| self.lanes[lane].counters.database(db)).sum()
    }

    /// Locks a lane, unless a long command holds it or it stays locked for more than a moment.
    #[inline]
    pub(crate) fn enter_briefly(&self, lane: usize) -> Option<LaneGuard<'_>> {
        let padded = &self.lanes[lane];
        let wait = || if padded.long.load(Acquire) { None } else { padded.lane.try_lock_for(PARKED_MAX) };
        padded.lane.try_lock().or_else(wait).map(|lane| padded.held(lane))
    }
}
