//! All lanes of a node, and their locks.
//!
//! A worker thread tries a lane's lock and spins briefly. If a long command holds the lane or is about to,
//! the connection waits asynchronously for [`Lanes::turn`]. Worker threads hold a lane for only microseconds,
//! so one may park briefly behind another that was preempted.
//!
//! Long commands have their own queue, and set a flag before they lock the lane. Connections that waited for
//! one long command go before the next, so a lane with continuous long work still serves other clients.
//!
//! Work that does not need the lock does not wait for it: counters are stored outside the lock, and the
//! cleanup for a disconnected client is left to the next thread that locks the lane.

mod access;
mod fetch;
pub(crate) mod memory;
mod observed;
mod on_demand;
mod several;
mod starvation;

use super::access_table::AccessTable;
use super::counters::Counters;
use super::databases::Databases;
use super::deferred_cleanup::DeferredCleanup;
use super::effect::NodeWide;
use super::fairness::WaiterCount;
use super::hash::Hasher;
use super::holder::Holder;
use super::lane::{DatabaseCount, Lane, LaneStats};
use super::log::{self, BatchBuffers, OpenBatch, Order};
use super::observe::Observers;
use super::reclaim::Reclaimer;
use super::watch::Watchers;
use super::written::Written;
use capstan_base::slot::Slot;
use memory::Shared;
use parking_lot::{Mutex, MutexGuard};
use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum number of lanes. At this number a lane has only 16 slots.
pub const LANES_MAX: usize = 1024;
/// How many times a worker thread retries a contended lane lock before it parks.
const SPINS: usize = 128;
/// The longest that a worker thread parks before it checks whether a long command has taken the lane.
const PARKED_MAX: Duration = Duration::from_micros(100);

/// Whether the caller may wait for a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitPolicy {
    /// A worker thread, which does not wait for a lane that a long command holds.
    Worker,
    /// A thread for long commands, which may block.
    Blocks,
}

/// A lane with its lock, on cache lines of its own.
#[repr(C, align(64))]
struct LaneCell<const PADDING: usize> {
    /// Set when the access to the lane's slots has changed since it was last locked. Shares a cache line with
    /// the lock.
    stale: AtomicBool,
    /// Set while a long command holds the lane or is about to.
    long: AtomicBool,
    /// Set while a script holds the lane for a long time, or while it waits for another lane.
    kept: AtomicBool,
    /// The registrations of disconnected clients, which are removed when the lane is next locked.
    cleanup: DeferredCleanup,
    lane: Mutex<Lane>,
    /// The lane's effects that the batcher has not collected yet.
    recorded: BatchBuffers,
    counters: Arc<Counters>,
    access_table: Arc<AccessTable>,
    /// Makes long commands take the lane one at a time: a long command must hold this mutex to lock the lane.
    long_queue: Mutex<()>,
    /// Notified when a long command releases the lane.
    turn: Notify,
    waiters: WaiterCount,
    /// Padding that makes the cell's size an odd number of cache lines. With a size of eight lines, the locks
    /// of all lanes would map to an eighth of the CPU cache and evict each other.
    _odd: [u8; PADDING],
}

type PaddedLane = LaneCell<{ (size_of::<LaneCell<0>>() + 64) % 128 }>;

impl PaddedLane {
    fn new(lane: Lane, open_batch: Arc<OpenBatch>, access_table: Arc<AccessTable>) -> Self {
        Self {
            stale: AtomicBool::new(false),
            access_table,
            long: AtomicBool::new(false),
            kept: AtomicBool::new(false),
            recorded: BatchBuffers::new(lane.number(), open_batch),
            cleanup: DeferredCleanup::default(),
            counters: lane.counters().clone(),
            long_queue: Mutex::default(),
            turn: Notify::new(),
            waiters: WaiterCount::default(),
            _odd: [0; _],
            lane: Mutex::new(lane),
        }
    }

    /// Wraps a newly acquired lock, after applying the lane's pending change of access and cleanup.
    #[inline]
    fn held<'a>(&'a self, mut lane: MutexGuard<'a, Lane>) -> LaneGuard<'a> {
        if self.stale.load(Ordering::Relaxed) {
            self.access_table.refresh(&self.stale, &mut lane);
        }
        if self.cleanup.has_some() {
            self.cleanup.clear_from(&mut lane);
        }
        LaneGuard { lane, padded: self, long_queue: None, is_kept: Cell::new(false) }
    }

