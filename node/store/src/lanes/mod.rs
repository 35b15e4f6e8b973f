//! All lanes of a node and their locks.
//!
//! An I/O worker never blocks on a lane: it tries, spins briefly, and if a long command holds the lane, or
//! comes next, it gives the connection up until [`Lanes::turn`] comes. Between workers the hold is microseconds, so there
//! a worker may park for a moment when the holder has been preempted.
//!
//! Long commands stand in a line of their own, and say that they come before they take the lane. Between two of them
//! everybody passes who has waited for the first: a lane that is asked for long work without end still serves the others.
//!
//! What can be known or done without a lane does not wait for it: counters stand beside the lock, and what a client leaves
//! behind in a lane that is held is cleared away by whoever takes it next.

mod fetch;
pub(crate) mod memory;
mod observed;
mod on_demand;
mod several;

use super::access_table::AccessTable;
use super::counters::Counters;
use super::deferred_cleanup::DeferredCleanup;
use super::effect::NodeWide;
use super::fairness::Passing;
use super::hash::Hasher;
use super::lane::{Access, DatabaseCount, Lane, LaneStats};
use super::log::{self, Order, Recorded, Tagging};
use super::observe::Observers;
use super::reclaim::Reclaimer;
use super::usage::Usage;
use super::watch::Watchers;
use capstan_base::slot::Slot;
use capstan_base::slot_version::ShardVersions;
use memory::MemorySum;
use parking_lot::{Mutex, MutexGuard};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// More lanes than this help nobody: a lane would have 16 slots.
pub const LANES_MAX: usize = 1024;
/// How often a worker looks again before it gives up on a lane.
const SPINS: usize = 128;
/// A worker is parked no longer than this before it looks whether a long command has come first.
const PARKED_MAX: Duration = Duration::from_micros(100);

/// Whether the caller may wait for a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// An I/O worker: gives up on a lane that a long command holds.
    Worker,
    /// A thread for long commands.
    Blocks,
}

/// A lane and its lock, alone on its cache lines.
#[repr(C, align(64))]
struct Lined<const PADDING: usize> {
    /// What this node may do with the lane's slots has changed since it was last taken. On the cache line of the lock.
    stale: AtomicBool,
    /// A long command holds the lane, or comes next.
    long: AtomicBool,
    /// A script keeps the lane for long, or while it waits for another.
    kept: AtomicBool,
    /// What clients have left behind.
    leavings: DeferredCleanup,
    lane: Mutex<Lane>,
    /// What was changed and is not drained.
    recorded: Recorded,
    counters: Arc<Counters>,
    access_table: Arc<AccessTable>,
    /// Long commands, one after the other.
    line: Mutex<()>,
    /// Told when one has ended.
    turn: Notify,
    passing: Passing,
    /// Makes the number of lines odd. With eight, all locks would crowd into an eighth of the cache and push each other out.
    _odd: [u8; PADDING],
}

type Padded = Lined<{ (size_of::<Lined<0>>() + 64) % 128 }>;

impl Padded {
    fn new(lane: Lane, tagging: Arc<Tagging>, access_table: Arc<AccessTable>) -> Self {
        Self {
            stale: AtomicBool::new(false),
            access_table,
            long: AtomicBool::new(false),
            kept: AtomicBool::new(false),
            recorded: Recorded::new(lane.number(), tagging),
            leavings: DeferredCleanup::default(),
            counters: lane.counters().clone(),
            line: Mutex::default(),
            turn: Notify::new(),
            passing: Passing::default(),
            _odd: [0; _],
            lane: Mutex::new(lane),
        }
    }

    /// The lane was taken: whatever was left for its next holder is done first.
    #[inline]
    fn held<'a>(&'a self, mut lane: MutexGuard<'a, Lane>) -> Held<'a> {
        if self.stale.load(Ordering::Relaxed) {
            self.access_table.freshen(&self.stale, &mut lane);
        }
        if self.leavings.has_some() {
            self.leavings.clear_from(&mut lane);
        }
        Held { lane, padded: self, line: None, is_kept: false }
    }

