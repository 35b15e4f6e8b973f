//! The data: lanes of slots, tables of entries, and the effects that change them.
//!
//! [`Data`] is what a command sees of it: the lanes of its keys, locked, and its database.
#![deny(unsafe_code)]

mod access_table;
pub mod accounts;
pub mod codec;
pub(crate) mod counters;
pub mod deferred_cleanup;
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
pub mod keep_expired;
mod key_filter;
pub mod lane;
pub mod lanes;
pub mod log;
pub mod moving;
pub mod object;
pub mod observe;
pub mod prefault;
pub mod raw;
pub mod rdb;
pub mod rebuild;
pub mod reclaim;
pub mod replay;
pub mod shadow;
pub mod slot_set;
pub mod slot_stream;
pub mod tracked;
pub mod usage;
pub mod waiting;
pub mod watch;

pub use effect::{Change, Effect, NodeWide};
pub use lane::{Access, Lane, SlotTable};
pub use lanes::{Busy, Held, Lanes, Patience};
pub use raw::{Entry, SHORT_MAX};

use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::{self, Key};
use capstan_node_resp::numbers;
use waiting::Ready;
use watch::{Watched, WatchedKey};

/// The keyspace as one command sees it.
#[allow(missing_debug_implementations)]
pub struct Data<'a> {
    lanes: &'a Lanes,
    locked: Locked<'a>,
    db: u8,
    now: UnixMs,
    /// Lookups and changes count as accesses of their keys.
    touches: bool,
    /// Keys that somebody waits for and that have been pushed to.
    ready: Vec<Ready>,
    /// An empty lane that is nobody's: see [`astray`].
    astray: Option<Box<Lane>>,
}

/// A command touches a key that its row does not declare, which only a fault in the program does. No lock is taken for it
/// behind everybody's back: it goes on with an empty lane, and is answered with an error.
#[cold]
fn astray<'l>(lanes: &Lanes, lane: &'l mut Option<Box<Lane>>) -> &'l mut Lane {
    debug_assert!(false, "a command touched a key that its row does not declare");
    lane.get_or_insert_with(|| Box::new(lanes.stand_in()))
}

/// Which lanes a command holds. `dispatch` takes them; nothing in here does, but for [`Data::visit`], which says so.
#[allow(missing_debug_implementations)]
pub enum Locked<'a> {
    /// The lane of its keys.
    One(Held<'a>),
    /// Several lanes, by their number: an emulated command over several slots, or a transaction.
    Many(Vec<Option<Held<'a>>>),
    /// None of its own: it has no keys, and may look at one lane after the other.
    Visiting(Visit<'a>),
}

/// Where a command is that looks at one lane after the other.
#[allow(missing_debug_implementations)]
pub struct Visit<'a> {
    patience: Patience,
    held: Option<Held<'a>>,
    /// It could not have this lane.
    busy: Option<Busy>,
}

impl<'a> Locked<'a> {
    /// No lane yet.
    #[inline]
    #[must_use]
    pub const fn nothing(patience: Patience) -> Self {
        Self::Visiting(Visit { patience, held: None, busy: None })
    }

    /// A lane, if it is held.
    #[inline]
    #[must_use]
    pub fn lane(&self, number: usize) -> Option<&Held<'a>> {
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
}

/// What a command leaves to `dispatch` instead of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    /// It has to wait for a lane, and to run again.
    Busy(Busy),
    /// It touched a key that its row does not declare.
    Astray,
}

impl<'a> Data<'a> {
    /// What a command of database `db` sees at time `now`.
    #[inline]
    #[must_use]
    pub const fn new(lanes: &'a Lanes, locked: Locked<'a>, db: u8, now: UnixMs) -> Self {
        Self { lanes, locked, db, now, touches: true, ready: Vec::new(), astray: None }
    }

