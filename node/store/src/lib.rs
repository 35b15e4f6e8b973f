//! The data store: lanes of slots, tables of entries, and the effects that change them.
//!
//! A command accesses the store through [`Data`], which holds the locked lanes of its keys and its database.
//!
//! This crate is internal to Capstan and has no stable API.
#![deny(unsafe_code)]

mod access;
mod access_table;
pub mod accounts;
pub mod bookmarks;
pub mod codec;
pub mod command_stream;
pub mod compaction;
pub mod compression;
pub(crate) mod counters;
pub mod databases;
pub mod deferred_cleanup;
pub mod digest;
pub mod edit;
pub mod effect;
pub mod entries;
pub mod events;
pub mod eviction;
pub mod expiry;
mod fairness;
pub mod field_expiry;
pub mod frame;
pub mod hash;
mod holder;
pub mod huge_pages;
pub mod indexing;
mod key_filter;
pub mod labels;
pub mod lane;
pub mod lanes;
pub mod log;
mod lookup;
pub mod moving;
pub mod object;
pub mod observe;
pub mod prefault;
pub mod protection;
pub mod raw;
pub mod rdb;
pub mod rebuild;
pub mod reclaim;
pub mod registered;
pub mod replay;
pub mod shadow;
pub mod slot_stream;
pub mod snapshot;
#[doc(hidden)]
pub mod test_harness;
pub mod tracked;
pub mod usage;
pub mod waiting;
pub mod watch;
mod written;

pub use capstan_base::slot_set;
pub use databases::Databases;
pub use effect::{Change, Effect, NodeWide};
pub use lane::{Access, Lane, SlotTable};
pub use lanes::{Busy, LaneGuard, Lanes, WaitPolicy};
pub use lookup::LookedUp;
pub use raw::{Entry, Expanded, SHORT_MAX, StoredEntry};
pub use written::Written;

use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;
use holder::Holder;
use waiting::Ready;
use watch::{Watched, WatchedKey};

/// The keyspace as one command sees it.
#[allow(missing_debug_implementations)]
pub struct Data<'a> {
    lanes: &'a Lanes,
    locked: Locked<'a>,
    db: u8,
    now: UnixMs,
    /// Whether this command's lookups and changes update the keys' LRU and LFU data.
    touches: bool,
    holder: Holder,
    /// What the command has written, as far as it is settled.
    written: Written,
    /// Keys that received an element and that blocked clients are waiting for.
    ready: Vec<Ready>,
    /// An empty lane that stands in if a buggy command uses a key that it has not declared: see
    /// [`scratch_lane`].
    scratch: Option<Box<Lane>>,
}

/// Returns an empty stand-in lane for a command that uses a key which its row in the command table does not
/// declare. That is always a bug. The command continues without taking an unexpected lock, and the client
/// gets an error.
#[cold]
fn scratch_lane<'l>(lanes: &Lanes, lane: &'l mut Option<Box<Lane>>) -> &'l mut Lane {
    debug_assert!(false, "a command touched a key that its row does not declare");
    lane.get_or_insert_with(|| Box::new(lanes.stand_in()))
}

/// The lanes that a command has locked. `dispatch` locks them before the command runs, except for those that
/// [`Data::visit`] locks one by one.
#[allow(missing_debug_implementations)]
pub enum Locked<'a> {
    /// The one lane of the command's keys.
    One(LaneGuard<'a>),
    /// Several lanes, indexed by number: for a command over several slots on a standalone node, or a
    /// transaction.
    Many(Vec<Option<LaneGuard<'a>>>),
    /// The command has no keys, and may lock one lane after another.
    Visiting(Visit<'a>),
}

/// The state of a command that locks one lane after another.
#[allow(missing_debug_implementations)]
pub struct Visit<'a> {
    wait_policy: WaitPolicy,
    held: Option<LaneGuard<'a>>,
    /// The lane that the command could not lock, if any.
    busy: Option<Busy>,
}

impl<'a> Locked<'a> {
    /// Creates the state of a command that holds no lane yet.
    #[inline]
    #[must_use]
    pub const fn nothing(wait_policy: WaitPolicy) -> Self {
        Self::Visiting(Visit { wait_policy, held: None, busy: None })
    }

    /// Returns lane `number` if it is held.
    #[inline]
    #[must_use]
    pub fn lane(&self, number: usize) -> Option<&LaneGuard<'a>> {
        let held = match self {
            Self::One(held) => Some(held),
            Self::Many(held) => held[number].as_ref(),
            Self::Visiting(visit) => visit.held.as_ref(),
        };
        held.filter(|held| held.number() == number)
    }

    #[inline]
    fn lane_mut(&mut self, number: usize) -> Option<&mut Lane> {
        let held = match self {
            Self::One(held) => Some(held),
            Self::Many(held) => held[number].as_mut(),
            Self::Visiting(visit) => visit.held.as_mut(),
        };
        held.map(|held| &mut **held).filter(|lane| lane.number() == number)
    }

    /// Iterates over the lanes that are held now.
    fn held_mut(&mut self) -> impl Iterator<Item = &mut LaneGuard<'a>> {
        let (one, many) = match self {
            Self::One(held) => (Some(held), &mut [][..]),
            Self::Many(held) => (None, &mut held[..]),
            Self::Visiting(visit) => (visit.held.as_mut(), &mut [][..]),
        };
        one.into_iter().chain(many.iter_mut().flatten())
    }
}

