//! A lane: the slots with equal `slot % lanes`, each with its own table of entries, under one lock.
//!
//! A table per slot keeps resizes short (a table of 300 keys doubles in 10 us), and makes it cheap to count,
//! scan or drop a slot. All code here runs under the lane's lock and never waits.
//!
//! # Invariants
//!
//! * A slot's `bytes` is the sum of `StoredEntry::allocated` over its table, and `expiring` counts its entries with
//!   an expiry.
//! * `databases[d]` counts the lane's entries of database `d`, and those with an expiry. `counters` publishes
//!   the same numbers to threads that do not hold the lane. Entries of staged slots are counted in `staged`
//!   instead; only sharded clusters have staged slots.
//! * Data changes only through [`super::effect::apply`], or incrementally through [`super::edit`], which logs
//!   the same effects.

use super::compression::LaneCompression;
use super::counters::Counters;
use super::databases::Databases;
use super::effect::{Change, Effect, KeyChange, NodeWide};
use super::entries::Entries;
use super::expiry::{Deadline, DeadlineIndex};
use super::hash::Hasher;
use super::labels::LabelIndex;
use super::lanes::memory::{LaneMemory, Shared};
use super::log::LockedEffects;
use super::moving::Moving;
use super::protection::ProtectedCounts;
use super::raw::StoredEntry;
use super::reclaim::Reclaimer;
use super::snapshot::Captures;
use super::usage::Stamper;
use super::waiting::Waiting;
use super::watch::Watchers;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use std::sync::Arc;

pub use super::access::Access;
pub use super::counters::{DatabaseCount, LaneStats};

/// Each time commands have allocated this many bytes in a lane, the current one may have to help the
/// background thread free deleted values.
const ALLOCATION_STEP_BYTES: usize = 16 * 1024;

/// The entries of one slot, with their counters. The struct fills exactly one cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct SlotTable {
    pub(super) entries: Entries,
    pub(super) bytes: usize,
    pub(super) expiring: u32,
    /// No key or hash field in the slot expires before this time.
    pub(super) earliest: Deadline,
    /// The number of times that the table's buckets were renumbered.
    pub(super) moves: u32,
    /// The number of renames within the slot. A running slot stream restarts the slot when this changes.
    pub(super) renames: u32,
    pub(super) access: Access,
    /// Set on a replica whose primary has freed the slot's keys. The slot then has a new owner, which this
    /// node's cluster state does not show yet.
    pub is_freed: bool,
    /// The shard's last release and acquisition of the slot, as of the keys stored here. A later release
    /// frees the keys (rule `free-on-release`).
    pub version: SlotVersion,
}

const _: () = assert!(size_of::<SlotTable>() == 64);

impl SlotTable {
    /// Returns the number of keys, including expired ones that have not been removed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of keys with an expiry.
    #[must_use]
    pub const fn expiring(&self) -> u32 {
        self.expiring
    }

    /// Returns the bytes allocated for the entries.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    #[must_use]
    pub const fn access(&self) -> Access {
        self.access
    }

    /// Returns a number that changes whenever the buckets are renumbered, so that a scan must restart.
    /// Otherwise entries move only to higher buckets, where a scan may see them again.
    #[must_use]
    pub const fn moves(&self) -> u32 {
        self.moves
    }

    /// Iterates over the entries in arbitrary order.
    pub fn entries(&self) -> impl Iterator<Item = &StoredEntry> {
        self.entries.iter()
    }

    /// Returns the hash table, for scans that resume at a bucket.
    #[inline]
    #[must_use]
    pub const fn table(&self) -> &Entries {
        &self.entries
    }
}

