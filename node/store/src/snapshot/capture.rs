//! A lane's part of the running snapshots: which entries it still owes to each, and the hooks that writes call.
//!
//! An entry is *owed* to a snapshot if it is unchanged since the instant and the snapshot does not have it yet.
//! Every other entry is *settled*, which one bit per bucket records. Without a snapshot, a hook costs one
//! comparison.
//!
//! # Invariants
//!
//! * An entry is changed or removed only after [`Lane::preserve`] or [`Captures::claim`], and a table is removed
//!   only through [`Lane::hand_over_table`].
//! * A new entry is settled, and the marks follow the entries when a table is resized.

use super::{
    DatabaseMap, Queue, RemovedTable, SNAPSHOTS_MAX, STEP_BUCKETS, STEP_BYTES, TableWalk,
    database_at_snapshot,
};
use crate::effect::places::{self, KeyLocation};
use crate::entries::Entries;
use crate::{Lane, Locked, StoredEntry};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Copying a larger value than this for a snapshot is too slow for a worker thread.
const LARGE_BYTES: usize = 256 * 1024;

/// A set of buckets.
#[derive(Debug, Default)]
pub(super) struct BucketSet(Vec<u64>);

impl BucketSet {
    pub(super) fn has(&self, bucket: usize) -> bool {
        self.0.get(bucket / 64).is_some_and(|word| word & (1 << (bucket % 64)) != 0)
    }

    /// Adds `bucket`, and returns whether it was missing.
    fn add(&mut self, bucket: usize) -> bool {
        let was_missing = !self.has(bucket);
        if self.0.len() <= bucket / 64 {
            self.0.resize(bucket / 64 + 1, 0);
        }
        self.0[bucket / 64] |= 1 << (bucket % 64);
        was_missing
    }

    fn remove(&mut self, bucket: usize) {
        if let Some(word) = self.0.get_mut(bucket / 64) {
            *word &= !(1 << (bucket % 64));
        }
    }
}

/// What one lane owes to one snapshot.
#[derive(Debug)]
pub(super) struct Capture {
    queue: Arc<Queue>,
    /// The settled buckets of each of the lane's slots, or `None` if the slot owes nothing.
    settled: Box<[Option<BucketSet>]>,
    databases: DatabaseMap,
    /// The index of the slot that the walk has reached.
    slot: usize,
    /// The bucket that the walk has reached in that slot.
    bucket: usize,
}

impl Capture {
    /// Creates a capture of the lane's slots for which `slots` yields `true`.
    pub(super) fn new(queue: Arc<Queue>, slots: impl Iterator<Item = bool>, databases: DatabaseMap) -> Self {
        let settled = slots.map(|is_included| is_included.then(BucketSet::default)).collect();
        Self { queue, settled, databases, slot: 0, bucket: 0 }
    }
}

/// The snapshots that need the old value of an entry, one bit each. It must be fulfilled before the next claim,
/// which drops closed snapshots and so shifts the bits.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub(crate) struct Claim(NonZeroU64);

/// The snapshots whose walk has not left this lane yet. Slots are given by their index in the lane.
#[derive(Debug, Default)]
pub(crate) struct Captures(Vec<Capture>);

impl Captures {
    /// Adds a snapshot, or returns `None` if there are too many.
    pub(super) fn add(&mut self, capture: Capture) -> Option<()> {
        self.forget_closed();
        (self.0.len() < SNAPSHOTS_MAX).then(|| self.0.push(capture))
    }

    fn forget_closed(&mut self) {
        self.0.retain(|capture| !capture.queue.is_closed.load(Relaxed));
    }

    /// Settles the entry in `bucket`, and returns the snapshots to which it was owed.
    #[inline]
    pub(crate) fn claim(&mut self, slot: usize, bucket: usize) -> Option<Claim> {
        if self.0.is_empty() { None } else { self.claim_captured(slot, bucket) }
    }

    #[cold]
    fn claim_captured(&mut self, slot: usize, bucket: usize) -> Option<Claim> {
        self.forget_closed();
        let mut owed = 0;
        for (index, capture) in self.0.iter_mut().enumerate() {
            owed |= u64::from(capture.settled[slot].as_mut().is_some_and(|marks| marks.add(bucket))) << index;
        }
        NonZeroU64::new(owed).map(Claim)
    }

