//! Effects: deterministic changes of exactly one slot that state their result, never the command that asked for it.
//!
//! [`apply`] is the one function that changes data: a primary's commands, a replica's stream, recovery and import all
//! come through here. It has no clock and no chance in it, so the same effects give the same data everywhere.

use super::lane::{Access, DatabaseCount, Lane, SlotTable};
use super::object::{
    Array, Hash, Kind, List, Room, Set, Stream, Whole, Zset, array, hash, list, set, stream, zset,
};
use super::raw::Entry;
use super::reclaim::Garbage;
use capstan_base::level::Level;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use capstan_base::time::UnixMs;

pub(super) mod places;

use places::Spot;

/// A change of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effect<'a> {
    /// The key's slot.
    pub slot: Slot,
    /// The database.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// What becomes of it.
    pub change: Change<'a>,
}

/// What an effect does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// To the key, whatever its value is.
    Key(KeyChange<'a>),
    /// To a string.
    Text(TextChange<'a>),
    /// To a hash.
    Hash(hash::Change<'a>),
    /// To a list.
    List(list::Change<'a>),
    /// To a set.
    Set(set::Change<'a>),
    /// To a sorted set.
    Zset(zset::Change<'a>),
    /// To a stream.
    Stream(stream::Change<'a>),
    /// To an array.
    Array(array::Change<'a>),
}

/// A change of a key with any value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange<'a> {
    /// The key is this collection now, whatever it was, and expires then.
    Put {
        /// The whole value.
        value: Whole<'a>,
        /// When it expires, if ever.
        expires: Option<UnixMs>,
    },
    /// The key is a blank value now, whatever it was: the parts of a copy will fill it. Only where no client sees it.
    Room(Room),
    /// The value, if there is one, is under another key of the same slot now, in the place of what was there.
    Rename {
        /// The other key.
        to: &'a [u8],
    },
    /// The key, if it is there, expires then, or never.
    Expire {
        /// When.
        at: Option<UnixMs>,
    },
    /// The key is gone.
    Delete,
    /// The slot is empty, whatever was in it. Has no key.
    Clear,
    /// The slot's keys belong to this version of its ownership (rule `free-on-release`). Has no key, and changes none.
    Version(SlotVersion),
    /// Changes nothing, and has no key: a piece of a copy of some slots was taken here (rule `marker-begins-copy`). What the log says before
    /// it about a slot whose copy begins with that piece is in the piece; what it says after it is not. One
    /// that belongs to no copy has a stamp as its key (`backup/stamps.rs`).
    Marker {
        /// Which copy.
        copy: u64,
        /// Which of its pieces.
        piece: u64,
    },
}

/// A change of a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextChange<'a> {
    /// The key is this string now, whatever it was, and expires then.
    Set {
        /// The whole value.
        value: &'a [u8],
        /// When it expires, if ever.
        expires: Option<UnixMs>,
    },
    /// These bytes are written into the string (an empty one if the key is missing); a gap is filled with zeros. The
    /// expiry stays.
    Write {
        /// Where they begin.
        offset: u32,
        /// The bytes.
        bytes: &'a [u8],
    },
}

impl<'a> Change<'a> {
    /// The key is gone.
    pub const DELETE: Self = Self::Key(KeyChange::Delete);

    /// The key is this string now.
    #[inline]
    #[must_use]
    pub const fn set(value: &'a [u8], expires: Option<UnixMs>) -> Self {
        Self::Text(TextChange::Set { value, expires })
    }

    /// These bytes are written into the string.
    #[must_use]
    pub const fn write(offset: u32, bytes: &'a [u8]) -> Self {
        Self::Text(TextChange::Write { offset, bytes })
    }

    /// The key expires then, or never.
    #[must_use]
    pub const fn expire(at: Option<UnixMs>) -> Self {
        Self::Key(KeyChange::Expire { at })
    }

    /// The feature level that the type of value needs which this makes or changes.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Hash(hash::Change::SetExpiring { .. } | hash::Change::Expire { .. }) => Level::SIXTH,
            Self::Stream(_) => Kind::Stream.level(),
            Self::Array(_) => Kind::Array.level(),
            Self::Key(KeyChange::Room(room)) => room.kind.level(),
            Self::Key(_) | Self::Text(_) | Self::Hash(_) | Self::List(_) | Self::Set(_) | Self::Zset(_) => {
                Level::FIRST
            }
        }
    }

    /// Whether somebody may wait for what this brings (BLPOP and its kin).
    #[inline]
    #[must_use]
    pub const fn brings_an_element(&self) -> bool {
        match self {
            Self::Stream(change) => change.wakes_readers(),
            Self::List(list::Change::Push { .. } | list::Change::Insert { .. })
            | Self::Zset(zset::Change::Set { .. })
            | Self::Key(KeyChange::Put { .. } | KeyChange::Rename { .. }) => true,
            Self::Key(
                KeyChange::Room(_)
                | KeyChange::Expire { .. }
                | KeyChange::Delete
                | KeyChange::Clear
                | KeyChange::Version(_)
                | KeyChange::Marker { .. },
            )
            | Self::Text(_)
            | Self::Hash(_)
            | Self::List(list::Change::Pop { .. } | list::Change::Set { .. } | list::Change::Remove { .. })
            | Self::Set(_)
            | Self::Array(_)
            | Self::Zset(zset::Change::Remove { .. }) => false,
        }
    }
}

/// Indices of list elements, four bytes each, little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Indices<'a>(&'a [u8]);

impl<'a> Indices<'a> {
    /// Indices from their bytes; `None` if the last one is cut off.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len().is_multiple_of(size_of::<u32>()) { Some(Self(bytes)) } else { None }
    }

    /// Their bytes.
    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// The indices.
    pub fn iter(self) -> impl Iterator<Item = usize> + 'a {
        self.0.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes) as usize)
    }
}

