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
        let (compressed, saved_bytes) = {
            let entry = stored.expanded();
            let Some(value) = compressible_value(&entry) else { return 0 };
            let compressed = self.compression.shared.compress(&entry, value);
            let new_bytes =
                compressed.as_ref().map_or_else(|| stored.expanded_bytes(), StoredEntry::allocated);
            match (new_bytes.saturating_sub(stored.allocated()), goal.older_dictionary_of(stored)) {
                // Nothing is sampled while no dictionary can be added, because each sample would ask for another walk.
                (0, _) if self.compression.shared.must_retire_dictionary.load(Relaxed) => {}
                // Only values that the newest dictionary does not enlarge are sampled, or two could take turns forever.
                (0, _) => self.compression.sample(value),
                (_, Some(older)) if older.is_retiring(may_grow) => {}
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
            (compressed, stored.allocated().saturating_sub(new_bytes))
        };
        match compressed {
            Some(compressed) => self.change_form(slot, bucket, compressed),
            None => self.expand_compressed(slot, bucket),
        }
        if !was_compressed {
            self.compression.shared.note_first_saving(saved_bytes);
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
    /// The number of lanes that the walk has yet to finish.
    lanes_left: usize,
    /// Like `lanes_left`, but a better dictionary does not reset it. At 0, every entry has met some dictionary.
    first_lanes_left: usize,
    steps: usize,
    /// Whether the setting or the dictionary has changed, so that the walk replaces most entries.
    has_new_goal: bool,
}

impl Walk {
    fn step(&mut self, lane: &mut Lane, lanes: usize, has_room: bool) {
        let mut budget_bytes = STEP_BYTES;
        self.steps += 1;
        while budget_bytes > 0 {
            let Some((slot, _)) = lane.slot_at(self.slot) else {
                (self.lane, self.slot, self.lanes_left) = ((self.lane + 1) % lanes, 0, self.lanes_left - 1);
                self.first_lanes_left = self.first_lanes_left.saturating_sub(1);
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
            // A walk that is interrupted goes on from its place, so that its next sample has other values than the last.
            let (lane, slot, cursor) =
                self.walk.as_ref().map(|walk| (walk.lane, walk.slot, walk.cursor)).unwrap_or_default();
            let (goal, lanes_left) =
                (Goal::of(compression), lanes.count() + usize::from(self.walk.is_some()));
            let compressing_walk =
                self.walk.as_ref().filter(|walk| walk.goal.is_on && walk.goal.newest.is_some());
            let first_lanes_left = compressing_walk.map_or(lanes_left, |walk| walk.first_lanes_left);
            self.walk =
                Some(Walk { goal, lane, slot, cursor, lanes_left, first_lanes_left, steps: 0, has_new_goal });
        }
        let Some(walk) = self.walk.as_mut().filter(|walk| walk.goal.is_on || has_room) else {
            compression.reset_conversion_bytes();
            return self.compress_edited(lanes);
        };
        if walk.first_lanes_left == 0 && walk.goal.newest.is_some() {
            compression.awaits_first_conversion.store(false, Relaxed);
        }
        if walk.lanes_left == 0 {
            if walk.goal.choose_retiring(compression) {
                compression.conversion_bytes.fetch_add(walk.goal.retirement_bytes(), Relaxed);
                walk.lanes_left = lanes.count();
                return Progress::More;
            }
            compression.reset_conversion_bytes();
            compression.needs_compaction.fetch_or(walk.has_new_goal && walk.goal.newest.is_some(), Relaxed);
            (self.idle_steps_left, self.walk) = (walk.steps / STEPS_PER_IDLE_STEP, None);
            return Progress::More;
        }
        // A lane that a long command holds is tried again at the next call.
        let Some(mut lane) = lanes.enter_briefly(walk.lane) else { return Progress::Done };
        walk.step(&mut lane, lanes.count(), has_room);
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

/// Walks over `slots` with `step`, and trains on the way, until a whole round yields no better dictionary. Returns the goal
/// of that round. Blocking.
fn convert_until_stable(
    compression: &Compression,
    slots: &[Slot],
    mut step: impl FnMut(Slot, &mut SlotCursor, &mut Goal) -> Progress,
) -> Goal {
    compression.train(TrainingReason::OutOfMemory);
    let (mut goal, mut cursor) = (Goal::of(compression), SlotCursor::default());
    let (mut slots_left, mut rounds, mut index) = (slots.len(), 1, 0);
    while goal.is_on && slots_left > 0 {
        if step(slots[index], &mut cursor, &mut goal) == Progress::Done {
            (index, slots_left) = ((index + 1) % slots.len(), slots_left - 1);
        }
        if rounds < ROUNDS_MAX {
            compression.train(if slots_left == 0 {
                TrainingReason::OutOfMemory
            } else {
                TrainingReason::Routine
            });
            if goal.is_outdated(compression) {
                (goal, slots_left, rounds) = (Goal::of(compression), slots.len() + 1, rounds + 1);
            }
        }
    }
    goal
}

impl Lanes {
    /// Trains dictionaries, and recompresses the keys in `slots` that they shrink. Blocking.
    pub fn compress_arrived(&self, slots: &SlotSet) {
        convert_until_stable(self.compression(), &Vec::from_iter(slots.slots()), |slot, cursor, goal| {
            let (mut lane, mut budget_bytes) = (self.lock(self.of(slot)), STEP_BYTES);
            lane.convert_slot(slot, cursor, goal, false, &mut budget_bytes)
        });
    }
}

impl Shadow {
    /// Trains dictionaries, and recompresses the shadow's keys so that they take the least memory. Blocking.
    pub fn compress(&mut self, compression: &Compression) {
        let mut step = |slot, cursor: &mut SlotCursor, goal: &mut Goal| {
            let mut budget_bytes = STEP_BYTES;
            self.lane(slot).convert_slot(slot, cursor, goal, true, &mut budget_bytes)
        };
        let mut goal = convert_until_stable(compression, &Vec::from_iter(Slot::all()), &mut step);
        if goal.choose_retiring(compression) {
            for slot in Slot::all() {
                let mut cursor = SlotCursor::default();
                while step(slot, &mut cursor, &mut goal) == Progress::More {}
            }
        }
    }
}
