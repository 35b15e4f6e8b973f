//! A lane: the slots with equal `slot % lanes`, one table of entries per slot, one lock around all of it.
//!
//! A table per slot keeps growth short (a table of 300 keys doubles in 10 us), and makes counting, scanning and
//! dropping a slot free. Everything in here runs under the lane's lock; nothing in here waits.
//!
//! # Invariants
//!
//! * `bytes` of a slot is the sum of `Entry::allocated` over its table; `expiring` counts its entries with an expiry.
//! * `databases[d]` counts the lane's entries of database `d`, and those with an expiry; `counters` says the same to those
//!   who do not hold the lane. What staged slots hold is counted in `staged` instead: only clusters have such, and these have
//!   one database.
//! * Data changes only through [`super::effect::apply`], and step by step through [`super::edit`], which logs the same
//!   effects.

use super::counters::Counters;
use super::effect::{Change, Effect, KeyChange, NodeWide};
use super::entries::Entries;
use super::expiry::{Deadline, DeadlineIndex};
use super::hash::Hasher;
use super::lanes::memory::{LaneMemory, MemorySum};
use super::log::Gathered;
use super::moving::Moving;
use super::raw::Entry;
use super::reclaim::Reclaimer;
use super::usage::{Stamper, Usage};
use super::waiting::Waiting;
use super::watch::Watchers;
use crate::key::Key;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use capstan_base::time::UnixMs;
use std::sync::Arc;

pub use super::counters::{DatabaseCount, LaneStats};

/// A lane helps to free garbage each time it has allocated this many bytes.
const ALLOCATION_STEP_BYTES: usize = 16 * 1024;

/// What this node may do with a slot. One byte, read under the lane lock (rule `check-under-lane-lock`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Access {
    /// Nobody owns it, as far as this node knows.
    #[default]
    Unassigned,
    /// This node is its primary.
    Mine,
    /// The same, and its keys leave one by one: who looks for one that is not here is sent on.
    Migrating,
    /// Its keys come one by one: this node serves those who were sent on.
    Importing,
    /// This node is its primary, and a planned change holds its clients: nothing executes (rule `commit-ends-attempt`).
    Held,
    /// This node is a replica of its shard.
    Replica,
    /// Another shard owns it.
    Elsewhere,
    /// Another shard owns it, and what is in it is being copied to this one: nobody sees it yet.
    Staged,
}

impl Access {
    /// Whether this node is the one that serves the slot, if anybody does.
    #[must_use]
    pub(super) const fn is_own(self) -> bool {
        match self {
            Self::Mine | Self::Migrating | Self::Held => true,
            Self::Unassigned | Self::Importing | Self::Replica | Self::Elsewhere | Self::Staged => false,
        }
    }

    /// Whether the slot's keys are on their way, one by one.
    #[inline]
    #[must_use]
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Migrating | Self::Importing)
    }

    /// Whether this node, as a primary, changes what is in the slot.
    #[inline]
    #[must_use]
    pub const fn is_served(self) -> bool {
        matches!(self, Self::Mine | Self::Migrating | Self::Importing)
    }
}

/// The entries of one slot. One cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct SlotTable {
    pub(super) entries: Entries,
    pub(super) bytes: usize,
    pub(super) expiring: u32,
    /// No key or hash field in the slot expires before this time.
    pub(super) earliest: Deadline,
    /// How often entries have changed their buckets: the table grew, shrank or was cleaned up.
    pub(super) moves: u32,
    /// How often a value has moved to another key of the slot.
    pub(super) renames: u32,
    pub(super) access: Access,
    /// Its primary has freed it while this node follows: it has another owner, whom this node has not heard of yet.
    pub is_freed: bool,
    /// Which ownership of the slot its keys belong to (rule `free-on-release`).
    pub version: SlotVersion,
}

const _: () = assert!(size_of::<SlotTable>() == 64);

impl SlotTable {
    /// How many keys the slot holds, expired ones that are still there included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it holds none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// How many of them have an expiry.
    #[must_use]
    pub const fn expiring(&self) -> u32 {
        self.expiring
    }

