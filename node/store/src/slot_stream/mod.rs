//! Copies slots as a stream of pieces. Full syncs, checkpoints and migrations all use this (rule
//! `marker-begins-copy`).
//!
//! The caller locks a lane for one piece at a time, and under the same lock writes a marker to the log. So
//! every key is copied at a known point of the log, and all later changes to it follow the marker. A key that
//! is created in a bucket that was already visited is in the log too.
//!
//! Buckets are visited in order. If a slot's buckets are renumbered between two pieces (its table grew or
//! shrank), or a value moves to another key, the copy of that slot restarts. An entry that a step of a resize
//! moves to a higher bucket may be copied twice, and the second copy replaces the first. A slot that restarts
//! too often is copied in a single piece.
//!
//! This scan only records the names of large values. They are copied afterwards in parts (`parts.rs`), and
//! looked up by name, so the slot's table may grow meanwhile.
//!
//! This module does no I/O.

mod parts;

use super::codec;
use super::effect::{Change, Effect, KeyChange};
use super::lane::{Lane, SlotTable};
use super::object::{Kind, Preallocation};
use super::raw::{Entry, StoredEntry};
use super::rebuild;
use capstan_base::level::Level;
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use parts::{PartOutcome, Parts};
use std::collections::BTreeSet;

/// Limits the work for one piece, during which the lane is locked: about 100 to 200 µs of cache misses, or 20
/// µs of copying.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    /// Maximum bytes of effects. A value that occupies more than this counts as large.
    pub bytes: usize,
    /// Maximum number of buckets and slots to visit.
    pub steps: usize,
    /// Allows a slot or value to be copied in one piece, however long that takes, after concurrent changes
    /// have restarted its copy too often.
    pub long: bool,
    /// Whether the copy of each slot starts with its `SlotVersion`, which records the slot's last moves to
    /// and from this shard. It is meaningful only within the same shard (rule `free-on-release`).
    pub versions: bool,
}

impl Budget {
    /// The budget for a copy within the same shard.
    pub const STANDARD: Self = Self { bytes: 128 * 1024, steps: 1024, long: false, versions: true };
    /// The smaller budget for a copy to another shard, whose primary has its own clients to serve between
    /// pieces.
    pub const MIGRATION: Self = Self { bytes: 64 * 1024, steps: 256, long: false, versions: false };

    /// Returns `entry` if it is copied in several pieces. A compressed entry is small enough for one.
    fn large(self, entry: &StoredEntry) -> Option<&Entry> {
        entry
            .plain()
            .filter(|entry| entry.object().map_or(entry.value().len(), |object| object.memory()) > self.bytes)
    }
}

/// After the copy of a slot has started this many times, the slot is copied in one piece. Each growth of its
/// table restarts the copy, and a table doubles ten times on its way to a million keys.
const ATTEMPTS_MAX: u32 = 32;
/// The maximum number of long strings for which the receiver reserves capacity when the copy of their slot
/// starts. For the others it does so when the scan reaches them.
const SURVEYED_MAX: usize = 256;
/// The scan of a slot's table prefetches the start of the entry that is this many buckets ahead, and the rest of
/// the one halfway there.
const PREFETCH_DISTANCE: usize = 32;

/// A database and a key.
type Name = (u8, Box<[u8]>);

/// The position of a slot stream within a lane.
#[derive(Debug, Clone, Default)]
pub struct StreamCursor {
    /// The index of the current slot among the lane's slots.
    slot: usize,
    /// How many times the copy of this slot has begun.
    attempts: u32,
    /// The table's `moves` and `renames` counters when the copy of this slot last started or restarted.
    moves: u32,
    renames: u32,
    stage: CopyStage,
    /// The next bucket to visit in the `Survey` or `Walk` stage.
    bucket: usize,
    /// The large values that remain to be copied.
    large: BTreeSet<Name>,
    /// The progress within the first value of `large`.
    parts: Parts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CopyStage {
    /// Looks for long strings before the copy of the slot starts. The receiver can then reserve their
    /// capacity first, and need not grow a string when the log brings a write at a high offset.
    #[default]
    Survey,
    /// Copies the small values, bucket by bucket.
    Walk,
    /// Copies the large values, one after another.
    Large,
}

/// The piece produced while a lane was locked once. It is empty if the whole budget went on scanning and
/// nothing was copied.
#[derive(Debug, Default)]
pub struct SlotPiece {
    /// The slots whose copy starts or restarts with this piece.
    pub begins: Vec<Slot>,
    /// The effects that build the piece's keys, encoded by [`codec`].
    pub effects: Vec<u8>,
    /// The number of keys whose values are complete after this piece and were not before.
    pub keys: u64,
    /// Whether the piece ended before a slot or value whose copy has restarted too often, and that needs
    /// [`Budget::long`].
    stopped_at_restarts: bool,
}

impl SlotPiece {
    fn is_empty(&self) -> bool {
        self.begins.is_empty() && self.effects.is_empty()
    }