    /// Waits for this long command's turn, then lets connections that waited for the previous one go first.
    fn enter_long_queue(&self) -> MutexGuard<'_, ()> {
        let line = self.long_queue.lock();
        self.waiters.yield_to_waiters();
        line
    }

    /// Locks the lane for a long command. Sets `long` first, so that no worker thread parks on the lock
    /// meanwhile.
    fn take_long<'a>(&'a self, line: MutexGuard<'a, ()>) -> LaneGuard<'a> {
        self.long.store(true, Ordering::Release);
        let mut held = self.held(self.lane.lock());
        held.long_queue = Some(line);
        held
    }
}

const _: () = assert!(std::mem::offset_of!(PaddedLane, lane) < 64 && size_of::<PaddedLane>() / 64 % 2 == 1);

/// A locked lane. Dropping it releases the lock.
#[allow(missing_debug_implementations)]
pub struct LaneGuard<'a> {
    // Declared first, so that the lane is unlocked before `long_queue` admits the next long command.
    lane: MutexGuard<'a, Lane>,
    padded: &'a PaddedLane,
    /// For a long command: the lock that keeps the next long command waiting.
    long_queue: Option<MutexGuard<'a, ()>>,
    is_kept: Cell<bool>,
}

impl LaneGuard<'_> {
    /// Returns whether the access to the lane's slots has changed since the lane was locked. Call it after
    /// checking the lease, because the lease may come from a newer cluster state than the lane has applied
    /// (rule `check-under-lane-lock`).
    #[inline]
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.padded.stale.load(Ordering::Relaxed)
    }

    /// Logs the effects since the lane was locked, and reports the changed keys to the indexes.
    #[inline(always)]
    pub(crate) fn settle(&mut self) -> Written {
        let mut written = Written::default();
        if !self.lane.log.is_empty() {
            written.batch = self.padded.recorded.take_over(&mut self.lane.log);
        }
        if self.lane.watchers.unreported.is_due {
            written.linking_nanos = self.lane.finish_indexing();
        }
        written
    }

    /// Releases the lane, and returns what was written while it was locked.
    pub fn release(mut self) -> Written {
        self.settle()
    }
}

impl Deref for LaneGuard<'_> {
    type Target = Lane;

    #[inline]
    fn deref(&self) -> &Lane {
        &self.lane
    }
}

impl DerefMut for LaneGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Lane {
        &mut self.lane
    }
}

impl Drop for LaneGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.lane.watchers.tracked.release();
        let _ = self.settle();
        self.lane.end_edits();
        self.lane.set_holder(Holder::default());
        if self.long_queue.is_some() | self.is_kept.get() {
            self.end_long();
        }
    }
}

/// The lanes of a node.
#[allow(missing_debug_implementations)]
pub struct Lanes {
    lanes: Box<[PaddedLane]>,
    /// The address of each lane's slot tables, which never move. Read without the lock, only for prefetching.
    tables: Box<[usize]>,
    databases: Databases,
    pub(crate) hasher: Hasher,
    shared: Shared,
    open_batch: Arc<OpenBatch>,
    /// The counter values at the last reset of the statistics.
    counted_before: Mutex<LaneStats>,
    access_table: Arc<AccessTable>,
    observers: Arc<Observers>,
    pub starvation: starvation::Starvation,
}

/// The error for a lane that a long command holds. Wait for it with [`Lanes::turn`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy {
    pub lane: usize,
}

impl Lanes {
    /// Creates the lanes, with no slot assigned. `lanes` is rounded up to a power of two between 1 and
    /// [`LANES_MAX`].
    #[must_use]
    pub fn new(lanes: usize, databases: usize, seed: u64) -> Self {
        Self::with_order(lanes, databases, seed, Order::default())
    }

    /// Like [`Self::new`], for a node of a sharded cluster.
    #[must_use]
    pub fn pinned(lanes: usize, seed: u64) -> Self {
        Self::create(lanes, Databases::Pinned, seed, Order::default())
    }

