//! Handles that let a command read and change a key with a single lookup.
//!
//! A [`KeyLookup`] is a key that can be set to a string. An [`Edit`] changes a collection step by step: it
//! applies each change, and logs it if it had an effect. When the edit ends, an empty collection is deleted,
//! and counters, watchers and blocked clients are updated once for all changes. Whole values are put and
//! renamed in one step.

mod fields;
mod registered;

pub use registered::WithoutCommand;

use super::effect::places::{self, Footprint, KeyLocation};
use super::effect::{Change, Effect, KeyChange};
use super::object::{self, Collection, Done, Object, TooManyElements, Value, hash, set};
use super::raw::{Entry, StoredEntry};
use super::{Data, Lane, rebuild};
use capstan_base::level::Level;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use std::marker::PhantomData;

/// RENAME logs a value smaller than this in full, as a write and a deletion. A `Rename` effect would be
/// shorter, but forces a running slot stream to restart the slot.
const RENAME_EFFECT_BYTES_MIN: usize = 16 * 1024;

/// The key holds a value of another type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the value is of another type")]
pub struct WrongType;

/// A collection that is being changed. If the key is missing, the first change can create it.
#[allow(missing_debug_implementations)]
pub struct Edit<'d, 'l, T: Collection> {
    data: &'d mut Data<'l>,
    key: Key<'d>,
    /// If the key exists: the bucket of its entry, which is expanded, and the size and expiry with which the entry is currently
    /// counted in the slot's counters.
    bucket: Option<(usize, Footprint)>,
    changed: bool,
    /// The key was created or deleted.
    key_count_changed: bool,
    /// A change added something that blocked clients may be waiting for.
    may_unblock: bool,
    of: PhantomData<T>,
}

/// The result of looking up a key, through which the key can be read and set to a string without a second
/// lookup.
#[allow(missing_debug_implementations)]
pub struct KeyLookup<'d, 'l> {
    data: &'d mut Data<'l>,
    key: Key<'d>,
    /// The bucket of the key's entry, if it exists.
    bucket: Option<usize>,
}

impl KeyLookup<'_, '_> {
    /// Returns the key's current entry, if it exists.
    #[inline(always)]
    pub fn entry(&mut self) -> Option<&Entry> {
        let (at, slot) = (self.bucket?, self.key.slot);
        self.data.lane(slot).read_bucket(slot, at)
    }

    /// Like [`Self::entry`], for a caller that does not need the value.
    #[inline(always)]
    pub fn stored(&mut self) -> Option<&StoredEntry> {
        let (at, slot) = (self.bucket?, self.key.slot);
        self.data.lane(slot).slot(slot).table().get_bucket(at)
    }

    /// Sets the key to the string `value`, and logs that.
    #[inline(always)]
    pub fn set(mut self, value: &[u8], expires: Option<UnixMs>) {
        let counts_as_before = self.stored().is_some_and(|old| old.expires().is_some() == expires.is_some());
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        places::set_at(lane, location(db, key), self.bucket, false, value, expires);
        lane.stamp_change(location(db, key));
        if !counts_as_before {
            lane.publish_count(db.into());
        }
        let change = Change::set(value, expires);
        lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
        self.data.signal_change(key, false);
    }
}

