//! Brings the stored keys into line with the setting and the newest dictionary, in short steps under one lane's lock.

use super::goal::Goal;
use super::sample::compressible_value;
use super::{Compression, TrainingReason};
use crate::compaction::Progress;
use crate::lane::Lane;
use crate::lanes::Lanes;
use crate::raw::StoredEntry;
use crate::shadow::Shadow;
use crate::slot_set::SlotSet;
use capstan_base::slot::Slot;
use std::sync::atomic::Ordering::Relaxed;

/// A step ends when it has converted values of this many bytes, which takes about 100 microseconds.
const STEP_BYTES: usize = 16 << 10;
/// Looking at a bucket or a slot counts as much as converting this many bytes.
const BUCKET_BYTES: usize = 16;
/// While memory is plentiful, another walk waits for one idle step for each of this many steps that the last took.
const STEPS_PER_IDLE_STEP: usize = 50;
/// The most dictionaries that are tried on arriving data that does not fit.
const ROUNDS_MAX: usize = 16;

/// Where a walk continues within a slot.
#[derive(Debug, Clone, Copy, Default)]
struct SlotCursor {
    bucket: usize,
    /// See [`crate::SlotTable::moves`].
    moves: u32,
}

impl Lane {
    /// Converts the entry in `bucket`, and returns the bytes that it has processed.
    fn convert_bucket(&mut self, slot: Slot, bucket: usize, goal: &mut Goal, may_grow: bool) -> usize {
        let entry = self.slots[slot.index() >> self.shift].entries.get_bucket(bucket);
        let Some(stored) = entry.filter(|entry| !goal.is_met_by(entry)) else { return 0 };
        let (len, was_compressed) = (stored.inline_len(), stored.is_compressed());
        if !goal.is_on {
            if was_compressed && may_grow {
                self.expand_compressed(slot, bucket);
            }
            return if was_compressed { len } else { 0 };
        }
        let compressed = {
            let entry = stored.expanded();
            let Some(value) = compressible_value(&entry) else { return 0 };
            let compressed = self.compression.shared.compress(&entry, value);
            let new_bytes =
                compressed.as_ref().map_or_else(|| stored.expanded_bytes(), StoredEntry::allocated);
            match (new_bytes.saturating_sub(stored.allocated()), goal.older_dictionary_of(stored)) {
                // Each sample would ask for another walk, as long as no dictionary can be added.
                (0, _) if self.compression.shared.must_retire_dictionary.load(Relaxed) => {}
                // Only values that the newest dictionary does not enlarge are sampled, or two could take turns forever.
                (0, _) => self.compression.sample(value),
                (_, Some(older)) if older.is_retiring && may_grow => {}
                (growth_bytes, Some(older)) => {
                    older.keep_entry(growth_bytes);
                    return len;
                }
                (_, None) => {
                    // Values that are left from before compression was turned off train its first dictionary.
                    if goal.newest.is_none() {
                        self.compression.sample(value);
                    }
                    return len;
                }
            }
            compressed
        };
        match compressed {
            Some(compressed) => self.change_form(slot, bucket, compressed),
            None => self.expand_compressed(slot, bucket),
        }
        len
    }

    /// Converts the entries of `slot` from `cursor` on, while `budget_bytes` lasts.
    fn convert_slot(
        &mut self,
        slot: Slot,
        cursor: &mut SlotCursor,
        goal: &mut Goal,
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
            let progress =
                lane.convert_slot(slot, &mut self.cursor, &mut self.goal, has_room, &mut budget_bytes);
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
            if has_room && walk.goal.choose_retiring(compression) {
                walk.lane = 0;
                return Progress::More;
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

/// Trains dictionaries and calls `convert` for each, until the values that it samples yield no better one. Returns the goal
/// of the last call. Blocking.
fn convert_until_stable(compression: &Compression, mut convert: impl FnMut(&mut Goal)) -> Option<Goal> {
    let mut last_goal = None;
    for _ in 0..ROUNDS_MAX {
        let has_new_dictionary = compression.train(TrainingReason::OutOfMemory);
        let mut goal = Goal::of(compression);
        if !goal.is_on || last_goal.is_some() && !has_new_dictionary {
            break;
        }
        convert(&mut goal);
        last_goal = Some(goal);
    }
    last_goal
}

impl Lanes {
    /// Trains dictionaries, and recompresses the keys in `slots` that they shrink. Blocking.
    pub fn compress_arrived(&self, slots: &SlotSet) {
        convert_until_stable(self.compression(), |goal| {
            for slot in slots.slots() {
                let mut cursor = SlotCursor::default();
                loop {
                    let (mut lane, mut budget_bytes) = (self.lock(self.of(slot)), STEP_BYTES);
                    if lane.convert_slot(slot, &mut cursor, goal, false, &mut budget_bytes) == Progress::Done
                    {
                        break;
                    }
                }
            }
        });
    }
}

impl Shadow {
    /// Trains dictionaries, and recompresses the shadow's keys so that they take the least memory. Blocking.
    pub fn compress(&mut self, compression: &Compression) {
        let mut convert = |goal: &mut Goal| {
            let mut budget_bytes = usize::MAX;
            for slot in Slot::all() {
                self.lane(slot).convert_slot(slot, &mut SlotCursor::default(), goal, true, &mut budget_bytes);
            }
        };
        if let Some(mut goal) = convert_until_stable(compression, &mut convert)
            && goal.choose_retiring(compression)
        {
            convert(&mut goal);
        }
    }
}