    /// Gives the old value `entry` to the snapshots of `claim`.
    #[cold]
    pub(crate) fn fulfil(&self, claim: Claim, entry: StoredEntry) {
        let (bytes, entry) = (entry.allocated(), Arc::new(entry));
        for (_, capture) in self.0.iter().enumerate().filter(|(index, _)| claim.0.get() & (1 << index) != 0) {
            let key = (database_at_snapshot(&capture.databases, &entry), Arc::clone(&entry));
            capture.queue.push(bytes, |preserved| preserved.keys.push_back(key));
        }
    }

    /// Records that the entry in `bucket` is new, and so belongs to no snapshot.
    #[inline]
    pub(crate) fn note_inserted(&mut self, slot: usize, bucket: usize) {
        let _nothing_is_owed = self.claim(slot, bucket);
    }

    /// Runs `rebuild`, which must report the old and new bucket of each entry if it rebuilds the slot's table.
    pub(crate) fn follow_rebuild(&mut self, slot: usize, rebuild: impl FnOnce(&mut dyn FnMut(usize, usize))) {
        let (mut rebuilt, mut has_moved) =
            (Vec::from_iter(self.0.iter().map(|_| BucketSet::default())), false);
        rebuild(&mut |from, to| {
            has_moved = true;
            for (capture, marks) in self.0.iter().zip(&mut rebuilt) {
                if capture.settled[slot].as_ref().is_some_and(|settled| settled.has(from)) {
                    marks.add(to);
                }
            }
        });
        for (capture, marks) in self.0.iter_mut().zip(rebuilt).filter(|_| has_moved) {
            if let Some(settled) = &mut capture.settled[slot] {
                *settled = marks;
            }
            if capture.slot == slot {
                capture.bucket = 0;
            }
        }
    }

    /// Records that an entry has moved to the higher bucket `to`, which a walk has not passed unless it has
    /// also passed `from`.
    pub(crate) fn follow_move(&mut self, slot: usize, from: usize, to: usize) {
        for settled in self.0.iter_mut().filter_map(|capture| capture.settled[slot].as_mut()) {
            match settled.has(from) {
                true => _ = settled.add(to),
                // The mark may be left from an entry that was removed.
                false => settled.remove(to),
            }
        }
    }

    /// Records that the table has lost its first `buckets`, which were empty. Their number is a multiple of
    /// 64.
    pub(crate) fn follow_trim(&mut self, slot: usize, buckets: usize) {
        for capture in &mut self.0 {
            if let Some(BucketSet(words)) = &mut capture.settled[slot] {
                words.drain(..words.len().min(buckets / 64));
            }
            if capture.slot == slot {
                capture.bucket = capture.bucket.saturating_sub(buckets);
            }
        }
    }

    /// Records that the entries of two databases have exchanged their numbers.
    pub(crate) fn note_swapped(&mut self, first: u8, second: u8) {
        for capture in &mut self.0 {
            Arc::make_mut(&mut capture.databases).swap(first.into(), second.into());
        }
    }
}

impl Lane {
    /// Returns whether a snapshot may need old values from this lane.
    #[inline]
    #[must_use]
    pub const fn is_captured(&self) -> bool {
        !self.captures.0.is_empty()
    }

    /// Returns the index of `slot` among this lane's slots.
    #[inline]
    pub(crate) const fn index_of(&self, slot: Slot) -> usize {
        slot.index() >> self.shift
    }

    /// Returns whether the entry in `bucket` is owed to a snapshot.
    #[inline]
    pub(crate) fn owes(&self, slot: Slot, bucket: usize) -> bool {
        self.captures.0.iter().any(|capture| {
            capture.settled[self.index_of(slot)].as_ref().is_some_and(|settled| !settled.has(bucket))
        })
    }

    /// Returns whether a change of `key` would first copy a value that is too large for a worker thread.
    #[must_use]
    pub fn owes_large(&self, db: u8, key: Key<'_>) -> bool {
        let table = self.slot(key.slot);
        let is_large =
            |bucket| table.table().get_bucket(bucket).is_some_and(|it| it.allocated() > LARGE_BYTES);
        self.is_captured()
            && table.bytes() > LARGE_BYTES
            && places::find(self, location(db, key))
                .is_some_and(|bucket| is_large(bucket) && self.owes(key.slot, bucket))
    }

