//! Brings the stored keys into line with the setting and the newest dictionary, in short steps under one lane's lock.

use super::sample::compressible_value;
use super::{Compression, Dictionary, TrainingReason};
use crate::compaction::Progress;
use crate::lane::Lane;
use crate::lanes::Lanes;
use crate::raw::StoredEntry;
use crate::shadow::Shadow;
use capstan_base::slot::Slot;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

/// A step ends when it has converted values of this many bytes, which takes about 100 microseconds.
const STEP_BYTES: usize = 16 << 10;
/// Looking at a bucket or a slot counts as much as converting this many bytes.
const BUCKET_BYTES: usize = 16;
/// While memory is plentiful, another walk waits for one idle step for each of this many steps that the last took.
const STEPS_PER_IDLE_STEP: usize = 50;

/// What a walk makes of the entries.
#[derive(Debug)]
struct Goal {
    is_on: bool,
    newest: Option<Weak<Dictionary>>,
    /// Its entries are converted even if that makes them larger.
    retiring: Option<Weak<Dictionary>>,
}

impl Goal {
    fn of(compression: &Compression) -> Self {
        Self {
            is_on: compression.is_on(),
            newest: compression.newest_dictionary(),
            retiring: compression.dictionary_to_retire(),
        }
    }
}

fn is_compressed_with(entry: &StoredEntry, dictionary: Option<&Weak<Dictionary>>) -> bool {
    entry.dictionary().zip(dictionary).is_some_and(|(own, other)| std::ptr::eq(own, other.as_ptr()))
}

/// Where a walk continues within a slot.
#[derive(Debug, Clone, Copy, Default)]
struct SlotCursor {
    bucket: usize,
    /// See [`crate::SlotTable::moves`].
    moves: u32,
}

impl Lane {
    /// Converts the entry in `bucket`, and returns the bytes that it has processed.
    fn convert_bucket(&mut self, slot: Slot, bucket: usize, goal: &Goal, may_grow: bool) -> usize {
        let entry = self.slots[slot.index() >> self.shift].entries.get_bucket(bucket);
        let Some(stored) =
            entry.filter(|entry| !goal.is_on || !is_compressed_with(entry, goal.newest.as_ref()))
        else {
            return 0;
        };
        let (len, was_compressed) = (stored.inline_len(), stored.is_compressed());
        let must_convert = may_grow && (!goal.is_on || is_compressed_with(stored, goal.retiring.as_ref()));
        let compressed = if goal.is_on {
            let entry = stored.expanded();
            let Some(value) = compressible_value(&entry) else { return 0 };
            match goal.newest {
                Some(_) => self.compression.shared.compress(&entry, value),
                None => self.compression.sample_and_compress(&entry),
            }
        } else {
            None
        };
        match compressed {
            Some(compressed) if must_convert || compressed.allocated() <= stored.allocated() => {
                self.change_form(slot, bucket, compressed);
            }
            None if must_convert && was_compressed => self.expand_compressed(slot, bucket),
            Some(_) | None => {}
        }
        if goal.is_on || was_compressed { len } else { 0 }
    }

    /// Converts the entries of `slot` from `cursor` on, while `budget_bytes` lasts.
    fn convert_slot(
        &mut self,
        slot: Slot,
        cursor: &mut SlotCursor,
        goal: &Goal,
        may_grow: bool,
        budget_bytes: &mut usize,
    ) -> Progress {
        let table = self.slot(slot);
        if cursor.moves != table.moves() {
            *cursor = SlotCursor { bucket: 0, moves: table.moves() };
        }
        let buckets = table.table().num_buckets();
        *budget_bytes = budget_bytes.saturating_sub(BUCKET_BYTES);
        while cursor.bucket < buckets {
            let bytes = BUCKET_BYTES + self.convert_bucket(slot, cursor.bucket, goal, may_grow);
            (cursor.bucket, *budget_bytes) = (cursor.bucket + 1, budget_bytes.saturating_sub(bytes));
            if *budget_bytes == 0 {
                return Progress::More;
            }
        }
        *cursor = SlotCursor::default();
        Progress::Done
    }
}

/// One walk over all slots.
#[derive(Debug)]
struct Walk {
    goal: Goal,
    lane: usize,
    /// The index among the lane's slots.
    slot: usize,
    cursor: SlotCursor,
    steps: usize,
    /// Whether the setting or the dictionary has changed, so that the walk replaces most entries.
    has_new_goal: bool,
}