    /// The lanes themselves.
    #[inline]
    #[must_use]
    pub const fn lanes(&self) -> &'a Lanes {
        self.lanes
    }

    /// The database.
    #[inline]
    #[must_use]
    pub const fn db(&self) -> u8 {
        self.db
    }

    /// The time that expiry is judged by.
    #[inline]
    #[must_use]
    pub const fn now(&self) -> UnixMs {
        self.now
    }

    /// The same lanes seen from another database (COPY, MOVE, SWAPDB).
    #[inline]
    pub const fn set_db(&mut self, db: u8) {
        self.db = db;
    }

    /// The lane of a slot: that of a declared key, or one that is visited.
    #[inline]
    pub fn lane(&mut self, slot: Slot) -> &mut Lane {
        let number = self.lanes.of(slot);
        self.held(number)
    }

    #[inline]
    fn held(&mut self, number: usize) -> &mut Lane {
        match self.locked.lane_mut(number) {
            Some(lane) => lane,
            None => astray(self.lanes, &mut self.astray),
        }
    }

    /// A lane, for a command that looks at whole lanes. Within a transaction it is held already; else it is taken now, and
    /// the one before is let go. `None`: a long command holds it, and this one must not wait here. It ends, and runs again
    /// at the lane's turn, unless it says that it has an answer all the same ([`Self::has_answer`]).
    pub fn visit(&mut self, number: usize) -> Option<&mut Lane> {
        if self.locked.lane(number).is_none()
            && let Locked::Visiting(visit) = &mut self.locked
        {
            // Let go before the next is taken: two that visit cannot block each other.
            visit.held = None;
            match self.lanes.claim(number, visit.patience) {
                Ok(held) => visit.held = Some(held),
                Err(busy) => {
                    visit.busy = Some(busy);
                    return None;
                }
            }
        }
        Some(self.held(number))
    }

    /// The command has an answer without the lane that it could not have.
    #[inline]
    pub const fn has_answer(&mut self) {
        if let Locked::Visiting(visit) = &mut self.locked {
            visit.busy = None;
        }
    }

    /// Why the command that has just run has no answer, or none that holds.
    #[inline]
    #[must_use]
    pub fn unanswered(&mut self) -> Option<Unanswered> {
        if self.astray.is_some() {
            self.astray = None;
            return Some(Unanswered::Astray);
        }
        match &self.locked {
            Locked::Visiting(Visit { busy: Some(busy), .. }) => Some(Unanswered::Busy(*busy)),
            Locked::One(_) | Locked::Many(_) | Locked::Visiting(_) => None,
        }
    }

    /// Each lane that is held.
    fn each_held(&mut self, mut visit: impl FnMut(&mut Lane)) {
        if let Locked::Many(held) = &mut self.locked {
            held.iter_mut().flatten().for_each(|held| visit(held));
        }
    }

    /// A connection watches a key from now on.
    pub fn watch(&mut self, key: Key<'_>, watched: &mut Watched) {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let expired = lane.find(db, key).is_some_and(|entry| Lane::has_expired(entry, now));
        let place = WatchedKey { db, slot: key.slot, hash: key.hash, key: key.bytes.into(), expired };
        if let Some(flag) = watched.add(place) {
            lane.watchers.add(db, key.bytes, flag);
        }
    }

    /// A connection watches nothing any more.
    pub fn unwatch(&mut self, watched: &mut Watched) {
        for (slot, left) in watched.leave() {
            let number = self.lanes.of(slot);
            match self.locked.lane_mut(number) {
                Some(lane) => left.clear_from(lane),
                None => self.lanes.leave(number, left),
            }
        }
    }

    /// Whether a watched key has changed, or has expired since it was watched.
    pub fn is_dirty(&mut self, watched: &Watched) -> bool {
        let now = self.now;
        watched.is_dirty()
            || watched.keys().iter().any(|key| {
                let place = Key { bytes: &key.key, slot: key.slot, hash: key.hash };
                let lane = self.lane(key.slot);
                !key.expired && lane.find(key.db, place).is_some_and(|e| Lane::has_expired(e, now))
            })
    }

    /// Removes, in two databases that are about to change places, the watched keys whose time has come (rule `primary-expires-keys`). One that
    /// has expired on one side and is missing on the other is then missing before and after: that is no change.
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

    /// Applies a node-wide record, for which every lane is held.
    pub fn apply_node_wide(&mut self, record: NodeWide) {
        let Locked::Many(held) = &mut self.locked else {
            astray(self.lanes, &mut self.astray);
            return;
        };
        self.lanes.apply_node_wide_held(held.iter_mut().flatten().map(|held| &mut **held), record);
        if let NodeWide::SwapDb(a, b) = record {
            self.note_swapped([a, b]);
        }
    }

    /// A key's entry, if it is there and has not expired. Counts a hit or a miss, as a read does.
    #[inline]
    pub fn read(&mut self, key: Key<'_>) -> Option<&Entry> {
        self.read_touching(key, self.touches)
    }

    /// The same, with the caller's choice whether that is an access of the key.
    #[inline]
    pub fn read_touching(&mut self, key: Key<'_>, touches: bool) -> Option<&Entry> {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        match lane.live(db, key, now) {
            Some(at) => {
                lane.counters().hit();
                lane.use_entry(key.slot, at, touches).map(|entry| &*entry)
            }
            None => {
                lane.counters().miss();
                lane.notify(db, events::Class::MISS, "keymiss", key.bytes);
                None
            }
        }
    }

    /// A key's entry, if it is there and has not expired. Counts nothing, as a write does.
    #[inline]
    pub fn peek(&mut self, key: Key<'_>) -> Option<&Entry> {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let at = lane.live(db, key, now)?;
        lane.slot(key.slot).table().get_bucket(at)
    }

    /// Changes a key.
    #[inline]
    pub fn apply(&mut self, key: Key<'_>, change: Change<'_>) {
        if !self.touches {
            return self.apply_untouched(key, change);
        }
        let db = self.db;
        let effect = Effect { slot: key.slot, db, key: key.bytes, change };
        let lane = self.lane(key.slot);
        lane.apply_hashed(key.hash, &effect);
        if change.brings_an_element() && lane.waiting.is_wanted(db, key.bytes) {
            self.note_ready(key);
        }
    }

    /// OBJECT ENCODING takes a string for one that was written into. No byte changes, so as in Redis neither a replica nor
    /// a watcher hears of it.
    pub fn count_as_written(&mut self, key: Key<'_>) {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let entry = lane.live(db, key, now).and_then(|at| effect::places::entry_mut(lane, key.slot, at));
        if let Some(entry) = entry.filter(
            |entry| matches!(object::Value::of(entry), object::Value::Text(text) if text.len() <= SHORT_MAX),
        ) {
            entry.write(0, b"");
        }
    }

    /// Whether somebody waits for what was put into a key.
    #[inline]
    #[must_use]
    pub const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Something was put into a key that somebody waits for.
    #[cold]
    pub fn note_ready(&mut self, key: Key<'_>) {
        let ready = Ready { db: self.db, slot: key.slot, hash: key.hash, bytes: key.bytes.into() };
        if self.ready.last() != Some(&ready) {
            self.ready.push(ready);
        }
    }

    /// The first of these keys.
    pub fn take_ready(&mut self) -> Option<Ready> {
        if self.ready.is_empty() { None } else { Some(self.ready.remove(0)) }
    }

    /// Whether the lane of a slot is held.
    #[inline]
    #[must_use]
    pub fn holds(&self, slot: Slot) -> bool {
        self.locked.lane(self.lanes.of(slot)).is_some()
    }

    /// After two databases have changed places: whoever waits in one may find something now.
    fn note_swapped(&mut self, databases: [u8; 2]) {
        let home = self.db;
        let mut wanted = Vec::new();
        self.each_held(|lane| wanted.append(&mut lane.waiting.keys(|db| databases.contains(&db))));
        for (db, key) in wanted {
            self.db = db;
            let hash = self.lanes.hash(&key);
            self.note_ready(Key { bytes: &key, slot: Slot::of_key(&key), hash });
        }
        self.db = home;
    }
}