    /// Copies the value of `key` for the snapshots that need it, so that a later change need not.
    pub fn preserve_before_write(&mut self, db: u8, key: Key<'_>) {
        self.preserve_key(location(db, key));
    }

    /// Like [`Self::preserve`], for a caller that has not looked the key up.
    #[inline]
    pub(crate) fn preserve_key(&mut self, location: KeyLocation<'_>) {
        if self.is_captured()
            && let Some(bucket) = places::find(self, location)
        {
            self.preserve(location.slot, bucket);
        }
    }

    /// Copies the entry in `bucket` for the snapshots that need it, before it is changed in place.
    #[inline]
    pub(crate) fn preserve(&mut self, slot: Slot, bucket: usize) {
        if let Some(claim) = self.captures.claim(self.index_of(slot), bucket) {
            self.fulfil_with_copy(claim, slot, bucket);
        }
    }

    #[cold]
    fn fulfil_with_copy(&self, claim: Claim, slot: Slot, bucket: usize) {
        if let Some(entry) = self.slot(slot).table().get_bucket(bucket) {
            self.captures.fulfil(claim, entry.duplicate());
        }
    }

    /// Gives `entries`, the removed table of the slot with this `index`, to the snapshots that need it. `bytes`
    /// is its memory. Returns the table if none does.
    pub(crate) fn hand_over_table(
        &mut self,
        index: usize,
        entries: Entries,
        bytes: usize,
    ) -> Option<Entries> {
        self.captures.forget_closed();
        if self.captures.0.iter().all(|capture| capture.settled[index].is_none()) {
            return Some(entries);
        }
        let table = Arc::new(RemovedTable { entries, bytes, reclaimer: Arc::clone(&self.reclaimer) });
        for capture in &mut self.captures.0 {
            if let Some(settled) = capture.settled[index].take() {
                let (table, databases) = (Arc::clone(&table), Arc::clone(&capture.databases));
                let walk = TableWalk { table, settled, databases, bucket: 0 };
                capture.queue.push(bytes, |preserved| preserved.tables.push_back(walk));
            }
        }
        None
    }

    /// Adds copies of the next entries that are owed to the snapshot of `queue` to `copies`, each with its
    /// database at the instant. Returns `false` once the lane owes nothing more.
    pub(super) fn copy_unchanged(&mut self, queue: &Arc<Queue>, copies: &mut Vec<(u8, StoredEntry)>) -> bool {
        let captures = &mut self.captures.0;
        let Some(own) = captures.iter().position(|capture| Arc::ptr_eq(&capture.queue, queue)) else {
            return false;
        };
        let (capture, mut bytes) = (&mut captures[own], 0);
        for _ in 0..STEP_BUCKETS {
            let Some(table) = self.slots.get(capture.slot).map(|slot| slot.table()) else {
                captures.remove(own);
                return false;
            };
            let (bucket, settled) = (capture.bucket, &mut capture.settled[capture.slot]);
            let Some(marks) = settled.as_mut().filter(|_| bucket < table.num_buckets()) else {
                (*settled, capture.slot, capture.bucket) = (None, capture.slot + 1, 0);
                continue;
            };
            if let Some(entry) = table.get_bucket(bucket).filter(|_| marks.add(bucket)) {
                bytes += entry.expanded_bytes();
                copies.push((database_at_snapshot(&capture.databases, entry), entry.duplicate()));
            }
            capture.bucket += 1;
            if bytes >= STEP_BYTES {
                break;
            }
        }
        true
    }
}

impl Locked<'_> {
    /// Returns whether a snapshot may need old values from one of the held lanes.
    #[inline]
    #[must_use]
    pub fn is_captured(&self) -> bool {
        match self {
            Self::One(lane) => lane.is_captured(),
            Self::Many(all) => all.iter().flatten().any(|lane| lane.is_captured()),
            Self::Visiting(_) => false,
        }
    }
}

const fn location(db: u8, key: Key<'_>) -> KeyLocation<'_> {
    KeyLocation { slot: key.slot, hash: key.hash, db, key: key.bytes }
}
