//! How a command changes what it has looked at: it looks its key up once.
//!
//! A [`Place`] is a key that may become a string. With an [`Edit`] a collection is changed step by step.
//! [`Edit`] applies each change, and logs it if it did something. When the edit ends, a collection that has become empty
//! goes with its key, and the counters, those who watch the key and those who wait for it learn of everything at once.
//! Whole values are put, and renamed, in one step.

mod fields;

use super::effect::places::{self, Share, Spot};
use super::effect::{Change, Effect, KeyChange};
use super::object::{Collection, Done, Value, hash};
use super::raw::Entry;
use super::{Data, Lane, rebuild};
use crate::key::Key;
use capstan_base::level::Level;
use capstan_base::time::UnixMs;
use std::marker::PhantomData;

/// A smaller value is put anew under its next key: a copy of the slot that is under way need not begin again for it.
const MOVED_MIN: usize = 16 * 1024;

/// The key holds a value of another type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the value is of another type")]
pub struct WrongType;

/// A collection that is being changed, or one that the first change makes.
#[allow(missing_debug_implementations)]
pub struct Edit<'d, 'l, T: Collection> {
    data: &'d mut Data<'l>,
    key: Key<'d>,
    /// The bucket of its entry, if there is one, and what that counted for when it was last counted.
    there: Option<(usize, Share)>,
    changed: bool,
    /// The key has come or gone.
    counts: bool,
    /// It has brought something that somebody may wait for.
    brings: bool,
    of: PhantomData<T>,
}

/// A key that was looked up.
#[allow(missing_debug_implementations)]
pub struct Place<'d, 'l> {
    data: &'d mut Data<'l>,
    key: Key<'d>,
    /// The bucket of its entry, if there is one.
    there: Option<usize>,
}

impl Place<'_, '_> {
    /// What is there now, if anything is.
    #[inline(always)]
    pub fn entry(&mut self) -> Option<&Entry> {
        let (at, slot) = (self.there?, self.key.slot);
        self.data.lane(slot).slot(slot).table().get_bucket(at)
    }

    /// The key is this string from now on.
    #[inline(always)]
    pub fn set(mut self, value: &[u8], expires: Option<UnixMs>) {
        let counts_as_before = self.entry().is_some_and(|old| old.expires().is_some() == expires.is_some());
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        places::set_at(lane, spot(db, key), (self.there, false), value, expires);
        lane.stamp_change(spot(db, key));
        if !counts_as_before {
            lane.tell_count(db.into());
        }
        let change = Change::set(value, expires);
        lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
        self.data.tell(key, false);
    }
}

impl<'l> Data<'l> {
    /// Looks a key up, as a write does.
    #[inline(always)]
    pub fn look_up<'d>(&'d mut self, key: Key<'d>) -> Place<'d, 'l> {
        let (db, now, touches) = (self.db, self.now, self.touches);
        let lane = self.lane(key.slot);
        let there = lane.live(db, key, now).filter(|at| lane.use_entry(key.slot, *at, touches).is_some());
        Place { data: self, key, there }
    }

    /// Begins to change the collection of a key.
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
            there = Some((at, Share::of(entry)));
        }
        Ok(Edit { data: self, key, there, changed: false, counts: false, brings: false, of: PhantomData })
    }

    /// The key holds exactly what these changes make from now on; it is gone if that is nothing.
    pub fn build<'c, T: Collection>(&mut self, key: Key<'_>, changes: impl Iterator<Item = T::Change<'c>>) {
        let mut entry = Entry::packed(self.db, key.bytes, T::KIND, b"", None);
        let hasher = self.lane(key.slot).hasher.clone();
        for change in changes {
            T::change(&mut entry, &hasher, change);
        }
        if !Value::of(&entry).is_empty() {
            self.put(key, entry);
        } else if self.peek(key).is_some() {
            self.apply(key, Change::DELETE);
        }
    }

    /// The key has this value from now on, whatever it had before.
    pub fn put(&mut self, key: Key<'_>, entry: Entry) {
        // What has expired is removed as expired before it is replaced.
        self.peek(key);
        let (db, level) = (self.db, self.lanes.tagging().level());
        let lane = self.lane(key.slot);
        if lane.log.is_wanted() {
            rebuild::instead(&entry, level, |change| {
                lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
            });
        }
        self.place(key, entry);
    }

    /// Puts an entry where the log says already that it is.
    fn place(&mut self, key: Key<'_>, entry: Entry) {
        let db = self.db;
        let lane = self.lane(key.slot);
        places::put(lane, spot(db, key), entry);
        lane.tell_count(db.into());
        self.tell(key, true);
    }

    /// The value of a key moves to another one, which may be in another database.
    pub fn rename(&mut self, from: Key<'_>, (there, to): (u8, Key<'_>)) {
        let (home, level) = (self.db, self.lanes.tagging().level());
        self.db = there;
        // What has expired is removed as expired before it is replaced.
        self.peek(to);
        self.db = home;
        let Some(entry) = places::take(self.lane(from.slot), spot(home, from)) else { return };
        self.lane(to.slot).is_renaming = true;
        let lane = self.lane(from.slot);
        let entry = entry.renamed(there, to.bytes);
        let note = |lane: &mut Lane, change| {
            lane.log.record(&Effect { slot: from.slot, db: home, key: from.bytes, change });
        };
        let moves = entry.allocated() >= MOVED_MIN && level >= Level::SECOND;
        if moves && (home, from.slot) == (there, to.slot) {
            note(lane, Change::Key(KeyChange::Rename { to: to.bytes }));
            places::note_rename(lane, from.slot);
            self.place(to, entry);
        } else {
            self.db = there;
            self.put(to, entry);
            self.db = home;
            note(self.lane(from.slot), Change::DELETE);
        }
        self.lane(to.slot).is_renaming = false;
        self.lane(to.slot).stamp_change(spot(there, to));
        self.lane(from.slot).tell_count(home.into());
        self.tell(from, false);
    }

    /// Those who watch a key, and those who wait for it if it has brought something, learn of a change.
    #[inline(always)]
    fn tell(&mut self, key: Key<'_>, brings: bool) {
        let db = self.db;
        let lane = self.lane(key.slot);
        lane.watchers.touch(db, key.bytes);
        if brings && lane.waiting.is_wanted(db, key.bytes) {
            self.note_ready(key);
        }
    }
}