impl<'l> Data<'l> {
    /// Looks up a key for a write, without counting a hit or miss.
    #[inline(always)]
    pub fn look_up<'d>(&'d mut self, key: Key<'d>) -> KeyLookup<'d, 'l> {
        let (db, now, touches) = (self.db, self.now, self.touches);
        let lane = self.lane(key.slot);
        let there = lane.live(db, key, now).filter(|at| lane.use_entry(key.slot, *at, touches).is_some());
        KeyLookup { data: self, key, bucket: there }
    }

    /// Starts an edit of the collection at `key`.
    #[inline(always)]
    pub fn edit<'d, T: Collection>(&'d mut self, key: Key<'d>) -> Result<Edit<'d, 'l, T>, WrongType> {
        let (db, now, touches) = (self.db, self.now, self.touches);
        let lane = self.lane(key.slot);
        let mut there = None;
        if let Some(at) = lane.live(db, key, now)
            && let Some(entry) = lane.use_entry(key.slot, at, touches)
        {
            if entry.kind() != T::KIND {
                return Err(WrongType);
            }
            let entry = if entry.is_compressed() {
                lane.expand_bucket(key.slot, at).map(|entry| &**entry)
            } else {
                Some(&*entry)
            };
            there = entry.map(|entry| (at, Footprint::of(entry)));
        }
        Ok(Edit {
            data: self,
            key,
            bucket: there,
            changed: false,
            key_count_changed: false,
            may_unblock: false,
            of: PhantomData,
        })
    }

    /// Builds a new collection from `changes` and stores it at `key`, as [`Self::put_or_delete`] does.
    pub fn build<'c, T: Collection>(&mut self, key: Key<'_>, changes: impl Iterator<Item = T::Change<'c>>) {
        self.put_or_delete(key, self.build_entry::<T>(key, changes));
    }

    /// Returns an entry for `key` with the collection that `changes` build. They may borrow from other keys.
    pub fn build_entry<'c, T: Collection>(
        &self,
        key: Key<'_>,
        changes: impl Iterator<Item = T::Change<'c>>,
    ) -> Entry {
        let mut entry = Entry::packed(self.db, key.bytes, T::KIND, b"", None);
        T::reserve(&mut entry, &self.lanes.hasher, changes.size_hint().0);
        for change in changes {
            T::change(&mut entry, &self.lanes.hasher, change);
        }
        entry
    }

    /// Replaces any value of `key` with the collection in `entry`. If that is empty, deletes the key instead.
    pub fn put_or_delete(&mut self, key: Key<'_>, entry: Entry) {
        if !Value::of(&entry).is_empty() {
            self.put(key, entry);
        } else if self.peek(key).is_some() {
            self.apply(key, Change::DELETE);
        }
    }

    /// Replaces the value of `key` with `entry`, and logs that. A protected key stays protected.
    pub fn put(&mut self, key: Key<'_>, mut entry: Entry) {
        // Expire the old value first if it is due, so that it counts as expired and not as overwritten.
        if self.peek(key).is_some_and(StoredEntry::is_protected) {
            // The log must repeat the mark, because a Redis replica deletes the key before it builds a collection.
            entry.set_protected(true);
        }
        let (db, level) = (self.db, self.lanes.open_batch().level());
        let lane = self.lane(key.slot);
        if lane.log.is_enabled() {
            rebuild::replace(&entry, level, |change| {
                lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
            });
        }
        self.place(key, entry);
    }

    /// Stores an entry whose effect has already been logged.
    fn place(&mut self, key: Key<'_>, entry: Entry) {
        let db = self.db;
        let lane = self.lane(key.slot);
        places::put(lane, location(db, key), entry);
        lane.publish_count(db.into());
        self.signal_change(key, true);
    }

    /// Moves the value of `from` to the key `to` in database `to_db`, which is then protected only if `from` was.
    pub fn rename(&mut self, from: Key<'_>, to_db: u8, to: Key<'_>) {
        let (from_db, level) = (self.db, self.lanes.open_batch().level());
        self.db = to_db;
        // This also expires the old value if it is due, so that it counts as expired and not as overwritten.
        self.set_protected(to, false);
        self.db = from_db;
        let Some(entry) = places::take(self.lane(from.slot), location(from_db, from)) else { return };
        self.lane(to.slot).is_renaming = true;
        let lane = self.lane(from.slot);
        let entry = entry.into_expanded().renamed(to_db, to.bytes);
        let note = |lane: &mut Lane, change| {
            lane.log.record(&Effect { slot: from.slot, db: from_db, key: from.bytes, change });
        };
        let moves = entry.allocated() >= RENAME_EFFECT_BYTES_MIN && level >= Level::PUT_AND_RENAME;
        if moves && (from_db, from.slot) == (to_db, to.slot) {
            note(lane, Change::Key(KeyChange::Rename { to: to.bytes }));
            places::note_rename(lane, from.slot);
            self.place(to, entry);
        } else {
            self.db = to_db;
            self.put(to, entry);
            self.db = from_db;
            note(self.lane(from.slot), Change::DELETE);
        }
        self.lane(to.slot).is_renaming = false;
        self.lane(to.slot).stamp_change(location(to_db, to));
        self.lane(from.slot).publish_count(from_db.into());
        self.signal_change(from, false);
    }

    /// Marks `key` as changed for its watchers and, if `may_unblock`, as ready for blocked clients.
    #[inline(always)]
    fn signal_change(&mut self, key: Key<'_>, may_unblock: bool) {
        let db = self.db;
        let lane = self.lane(key.slot);
        lane.watchers.touch(db, key.bytes);
        if may_unblock && lane.waiting.has_waiters(db, key.bytes) {
            self.note_ready(key);
        }
    }
}

