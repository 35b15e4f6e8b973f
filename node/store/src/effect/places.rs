//! Finds, inserts, moves and removes entries in a lane, and updates every counter that depends on them.
//!
//! A replaced entry keeps its bucket, so that an iteration in progress does not miss the key. Every change
//! first gives the old value to the running snapshots (`snapshot/capture.rs`).

use crate::compression::VALUE_BYTES_MIN;
use crate::field_expiry;
use crate::lane::Lane;
use crate::object::{Collection, Kind, Object, list::ChangeCounters};
use crate::raw::{Entry, StoredEntry};
use crate::reclaim::Garbage;
use crate::snapshot::Claim;
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;

/// The location of a key: its slot, hash and database.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyLocation<'a> {
    pub(crate) slot: Slot,
    /// The key's hash in the slot's table.
    pub(crate) hash: u64,
    pub(crate) db: u8,
    pub(crate) key: &'a [u8],
}

/// An entry's size, expiry times and protection, as they are counted in its slot's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) bytes: usize,
    pub(crate) expires: Option<UnixMs>,
    /// The earliest deadline of a hash's fields or a set's members.
    pub(crate) field_deadline: Option<UnixMs>,
    pub(crate) is_protected: bool,
}

impl Footprint {
    pub(crate) const NONE: Self = Self { bytes: 0, expires: None, field_deadline: None, is_protected: false };

    /// Returns the current size and expiry times of `entry`.
    #[inline]
    pub(crate) fn of(entry: &StoredEntry) -> Self {
        let (bytes, field_deadline) = (entry.allocated(), field_expiry::earliest(entry));
        Self { bytes, expires: entry.expires(), field_deadline, is_protected: entry.is_protected() }
    }

    #[inline]
    const fn has_deadline(self) -> bool {
        self.expires.is_some() || self.field_deadline.is_some()
    }
}

/// Updates the slot, database and lane counters for an entry that changed from `old` to `new`.
#[inline]
pub(crate) fn recount(lane: &mut Lane, location: KeyLocation<'_>, old: Footprint, new: Footprint) {
    let slot = lane.slot_mut(location.slot);
    slot.bytes = slot.bytes + new.bytes - old.bytes;
    if old.has_deadline() || new.has_deadline() {
        lane.recount_deadlines(location, old, new);
    }
    if old.is_protected || new.is_protected {
        lane.recount_protected(location.slot, old, new);
    }
    if old.bytes != new.bytes {
        lane.account(location.slot, new.bytes as i64 - old.bytes as i64);
    }
}

impl Lane {
    /// Takes an entry that was removed from its table directly out of the counts of expiring and protected keys, and out
    /// of the index of labels.
    pub(crate) fn uncount_removed(&mut self, slot: Slot, entry: &StoredEntry) {
        self.unindex_labels(slot, entry);
        if entry.expires().is_some() {
            self.recount_expiry(slot, entry.db(), entry.expires(), None);
        }
        if entry.is_protected() {
            self.recount_protected(slot, Footprint::of(entry), Footprint::NONE);
        }
    }
}

/// Returns the bucket of a key's entry.
#[inline]
pub(crate) fn find(lane: &Lane, location: KeyLocation<'_>) -> Option<usize> {
    lane.slot(location.slot)
        .entries
        .find_bucket_index(location.hash, |entry| entry.is(location.db, location.key))
}

/// Returns the entry in bucket `at`, expanded, for a change in place.
#[inline]
pub(crate) fn entry_mut(lane: &mut Lane, slot: Slot, at: usize) -> Option<&mut Entry> {
    lane.preserve(slot, at);
    lane.expand_bucket(slot, at)
}

/// Like [`entry_mut`], for an effect that has not looked its key up. Records an access.
#[inline]
fn edited_entry<'l>(lane: &'l mut Lane, location: KeyLocation<'_>) -> Option<&'l mut Entry> {
    lane.note_edited(location);
    let at = find(lane, location)?;
    lane.preserve(location.slot, at);
    lane.stamper.touch(lane.slots[location.slot.index() >> lane.shift].entries.get_bucket_mut(at)?);
    lane.expand_bucket(location.slot, at)
}

#[inline]
pub(super) fn set(lane: &mut Lane, location: KeyLocation<'_>, value: &[u8], expires: Option<UnixMs>) {
    let found = find(lane, location);
    set_at(lane, location, found, true, value, expires);
    lane.stamp_change(location);
}