const fn spot(db: u8, key: Key<'_>) -> Spot<'_> {
    Spot { slot: key.slot, hash: key.hash, db, key: key.bytes }
}

impl<T: Collection> Edit<'_, '_, T> {
    /// What is there now, if anything is.
    #[inline(always)]
    pub fn view(&mut self) -> Option<T::View<'_>> {
        let (at, _) = self.there?;
        let slot = self.key.slot;
        let entry = self.data.lane(slot).slot(slot).table().get_bucket(at)?;
        T::of(Value::of(entry))
    }

    /// Changes the collection; logs that if it did something.
    #[inline]
    pub fn apply(&mut self, change: T::Change<'_>) -> Done {
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if self.there.is_none() && T::makes(change) {
            let entry = Entry::packed(db, key.bytes, T::KIND, b"", None);
            let share = Share::of(&entry);
            self.there = Some((places::insert(lane, spot(db, key), entry), share));
            self.counts = true;
        }
        let Some((at, _)) = self.there else { return Done::Nothing };
        let hasher = lane.hasher.clone();
        let Some(entry) = places::entry_mut(lane, key.slot, at) else { return Done::Nothing };
        let done = T::change(entry, &hasher, change);
        if done != Done::Nothing {
            self.changed |= T::is_watched(change);
            let change = T::named(change);
            lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
            if let Change::Hash(hash::Change::SetExpiring { .. } | hash::Change::Expire { .. }) = change {
                lane.owe_deadlines(1);
            }
            self.brings |= change.brings_an_element();
        }
        done
    }

    /// Everything goes, in one step.
    pub fn clear(&mut self) {
        let Some((at, before)) = self.there.take() else { return };
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if let Some(entry) = places::entry_mut(lane, key.slot, at) {
            let now = Share::of(entry);
            places::recount(lane, spot(db, key), before, now);
        }
        places::delete(lane, spot(db, key));
        lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE });
        (self.changed, self.counts) = (true, true);
    }

    /// Those who watch the key shall learn of a change, though there may be none.
    pub const fn touch(&mut self) {
        self.changed |= self.there.is_some();
    }
}

impl<T: Collection> Drop for Edit<'_, '_, T> {
    #[inline]
    fn drop(&mut self) {
        let (db, key) = (self.data.db, self.key);
        let lane = self.data.lane(key.slot);
        if let Some((at, before)) = self.there
            && let Some(entry) = places::entry_mut(lane, key.slot, at)
        {
            let (is_empty, now) = (Value::of(entry).is_empty(), Share::of(entry));
            places::recount(lane, spot(db, key), before, now);
            if is_empty {
                self.counts = true;
                places::delete(lane, spot(db, key));
                if self.changed {
                    lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE });
                }
            }
        }
        if self.counts {
            lane.tell_count(db.into());
        }
        if self.changed {
            lane.stamp_change(spot(db, key));
            self.data.tell(key, self.brings);
        } else if self.brings && lane.waiting.is_wanted(db, key.bytes) {
            self.data.note_ready(key);
        }
    }
}

impl From<WrongType> for capstan_node_resp::Error {
    fn from(_: WrongType) -> Self {
        Self::WrongType
    }
}