    #[doc(hidden)]
    pub fn with_order(lanes: usize, databases: usize, seed: u64, order: Order) -> Self {
        Self::create(lanes, Databases::ByName(databases.clamp(1, 256)), seed, order)
    }

    fn create(lanes: usize, databases: Databases, seed: u64, order: Order) -> Self {
        let open_batch = Arc::new(OpenBatch::new(order));
        let lanes = lanes.clamp(1, LANES_MAX).next_power_of_two();
        let hasher = Hasher::seeded(seed);
        let shared = Shared::new(Reclaimer::start());
        let access_table = Arc::new(AccessTable::new(lanes));
        let observers = Arc::<Observers>::default();
        let padded = |number| {
            let mut lane = Lane::new(number, lanes, databases, hasher.clone(), shared.clone());
            lane.watchers = Watchers::new(observers.clone(), lane.hasher().clone());
            PaddedLane::new(lane, open_batch.clone(), access_table.clone())
        };
        let lanes: Box<[PaddedLane]> = (0..lanes).map(padded).collect();
        let tables = lanes.iter().map(|padded| padded.lane.lock().tables_address()).collect();
        Self {
            lanes,
            tables,
            databases,
            hasher,
            shared,
            open_batch,
            counted_before: Mutex::default(),
            access_table,
            observers,
            starvation: starvation::Starvation::default(),
        }
    }

    /// Returns the number of lanes.
    #[inline]
    #[must_use]
    pub fn count(&self) -> usize {
        self.lanes.len()
    }

    /// Returns the number of databases.
    #[must_use]
    pub const fn databases(&self) -> usize {
        self.databases.count()
    }

    /// Returns how keys are mapped to slots.
    #[inline]
    #[must_use]
    pub const fn layout(&self) -> Databases {
        self.databases
    }

    /// Returns the number of the lane that contains `slot`.
    #[inline]
    #[must_use]
    pub fn of(&self, slot: Slot) -> usize {
        slot.index() & (self.lanes.len() - 1)
    }

    /// Returns the hash of `key` in its slot's table.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    /// Returns the statistics of all lanes since the last reset.
    #[must_use]
    pub fn stats(&self) -> LaneStats {
        self.counted_before.lock().until(self.counted())
    }

    pub fn reset_stats(&self) {
        *self.counted_before.lock() = self.counted();
        self.shared.reclaimer.reset_stats();
    }

    fn counted(&self) -> LaneStats {
        self.lanes.iter().map(|padded| padded.counters.stats()).sum()
    }

    /// Returns the key counts of `db`, lane by lane.
    pub fn by_lane(&self, db: usize) -> impl Iterator<Item = DatabaseCount> {
        self.lanes.iter().map(move |padded| padded.counters.database(db))
    }

    /// Returns the number of keys of `db` in `lane`.
    #[must_use]
    pub fn keys_of(&self, lane: usize, db: u8) -> u64 {
        self.lanes[lane].counters.database(db.into()).keys
    }

    /// Returns the key counts of each database.
    #[must_use]
    pub fn by_database(&self) -> Vec<DatabaseCount> {
        (0..self.databases()).map(|db| self.by_lane(db).sum()).collect()
    }

    /// Gives the thread that frees memory its periodic tick. Must be called every [`Reclaimer::TICK`].
    pub fn reclaim_tick(&self) {
        self.shared.reclaimer.tick();
    }

    /// Starts returning free memory to the operating system in the background; see
    /// [`Reclaimer::release_memory`].
    pub fn give_memory_back(&self) {
        self.shared.reclaimer.release_memory();
    }

