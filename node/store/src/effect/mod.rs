//! Effects: deterministic changes to exactly one slot. An effect states the result, never the command that
//! caused it.
//!
//! [`apply`] applies an effect to the data, for a primary's commands, a replica's stream, recovery and
//! import. It uses no clock and no randomness, so the same effects produce the same data everywhere.

use super::lane::{Access, DatabaseCount, Lane};
use super::object::{
    EncodedCollection, Hash, List, Preallocation, Set, Stream, Zset, hash, list, set, stream, zset,
};
use super::raw::Entry;
use super::reclaim::Garbage;
use super::registered::Registered;
use capstan_base::level::Level;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use capstan_base::time::UnixMs;
use capstan_node_datatype::erased::AnyChange;

pub(super) mod places;
mod resize;
mod slot_databases;

use crate::databases::Databases;
use places::KeyLocation;

/// The value of `copy` in a marker which records that its slot was marked as MIGRATING. From then on, the log
/// removes keys that MIGRATE has moved, and a standby must not apply that as their deletion.
pub const SLOT_OPENED: u64 = 1;

/// A change to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effect<'a> {
    /// The key's slot.
    pub slot: Slot,
    pub db: u8,
    pub key: &'a [u8],
    pub change: Change<'a>,
}

impl Effect<'_> {
    /// Returns the highest number among the databases that the effect changes.
    #[must_use]
    pub fn highest_database(&self) -> u8 {
        if let Change::Key(KeyChange::SwapDatabases { other }) = self.change {
            self.db.max(other)
        } else {
            self.db
        }
    }
}