    /// Returns whether the piece is empty because the next slot or value needs a budget with [`Budget::long`]
    /// set.
    #[must_use]
    pub fn needs_long_budget(&self) -> bool {
        self.stopped_at_restarts && self.is_empty()
    }
}

/// Returns the next piece of the `wanted` slots, in a format that feature level `level` allows. Returns
/// `None` when all of them in this lane are done.
pub fn next_piece(
    lane: &Lane,
    place: &mut StreamCursor,
    mut left: Budget,
    level: Level,
    wanted: impl Fn(Slot) -> bool,
) -> Option<SlotPiece> {
    let mut taken = SlotPiece::default();
    while let Some((slot, table)) = lane.slot_at(place.slot) {
        let mut visit = Visit { slot, table, lane, level, left: &mut left, taken: &mut taken };
        if wanted(slot) && visit.resume(place).is_none() {
            return Some(taken);
        }
        *place = StreamCursor { slot: place.slot + 1, ..StreamCursor::default() };
    }
    (!taken.is_empty()).then_some(taken)
}

/// Copies keys of one slot while its lane is locked. The methods return `None` if they reach the limit on
/// bytes or steps (`left`) before they finish.
struct Visit<'a> {
    slot: Slot,
    table: &'a SlotTable,
    lane: &'a Lane,
    level: Level,
    left: &'a mut Budget,
    taken: &'a mut SlotPiece,
}

impl<'a> Visit<'a> {
    fn resume(&mut self, place: &mut StreamCursor) -> Option<()> {
        self.step()?;
        let is_valid = match place.stage {
            CopyStage::Survey => self.survey(place).map(|()| false)?,
            CopyStage::Walk => (place.moves, place.renames) == (self.table.moves, self.table.renames),
            CopyStage::Large => place.renames == self.table.renames,
        };
        if !is_valid && place.attempts >= ATTEMPTS_MAX {
            return self.all_at_once();
        }
        if !is_valid {
            self.begin(place);
        }
        if place.stage == CopyStage::Walk {
            self.walk(place)?;
            place.stage = CopyStage::Large;
        }
        self.copy_large_values(place)
    }

    fn step(&mut self) -> Option<()> {
        self.left.steps = self.left.steps.checked_sub(1)?;
        (self.taken.effects.len() < self.left.bytes).then_some(())
    }