/// Why a command that has run produced no valid reply. `dispatch` handles each case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    /// The command must wait for a lane and run again.
    Busy(Busy),
    /// The command used a key that its row in the command table does not declare.
    UndeclaredKey,
}

impl<'a> Data<'a> {
    /// Creates the keyspace for a command in database `db` at time `now`.
    #[inline]
    #[must_use]
    pub fn new(lanes: &'a Lanes, locked: Locked<'a>, db: u8, now: UnixMs) -> Self {
        Self {
            lanes,
            locked,
            db,
            now,
            touches: true,
            holder: Holder::default(),
            written: Written::default(),
            ready: Vec::new(),
            scratch: None,
        }
    }

    #[inline]
    #[must_use]
    pub const fn lanes(&self) -> &'a Lanes {
        self.lanes
    }

    /// Locks lane `number` if it is free, and makes it the only lane of the command, which must hold none
    /// yet and must not have started.
    #[inline(always)]
    pub fn try_lock(&mut self, number: usize) -> Option<&LaneGuard<'a>> {
        self.locked = Locked::One(self.lanes.try_lock(number)?);
        match &self.locked {
            Locked::One(held) => Some(held),
            Locked::Many(_) | Locked::Visiting(_) => None,
        }
    }

    /// Returns the number of the current database.
    #[inline]
    #[must_use]
    pub const fn db(&self) -> u8 {
        self.db
    }

    /// Returns the time against which expiry is checked.
    #[inline]
    #[must_use]
    pub const fn now(&self) -> UnixMs {
        self.now
    }

    /// Switches to another database within the same lanes (COPY, MOVE, SWAPDB).
    #[inline]
    pub const fn set_db(&mut self, db: u8) {
        self.db = db;
    }

    /// Returns the lane of `slot`. The command must have locked it, by declaring a key in it or through
    /// `visit`.
    #[inline]
    pub fn lane(&mut self, slot: Slot) -> &mut Lane {
        let number = self.lanes.of(slot);
        self.held(number)
    }

    #[inline]
    fn held(&mut self, number: usize) -> &mut Lane {
        match self.locked.lane_mut(number) {
            Some(lane) => lane,
            None => scratch_lane(self.lanes, &mut self.scratch),
        }
    }

    /// Returns lane `number`, for a command that scans whole lanes. In a transaction the lane is already
    /// locked. Otherwise the previous lane is unlocked and this one is locked.
    ///
    /// Returns `None` if a slow command holds the lane and this thread must not block. The caller should then
    /// return. Its command runs again when the lane is free, unless it calls [`Self::ignore_busy_lane`].
    pub fn visit(&mut self, number: usize) -> Option<&mut Lane> {
        if self.locked.lane(number).is_none()
            && let Locked::Visiting(visit) = &mut self.locked
        {
            // Release the previous lane first, so that two visiting commands cannot deadlock.
            self.written.merge(visit.held.take().map(LaneGuard::release).unwrap_or_default());
            match self.lanes.claim(number, visit.wait_policy) {
                Ok(held) => visit.held.insert(held).set_holder(self.holder),
                Err(busy) => {
                    visit.busy = Some(busy);
                    return None;
                }
            }
        }
        Some(self.held(number))
    }

    /// Declares that the command's reply is valid although `visit` could not lock a lane, so that the command
    /// is not run again.
    #[inline]
    pub const fn ignore_busy_lane(&mut self) {
        if let Locked::Visiting(visit) = &mut self.locked {
            visit.busy = None;
        }
    }

    /// Returns why the command that has just run has no valid reply, or `None` if it has one.
    #[inline]
    #[must_use]
    pub fn unanswered(&mut self) -> Option<Unanswered> {
        if self.scratch.is_some() {
            self.scratch = None;
            return Some(Unanswered::UndeclaredKey);
        }
        match &self.locked {
            Locked::Visiting(Visit { busy: Some(busy), .. }) => Some(Unanswered::Busy(*busy)),
            Locked::One(_) | Locked::Many(_) | Locked::Visiting(_) => None,
        }
    }

    /// Calls `visit` for each held lane. Does nothing unless the command holds [`Locked::Many`].
    fn each_held(&mut self, mut visit: impl FnMut(&mut Lane)) {
        if let Locked::Many(held) = &mut self.locked {
            held.iter_mut().flatten().for_each(|held| visit(held));
        }
    }

    /// Adds `key` to a connection's watched keys (WATCH).
    pub fn watch(&mut self, key: Key<'_>, watched: &mut Watched) {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let expired = lane.find(db, key).is_some_and(|entry| Lane::has_expired(entry, now));
        let place = WatchedKey { db, slot: key.slot, hash: key.hash, key: key.bytes.into(), expired };
        if let Some(flag) = watched.add(place) {
            lane.watchers.add(db, key.bytes, flag);
        }
    }

    /// Removes all of a connection's watched keys.
    pub fn unwatch(&mut self, watched: &mut Watched) {
        for (slot, left) in watched.unwatch_all() {
            let number = self.lanes.of(slot);
            match self.locked.lane_mut(number) {
                Some(lane) => left.clear_from(lane),
                None => self.lanes.leave(number, left),
            }
        }
    }

    /// Returns whether a watched key has changed, or has expired since it was watched.
    pub fn is_dirty(&mut self, watched: &Watched) -> bool {
        let now = self.now;
        watched.is_dirty()
            || watched.keys().iter().any(|key| {
                let place = Key { bytes: &key.key, slot: key.slot, hash: key.hash };
                let lane = self.lane(key.slot);
                !key.expired && lane.find(key.db, place).is_some_and(|e| Lane::has_expired(e, now))
            })
    }

    /// Removes the expired watched keys in two databases that are about to be swapped (rule
    /// `primary-expires-keys`). A key that has expired in one and is missing in the other is then missing
    /// both before and after, so it does not count as changed.
    pub fn expire_watched(&mut self, dbs: [u8; 2]) {
        let now = self.now;
        self.each_held(|lane| {
            for bytes in lane.watchers.keys_of(dbs) {
                let hash = lane.hasher.hash(&bytes);
                let key = Key { bytes: &bytes, slot: Slot::of_key(&bytes), hash };
                for db in dbs {
                    lane.live(db, key, now);
                }
            }
        });
    }

    /// Applies a node-wide change. Every lane must be held.
    pub fn apply_node_wide(&mut self, record: NodeWide) {
        let Locked::Many(held) = &mut self.locked else {
            scratch_lane(self.lanes, &mut self.scratch);
            return;
        };
        let batch =
            self.lanes.apply_node_wide_held(held.iter_mut().flatten().map(|held| &mut **held), record);
        self.written.batch = self.written.batch.max(batch);
        if let NodeWide::SwapDb(a, b) = record {
            self.note_swapped([a, b]);
        }
    }

    /// Applies and logs a change to `key`.
    #[inline]
    pub fn apply(&mut self, key: Key<'_>, change: Change<'_>) {
        if matches!(change, Change::Text(_)) && self.lane(key.slot).protected_count(key.slot).expiring > 0 {
            // Remove the key if it has expired, so that the new value does not inherit its protection.
            self.peek(key);
        }
        if !self.touches {
            return self.apply_untouched(key, change);
        }
        let db = self.db;
        let effect = Effect { slot: key.slot, db, key: key.bytes, change };
        let lane = self.lane(key.slot);
        lane.apply_hashed(key.hash, &effect);
        if change.may_unblock() && lane.waiting.has_waiters(db, key.bytes) {
            self.note_ready(key);
        }
    }

    /// Makes OBJECT ENCODING report a string as if it had been modified in place. The value does not change,
    /// so, as in Redis, this is not replicated and does not affect WATCH.
    pub fn count_as_written(&mut self, key: Key<'_>) {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let is_short_text =
            |entry: &StoredEntry| entry.kind() == object::Kind::Text && entry.inline_len() <= SHORT_MAX;
        let found = lane
            .live(db, key, now)
            .filter(|at| lane.slot(key.slot).table().get_bucket(*at).is_some_and(is_short_text));
        if let Some(entry) = found.and_then(|at| effect::places::entry_mut(lane, key.slot, at)) {
            entry.write(0, b"");
        }
    }

    /// Returns whether a key that blocked clients wait for has received an element.
    #[inline]
    #[must_use]
    pub const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Records that `key`, for which blocked clients wait, has received an element.
    #[cold]
    pub fn note_ready(&mut self, key: Key<'_>) {
        let ready = Ready { db: self.db, slot: key.slot, hash: key.hash, bytes: key.bytes.into() };
        if self.ready.last() != Some(&ready) {
            self.ready.push(ready);
        }
    }

    /// Removes and returns the oldest of the keys that have received an element while blocked clients wait
    /// for them.
    pub fn take_ready(&mut self) -> Option<Ready> {
        if self.ready.is_empty() { None } else { Some(self.ready.remove(0)) }
    }

    /// Returns whether the lane of `slot` is held.
    #[inline]
    #[must_use]
    pub fn holds(&self, slot: Slot) -> bool {
        self.locked.lane(self.lanes.of(slot)).is_some()
    }

    /// Marks the keys that blocked clients wait for in two swapped databases as ready, because they may have
    /// elements now.
    fn note_swapped(&mut self, databases: [u8; 2]) {
        let home = self.db;
        let mut wanted = Vec::new();
        self.each_held(|lane| wanted.append(&mut lane.waiting.keys(|db| databases.contains(&db))));
        for (db, key) in wanted {
            self.db = db;
            let hash = self.lanes.hash(&key);
            self.note_ready(Key { bytes: &key, slot: self.lanes.slot_of(db, &key), hash });
        }
        self.db = home;
    }
}