    /// Locks a lane, waiting as long as necessary. Blocking.
    pub fn lock(&self, lane: usize) -> LaneGuard<'_> {
        let padded = &self.lanes[lane];
        padded.held(padded.lane.lock())
    }

    /// Locks a lane for a command that may hold it for more than a millisecond. Connections wait
    /// asynchronously meanwhile. This blocks, so do not call it on a worker thread.
    pub fn lock_long(&self, lane: usize) -> LaneGuard<'_> {
        let padded = &self.lanes[lane];
        padded.take_long(padded.enter_long_queue())
    }

    /// Locks a lane if it is free.
    #[inline(always)]
    #[must_use]
    pub fn try_lock(&self, lane: usize) -> Option<LaneGuard<'_>> {
        let padded = &self.lanes[lane];
        padded.lane.try_lock().map(|lane| padded.held(lane))
    }

    /// Locks a lane for a worker thread. Returns `Busy` instead of waiting if a long command holds it.
    #[inline(always)]
    pub fn enter(&self, lane: usize) -> Result<LaneGuard<'_>, Busy> {
        match self.try_lock(lane) {
            Some(held) => Ok(held),
            None => self.enter_contended(lane),
        }
    }

    #[cold]
    fn enter_contended(&self, lane: usize) -> Result<LaneGuard<'_>, Busy> {
        let padded = &self.lanes[lane];
        for _ in 0..SPINS {
            std::hint::spin_loop();
            if let Some(held) = self.try_lock(lane) {
                return Ok(held);
            }
            if padded.is_long() {
                return Err(Busy { lane });
            }
        }
        loop {
            // Another worker thread holds the lane briefly, or was preempted. Park instead of spinning.
            if let Some(held) = padded.lane.try_lock_for(PARKED_MAX) {
                return Ok(padded.held(held));
            }
            if padded.is_long() {
                return Err(Busy { lane });
            }
        }
    }

    /// Locks a lane with `enter` on a worker thread, or with `lock_long` on a thread that may block, as
    /// `wait_policy` says.
    #[inline(always)]
    pub fn claim(&self, lane: usize, wait_policy: WaitPolicy) -> Result<LaneGuard<'_>, Busy> {
        match wait_policy {
            WaitPolicy::Worker => self.enter(lane),
            WaitPolicy::Blocks => Ok(self.lock_long(lane)),
        }
    }

    /// Waits until the long command that holds the lane releases it. Cancel safe.
    pub async fn turn(&self, busy: Busy) {
        let padded = &self.lanes[busy.lane];
        let _passer = padded.waiters.register();
        let turn = padded.turn.notified();
        tokio::pin!(turn);
        // Register before checking, so that a release in between is not missed.
        turn.as_mut().enable();
        if padded.is_long() {
            turn.await;
        }
    }

    /// Returns the number of the batch that is being filled, and the lanes that have effects in it.
    #[must_use]
    pub const fn open_batch(&self) -> &Arc<OpenBatch> {
        &self.open_batch
    }

    /// Applies a node-wide change, such as FLUSHALL. Locks all lanes in ascending order, so that no command
    /// runs meanwhile. This blocks, so do not call it on a worker thread.
    pub fn apply_node_wide(&self, record: NodeWide) {
        let mut all = self.lock_all();
        self.apply_node_wide_held(all.iter_mut().map(|held| &mut **held), record);
    }

    /// Like `apply_node_wide`, for a caller that already holds every lane. Returns the batch of the change, or 0 if
    /// logging is off.
    pub fn apply_node_wide_held<'h>(&self, all: impl Iterator<Item = &'h mut Lane>, record: NodeWide) -> u64 {
        let mut lanes: Vec<&mut Lane> = all.collect();
        lanes.iter_mut().for_each(|lane| lane.apply_node_wide(record));
        let is_logged = lanes.iter().any(|lane| lane.log.is_enabled());
        let batch = if is_logged { self.close(lanes.into_iter(), Some(record)) } else { None };
        self.observers.indexing.report_node_wide(record);
        batch.unwrap_or(0)
    }

    /// Closes the open batch, so that no more effects enter it. The caller holds every lane.
    pub fn close_batch(&self, all: &mut [LaneGuard<'_>]) {
        self.close(all.iter_mut().map(|held| &mut **held), None);
    }

    fn close<'h>(&self, all: impl Iterator<Item = &'h mut Lane>, record: Option<NodeWide>) -> Option<u64> {
        let all = all.map(|lane| (self.recorded(lane.number()), &mut lane.log));
        log::close(&self.open_batch, all, record)
    }

    /// Returns the effects of `lane` that the batcher has not collected yet, without locking the lane.
    #[inline]
    #[must_use]
    pub const fn recorded(&self, lane: usize) -> &BatchBuffers {
        &self.lanes[lane].recorded
    }
}