/// A change of the whole node: a batch of its own, a barrier on all lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeWide {
    /// Every database is empty.
    FlushAll,
    /// One database is empty.
    FlushDb(u8),
    /// Two databases have changed places.
    SwapDb(u8, u8),
}

/// Applies an effect; `hash` is the key's hash in its slot's table.
#[inline]
pub fn apply(lane: &mut Lane, hash: u64, effect: &Effect<'_>) {
    let spot = Spot { slot: effect.slot, hash, db: effect.db, key: effect.key };
    match effect.change {
        Change::Text(TextChange::Set { value, expires }) => places::set(lane, spot, value, expires),
        Change::Text(TextChange::Write { offset, bytes }) => {
            places::write(lane, spot, offset as usize, bytes)
        }
        Change::Key(KeyChange::Put { value, expires }) => {
            let entry = value.entry((effect.db, effect.key), expires, &lane.hasher);
            places::put(lane, spot, entry);
        }
        Change::Key(KeyChange::Room(room)) => {
            let entry = room.entry((effect.db, effect.key), &lane.hasher);
            places::put(lane, spot, entry);
        }
        Change::Key(KeyChange::Rename { to }) => {
            let hash = lane.hasher.hash(to);
            places::rename(lane, spot, Spot { hash, key: to, ..spot });
        }
        Change::Key(KeyChange::Expire { at }) => places::expire(lane, spot, at),
        Change::Key(KeyChange::Delete) => places::delete(lane, spot),
        Change::Key(KeyChange::Clear) => clear_slot(lane, effect.slot),
        Change::Key(KeyChange::Version(version)) => lane.slot_mut(effect.slot).version = version,
        Change::Key(KeyChange::Marker { .. }) => {}
        Change::Hash(change) => places::change::<Hash>(lane, spot, change),
        Change::List(change) => places::change::<List>(lane, spot, change),
        Change::Set(change) => places::change::<Set>(lane, spot, change),
        Change::Zset(change) => places::change::<Zset>(lane, spot, change),
        Change::Array(change) => places::change::<Array>(lane, spot, change),
        Change::Stream(change) => {
            places::change::<Stream>(lane, spot, change);
            // On a replica no command follows that would serve those who wait in XREAD.
            if change.wakes_readers() {
                lane.waiting.nudge(effect.db, effect.key);
            }
        }
    }
}

/// Applies and logs the effect [`KeyChange::Room`], whose entry was made while the lane was free.
pub fn apply_made(lane: &mut Lane, effect: &Effect<'_>, entry: Entry) {
    let hash = lane.hasher.hash(effect.key);
    places::put(lane, Spot { slot: effect.slot, hash, db: effect.db, key: effect.key }, entry);
    lane.tell_count(effect.db.into());
    lane.log.record(effect);
}

/// A lane's part of a node-wide record. The caller holds all lanes.
pub(super) fn apply_node_wide(lane: &mut Lane, record: NodeWide) {
    lane.invalidate_all();
    lane.waiting.nudge_all();
    match record {
        NodeWide::FlushAll => flush_all(lane),
        NodeWide::FlushDb(db) => flush_db(lane, db),
        NodeWide::SwapDb(a, b) => swap_db(lane, a, b),
    }
}

fn is_there(lane: &Lane, db: u8, key: &[u8]) -> bool {
    let hash = lane.hasher.hash(key);
    lane.slot(Slot::of_key(key)).entries.find(hash, |entry| entry.is(db, key)).is_some()
}