    /// Comes next among long commands, once those have passed who waited for the last one.
    fn first_in_line(&self) -> MutexGuard<'_, ()> {
        let line = self.line.lock();
        self.passing.let_pass();
        line
    }

    /// Takes the lane for long. That is said before the lane is locked, so that no worker parks behind it.
    fn take_long<'a>(&'a self, line: MutexGuard<'a, ()>) -> Held<'a> {
        self.long.store(true, Ordering::Release);
        let mut held = self.held(self.lane.lock());
        held.line = Some(line);
        held
    }
}

const _: () = assert!(std::mem::offset_of!(Padded, lane) < 64 && size_of::<Padded>() / 64 % 2 == 1);

/// A lane that is held until this is dropped.
#[allow(missing_debug_implementations)]
pub struct Held<'a> {
    // Let go before the place in the line is: fields are dropped in their order.
    lane: MutexGuard<'a, Lane>,
    padded: &'a Padded,
    /// The first place in the line of long commands, for one of these.
    line: Option<MutexGuard<'a, ()>>,
    is_kept: bool,
}

impl Held<'_> {
    /// Whether what this node may do with the lane's slots has changed since the lane was taken. Asked behind the look at
    /// the lease, which may be one that knows of the change while the lane does not (rule `check-under-lane-lock`).
    #[inline]
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.padded.stale.load(Ordering::Relaxed)
    }
}

impl Deref for Held<'_> {
    type Target = Lane;

    #[inline]
    fn deref(&self) -> &Lane {
        &self.lane
    }
}

impl DerefMut for Held<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Lane {
        &mut self.lane
    }
}

impl Drop for Held<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.lane.watchers.tracked.release();
        if !self.lane.log.is_empty() {
            self.padded.recorded.take_over(&mut self.lane.log);
        }
        if self.line.is_some() | self.is_kept {
            self.end_long();
        }
    }
}

/// The lanes of a node.
#[allow(missing_debug_implementations)]
pub struct Lanes {
    lanes: Box<[Padded]>,
    /// The address of each lane's slot tables, which never move: known without its lock, and only for prefetching.
    tables: Box<[usize]>,
    databases: usize,
    hasher: Hasher,
    reclaimer: Arc<Reclaimer>,
    memory: Arc<MemorySum>,
    usage: Arc<Usage>,
    tagging: Arc<Tagging>,
    /// What had been counted when the statistics were reset.
    counted_before: Mutex<LaneStats>,
    access_table: Arc<AccessTable>,
    observers: Arc<Observers>,
}

/// A lane that a long command holds: wait for its [`Lanes::turn`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy {
    /// Which lane.
    pub lane: usize,
}

impl Lanes {
    /// `lanes` is rounded to a power of two between 1 and [`LANES_MAX`]. No slot is assigned yet.
    #[must_use]
    pub fn new(lanes: usize, databases: usize, seed: u64) -> Self {
        Self::with_order(lanes, databases, seed, Order::default())
    }

    #[doc(hidden)]
    pub fn with_order(lanes: usize, databases: usize, seed: u64, order: Order) -> Self {
        let tagging = Arc::new(Tagging::new(order));
        let lanes = lanes.clamp(1, LANES_MAX).next_power_of_two();
        let databases = databases.clamp(1, 256);
        let hasher = Hasher::seeded(seed);
        let reclaimer = Arc::new(Reclaimer::start());
        let (memory, usage): (Arc<MemorySum>, Arc<Usage>) = Default::default();
        let access_table = Arc::new(AccessTable::new(lanes));
        let observers = Arc::<Observers>::default();
        let padded = |number| {
            let (hasher, reclaimer, memory) = (hasher.clone(), reclaimer.clone(), memory.clone());
            let mut lane = Lane::new(number, lanes, databases, hasher, reclaimer, (memory, usage.clone()));
            lane.watchers = Watchers::new(observers.clone(), lane.hasher().clone());
            Padded::new(lane, tagging.clone(), access_table.clone())
        };
        let lanes: Box<[Padded]> = (0..lanes).map(padded).collect();
        let tables = lanes.iter().map(|padded| padded.lane.lock().tables_address()).collect();
        let counted_before = Mutex::default();
        Self {
            lanes,
            tables,
            databases,
            hasher,
            reclaimer,
            memory,
            usage,
            tagging,
            counted_before,
            access_table,
            observers,
        }
    }