    /// Calls `each` for the entries from `bucket` on, advancing `bucket`.
    fn buckets(
        &mut self,
        bucket: &mut usize,
        mut each: impl FnMut(&mut Self, &'a StoredEntry),
    ) -> Option<()> {
        let table = self.table.table();
        while *bucket < table.num_buckets() {
            self.step()?;
            table
                .get_bucket(*bucket + PREFETCH_DISTANCE)
                .into_iter()
                .for_each(|entry| entry.first_line().fetch());
            if let Some(entry) = table.get_bucket(*bucket + PREFETCH_DISTANCE / 2) {
                entry.further_lines().fetch();
            }
            table.get_bucket(*bucket).into_iter().for_each(|entry| each(self, entry));
            *bucket += 1;
        }
        Some(())
    }

    /// Collects the names of long strings in `large`. Missing some is harmless, because the `Walk` stage
    /// visits every entry.
    fn survey(&mut self, StreamCursor { bucket, large, .. }: &mut StreamCursor) -> Option<()> {
        if self.table.bytes() < Preallocation::LONG_BYTES {
            return Some(());
        }
        self.buckets(bucket, |_, entry| {
            if entry.kind() == Kind::Text
                && entry.inline_len() >= Preallocation::LONG_BYTES
                && large.len() < SURVEYED_MAX
            {
                large.insert((entry.db(), entry.key().into()));
            }
        })
    }

    fn begin(&mut self, place: &mut StreamCursor) {
        self.taken.begins.push(self.slot);
        self.put_version();
        if self.left.versions {
            let effects = &mut self.taken.effects;
            self.lane.bookmark_effects(self.slot).for_each(|effect| codec::encode(&effect, effects));
        }
        let (slot, beginnings, SlotTable { moves, renames, .. }) =
            (place.slot, place.attempts + 1, self.table);
        let fresh = StreamCursor {
            slot,
            attempts: beginnings,
            moves: *moves,
            renames: *renames,
            stage: CopyStage::Walk,
            ..StreamCursor::default()
        };
        for name in std::mem::replace(place, fresh).large.iter().take(SURVEYED_MAX) {
            if let Some(entry) = self.find(name).and_then(|entry| self.left.large(entry)) {
                self.defer_large(entry, &mut place.large);
            }
        }
    }

    /// Appends the slot's `SlotVersion`, unless it is the default or `Budget::versions` is off. Below feature
    /// level 6, the version that marks imported keys is omitted too, because no slot is released at those
    /// levels.
    fn put_version(&mut self) {
        let version = self.table.version;
        let is_read = self.level >= Level::SLOT_RELEASES || version != SlotVersion::IMPORTED;
        if self.left.versions && is_read && version != SlotVersion::default() {
            let change = Change::Key(KeyChange::Version(version));
            codec::encode(&Effect { slot: self.slot, db: 0, key: b"", change }, &mut self.taken.effects);
        }
    }

    fn walk(&mut self, StreamCursor { bucket, large, .. }: &mut StreamCursor) -> Option<()> {
        self.buckets(bucket, |visit, entry| match visit.left.large(entry) {
            Some(entry) => visit.defer_large(entry, large),
            None => visit.copy_entry(entry),
        })
    }

    /// Records a large value, to be copied in the `Large` stage. For a string, also appends the change that
    /// creates its blank value on the receiver.
    fn defer_large(&mut self, entry: &Entry, large: &mut BTreeSet<Name>) {
        if large.insert((entry.db(), entry.key().into())) && entry.kind() == Kind::Text {
            self.put(entry, parts::blank(entry, self.level));
        }
    }

    fn copy_large_values(&mut self, place: &mut StreamCursor) -> Option<()> {
        while let Some(name) = place.large.first() {
            self.step()?;
            match self.find(name) {
                Some(entry) if let Some(large) = self.left.large(entry) => {
                    self.part(large, &mut place.parts)?
                }
                Some(entry) => self.copy_entry(entry),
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
            PartOutcome::More => return None,
            PartOutcome::Last => {
                rebuild::protection(entry).into_iter().for_each(|change| self.put(entry, change));
                self.taken.keys += 1;
            }
            PartOutcome::TooManyRestarts => {
                self.require_long_budget()?;
                self.copy_entry(entry);
            }
        }
        Some(())
    }

    fn all_at_once(&mut self) -> Option<()> {
        self.require_long_budget()?;
        self.taken.begins.push(self.slot);
        self.table.entries().for_each(|entry| self.copy_entry(entry));
        Some(())
    }

    fn require_long_budget(&mut self) -> Option<()> {
        self.taken.stopped_at_restarts = !self.left.long;
        self.left.long.then_some(())
    }

    fn copy_entry(&mut self, entry: &StoredEntry) {
        let entry = &*entry.expanded();
        self.taken.keys += 1;
        if self.level >= Level::WHOLE_VALUE_COPIES {
            return rebuild::replace(entry, self.level, |change| self.put(entry, change));
        }
        if entry.kind() != Kind::Text {
            // Delete the key first. Effects from the log may have built a partial value on the receiver, and
            // the copy must replace that value, not add to it.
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

    fn find(&self, (db, key): &Name) -> Option<&'a StoredEntry> {
        self.table.table().find(self.lane.hasher().hash(key), |entry| entry.is(*db, key))
    }
}

#[cfg(test)]
mod tests;