/// Like `set`, for a caller that has already looked the key up. `found` is its bucket, if it exists, and
/// `touches` is whether its LRU and LFU data must still be updated.
#[inline(always)]
pub(crate) fn set_at(
    lane: &mut Lane,
    location: KeyLocation<'_>,
    found: Option<usize>,
    touches: bool,
    value: &[u8],
    expires: Option<UnixMs>,
) {
    let is_owed = lane.is_captured() && found.is_some_and(|at| lane.owes(location.slot, at));
    let may_compress = value.len() >= VALUE_BYTES_MIN && lane.compression.shared.is_on();
    if let Some(entry) = found.and_then(|at| lane.use_entry(location.slot, at, touches)) {
        let old = Footprint::of(entry);
        if old.bytes >= Garbage::BACKGROUND_BYTES_MIN
            || matches!(entry.kind(), Kind::Stream | Kind::Registered)
            || is_owed
            || may_compress
        {
            let mut new = Entry::new(location.db, location.key, value, expires);
            new.set_access(entry.access());
            return put(lane, location, new);
        }
        entry.replace(location.key, value, expires);
        let new = Footprint::of(entry);
        recount(lane, location, old, new);
    } else {
        let entry = Entry::new(location.db, location.key, value, expires);
        let entry = if may_compress { lane.compression.for_storage(entry) } else { entry.into() };
        insert(lane, location, entry);
    }
}

/// Inserts an entry for a key that does not exist, and returns its bucket.
pub(crate) fn insert(lane: &mut Lane, location: KeyLocation<'_>, mut entry: StoredEntry) -> usize {
    lane.stamper.create(&mut entry);
    lane.index_labels(location.slot, &entry);
    let share = Footprint::of(&entry);
    if let Some(step) = lane.slot(location.slot).entries.resize_before_insert(location.hash) {
        lane.resize_table(location.slot, step);
    }
    let at = lane.slot_mut(location.slot).entries.insert_unique(location.hash, entry);
    lane.captures.note_inserted(lane.index_of(location.slot), at);
    if let Some(database) = lane.count_mut(location.slot, location.db) {
        database.keys += 1;
    }
    recount(lane, location, Footprint::NONE, share);
    lane.notify_new(location.slot, location.db, location.key);
    at
}

/// Stores `entry` under the key, in the bucket of the previous entry if there is one.
pub(crate) fn put(lane: &mut Lane, location: KeyLocation<'_>, entry: Entry) {
    let entry = lane.compression.for_storage(entry);
    put_stored(lane, location, entry);
}

/// Like [`put`], but does not compress `entry`.
fn put_stored(lane: &mut Lane, location: KeyLocation<'_>, mut entry: StoredEntry) {
    if let Some(Object::List(list)) = entry.plain_mut().and_then(Entry::object_mut) {
        list.changes = ChangeCounters::default();
    }
    if field_expiry::earliest(&entry).is_some() && !lane.is_renaming {
        lane.owe_deadlines(field_expiry::fields(&entry.expanded()).map_or(0, |fields| fields.len()));
    }
    let found = find(lane, location).inspect(|at| lane.inherit_stamp(location.slot, *at, &mut entry));
    let claim = found.and_then(|at| lane.captures.claim(lane.index_of(location.slot), at));
    if found.is_some() {
        lane.index_labels(location.slot, &entry);
    }
    let Some(there) = found.and_then(|at| lane.slot_mut(location.slot).entries.get_bucket_mut(at)) else {
        insert(lane, location, entry);
        return;
    };
    if there.is_protected() {
        entry.set_protected(true);
    }
    let new = Footprint::of(&entry);
    let gone = std::mem::replace(there, entry);
    let old = Footprint::of(&gone);
    lane.unindex_labels(location.slot, &gone);
    nudge_readers(lane, location, &gone);
    lane.invalidate_linked(&gone);
    recount(lane, location, old, new);
    if old.bytes >= Garbage::BACKGROUND_BYTES_MIN {
        // `recount` has reported only the difference in size as allocated. Report the rest too, because the
        // whole new value was allocated while the old one still exists.
        lane.note_allocated(new.bytes.min(old.bytes));
    }
    discard(lane, gone, claim);
}

/// Gives a removed entry to the snapshots that have a `claim` on it, or else frees it.
#[inline]
fn discard(lane: &Lane, entry: StoredEntry, claim: Option<Claim>) {
    if let Some(claim) = claim {
        lane.captures.fulfil(claim, entry);
    } else if entry.allocated() >= Garbage::BACKGROUND_BYTES_MIN {
        lane.reclaimer.free(Garbage::Entry(entry));
    }
}

/// If `entry` is a stream or of a registered type, wakes the clients blocked reading the key. This is done here
/// because a value can also appear or disappear without a client's command, for example through replication.
#[inline]
fn nudge_readers(lane: &Lane, location: KeyLocation<'_>, entry: &StoredEntry) {
    if matches!(entry.kind(), Kind::Stream | Kind::Registered) {
        lane.waiting.nudge(location.db, location.key);
    }
}

/// Moves the value to another key of the same slot. Does nothing if `from` does not exist.
pub(super) fn rename(lane: &mut Lane, from: KeyLocation<'_>, to: KeyLocation<'_>) {
    let same = (from.db, from.key) == (to.db, to.key);
    if !same && let Some(entry) = take(lane, from) {
        nudge_readers(lane, to, &entry);
        lane.is_renaming = true;
        put_stored(lane, to, entry.with_key(to.db, to.key));
        lane.is_renaming = false;
        lane.stamp_change(to);
        note_rename(lane, to.slot);
    }
}

