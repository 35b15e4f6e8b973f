//! A copy of all slots as a stream of pieces: one mechanism for full copies, checkpoints, migrations (rule `marker-begins-copy`).
//!
//! A lane is held for one piece at a time, and under the same hold the caller marks in the log where the piece was
//! taken. So every key is copied at one point of the log: what changes it later is in the log after the marker. A key
//! that comes into being behind the place that was reached is in the log as well.
//!
//! Buckets are visited in order. When entries of a slot change their buckets meanwhile (its table grew or shrank), or a
//! value moves to another key, that slot begins again. A slot that begins again and again is taken in one hold.
//!
//! A large value is only noted on that way. It is taken afterwards, in parts (`parts.rs`) and by its name: the slot's table may
//! grow meanwhile.
//!
//! Pure: lanes in, bytes out.

mod parts;

use super::codec;
use super::effect::{Change, Effect, KeyChange};
use super::hash::Hasher;
use super::lane::{Lane, SlotTable};
use super::object::{Kind, Room};
use super::raw::Entry;
use super::rebuild;
use capstan_base::level::Level;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use parts::{Parts, Went};
use std::collections::BTreeSet;

/// How much is done while a lane is held. Some 100 to 200 us of misses, or 20 us of copying.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    /// Bytes of effects. A value that occupies more is large.
    pub bytes: usize,
    /// Buckets and slots that are looked at.
    pub steps: usize,
    /// What begins again and again may be taken at once, however long that is.
    pub long: bool,
    /// A slot begins with its version. That means something only within the same shard (rule `free-on-release`).
    pub versions: bool,
}

impl Budget {
    /// One hold's worth.
    pub const OF_A_HOLD: Self = Self { bytes: 128 * 1024, steps: 1024, long: false, versions: true };
    /// One hold's worth for another shard, whose primary has clients of its own to serve between two pieces.
    pub const OF_A_MOVE: Self = Self { bytes: 64 * 1024, steps: 256, long: false, versions: false };

    fn is_large(self, entry: &Entry) -> bool {
        entry.object().map_or(entry.value().len(), |object| object.memory()) > self.bytes
    }
}

/// A slot that begins for the so-manieth time is taken in one hold. A table of a million keys doubles ten times.
const BEGINNINGS_MAX: u32 = 32;
/// So many long strings get their room when their slot begins, the others when they are met.
const SURVEYED_MAX: usize = 256;
/// An entry is asked for so many buckets before it is read.
const AHEAD: usize = 16;

/// A database and a key.
type Name = (u8, Box<[u8]>);

/// Where the stream goes on within a lane.
#[derive(Debug, Clone, Default)]
pub struct Place {
    /// Counted among the lane's slots.
    slot: usize,
    /// How often that slot has begun.
    beginnings: u32,
    /// How often its entries had changed their buckets when it last did, and its values their keys.
    moves: u32,
    renames: u32,
    stage: Stage,
    /// The next bucket of the survey, or of the walk.
    bucket: usize,
    /// Large values that are still to be taken.
    large: BTreeSet<Name>,
    /// How far the first of them is.
    parts: Parts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// Long strings are looked for before the slot begins, so that the copy has room for them before the log writes far into one.
    #[default]
    Survey,
    /// From bucket to bucket.
    Walk,
    /// From large value to large value.
    Large,
}

/// What one hold has taken; nothing, if it was spent looking.
#[derive(Debug, Default)]
pub struct Taken {
    /// Slots that begin with this piece.
    pub begins: Vec<Slot>,
    /// The effects that build its keys, as [`codec`] writes them.
    pub effects: Vec<u8>,
    /// How many keys it ends.
    pub keys: u64,
    /// It ends before something that never rests.
    meets_restless: bool,
}

impl Taken {
    fn is_empty(&self) -> bool {
        self.begins.is_empty() && self.effects.is_empty()
    }

    /// Whether this is no piece, because what comes first wants a budget that is [`Budget::long`].
    #[must_use]
    pub fn wants_long_hold(&self) -> bool {
        self.meets_restless && self.is_empty()
    }
}

/// Takes the next piece of the slots that are wanted, for readers of a level. `None` when the lane has no more of them.
pub fn take_of(
    lane: &Lane,
    place: &mut Place,
    (mut left, level): (Budget, Level),
    wanted: impl Fn(Slot) -> bool,
) -> Option<Taken> {
    let mut taken = Taken::default();
    while let Some((slot, table)) = lane.slot_at(place.slot) {
        let mut visit =
            Visit { slot, table, hasher: lane.hasher(), level, left: &mut left, taken: &mut taken };
        if wanted(slot) && visit.go_on(place).is_none() {
            return Some(taken);
        }
        *place = Place { slot: place.slot + 1, ..Place::default() };
    }
    (!taken.is_empty()).then_some(taken)
}

/// A slot during one hold. Its steps give `None` where the hold is over before they are.
struct Visit<'a> {
    slot: Slot,
    table: &'a SlotTable,
    hasher: &'a Hasher,
    level: Level,
    left: &'a mut Budget,
    taken: &'a mut Taken,
}