impl Walk {
    fn step(&mut self, lane: &mut Lane, has_room: bool) {
        let mut budget_bytes = STEP_BYTES;
        self.steps += 1;
        while budget_bytes > 0 {
            let Some((slot, _)) = lane.slot_at(self.slot) else {
                (self.lane, self.slot) = (self.lane + 1, 0);
                return;
            };
            let progress = lane.convert_slot(slot, &mut self.cursor, &self.goal, has_room, &mut budget_bytes);
            self.slot += usize::from(progress == Progress::Done);
        }
    }
}

/// Performs the background work of compression. A node has one.
#[derive(Debug, Default)]
pub struct Converter {
    walk: Option<Walk>,
    /// The idle steps that must pass before another walk.
    idle_steps_left: usize,
    /// The next lane whose latest edited values are compressed while no walk runs.
    idle_lane: usize,
}

impl Converter {
    /// Converts a few entries. An entry becomes larger only if the node `has_room`. After `Done`, call this again on
    /// [`Compression::work_available`], and regularly.
    pub fn step(&mut self, lanes: &Lanes, has_room: bool) -> Progress {
        let compression = lanes.compression();
        let may_walk_again =
            self.walk.is_none() && (self.idle_steps_left == 0 || !compression.has_plenty_of_memory());
        let has_new_goal = compression.needs_conversion.swap(false, Relaxed);
        if has_new_goal || may_walk_again && compression.wants_another_walk.swap(false, Relaxed) {
            let (goal, cursor) = (Goal::of(compression), SlotCursor::default());
            self.walk = Some(Walk { goal, lane: 0, slot: 0, cursor, steps: 0, has_new_goal });
        }
        let Some(walk) = self.walk.as_mut().filter(|walk| walk.goal.is_on || has_room) else {
            return self.compress_edited(lanes);
        };
        if walk.lane == lanes.count() {
            if walk.goal.newest.is_some() {
                compression.awaits_first_conversion.store(false, Relaxed);
            }
            compression.needs_compaction.fetch_or(walk.has_new_goal && walk.goal.newest.is_some(), Relaxed);
            (self.idle_steps_left, self.walk) = (walk.steps / STEPS_PER_IDLE_STEP, None);
            return Progress::More;
        }
        // A lane that a long command holds is tried again at the next call.
        let Some(mut lane) = lanes.enter_briefly(walk.lane) else { return Progress::Done };
        walk.step(&mut lane, has_room);
        Progress::More
    }

    /// Compresses the latest edited values of the next lane. Returns `Done` after the last lane.
    fn compress_edited(&mut self, lanes: &Lanes) -> Progress {
        if let Some(mut lane) = lanes.try_lock(self.idle_lane) {
            lane.compress_edited();
        }
        self.idle_lane = (self.idle_lane + 1) % lanes.count();
        if self.idle_lane != 0 {
            return Progress::More;
        }
        self.idle_steps_left = self.idle_steps_left.saturating_sub(1);
        Progress::Done
    }

    /// Returns whether stored keys are being converted.
    #[must_use]
    pub const fn is_converting(&self) -> bool {
        self.walk.is_some()
    }
}

impl Lanes {
    /// Trains a dictionary, and recompresses the keys in `slots` that it shrinks. Blocking.
    pub fn compress_arrived(&self, slots: impl Iterator<Item = Slot>) {
        self.compression().train(TrainingReason::OutOfMemory);
        let goal = Goal::of(self.compression());
        for slot in slots.filter(|_| goal.is_on && goal.newest.is_some()) {
            let mut cursor = SlotCursor::default();
            loop {
                let (mut lane, mut budget_bytes) = (self.lock(self.of(slot)), STEP_BYTES);
                if lane.convert_slot(slot, &mut cursor, &goal, false, &mut budget_bytes) == Progress::Done {
                    break;
                }
            }
        }
    }
}

impl Shadow {
    /// Trains a dictionary, and recompresses the shadow's keys that it shrinks. Blocking.
    pub fn compress(&mut self, compression: &Compression) {
        compression.train(TrainingReason::OutOfMemory);
        let (goal, mut budget_bytes) = (Goal::of(compression), usize::MAX);
        for slot in Slot::all().filter(|_| goal.is_on && goal.newest.is_some()) {
            self.lane(slot).convert_slot(slot, &mut SlotCursor::default(), &goal, false, &mut budget_bytes);
        }
    }
}