/// What an effect does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// A change that applies to a value of any type.
    Key(KeyChange<'a>),
    /// A change to a string.
    Text(TextChange<'a>),
    Hash(hash::Change<'a>),
    List(list::Change<'a>),
    Set(set::Change<'a>),
    /// A change to a sorted set.
    Zset(zset::Change<'a>),
    Stream(stream::Change<'a>),
    Registered(AnyChange<'a>),
}

/// A change that applies to a key with a value of any type, or to a whole slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange<'a> {
    /// Replaces the key's value with a collection, and sets its expiry.
    Put {
        value: EncodedCollection<'a>,
        /// When the key expires, if ever.
        expires: Option<UnixMs>,
    },
    /// Replaces the key's value with a blank, preallocated one. A slot stream sends this ahead of a large
    /// value, and later effects fill it in. Used only where no client can see the key.
    Preallocate(Preallocation),
    /// Moves the value, if there is one, to another key in the same slot, and overwrites that key.
    Rename {
        /// The destination key.
        to: &'a [u8],
    },
    /// Sets or removes the key's expiry, if the key exists.
    Expire {
        /// The new expiry, or `None` for never.
        at: Option<UnixMs>,
    },
    /// Protects the key from eviction, or ends that, if the key exists. The mark lasts through changes of the value.
    Protect { is_protected: bool },
    /// Deletes the key.
    Delete,
    /// Deletes all keys in the slot. The effect has no key.
    Clear,
    /// Deletes the slot's keys in the effect's database, in a backup or a standby. The effect has no key.
    ClearDatabase,
    /// Swaps the effect's database with `other` in the slot, in a backup or a standby. The effect has no key.
    SwapDatabases { other: u8 },
    /// Sets the slot's `SlotVersion`, which decides whether a release frees its keys (rule
    /// `free-on-release`). The effect names no key and changes no keys.
    Version(SlotVersion),
    /// Records how far a standby has followed its source. The effect names no key and changes no keys.
    Bookmark(crate::bookmarks::BookmarkChange<'a>),
    /// Records that a piece of a slot stream was taken at this point in the log (rule `marker-begins-copy`).
    /// It changes no data.
    ///
    /// For a slot whose copy begins with that piece, the piece includes the effects before the marker and
    /// none after it. The effect's key is empty, except in the markers that `backup/stamps.rs` logs: those
    /// belong to no slot stream, and carry a timestamp as their key.
    Marker {
        /// The id of the slot stream that took the piece.
        copy: u64,
        /// The number of the piece.
        piece: u64,
    },
}

/// A change to a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextChange<'a> {
    /// Replaces the key's value with a string, and sets its expiry.
    Set {
        value: &'a [u8],
        /// When the key expires, if ever.
        expires: Option<UnixMs>,
    },
    /// Writes `bytes` into the string at `offset`, and fills any gap with zeros. A missing key counts as an
    /// empty string. The expiry is unchanged.
    Write { offset: u32, bytes: &'a [u8] },
}

impl<'a> Change<'a> {
    /// Deletes the key.
    pub const DELETE: Self = Self::Key(KeyChange::Delete);

    /// Returns the change that sets the key to the string `value`.
    #[inline]
    #[must_use]
    pub const fn set(value: &'a [u8], expires: Option<UnixMs>) -> Self {
        Self::Text(TextChange::Set { value, expires })
    }

    /// Returns the change that writes `bytes` into the string at `offset`.
    #[must_use]
    pub const fn write(offset: u32, bytes: &'a [u8]) -> Self {
        Self::Text(TextChange::Write { offset, bytes })
    }

    /// Returns the change that sets the key's expiry, or removes it if `at` is `None`.
    #[must_use]
    pub const fn expire(at: Option<UnixMs>) -> Self {
        Self::Key(KeyChange::Expire { at })
    }

    /// Returns the change that protects the key from eviction, or ends that.
    #[must_use]
    pub const fn protect(is_protected: bool) -> Self {
        Self::Key(KeyChange::Protect { is_protected })
    }

    /// Returns the feature level required for the kind of value that this change creates or modifies.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Hash(hash::Change::SetExpiring { .. } | hash::Change::Expire { .. }) => {
                Level::HASH_FIELD_EXPIRY
            }
            Self::Key(KeyChange::ClearDatabase | KeyChange::SwapDatabases { .. }) => Level::PLAIN_GROUPS,
            Self::Key(KeyChange::Bookmark(_)) => Level::STANDBY,
            Self::Key(KeyChange::Protect { .. }) => Level::PROTECTED_KEYS,
            Self::Set(set::Change::Expire { .. }) => Level::SET_MEMBER_EXPIRY,
            Self::Stream(_) => Level::STREAMS,
            Self::Registered(change) => change.level(),
            Self::Key(KeyChange::Preallocate(room)) => room.value_type.level(),
            Self::Key(_) | Self::Text(_) | Self::Hash(_) | Self::List(_) | Self::Set(_) | Self::Zset(_) => {
                Level::FIRST
            }
        }
    }

    /// Returns whether this change may unblock a waiting client (BLPOP and similar commands).
    #[inline]
    #[must_use]
    pub fn may_unblock(&self) -> bool {
        match self {
            Self::Stream(change) => change.wakes_readers(),
            Self::Registered(change) => change.wakes_readers(),
            Self::List(list::Change::Push { .. } | list::Change::Insert { .. })
            | Self::Zset(zset::Change::Set { .. })
            | Self::Key(KeyChange::Put { .. } | KeyChange::Rename { .. }) => true,
            Self::Key(
                KeyChange::Preallocate(_)
                | KeyChange::Expire { .. }
                | KeyChange::Protect { .. }
                | KeyChange::Delete
                | KeyChange::Clear
                | KeyChange::ClearDatabase
                | KeyChange::SwapDatabases { .. }
                | KeyChange::Version(_)
                | KeyChange::Bookmark(_)
                | KeyChange::Marker { .. },
            )
            | Self::Text(_)
            | Self::Hash(_)
            | Self::List(list::Change::Pop { .. } | list::Change::Set { .. } | list::Change::Remove { .. })
            | Self::Set(_)
            | Self::Zset(zset::Change::Remove { .. }) => false,
        }
    }
}

/// Indices of list elements, four bytes each, little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Indices<'a>(&'a [u8]);

impl<'a> Indices<'a> {
    /// Wraps encoded indices. Returns `None` if the last one is truncated.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len().is_multiple_of(size_of::<u32>()) { Some(Self(bytes)) } else { None }
    }

    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.0
    }

    pub fn iter(self) -> impl Iterator<Item = usize> + 'a {
        self.0.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes) as usize)
    }
}