    /// Empty lanes like these, whose tables can be exchanged for theirs: same hashes, same accounts.
    pub(super) fn alike(&self) -> Vec<Lane> {
        (0..self.count()).map(|number| self.one_alike(number, self.memory.clone())).collect()
    }

    /// An empty lane that belongs to nobody, and whose memory is in no account.
    pub(super) fn stand_in(&self) -> Lane {
        self.one_alike(0, Arc::default())
    }

    fn one_alike(&self, number: usize, memory: Arc<MemorySum>) -> Lane {
        let (hasher, reclaimer) = (self.hasher.clone(), self.reclaimer.clone());
        Lane::new(number, self.count(), self.databases, hasher, reclaimer, (memory, self.usage.clone()))
    }

    /// How many lanes there are.
    #[inline]
    #[must_use]
    pub fn count(&self) -> usize {
        self.lanes.len()
    }

    /// How many databases a key can be in.
    #[must_use]
    pub const fn databases(&self) -> usize {
        self.databases
    }

    /// The lane of a slot.
    #[inline]
    #[must_use]
    pub fn of(&self, slot: Slot) -> usize {
        slot.index() & (self.lanes.len() - 1)
    }

    /// The hash of a key in its slot's table.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    /// What has happened in all lanes since the statistics were reset.
    #[must_use]
    pub fn stats(&self) -> LaneStats {
        self.counted_before.lock().until(self.counted())
    }

    /// The statistics begin anew.
    pub fn reset_stats(&self) {
        *self.counted_before.lock() = self.counted();
        self.reclaimer.reset_stats();
    }

    fn counted(&self) -> LaneStats {
        self.lanes.iter().map(|padded| padded.counters.stats()).sum()
    }

    /// What a database holds in each lane.
    pub fn by_lane(&self, db: usize) -> impl Iterator<Item = DatabaseCount> {
        self.lanes.iter().map(move |padded| padded.counters.database(db))
    }

    /// How many keys of a database are in a lane.
    #[must_use]
    pub fn keys_of(&self, lane: usize, db: u8) -> u64 {
        self.lanes[lane].counters.database(db.into()).keys
    }

    /// What each database holds.
    #[must_use]
    pub fn by_database(&self) -> Vec<DatabaseCount> {
        (0..self.databases).map(|db| self.by_lane(db).sum()).collect()
    }

    /// To be called every [`Reclaimer::TICK`]: see there.
    pub fn reclaim_tick(&self) {
        self.reclaimer.tick();
    }

    /// Free memory goes back to the system now, in the background: see [`Reclaimer::give_back`].
    pub fn give_memory_back(&self) {
        self.reclaimer.give_back();
    }