    /// What they occupy.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// What this node may do with the slot.
    #[inline]
    #[must_use]
    pub const fn access(&self) -> Access {
        self.access
    }

    /// The entries, in no order.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The table itself, for scans that remember a bucket.
    #[inline]
    #[must_use]
    pub const fn table(&self) -> &Entries {
        &self.entries
    }
}

/// The slots of one lane and what belongs to them.
#[derive(Debug)]
pub struct Lane {
    number: usize,
    /// Slot `s` is `slots[s >> shift]`.
    pub(super) slots: Box<[SlotTable]>,
    pub(super) shift: u32,
    pub(super) databases: Vec<DatabaseCount>,
    pub(super) staged: DatabaseCount,
    /// How often the whole node was changed.
    swept: u32,
    pub(super) hasher: Hasher,
    counters: Arc<Counters>,
    /// Who waits for keys of this lane.
    pub waiting: Waiting,
    /// Who watches keys of this lane.
    pub watchers: Watchers,
    /// Which of its keys are on their way to another server.
    pub moving: Moving,
    pub(super) log: Gathered,
    pub(super) reclaimer: Arc<Reclaimer>,
    pub(super) memory: LaneMemory,
    pub(super) stamper: Stamper,
    pub(super) deadlines: DeadlineIndex,
    /// Steps of expiry work that the present command owes; see [`super::expiry`].
    pub(super) expiry_debt: usize,
    /// Bytes allocated since the lane last helped to free garbage; see [`super::reclaim`].
    allocated_bytes: usize,
    /// Set while an existing value moves to another key. That creates nothing, so nothing is owed for it.
    pub(super) is_renaming: bool,
}

impl Lane {
    pub(super) fn new(
        number: usize,
        lanes: usize,
        databases: usize,
        hasher: Hasher,
        reclaimer: Arc<Reclaimer>,
        (sum, usage): (Arc<MemorySum>, Arc<Usage>),
    ) -> Self {
        let slots = usize::from(capstan_base::slot::SLOTS) / lanes;
        Self {
            number,
            slots: (0..slots).map(|_| SlotTable::default()).collect(),
            shift: lanes.trailing_zeros(),
            databases: vec![DatabaseCount::default(); databases],
            staged: DatabaseCount::default(),
            swept: 0,
            deadlines: DeadlineIndex::default(),
            expiry_debt: 0,
            allocated_bytes: 0,
            is_renaming: false,
            stamper: Stamper::new(usage, hasher.hash(&number.to_le_bytes())),
            watchers: Watchers::new(Arc::default(), hasher.clone()),
            hasher,
            counters: Arc::new(Counters::new(databases)),
            waiting: Waiting::default(),
            moving: Moving::default(),
            log: Gathered::default(),
            reclaimer,
            memory: LaneMemory::new(sum),
        }
    }

    /// Where the tables lie, for prefetching.
    pub(super) fn tables_address(&self) -> usize {
        self.slots.as_ptr().addr()
    }

    /// Which lane this is.
    #[must_use]
    pub const fn number(&self) -> usize {
        self.number
    }

    /// The table of one of this lane's slots.
    #[inline]
    #[must_use]
    pub fn slot(&self, slot: Slot) -> &SlotTable {
        &self.slots[slot.index() >> self.shift]
    }

    #[inline]
    pub(super) fn slot_mut(&mut self, slot: Slot) -> &mut SlotTable {
        &mut self.slots[slot.index() >> self.shift]
    }