/// A change to the whole node. It gets a batch of its own, and is applied with all lanes locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeWide {
    /// Empties every database.
    FlushAll,
    /// Empties one database.
    FlushDb(u8),
    /// Swaps two databases.
    SwapDb(u8, u8),
}

impl NodeWide {
    /// Returns the effect that this change has on `slot` of a node with these `databases`, if it has any.
    #[must_use]
    pub fn on_slot(self, slot: Slot, databases: Databases) -> Option<Effect<'static>> {
        let (db, change) = match self {
            Self::FlushDb(db) if databases.home(db).is_some_and(|home| home != slot) => return None,
            Self::FlushDb(db) if !databases.has_only_first(slot) => (db, KeyChange::ClearDatabase),
            Self::FlushAll | Self::FlushDb(_) => (0, KeyChange::Clear),
            Self::SwapDb(db, other) => (db, KeyChange::SwapDatabases { other }),
        };
        Some(Effect { slot, db, key: b"", change: Change::Key(change) })
    }
}

/// Applies an effect; `hash` is the key's hash in its slot's table.
#[inline]
pub fn apply(lane: &mut Lane, hash: u64, effect: &Effect<'_>) {
    let location = KeyLocation { slot: effect.slot, hash, db: effect.db, key: effect.key };
    match effect.change {
        Change::Text(TextChange::Set { value, expires }) => places::set(lane, location, value, expires),
        Change::Text(TextChange::Write { offset, bytes }) => {
            places::write(lane, location, offset as usize, bytes)
        }
        Change::Key(KeyChange::Put { value, expires }) => {
            let entry = value.entry(effect.db, effect.key, expires, &lane.hasher);
            places::put(lane, location, entry);
        }
        Change::Key(KeyChange::Preallocate(room)) => {
            let entry = room.entry(effect.db, effect.key, &lane.hasher);
            places::put(lane, location, entry);
        }
        Change::Key(KeyChange::Rename { to }) => {
            let hash = lane.hasher.hash(to);
            places::rename(lane, location, KeyLocation { hash, key: to, ..location });
        }
        Change::Key(KeyChange::Expire { at }) => places::expire(lane, location, at),
        Change::Key(KeyChange::Protect { is_protected }) => places::protect(lane, location, is_protected),
        Change::Key(KeyChange::Delete) => places::delete(lane, location),
        Change::Key(KeyChange::Clear) => clear_slot(lane, effect.slot),
        Change::Key(KeyChange::ClearDatabase) => slot_databases::clear(lane, effect.slot, effect.db),
        Change::Key(KeyChange::SwapDatabases { other }) => {
            slot_databases::swap(lane, effect.slot, effect.db, other)
        }
        Change::Key(KeyChange::Version(version)) => {
            lane.slot_mut(effect.slot).version = version;
            lane.uncover(effect.slot);
        }
        Change::Key(KeyChange::Bookmark(change)) => lane.change_bookmarks(effect.slot, change),
        Change::Key(KeyChange::Marker { .. }) => {}
        Change::Hash(change) => places::change::<Hash>(lane, location, change),
        Change::List(change) => places::change::<List>(lane, location, change),
        Change::Set(change) => places::change::<Set>(lane, location, change),
        Change::Zset(change) => places::change::<Zset>(lane, location, change),
        Change::Registered(change) => {
            places::change::<Registered>(lane, location, change);
            if lane.waiting.has_waiters(effect.db, effect.key) && change.wakes_readers() {
                lane.waiting.nudge(effect.db, effect.key);
            }
        }
        Change::Stream(change) => {
            places::change::<Stream>(lane, location, change);
            // Wake the clients blocked in XREAD. On a primary the writing command serves them, but a replica
            // runs no such command.
            if change.wakes_readers() {
                lane.waiting.nudge(effect.db, effect.key);
            }
        }
    }
}