/// The slots of one lane, and the state that is kept per lane.
#[derive(Debug)]
pub struct Lane {
    number: usize,
    /// Slot `s` is `slots[s >> shift]`.
    pub(super) slots: Box<[SlotTable]>,
    pub(super) shift: u32,
    pub(super) databases: Vec<DatabaseCount>,
    pub(super) staged: Vec<DatabaseCount>,
    pub(super) layout: Databases,
    /// The number of node-wide changes so far.
    node_wide_changes: u32,
    pub(super) hasher: Hasher,
    counters: Arc<Counters>,
    /// The clients that are blocked on keys of this lane.
    pub waiting: Waiting,
    /// The clients that watch keys of this lane.
    pub watchers: Watchers,
    /// The keys that MIGRATE is sending to another server.
    pub moving: Moving,
    pub(super) log: LockedEffects,
    pub(super) captures: Captures,
    pub(super) reclaimer: Arc<Reclaimer>,
    pub(super) memory: LaneMemory,
    pub(super) stamper: Stamper,
    pub(super) deadlines: DeadlineIndex,
    pub(super) protected: ProtectedCounts,
    pub(super) labels: LabelIndex,
    /// How many steps of removing expired keys the current command must perform, in return for the expiring
    /// data that it has added; see [`super::expiry`].
    pub(super) expiry_debt: usize,
    /// Bytes allocated since a command in this lane last helped to free deleted values; see
    /// [`super::reclaim`].
    allocated_bytes: usize,
    /// Set while an existing value moves to another key. A rename adds no data, so the command need not
    /// remove expired keys or free deleted values in return.
    pub(super) is_renaming: bool,
    /// See [`crate::Data::keep_expired`].
    pub(super) keeps_expired: bool,
    /// `None` unless the node has been part of a standby.
    pub(super) bookmarks: Option<Box<super::bookmarks::Bookmarks>>,
    pub(super) compression: LaneCompression,
}

impl Lane {
    pub(super) fn new(
        number: usize,
        lanes: usize,
        layout: Databases,
        hasher: Hasher,
        Shared { reclaimer, memory: sum, usage, compression }: Shared,
    ) -> Self {
        let slots = usize::from(capstan_base::slot::SLOTS) / lanes;
        let databases = layout.count();
        Self {
            number,
            slots: (0..slots).map(|_| SlotTable::default()).collect(),
            shift: lanes.trailing_zeros(),
            databases: vec![DatabaseCount::default(); databases],
            staged: vec![DatabaseCount::default(); databases],
            layout,
            node_wide_changes: 0,
            deadlines: DeadlineIndex::default(),
            protected: ProtectedCounts::default(),
            labels: LabelIndex::default(),
            expiry_debt: 0,
            allocated_bytes: 0,
            is_renaming: false,
            keeps_expired: false,
            bookmarks: None,
            compression: LaneCompression::new(compression),
            stamper: Stamper::new(usage, hasher.hash(&number.to_le_bytes())),
            watchers: Watchers::new(Arc::default(), hasher.clone()),
            hasher,
            counters: Arc::new(Counters::new(databases)),
            waiting: Waiting::default(),
            moving: Moving::default(),
            log: LockedEffects::default(),
            captures: Captures::default(),
            reclaimer,
            memory: LaneMemory::new(sum),
        }
    }

    /// Returns the address of the slot tables, for prefetching.
    pub(super) fn tables_address(&self) -> usize {
        self.slots.as_ptr().addr()
    }

    #[must_use]
    pub const fn number(&self) -> usize {
        self.number
    }

    /// Returns the table of `slot`, which must belong to this lane.
    #[inline]
    #[must_use]
    pub fn slot(&self, slot: Slot) -> &SlotTable {
        &self.slots[slot.index() >> self.shift]
    }

    #[inline]
    pub(super) fn slot_mut(&mut self, slot: Slot) -> &mut SlotTable {
        &mut self.slots[slot.index() >> self.shift]
    }