    /// This lane's slots, in order, with their tables.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let (number, shift) = (self.number, self.shift);
        self.slots
            .iter()
            .enumerate()
            .filter_map(move |(i, table)| Slot::new(((i << shift) | number) as u16).map(|slot| (slot, table)))
    }

    /// One of this lane's slots with its table, counted in the order of [`Self::slots`].
    #[must_use]
    pub fn slot_at(&self, index: usize) -> Option<(Slot, &SlotTable)> {
        let table = self.slots.get(index)?;
        Slot::new(((index << self.shift) | self.number) as u16).map(|slot| (slot, table))
    }

    /// Changes whenever entries of the slot change their buckets, and differs from process to process: a scan that
    /// remembers a bucket remembers this with it.
    #[must_use]
    pub fn layout_tag(&self, slot: Slot) -> u16 {
        self.hasher.tag(self.slot(slot).moves)
    }

    /// What was changed since the lane was taken, for the log.
    #[inline]
    pub fn gathered(&mut self) -> &mut Gathered {
        &mut self.log
    }

    /// What large collections find their elements with, for values that are built before they are put here.
    #[must_use]
    pub const fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    /// What those can know who do not hold the lane.
    #[must_use]
    pub const fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// The keys of each database.
    #[must_use]
    pub fn databases(&self) -> &[DatabaseCount] {
        &self.databases
    }

    /// How often the whole node was changed (FLUSHALL and its kin) since it started.
    #[must_use]
    pub const fn swept(&self) -> u32 {
        self.swept
    }

    /// Changes what this node may do with a slot (rule `check-under-lane-lock`: under the lane lock).
    pub fn set_access(&mut self, slot: Slot, access: Access) {
        let table = self.slot_mut(slot);
        let before = std::mem::replace(&mut table.access, access);
        table.is_freed &= access == Access::Replica;
        self.change_account(slot, before);
        if before.is_served() != access.is_served() {
            self.schedule_slot(slot);
        }
        if (before == Access::Staged) == (access == Access::Staged) || self.slot(slot).is_empty() {
            return;
        }
        let count = self.slot_count(slot);
        let Some(shown) = self.databases.first_mut() else { return };
        let (from, to) = match access {
            Access::Staged => (shown, &mut self.staged),
            Access::Unassigned
            | Access::Mine
            | Access::Migrating
            | Access::Importing
            | Access::Held
            | Access::Replica
            | Access::Elsewhere => (&mut self.staged, shown),
        };
        (*from, *to) = (*from - count, *to + count);
        self.tell_counts();
    }

    /// Returns what a slot holds in all databases together.
    pub(super) fn slot_count(&self, slot: Slot) -> DatabaseCount {
        let (table, expiry_sum) = (self.slot(slot), self.expiry_sum(slot));
        DatabaseCount { keys: table.len() as u64, expiring: table.expiring.into(), expiry_sum }
    }

    /// Where the keys of a slot are counted.
    #[inline]
    pub(super) fn count_mut(&mut self, slot: Slot, db: u8) -> Option<&mut DatabaseCount> {
        if self.slot(slot).access == Access::Staged {
            return Some(&mut self.staged);
        }
        self.databases.get_mut(usize::from(db))
    }

    /// The entry of a key, expired or not.
    #[inline]
    #[must_use]
    pub fn find(&self, db: u8, key: Key<'_>) -> Option<&Entry> {
        self.slot(key.slot).entries.find(key.hash, |entry| entry.is(db, key.bytes))
    }

    /// Whether the entry's time has come.
    #[inline]
    #[must_use]
    pub fn has_expired(entry: &Entry, now: UnixMs) -> bool {
        entry.expires().is_some_and(|at| at <= now)
    }

    /// Where in its slot's table a key's entry is, if it has not expired. A primary removes what has (rule `primary-expires-keys`); a replica
    /// only answers that it is missing.
    #[inline]
    pub(super) fn live(&mut self, db: u8, key: Key<'_>, now: UnixMs) -> Option<usize> {
        let slot = self.slot(key.slot);
        let at = slot.entries.find_bucket_index(key.hash, |entry| entry.is(db, key.bytes))?;
        if slot.entries.get_bucket(at).is_some_and(|entry| Self::has_expired(entry, now)) {
            if slot.access.is_served() && !super::keep_expired::is_on() {
                self.expire(db, key);
            }
            return None;
        }
        Some(at)
    }

    /// Changes a key. The one way in: commands, replicas and recovery alike.
    #[inline]
    pub fn apply(&mut self, effect: &Effect<'_>) {
        let hash = self.hasher.hash(effect.key);
        self.apply_hashed(hash, effect);
        // The effect is not a command's, and the next command must not pay for a whole restore or replication stream.
        self.expiry_debt = 0;
    }

    /// [`Self::apply`] for a caller that knows the key's hash.
    #[inline]
    pub fn apply_hashed(&mut self, hash: u64, effect: &Effect<'_>) {
        super::effect::apply(self, hash, effect);
        self.tell_count(effect.db.into());
        self.log.record(effect);
        self.announce(effect);
    }

    /// Removes all keys of a slot, if it has any.
    pub fn empty(&mut self, slot: Slot) {
        if !self.slot(slot).is_empty() {
            self.apply(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) });
        }
    }

    /// Notes in the log that a piece of a copy was taken (rule `marker-begins-copy`): under the same hold of the lane in which it was.
    pub fn mark(&mut self, slot: Slot, copy: u64, piece: u64) {
        let change = Change::Key(KeyChange::Marker { copy, piece });
        self.log.record(&Effect { slot, db: 0, key: b"", change });
    }

    /// Takes over another lane's entries and gives its own away: for the swap of a complete copy. Who watches a key is
    /// told, what this node may do with each slot stays, and no table moves in memory.
    pub(super) fn exchange(&mut self, other: &mut Self) {
        self.watchers.touch_where(|_, _| true);
        self.invalidate_all();
        let staged = self.slots().filter(|(_, table)| table.access == Access::Staged);
        let staged: Vec<Slot> = staged.map(|(slot, _)| slot).collect();
        staged.iter().for_each(|slot| self.set_access(*slot, Access::Elsewhere));
        self.leave_accounts();
        other.leave_accounts();
        for (here, there) in self.slots.iter_mut().zip(&mut other.slots) {
            std::mem::swap(&mut here.entries, &mut there.entries);
            std::mem::swap(&mut here.bytes, &mut there.bytes);
            std::mem::swap(&mut here.expiring, &mut there.expiring);
            std::mem::swap(&mut here.earliest, &mut there.earliest);
            std::mem::swap(&mut here.version, &mut there.version);
            // Different from both numbers that a scan may remember.
            here.moves = here.moves.max(there.moves).wrapping_add(1);
        }
        self.enter_accounts();
        other.enter_accounts();
        std::mem::swap(&mut self.databases, &mut other.databases);
        std::mem::swap(&mut self.deadlines, &mut other.deadlines);
        let slots: Vec<Slot> = self.slots().map(|(slot, _)| slot).collect();
        slots.into_iter().for_each(|slot| self.schedule_slot(slot));
        self.swept = self.swept.wrapping_add(1);
        staged.iter().for_each(|slot| self.set_access(*slot, Access::Staged));
        self.tell_counts();
    }

    /// Tells those who do not hold the lane what a database has in it.
    #[inline]
    pub(super) fn tell_count(&self, db: usize) {
        if let Some(count) = self.databases.get(db) {
            self.counters.tell(db, *count);
        }
    }

    /// Publishes the mean expiry time of a database.
    pub(super) fn tell_mean_expiry(&self, db: usize) {
        if let Some(count) = self.databases.get(db) {
            self.counters.set_mean_expiry(db, *count);
        }
    }

    pub(super) fn tell_counts(&self) {
        for db in 0..self.databases.len() {
            self.tell_mean_expiry(db);
            self.tell_count(db);
        }
    }

    /// Tells the node's sum what it has not been told yet.
    pub(super) fn report_memory(&mut self) {
        self.memory.report();
    }

    /// This lane's part of a node-wide record; the caller holds every lane (barrier).
    pub(super) fn apply_node_wide(&mut self, record: NodeWide) {
        super::effect::apply_node_wide(self, record);
        self.swept = self.swept.wrapping_add(1);
        self.tell_counts();
    }

    /// Records that the lane's holder has allocated `bytes`, for which it may have to free garbage.
    #[inline]
    pub(super) fn note_allocated(&mut self, bytes: usize) {
        self.allocated_bytes += bytes;
        if self.allocated_bytes >= ALLOCATION_STEP_BYTES {
            let bytes = std::mem::take(&mut self.allocated_bytes);
            if !self.is_renaming {
                self.reclaimer.pay_for_allocation(bytes);
            }
        }
    }
}