/// Applies and logs a [`KeyChange::Preallocate`] effect whose `entry` was allocated beforehand, outside the
/// lane lock.
pub fn apply_preallocated(lane: &mut Lane, effect: &Effect<'_>, entry: Entry) {
    let hash = lane.hasher.hash(effect.key);
    places::put(lane, KeyLocation { slot: effect.slot, hash, db: effect.db, key: effect.key }, entry);
    lane.publish_count(effect.db.into());
    lane.log.record(effect);
    lane.watchers.note_for_indexes(effect.db, effect.key);
}

/// Applies a node-wide change to one lane. The caller holds all lanes.
pub(super) fn apply_node_wide(lane: &mut Lane, record: NodeWide) {
    lane.invalidate_all();
    lane.waiting.nudge_all();
    match record {
        NodeWide::FlushAll => {
            flush_all(lane);
            lane.bookmarks = None;
        }
        NodeWide::FlushDb(db) => flush_db(lane, db),
        NodeWide::SwapDb(a, b) => swap_db(lane, a, b),
    }
}

fn key_exists(lane: &Lane, db: u8, key: &[u8]) -> bool {
    let hash = lane.hasher.hash(key);
    lane.slot(lane.layout.slot_of(db, key)).entries.find(hash, |entry| entry.is(db, key)).is_some()
}

/// Swaps the lane's tables for empty ones; the old ones are freed in the background.
fn flush_all(lane: &mut Lane) {
    // As in Redis, a watched key counts as changed only if it existed before the flush.
    lane.watchers.touch_where(|db, key| key_exists(lane, db, key));
    lane.leave_accounts();
    lane.clear_labels_except(&[]);
    drop_tables(lane, 0..lane.slots.len());
    lane.clear_deadlines();
    lane.databases.fill(DatabaseCount::default());
    lane.staged.fill(DatabaseCount::default());
}

/// Frees the tables at `indices` in the background. The caller corrects the lane's accounts, counts, deadlines and labels.
fn drop_tables(lane: &mut Lane, indices: impl Iterator<Item = usize>) {
    let mut gone = Vec::new();
    let mut bytes = 0;
    for index in indices {
        lane.clear_protected(index);
        let slot = &mut lane.slots[index];
        slot.expiring = 0;
        let size = std::mem::take(&mut slot.bytes) + slot.entries.allocation_size();
        let entries = std::mem::take(&mut slot.entries);
        if entries.num_buckets() > 0
            && let Some(entries) = lane.hand_over_table(index, entries, size)
        {
            bytes += size;
            gone.push(entries);
        }
    }
    if !gone.is_empty() {
        lane.reclaimer.free(Garbage::Tables { tables: gone, bytes });
    }
}

/// Empties one slot, and frees its entries in the background. In a sharded cluster, or with a single database, this
/// takes the same time for any number of keys.
pub(super) fn clear_slot(lane: &mut Lane, slot: Slot) {
    lane.watchers.touch_where(|db, key| lane.layout.slot_of(db, key) == slot && key_exists(lane, db, key));
    lane.invalidate_cleared(slot);
    if !lane.watchers.is_idle() && !lane.slot(slot).is_empty() {
        lane.watchers.unreported.add_cleared(slot);
    }
    lane.waiting.nudge_all();
    lane.clear_slot_labels(slot);
    let counts = lane.counts_in(slot);
    let table = lane.slot_mut(slot);
    table.is_freed = table.access == Access::Replica;
    let entries = std::mem::take(&mut table.entries);
    let gone = std::mem::take(&mut table.bytes) + entries.allocation_size();
    table.expiring = 0;
    table.moves = table.moves.wrapping_add(1);
    lane.clear_slot_deadlines(slot);
    lane.clear_protected(lane.index_of(slot));
    let has_counts = matches!(lane.layout, Databases::Pinned | Databases::ByName(1));
    let mut count_out = |db, removed| {
        if let Some(count) = lane.count_mut(slot, db) {
            *count = *count - removed;
        }
    };
    match has_counts {
        true => counts.for_each(|(db, count)| count_out(db, count)),
        false => entries.iter().for_each(|entry| count_out(entry.db(), DatabaseCount::of(entry))),
    }
    lane.publish_counts();
    lane.account(slot, -(gone as i64));
    if entries.num_buckets() > 0
        && let Some(entries) = lane.hand_over_table(lane.index_of(slot), entries, gone)
    {
        lane.reclaimer.free(Garbage::Tables { tables: vec![entries], bytes: gone });
    }
}