    /// Takes a lane, however long that takes: for threads that may block.
    pub fn lock(&self, lane: usize) -> Held<'_> {
        let padded = &self.lanes[lane];
        padded.held(padded.lane.lock())
    }

    /// Takes a lane for a command that may hold it for more than a millisecond: connections give up on it until its
    /// turn. Not for I/O workers.
    pub fn lock_long(&self, lane: usize) -> Held<'_> {
        let padded = &self.lanes[lane];
        padded.take_long(padded.first_in_line())
    }

    /// Takes a lane only if it is free at this moment.
    #[inline(always)]
    #[must_use]
    pub fn try_lock(&self, lane: usize) -> Option<Held<'_>> {
        let padded = &self.lanes[lane];
        padded.lane.try_lock().map(|lane| padded.held(lane))
    }

    /// Takes a lane for an I/O worker.
    #[inline(always)]
    pub fn enter(&self, lane: usize) -> Result<Held<'_>, Busy> {
        match self.try_lock(lane) {
            Some(held) => Ok(held),
            None => self.enter_contended(lane),
        }
    }

    #[cold]
    fn enter_contended(&self, lane: usize) -> Result<Held<'_>, Busy> {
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
            // Another worker holds it for microseconds, or was preempted holding it: parking beats spinning on.
            if let Some(held) = padded.lane.try_lock_for(PARKED_MAX) {
                return Ok(padded.held(held));
            }
            if padded.is_long() {
                return Err(Busy { lane });
            }
        }
    }

    /// Takes a lane as the caller may.
    #[inline(always)]
    pub fn claim(&self, lane: usize, patience: Patience) -> Result<Held<'_>, Busy> {
        match patience {
            Patience::Worker => self.enter(lane),
            Patience::Blocks => Ok(self.lock_long(lane)),
        }
    }

    /// Waits until the long command that holds a lane lets go of it. May be given up.
    pub async fn turn(&self, busy: Busy) {
        let padded = &self.lanes[busy.lane];
        let _passer = padded.passing.enlist();
        let turn = padded.turn.notified();
        tokio::pin!(turn);
        // Enlist first, then look: a release in between cannot be missed.
        turn.as_mut().enable();
        if padded.is_long() {
            turn.await;
        }
    }

    /// The open batch and who has something in it.
    #[must_use]
    pub const fn tagging(&self) -> &Arc<Tagging> {
        &self.tagging
    }

    /// Applies a node-wide record: all lanes are held, in ascending order, which is the barrier that it needs. May
    /// block: not for I/O workers.
    pub fn apply_node_wide(&self, record: NodeWide) {
        let mut all = self.lock_all();
        self.apply_node_wide_held(all.iter_mut().map(|held| &mut **held), record);
    }

    /// The same for a caller that holds every lane.
    pub fn apply_node_wide_held<'h>(&self, all: impl Iterator<Item = &'h mut Lane>, record: NodeWide) {
        let mut lanes: Vec<&mut Lane> = all.collect();
        lanes.iter_mut().for_each(|lane| lane.apply_node_wide(record));
        if lanes.iter().any(|lane| lane.log.is_wanted()) {
            self.close(lanes.into_iter(), Some(record));
        }
    }

    /// Closes the open batch, with all lanes held: nothing is recorded into it any more.
    pub fn close_batch(&self, all: &mut [Held<'_>]) {
        self.close(all.iter_mut().map(|held| &mut **held), None);
    }

    fn close<'h>(&self, all: impl Iterator<Item = &'h mut Lane>, record: Option<NodeWide>) {
        let all = all.map(|lane| (self.recorded(lane.number()), &mut lane.log));
        log::close(&self.tagging, all, record);
    }

    /// What a lane has recorded, whoever holds it.
    #[inline]
    #[must_use]
    pub const fn recorded(&self, lane: usize) -> &Recorded {
        &self.lanes[lane].recorded
    }

    /// Says for each slot what this node may do with it, and waits for no lane: whoever takes one from now on goes by it.
    /// A command that has its lane since before may still be running: see [`Self::settle_access`].
    pub fn put_access_in_force(&self, access: impl Fn(Slot) -> Access) {
        self.put_standing_in_force(access, None);
    }

    /// The same for a primary: whoever takes a lane from now on also brings its slots to these versions (rule `free-on-release`).
    pub fn put_standing_in_force(&self, access: impl Fn(Slot) -> Access, versions: Option<ShardVersions>) {
        self.access_table.put(access, versions);
        self.make_stale();
    }

    /// Says whether effects are recorded, and waits for no lane: whoever takes one from now on goes by it.
    pub fn put_wanted_in_force(&self, wanted: bool) {
        self.access_table.want(wanted);
        self.make_stale();
    }

    fn make_stale(&self) {
        self.lanes.iter().for_each(|padded| padded.stale.store(true, Ordering::SeqCst));
    }

    /// Returns when every lane was taken once since access was last put in force: no command that was checked against what
    /// was so before is still running (rule `check-under-lane-lock`). May block: not for I/O workers.
    pub fn settle_access(&self) {
        for (number, padded) in self.lanes.iter().enumerate() {
            // One that is not stale was taken since by somebody else.
            if padded.stale.load(Ordering::SeqCst) {
                drop(self.lock(number));
            }
        }
    }

    /// Both at once. May block: not for I/O workers.
    pub fn set_access(&self, access: impl Fn(Slot) -> Access) {
        self.put_access_in_force(access);
        self.settle_access();
    }
}