const fn location(db: u8, key: Key<'_>) -> KeyLocation<'_> {
    KeyLocation { slot: key.slot, hash: key.hash, db, key: key.bytes }
}

impl<T: Collection> Edit<'_, '_, T> {
    /// Returns the current collection, if the key exists.
    #[inline(always)]
    pub fn view(&mut self) -> Option<T::View<'_>> {
        let (at, _) = self.bucket?;
        let slot = self.key.slot;
        let entry = self.data.lane(slot).slot(slot).table().get_bucket(at)?.plain()?;
        T::of(Value::of(entry))
    }

    /// Checks that a hash, set or sorted set can take `additions` more elements. A command calls this before
    /// its first change, because [`Self::apply`] cannot fail.
    #[inline]
    pub fn ensure_room(&mut self, additions: usize) -> Result<(), TooManyElements> {
        // An element takes more than a byte, so the size of the value spares most commands the lookup.
        let near_limit =
            self.bucket.filter(|(_, footprint)| object::ensure_room(footprint.bytes, additions).is_err());
        let Some((at, _)) = near_limit else { return Ok(()) };
        let slot = self.key.slot;
        let entry = self.data.lane(slot).slot(slot).table().get_bucket(at);
        object::ensure_room(entry.and_then(StoredEntry::object).map_or(0, Object::len), additions)
    }

    /// Applies `change` to the collection, and logs it if it changed anything.
    #[inline]
    pub fn apply(&mut self, change: T::Change<'_>) -> Done {
        self.apply_and_log(change, true)
    }

    /// Applies `change`. If `is_logged` is false, the caller must log the whole value.
    #[inline(always)]
    fn apply_and_log(&mut self, change: T::Change<'_>, is_logged: bool) -> Done {
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if self.bucket.is_none() && T::creates(change) {
            let entry = T::blank(db, key.bytes, change);
            let share = Footprint::of(&entry);
            self.bucket = Some((places::insert(lane, location(db, key), entry.into()), share));
            self.key_count_changed = true;
        }
        let Some((at, _)) = self.bucket else { return Done::Nothing };
        let hasher = lane.hasher.clone();
        let apply = |lane: &mut Lane| {
            let entry = places::entry_mut(lane, key.slot, at);
            entry.map_or(Done::Nothing, |entry| T::change(entry, &hasher, change))
        };
        let done = if T::changes_labels(change) { lane.relabel(key.slot, at, apply) } else { apply(lane) };
        if done != Done::Nothing {
            self.changed |= T::is_watched(change);
            let change = T::wrap(change);
            if is_logged {
                lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
            }
            if let Change::Hash(hash::Change::SetExpiring { .. } | hash::Change::Expire { .. })
            | Change::Set(set::Change::Expire { .. }) = change
            {
                lane.owe_deadlines(1);
            }
            self.may_unblock |= !lane.waiting.is_empty() && change.may_unblock();
        }
        done
    }

    /// Applies `change`, and logs the whole value instead, because a follower cannot repeat the change.
    pub fn apply_and_log_value(&mut self, change: T::Change<'_>) {
        if self.apply_and_log(change, false) != Done::Nothing {
            self.log_value();
        }
    }

    /// Logs the whole value with its expiry.
    fn log_value(&mut self) {
        let Some((bucket, _)) = self.bucket else { return };
        let (db, key, level) = (self.data.db, self.key, self.data.lanes.open_batch().level());
        let lane = self.data.lane(key.slot);
        let index = lane.index_of(key.slot);
        let (table, log) = (&lane.slots[index].entries, &mut lane.log);
        let Some(entry) = table.get_bucket(bucket).filter(|_| log.is_enabled()) else { return };
        rebuild::replace(&entry.expanded(), level, |change| {
            log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
        });
    }

    /// Deletes the whole collection in one step.
    pub fn clear(&mut self) {
        let Some((at, before)) = self.bucket.take() else { return };
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if let Some(entry) = places::entry_mut(lane, key.slot, at) {
            let now = Footprint::of(entry);
            places::recount(lane, location(db, key), before, now);
        }
        places::delete(lane, location(db, key));
        lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE });
        (self.changed, self.key_count_changed) = (true, true);
    }

    /// Marks an existing key as changed for its watchers, even if nothing changed.
    pub const fn touch(&mut self) {
        self.changed |= self.bucket.is_some();
    }
}