/// Removes one database's entries from the lane. If the lane has no keys in other databases, it takes the
/// faster path of `flush_all`.
fn flush_db(lane: &mut Lane, db: u8) {
    let has_keys = |db: usize| {
        [&lane.databases, &lane.staged]
            .iter()
            .any(|counts| counts.get(db).is_some_and(|count| count.keys > 0))
    };
    if !(0..lane.databases.len()).any(|other| other != usize::from(db) && has_keys(other)) {
        return flush_all(lane);
    }
    if !has_keys(db.into()) {
        return;
    }
    lane.watchers.touch_where(|there, key| there == db && key_exists(lane, db, key));
    lane.leave_accounts();
    let (mut gone, hasher) = (Vec::new(), lane.hasher.clone());
    let is_unmixed =
        |slot: &Slot| db == 0 && lane.layout == Databases::Pinned && lane.pinned_count(*slot).is_none();
    let (unmixed, mixed): (Vec<Slot>, Vec<Slot>) = lane.slots().map(|(slot, _)| slot).partition(is_unmixed);
    if !unmixed.is_empty() {
        lane.clear_labels_except(&mixed);
    }
    let shift = lane.shift;
    drop_tables(lane, unmixed.iter().map(|slot| slot.index() >> shift));
    unmixed.into_iter().for_each(|slot| lane.clear_slot_deadlines(slot));
    for slot in mixed {
        let table = &mut lane.slot_mut(slot).entries;
        for (bucket, entry) in table.extract_if(|entry| hasher.hash(entry.key()), |entry| entry.db() == db) {
            lane.slot_mut(slot).bytes -= entry.allocated();
            lane.uncount_removed(slot, &entry);
            match lane.captures.claim(lane.index_of(slot), bucket) {
                Some(claim) => lane.captures.fulfil(claim, entry),
                None => gone.push(entry),
            }
        }
    }
    for counts in [&mut lane.databases, &mut lane.staged] {
        counts[usize::from(db)] = DatabaseCount::default();
    }
    let bytes: usize = gone.iter().map(|entry| entry.allocated()).sum();
    lane.enter_accounts();
    if !gone.is_empty() {
        lane.reclaimer.free(Garbage::Entries { entries: gone, bytes });
    }
}

/// Swaps two databases by changing the database number of their entries.
fn swap_db(lane: &mut Lane, a: u8, b: u8) {
    // A watched key that is missing in both databases is unchanged.
    lane.watchers.touch_where(|db, key| {
        (db == a || db == b) && (key_exists(lane, a, key) || key_exists(lane, b, key))
    });
    for entry in lane.slots.iter_mut().flat_map(|slot| slot.entries.iter_mut()) {
        let db = entry.db();
        if db == a {
            entry.set_db(b);
        } else if db == b {
            entry.set_db(a);
        }
    }
    // A running slot stream remembers a partly copied value by database and key. The swap changes that like a
    // rename, so make it restart its slot.
    lane.slots.iter_mut().for_each(|slot| slot.renames = slot.renames.wrapping_add(1));
    lane.databases.swap(usize::from(a), usize::from(b));
    lane.captures.note_swapped(a, b);
}

#[cfg(test)]
mod collection_tests;
#[cfg(test)]
mod tests;