    /// Iterates over this lane's slots and their tables, in order.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let (number, shift) = (self.number, self.shift);
        self.slots
            .iter()
            .enumerate()
            .filter_map(move |(i, table)| Slot::new(((i << shift) | number) as u16).map(|slot| (slot, table)))
    }

    /// Returns the slot and table at `index` in the order of [`Self::slots`].
    #[must_use]
    pub fn slot_at(&self, index: usize) -> Option<(Slot, &SlotTable)> {
        let table = self.slots.get(index)?;
        Slot::new(((index << self.shift) | self.number) as u16).map(|slot| (slot, table))
    }

    /// Returns a number that changes whenever the slot's table is rebuilt, and differs between processes. A
    /// scan stores it with its bucket number, to notice when that bucket number has become meaningless.
    #[must_use]
    pub fn layout_tag(&self, slot: Slot) -> u16 {
        self.hasher.tag(self.slot(slot).moves)
    }

    /// Returns the effects recorded since the lane was locked.
    #[inline]
    pub fn gathered(&mut self) -> &mut LockedEffects {
        &mut self.log
    }

    /// Returns the hasher for the elements of large collections, to build a value before it is stored here.
    #[must_use]
    pub const fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    /// Returns the counters that can be read without locking the lane.
    #[must_use]
    pub const fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Returns the key counts of each database.
    #[must_use]
    pub fn databases(&self) -> &[DatabaseCount] {
        &self.databases
    }

    /// Returns the number of node-wide changes, such as FLUSHALL, since the node started.
    #[must_use]
    pub const fn node_wide_changes(&self) -> u32 {
        self.node_wide_changes
    }

    /// Changes what this node may do with `slot`. This happens under the lane lock (rule
    /// `check-under-lane-lock`).
    pub fn set_access(&mut self, slot: Slot, access: Access) {
        if (self.slot(slot).access == Access::Staged) != (access == Access::Staged) {
            self.move_counts(slot, access);
        }
        let table = self.slot_mut(slot);
        let before = std::mem::replace(&mut table.access, access);
        table.is_freed &= access == Access::Replica;
        self.change_account(slot, before);
        if access == Access::Migrating && before != access {
            self.mark(slot, super::effect::SLOT_OPENED, 0);
        }
        if before.is_served() != access.is_served() {
            self.schedule_slot(slot);
        }
    }

    /// Moves the key counts of `slot` into or out of `staged`, before the slot gets `access`.
    fn move_counts(&mut self, slot: Slot, access: Access) {
        if self.slot(slot).is_empty() {
            return;
        }
        let (counts, shown) = (self.counts_in(slot), &mut self.databases);
        let (from, to) = match access {
            Access::Staged => (shown, &mut self.staged),
            Access::Unassigned
            | Access::Mine
            | Access::Migrating
            | Access::Importing
            | Access::Paused
            | Access::Following
            | Access::Replica
            | Access::Elsewhere => (&mut self.staged, shown),
        };
        for (db, count) in counts {
            let db = usize::from(db);
            (from[db], to[db]) = (from[db] - count, to[db] + count);
        }
        self.publish_counts();
    }

    /// Returns the key counts of a slot, over all databases.
    pub(super) fn slot_count(&self, slot: Slot) -> DatabaseCount {
        let (table, expiry_sum) = (self.slot(slot), self.expiry_sum(slot));
        DatabaseCount { keys: table.len() as u64, expiring: table.expiring.into(), expiry_sum }
    }

    /// Returns the counter for the keys of `slot` in `db`.
    #[inline]
    pub(super) fn count_mut(&mut self, slot: Slot, db: u8) -> Option<&mut DatabaseCount> {
        if self.slot(slot).access == Access::Staged {
            return self.staged.get_mut(usize::from(db));
        }
        self.databases.get_mut(usize::from(db))
    }

    /// Returns the entry of `key`, even if it has expired.
    #[inline]
    #[must_use]
    pub fn find(&self, db: u8, key: Key<'_>) -> Option<&StoredEntry> {
        self.slot(key.slot).entries.find(key.hash, |entry| entry.is(db, key.bytes))
    }

    #[inline]
    #[must_use]
    pub fn has_expired(entry: &StoredEntry, now: UnixMs) -> bool {
        entry.expires().is_some_and(|at| at <= now)
    }

    /// Returns the bucket of `key`, unless it is missing or has expired. A primary removes an expired key
    /// (rule `primary-expires-keys`); a replica only reports it as missing.
    #[inline]
    pub(super) fn live(&mut self, db: u8, key: Key<'_>, now: UnixMs) -> Option<usize> {
        let slot = self.slot(key.slot);
        let at = slot.entries.find_bucket_index(key.hash, |entry| entry.is(db, key.bytes))?;
        if slot.entries.get_bucket(at).is_some_and(|entry| Self::has_expired(entry, now)) {
            if slot.access.is_served() && !self.keeps_expired {
                self.expire(db, key);
            }
            return None;
        }
        Some(at)
    }

    /// Applies and logs an effect. Commands, replication and recovery all change keys through effects.
    #[inline]
    pub fn apply(&mut self, effect: &Effect<'_>) {
        let hash = self.hasher.hash(effect.key);
        self.apply_hashed(hash, effect);
        // Discard the duty to remove expired keys that the effect has added. It does not come from a client's
        // command, and the next command must not do that work for a whole restore or replication stream.
        self.expiry_debt = 0;
    }

    /// Like [`Self::apply`], for a caller that knows the key's hash. Unlike `apply`, it keeps `expiry_debt`,
    /// the amount of expired data that the current command must remove.
    #[inline]
    pub fn apply_hashed(&mut self, hash: u64, effect: &Effect<'_>) {
        super::effect::apply(self, hash, effect);
        self.publish_count(effect.db.into());
        self.log.record(effect);
        self.announce(effect);
    }

    /// Removes all keys of a slot, if it has any.
    pub fn empty(&mut self, slot: Slot) {
        if !self.slot(slot).is_empty() {
            self.apply(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) });
        }
    }

    /// Logs a marker that a piece of a copy was taken. The lane must have stayed locked since the piece was
    /// taken (rule `marker-begins-copy`).
    pub fn mark(&mut self, slot: Slot, copy: u64, piece: u64) {
        let change = Change::Key(KeyChange::Marker { copy, piece });
        self.log.record(&Effect { slot, db: 0, key: b"", change });
    }

    /// Takes the entries of `other` in place of its own, to install a completed full sync. All watched keys are
    /// invalidated. Only the contents of each `SlotTable` change, so it keeps its [`Access`] and its address.
    pub(super) fn replace_with(&mut self, other: &mut Self) {
        self.watchers.touch_where(|_, _| true);
        if self.compression.shared.is_on() || self.compression.shared.stats().dictionaries > 0 {
            self.compression.shared.request_conversion();
        }
        self.invalidate_all();
        self.waiting.nudge_all();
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
            // Pick a value that neither table had, so that a running scan notices that the buckets have
            // changed.
            here.moves = here.moves.max(there.moves).wrapping_add(1);
        }
        self.enter_accounts();
        other.enter_accounts();
        std::mem::swap(&mut self.databases, &mut other.databases);
        std::mem::swap(&mut self.deadlines, &mut other.deadlines);
        std::mem::swap(&mut self.protected, &mut other.protected);
        self.publish_protected();
        std::mem::swap(&mut self.labels, &mut other.labels);
        std::mem::swap(&mut self.bookmarks, &mut other.bookmarks);
        // Running snapshots follow the old tables, and get them when `other` is emptied.
        std::mem::swap(&mut self.captures, &mut other.captures);
        other.apply_node_wide(NodeWide::FlushAll);
        std::mem::swap(&mut self.captures, &mut other.captures);
        let slots: Vec<Slot> = self.slots().map(|(slot, _)| slot).collect();
        slots.into_iter().for_each(|slot| self.schedule_slot(slot));
        self.node_wide_changes = self.node_wide_changes.wrapping_add(1);
        staged.iter().for_each(|slot| self.set_access(*slot, Access::Staged));
        self.publish_counts();
    }

    /// Publishes the key counts of `db` to threads that do not hold the lane.
    #[inline]
    pub(super) fn publish_count(&self, db: usize) {
        if let Some(count) = self.databases.get(db) {
            self.counters.set_count(db, *count);
        }
    }

    /// Publishes the mean expiry time of a database.
    pub(super) fn publish_mean_expiry(&self, db: usize) {
        if let Some(count) = self.databases.get(db) {
            self.counters.set_mean_expiry(db, *count);
        }
    }

    pub(super) fn publish_counts(&self) {
        for db in 0..self.databases.len() {
            self.publish_mean_expiry(db);
            self.publish_count(db);
        }
    }

    /// Adds this lane's unreported memory changes to the node's total.
    pub(super) fn report_memory(&mut self) {
        self.memory.report();
    }

    /// Applies this lane's part of a node-wide change. The caller holds every lane.
    pub(super) fn apply_node_wide(&mut self, record: NodeWide) {
        super::effect::apply_node_wide(self, record);
        self.node_wide_changes = self.node_wide_changes.wrapping_add(1);
        self.publish_counts();
    }

    /// Records that the current command has allocated `bytes`. In return, it may have to help the background
    /// thread free deleted values.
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