/// Counts a rename in `slot`, which makes any running slot stream restart that slot. The stream may have
/// visited only one of the two keys, and so miss the value.
pub(crate) fn note_rename(lane: &mut Lane, slot: Slot) {
    let slot = lane.slot_mut(slot);
    slot.renames = slot.renames.wrapping_add(1);
}

pub(super) fn write(lane: &mut Lane, location: KeyLocation<'_>, offset: usize, bytes: &[u8]) {
    // The string may replace a value with labels.
    let is_registered = |at: &usize| {
        let entry = lane.slot(location.slot).entries.get_bucket(*at);
        entry.is_some_and(|entry| entry.kind() == Kind::Registered)
    };
    match lane.has_labels().then(|| find(lane, location)).flatten().filter(is_registered) {
        Some(at) => lane.relabel(location.slot, at, |lane| write_text(lane, location, offset, bytes)),
        None => write_text(lane, location, offset, bytes),
    }
}

fn write_text(lane: &mut Lane, location: KeyLocation<'_>, offset: usize, bytes: &[u8]) {
    if let Some(entry) = edited_entry(lane, location) {
        let old = Footprint::of(entry);
        entry.write(offset, bytes);
        let new = Footprint::of(entry);
        recount(lane, location, old, new);
    } else {
        let mut entry = Entry::new(location.db, location.key, b"", None);
        entry.write(offset, bytes);
        insert(lane, location, entry.into());
    }
}

pub(super) fn expire(lane: &mut Lane, location: KeyLocation<'_>, at: Option<UnixMs>) {
    lane.preserve_key(location);
    let found = lane.use_key(location);
    if let Some(entry) = found {
        let old = Footprint::of(entry);
        entry.set_expires(at);
        let new = Footprint::of(entry);
        recount(lane, location, old, new);
    }
}

pub(super) fn protect(lane: &mut Lane, location: KeyLocation<'_>, is_protected: bool) {
    lane.preserve_key(location);
    if let Some(entry) = lane.use_key(location) {
        let old = Footprint::of(entry);
        entry.set_protected(is_protected);
        recount(lane, location, old, Footprint { is_protected, ..old });
    }
}

/// Applies a change to a collection. Like every effect, it cannot fail: adding to a value of another type
/// replaces that value, and removing from a missing one does nothing.
pub(super) fn change<T: Collection>(lane: &mut Lane, location: KeyLocation<'_>, change: T::Change<'_>) {
    let accepts = |at: &usize| {
        let entry = lane.slot(location.slot).entries.get_bucket(*at);
        entry.is_some_and(|entry| T::accepts(&entry.expanded(), change))
    };
    match T::changes_labels(change).then(|| find(lane, location)).flatten().filter(accepts) {
        Some(at) => lane.relabel(location.slot, at, |lane| change_value::<T>(lane, location, change)),
        None => change_value::<T>(lane, location, change),
    }
}

/// Like [`change`], but does not index the labels that change in place.
#[inline]
fn change_value<T: Collection>(lane: &mut Lane, location: KeyLocation<'_>, change: T::Change<'_>) {
    let hasher = lane.hasher.clone();
    match edited_entry(lane, location) {
        Some(entry) if T::accepts(entry, change) => {
            let old = Footprint::of(entry);
            // The encoding, and so the size, may change even if the elements do not.
            T::change(entry, &hasher, change);
            let new = Footprint::of(entry);
            recount(lane, location, old, new);
        }
        Some(_) | None if T::creates(change) => {
            let mut entry = T::blank(location.db, location.key, change);
            T::change(&mut entry, &hasher, change);
            put_stored(lane, location, entry.into());
        }
        Some(_) | None => {}
    }
}

pub(crate) fn delete(lane: &mut Lane, location: KeyLocation<'_>) {
    let Some(found) = find(lane, location) else { return };
    let claim = lane.captures.claim(lane.index_of(location.slot), found);
    if let Some(entry) = remove(lane, location, found) {
        discard(lane, entry, claim);
    }
}

/// Removes and returns a key's entry, and updates the counters.
pub(crate) fn take(lane: &mut Lane, location: KeyLocation<'_>) -> Option<StoredEntry> {
    let found = find(lane, location)?;
    lane.preserve(location.slot, found);
    remove(lane, location, found)
}

fn remove(lane: &mut Lane, location: KeyLocation<'_>, bucket: usize) -> Option<StoredEntry> {
    let entry = lane.slot_mut(location.slot).entries.remove(location.hash, bucket)?;
    if let Some(step) = lane.slot(location.slot).entries.resize_after_removal() {
        lane.resize_table(location.slot, step);
    }
    lane.unindex_labels(location.slot, &entry);
    nudge_readers(lane, location, &entry);
    lane.invalidate_linked(&entry);
    if entry.kind() == Kind::Registered {
        lane.waiting.all(location.db, location.key).for_each(|waiter| waiter.note_removal());
    }
    if let Some(database) = lane.count_mut(location.slot, location.db) {
        database.keys -= 1;
    }
    recount(lane, location, Footprint::of(&entry), Footprint::NONE);
    Some(entry)
}