impl<T: Collection> Drop for Edit<'_, '_, T> {
    #[inline]
    fn drop(&mut self) {
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if let Some((at, before)) = self.bucket
            && let Some(entry) = places::entry_mut(lane, key.slot, at)
        {
            let (is_empty, now) = (Value::of(entry).is_empty(), Footprint::of(entry));
            places::recount(lane, location(db, key), before, now);
            if is_empty {
                self.key_count_changed = true;
                places::delete(lane, location(db, key));
                if self.changed {
                    lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE });
                }
            } else {
                lane.note_edited(location(db, key));
            }
        }
        if self.key_count_changed {
            lane.publish_count(db.into());
        }
        if self.changed {
            lane.stamp_change(location(db, key));
            self.data.signal_change(key, self.may_unblock);
        } else if self.may_unblock && lane.waiting.has_waiters(db, key.bytes) {
            self.data.note_ready(key);
        }
    }
}

impl From<WrongType> for capstan_node_resp::Error {
    fn from(_: WrongType) -> Self {
        Self::WrongType
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{ELEMENTS_MAX, Set, set};
    use crate::{Access, Lanes, Locked};
    use capstan_base::slot::Slot;

    #[test]
    fn a_collection_has_room_up_to_the_limit_on_elements() {
        let lanes = Lanes::new(1, 1, 0);
        lanes.set_access(|_| Access::Mine);
        let key = Key { bytes: b"set", slot: Slot::of_key(b"set"), hash: lanes.hash(b"set") };
        let mut data = Data::new(&lanes, Locked::One(lanes.lock(0)), 0, UnixMs(0));
        let members: Vec<String> = (0..200).map(|number| format!("member {number}")).collect();
        data.build::<Set>(key, members.iter().map(|member| set::Change::Add { member: member.as_bytes() }));
        let mut edit = data.edit::<Set>(key).unwrap();
        assert_eq!(edit.ensure_room(ELEMENTS_MAX - 200), Ok(()));
        assert_eq!(edit.ensure_room(ELEMENTS_MAX - 199), Err(TooManyElements));
        assert_eq!(edit.ensure_room(usize::MAX), Err(TooManyElements));
    }
}