impl<'a> Visit<'a> {
    fn go_on(&mut self, place: &mut Place) -> Option<()> {
        self.step()?;
        let is_valid = match place.stage {
            Stage::Survey => self.survey(place).map(|()| false)?,
            Stage::Walk => (place.moves, place.renames) == (self.table.moves, self.table.renames),
            Stage::Large => place.renames == self.table.renames,
        };
        if !is_valid && place.beginnings >= BEGINNINGS_MAX {
            return self.all_at_once();
        }
        if !is_valid {
            self.begin(place);
        }
        if place.stage == Stage::Walk {
            self.walk(place)?;
            place.stage = Stage::Large;
        }
        self.large_ones(place)
    }

    fn step(&mut self) -> Option<()> {
        self.left.steps = self.left.steps.checked_sub(1)?;
        (self.taken.effects.len() < self.left.bytes).then_some(())
    }

    /// Shows the entries from a bucket on.
    fn buckets(&mut self, bucket: &mut usize, mut each: impl FnMut(&mut Self, &'a Entry)) -> Option<()> {
        let table = self.table.table();
        while *bucket < table.num_buckets() {
            self.step()?;
            table.get_bucket(*bucket + AHEAD).into_iter().for_each(|entry| entry.first_line().fetch());
            table.get_bucket(*bucket).into_iter().for_each(|entry| each(self, entry));
            *bucket += 1;
        }
        Some(())
    }

    /// What this misses the walk finds.
    fn survey(&mut self, Place { bucket, large, .. }: &mut Place) -> Option<()> {
        if self.table.bytes() < Room::LONG_BYTES {
            return Some(());
        }
        self.buckets(bucket, |_, entry| {
            if entry.value().len() >= Room::LONG_BYTES && large.len() < SURVEYED_MAX {
                large.insert((entry.db(), entry.key().into()));
            }
        })
    }

    fn begin(&mut self, place: &mut Place) {
        self.taken.begins.push(self.slot);
        self.put_version();
        let (slot, beginnings, SlotTable { moves, renames, .. }) =
            (place.slot, place.beginnings + 1, self.table);
        let fresh = Place {
            slot,
            beginnings,
            moves: *moves,
            renames: *renames,
            stage: Stage::Walk,
            ..Place::default()
        };
        for name in std::mem::replace(place, fresh).large.iter().take(SURVEYED_MAX) {
            if let Some(entry) = self.find(name).filter(|entry| self.left.is_large(entry)) {
                self.note(entry, &mut place.large);
            }
        }
    }

    /// Below the sixth level only imported keys have a version, and they need none: nothing is released yet.
    fn put_version(&mut self) {
        let version = self.table.version;
        let is_read = self.level >= Level::SIXTH || version != SlotVersion::IMPORTED;
        if self.left.versions && is_read && version != SlotVersion::default() {
            let change = Change::Key(KeyChange::Version(version));
            codec::encode(&Effect { slot: self.slot, db: 0, key: b"", change }, &mut self.taken.effects);
        }
    }

    fn walk(&mut self, Place { bucket, large, .. }: &mut Place) -> Option<()> {
        self.buckets(bucket, |visit, entry| match visit.left.is_large(entry) {
            true => visit.note(entry, large),
            false => visit.whole(entry),
        })
    }

    /// A large value is left for later. A string begins here.
    fn note(&mut self, entry: &Entry, large: &mut BTreeSet<Name>) {
        if large.insert((entry.db(), entry.key().into())) && entry.kind() == Kind::Text {
            self.put(entry, parts::blank(entry, self.level));
        }
    }

    fn large_ones(&mut self, place: &mut Place) -> Option<()> {
        while let Some(name) = place.large.first() {
            self.step()?;
            match self.find(name) {
                Some(entry) if self.left.is_large(entry) => self.part(entry, &mut place.parts)?,
                Some(entry) => self.whole(entry),
                None => {}
            }
            place.large.pop_first();
            place.parts = Parts::default();
        }
        Some(())
    }

    fn part(&mut self, entry: &Entry, parts: &mut Parts) -> Option<()> {
        let (bytes, level) = (self.left.bytes, self.level);
        match parts.next(entry, bytes, level, |change| self.put(entry, change)) {
            Went::On => return None,
            Went::ToTheEnd => self.taken.keys += 1,
            Went::Nowhere => {
                self.may_take_long()?;
                self.whole(entry);
            }
        }
        Some(())
    }

    fn all_at_once(&mut self) -> Option<()> {
        self.may_take_long()?;
        self.taken.begins.push(self.slot);
        self.table.entries().for_each(|entry| self.whole(entry));
        Some(())
    }

    fn may_take_long(&mut self) -> Option<()> {
        self.taken.meets_restless = !self.left.long;
        self.left.long.then_some(())
    }

    fn whole(&mut self, entry: &Entry) {
        self.taken.keys += 1;
        if self.level >= Level::FIFTH {
            return rebuild::instead(entry, self.level, |change| self.put(entry, change));
        }
        if entry.kind() != Kind::Text {
            // What the log has built up of it so far is replaced, not added to.
            self.put(entry, Change::DELETE);
        }
        rebuild::all(entry, |change| self.put(entry, change));
    }

    fn put(&mut self, entry: &Entry, change: Change<'_>) {
        codec::encode(
            &Effect { slot: self.slot, db: entry.db(), key: entry.key(), change },
            &mut self.taken.effects,
        );
    }

    fn find(&self, (db, key): &Name) -> Option<&'a Entry> {
        self.table.table().find(self.hasher.hash(key), |entry| entry.is(*db, key))
    }
}

#[cfg(test)]
mod tests;