/// Swaps the lane's tables for empty ones; the old ones are freed in the background.
fn flush_all(lane: &mut Lane) {
    // As in Redis a watched key is changed only if it is there before the flush.
    lane.watchers.touch_where(|db, key| is_there(lane, db, key));
    lane.leave_accounts();
    let mut gone = Vec::new();
    let mut bytes = 0;
    for slot in &mut lane.slots {
        if slot.entries.num_buckets() > 0 {
            bytes += slot.bytes + slot.entries.allocation_size();
            gone.push(std::mem::take(&mut slot.entries));
        }
        let SlotTable { bytes, expiring, .. } = slot;
        (*bytes, *expiring) = (0, 0);
    }
    lane.clear_deadlines();
    lane.databases.iter_mut().for_each(|database| *database = Default::default());
    lane.staged = Default::default();
    if !gone.is_empty() {
        lane.reclaimer.free(Garbage::Tables { tables: gone, bytes });
    }
}

/// Empties one slot; what was in it is freed in the background. Where there is one database this takes as long for a
/// million keys as for one.
pub(super) fn clear_slot(lane: &mut Lane, slot: Slot) {
    lane.watchers.touch_where(|db, key| Slot::of_key(key) == slot && is_there(lane, db, key));
    lane.invalidate_cleared(slot);
    lane.waiting.nudge_all();
    let whole_slot = lane.slot_count(slot);
    let table = lane.slot_mut(slot);
    table.is_freed = table.access == Access::Replica;
    let entries = std::mem::take(&mut table.entries);
    let gone = std::mem::take(&mut table.bytes) + entries.allocation_size();
    table.expiring = 0;
    table.moves = table.moves.wrapping_add(1);
    lane.clear_slot_deadlines(slot);
    let one_database = lane.databases.len() == 1;
    let mut count_out = |db, removed| {
        if let Some(count) = lane.count_mut(slot, db) {
            *count = *count - removed;
        }
    };
    let count_of = |entry: &Entry| DatabaseCount {
        keys: 1,
        expiring: entry.expires().is_some().into(),
        expiry_sum: entry.expires().map_or(0, |at| at.0.into()),
    };
    match one_database {
        true => count_out(0, whole_slot),
        false => entries.iter().for_each(|entry| count_out(entry.db(), count_of(entry))),
    }
    lane.tell_counts();
    lane.account(slot, -(gone as i64));
    if entries.num_buckets() > 0 {
        lane.reclaimer.free(Garbage::Tables { tables: vec![entries], bytes: gone });
    }
}

/// Removes one database's entries. The whole lane is swapped out if nothing else is in it.
fn flush_db(lane: &mut Lane, db: u8) {
    let others = lane.databases.iter().enumerate().any(|(i, d)| i != usize::from(db) && d.keys > 0);
    if !others {
        return flush_all(lane);
    }
    lane.watchers.touch_where(|there, key| there == db && is_there(lane, db, key));
    lane.leave_accounts();
    let (mut gone, hasher) = (Vec::new(), lane.hasher.clone());
    let slots: Vec<Slot> = lane.slots().map(|(slot, _)| slot).collect();
    for slot in slots {
        let table = &mut lane.slot_mut(slot).entries;
        for entry in table.extract_if(|entry| hasher.hash(entry.key()), |entry| entry.db() == db) {
            lane.slot_mut(slot).bytes -= entry.allocated();
            if entry.expires().is_some() {
                lane.recount_expiry(slot, db, entry.expires(), None);
            }
            gone.push(entry);
        }
    }
    if let Some(database) = lane.databases.get_mut(usize::from(db)) {
        *database = Default::default();
    }
    let bytes: usize = gone.iter().map(Entry::allocated).sum();
    lane.enter_accounts();
    if !gone.is_empty() {
        lane.reclaimer.free(Garbage::Entries { entries: gone, bytes });
    }
}

/// Renames two databases into each other.
fn swap_db(lane: &mut Lane, a: u8, b: u8) {
    // A key that is missing in both is missing afterwards too.
    lane.watchers
        .touch_where(|db, key| (db == a || db == b) && (is_there(lane, a, key) || is_there(lane, b, key)));
    for entry in lane.slots.iter_mut().flat_map(|slot| slot.entries.iter_mut()) {
        let db = entry.db();
        if db == a {
            entry.set_db(b);
        } else if db == b {
            entry.set_db(a);
        }
    }
    // A copy that is under way knows large values by database and key: its slot begins again.
    lane.slots.iter_mut().for_each(|slot| slot.renames = slot.renames.wrapping_add(1));
    lane.databases.swap(usize::from(a), usize::from(b));
}

#[cfg(test)]
mod collection_tests;
#[cfg(test)]
mod tests;
