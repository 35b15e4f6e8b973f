//! Turns this node's values that a query selects into rows.
//!
//! An answer covers a slot if this node has the wanted role for it while its lane is locked. In a sharded cluster no
//! transaction or link spans slots, so one lane is locked at a time. Elsewhere all are, so that the answer shows one instant.
//! The values are selected before any row is written, so a query that is too long for a worker thread wastes little.

use super::messages::{self, Answer};
use super::{LabelQuery, check_rows_bytes, refused};
use capstan_node_datatype::command::selection::{Label, Row};
use capstan_node_engine::services::Services;
use capstan_node_live_indexes::{Failure, Pace, Role};
use capstan_node_resp::key::Key;
use capstan_node_store::labels::{RequiredLabels, selectable_value};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Lane, LaneGuard, Lanes, Locked, StoredEntry};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use std::collections::HashSet;
use std::ops::RangeInclusive;

/// The steps of a [`Pace`] for one step through the index of labels.
const INDEX_STEPS: usize = 4;
/// The steps for finding a candidate's value. [`Matching`] counts those for checking its labels.
const CANDIDATE_STEPS: usize = 40;
/// The steps for one unit of `Selection::work`.
const WORK_UNIT_STEPS: usize = 24;
/// Steps through the index are counted in batches of this many, because counting may read the clock.
const INDEX_BATCH: usize = 64;

/// The number of comparisons of a label with a condition that take one step.
const COMPARISONS_PER_STEP: usize = 2;
/// Each this many bytes of a label count as a further comparison.
const BYTES_PER_COMPARISON: usize = 64;
/// No query has more conditions on labels, however many words it has.
const CONDITIONS_MAX: usize = 128;
/// Comparisons are counted in batches of at least this many, because counting may read the clock.
const COMPARISON_BATCH: usize = 4096;

/// Counts the work of checking labels, each of which may be compared with every word of the query.
struct Matching<'a> {
    pace: &'a Pace<'a>,
    conditions: usize,
    /// The comparisons that `pace` does not know of yet.
    comparisons: usize,
}

impl<'a> Matching<'a> {
    fn new(pace: &'a Pace<'a>, query_words: usize) -> Self {
        Self { pace, conditions: query_words.min(CONDITIONS_MAX), comparisons: 0 }
    }

    const fn add(&mut self, label: Label<'_>) {
        self.comparisons +=
            self.conditions * (1 + (label.name.len() + label.value.len()) / BYTES_PER_COMPARISON);
    }

    /// Fails if the labels that have been added are too much work for the pace.
    fn check(&mut self) -> Result<(), Failure> {
        if self.comparisons < COMPARISON_BATCH { Ok(()) } else { self.finish() }
    }

    fn finish(&mut self) -> Result<(), Failure> {
        count_steps(self.pace, std::mem::take(&mut self.comparisons) / COMPARISONS_PER_STEP)
    }
}

/// The place of an entry while its lane is locked.
#[derive(Clone, Copy)]
struct Place {
    slot: Slot,
    bucket: usize,
}

impl Place {
    fn entry(self, lane: &Lane) -> Option<&StoredEntry> {
        lane.slot(self.slot).table().get_bucket(self.bucket)
    }
}

pub(super) struct Scan<'a> {
    services: &'a Services,
    lanes: &'a Lanes,
    query: &'a LabelQuery,
    wanted: &'a SlotSet,
    role: &'a Role,
    /// The keys that the source of a migration has answered for.
    excluded_keys: HashSet<&'a [u8]>,
    now: UnixMs,
    pace: &'a Pace<'a>,
    answer: Answer,
    answer_bytes: usize,
    row_buffer: Vec<u8>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        services: &'a Services,
        query: &'a LabelQuery,
        wanted: &'a SlotSet,
        role: &'a Role,
        now: UnixMs,
        pace: &'a Pace<'a>,
    ) -> Result<Self, Failure> {
        let counted_keys = if let Role::Target { counted_keys } = role { &counted_keys[..] } else { &[] };
        count_steps(pace, counted_keys.len() * CANDIDATE_STEPS)?;
        Ok(Self {
            services,
            lanes: &services.engine.lanes,
            query,
            wanted,
            role,
            excluded_keys: counted_keys.iter().map(Vec::as_slice).collect(),
            now,
            pace,
            answer: Answer::default(),
            answer_bytes: 0,
            row_buffer: Vec::new(),
        })
    }

    /// Locks the lanes, and returns the answer. Fails if that covers no slot.
    pub(super) fn run(mut self) -> Result<Answer, Failure> {
        if self.services.engine.is_sharded {
            for number in self.wanted_lanes() {
                let lane = self.lock(number)?;
                let places = self.select(&lane)?;
                self.write_rows(&lane, &places, &|wanted| (wanted == number).then_some(&*lane))?;
            }
        } else {
            let mut held = self.lock_all()?;
            let selected: Vec<_> =
                held.iter().flatten().map(|lane| self.select(lane)).collect::<Result<_, _>>()?;
            for (number, places) in selected.iter().enumerate() {
                let lane_of = |number: usize| held.get(number)?.as_deref();
                lane_of(number).map_or(Ok(()), |lane| self.write_rows(lane, places, &lane_of))?;
                if !self.query.selection.follows_links() {
                    held[number] = None;
                }
            }
        }
        if self.answer.slots.is_empty() { Err(Failure::slots_moving()) } else { Ok(self.answer) }
    }

    /// Returns the answer for the lanes that are `locked`.
    pub(super) fn run_holding(mut self, locked: &Locked<'_>) -> Result<Answer, Failure> {
        let lane_of = |number| locked.lane(number).map(|lane| &**lane);
        for number in self.wanted_lanes() {
            let lane = lane_of(number).ok_or_else(Failure::slots_moving)?;
            let places = self.select(lane)?;
            self.write_rows(lane, &places, &lane_of)?;
        }
        Ok(self.answer)
    }

    fn wanted_lanes(&self) -> Vec<usize> {
        let count = self.lanes.count();
        if self.wanted.count() as usize >= count {
            return (0..count).collect();
        }
        let mut numbers = Vec::from_iter(self.wanted.slots().map(|slot| self.lanes.of(slot)));
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    fn lock(&self, number: usize) -> Result<LaneGuard<'a>, Failure> {
        match self.pace {
            Pace::Worker(_) => self.lanes.enter(number).map_err(|_| Failure::Stopped),
            Pace::Until(_) | Pace::Metered(_) => Ok(self.lanes.lock_long(number)),
        }
    }

    fn lock_all(&self) -> Result<Vec<Option<LaneGuard<'a>>>, Failure> {
        match self.pace {
            Pace::Worker(_) => (0..self.lanes.count()).map(|number| self.lock(number).map(Some)).collect(),
            Pace::Until(_) | Pace::Metered(_) => Ok(self.lanes.lock_several(|_| true)),
        }
    }

    /// Adds the slots of `lane` for which this node answers, and returns the range from the first to the last.
    fn cover(&mut self, lane: &Lane) -> Result<Option<RangeInclusive<Slot>>, Failure> {
        let accesses = self.role.accesses();
        if !self.services.engine.is_sharded {
            // All slots have the same access, and looking at each would take longer than most queries.
            if !lane.slot_at(0).is_some_and(|(_, table)| accesses.contains(&table.access())) {
                return Err(Failure::slots_moving());
            }
            if lane.number() == 0 {
                self.answer.slots = self.wanted.clone();
            }
            return Ok(Some(Slot::FIRST..=Slot::LAST));
        }
        let mut range: Option<RangeInclusive<Slot>> = None;
        for (slot, table) in lane.slots().filter(|(slot, _)| self.wanted.has(*slot)) {
            // A new primary may have copies of keys that count on the other shard (rule `one-copy-counts`).
            let is_in_doubt =
                table.access().is_open() && self.services.key_moves.unreconciled(slot).is_some();
            if accesses.contains(&table.access()) && !is_in_doubt {
                self.answer.slots.add(slot);
                range = Some(range.map_or(slot, |range| *range.start())..=slot);
            }
        }
        Ok(range)
    }

    /// Returns the places of the selected values in `lane`, and counts the work of their rows.
    fn select(&mut self, lane: &Lane) -> Result<Vec<Place>, Failure> {
        let Some(slots) = self.cover(lane)?.filter(|_| lane.has_labels()) else { return Ok(Vec::new()) };
        if matches!(self.role, Role::Source { .. }) {
            let labelled = self.find(lane, &RequiredLabels::new(self.lanes, &[]), &slots)?;
            for entry in labelled.iter().filter_map(|place| place.entry(lane)) {
                self.hold(messages::key_bytes(entry.key()))?;
                self.answer.counted_keys.push(entry.key().to_vec());
            }
        }
        let (selection, mut work) = (&self.query.selection, 0_usize);
        let mut matching = Matching::new(self.pace, self.query.args.args().len());
        let mut places = Vec::new();
        for place in self.find(lane, &self.query.required, &slots)? {
            let entry = place.entry(lane).filter(|entry| {
                !Lane::has_expired(entry, self.now) && !self.excluded_keys.contains(entry.key())
            });
            let Some(value) = entry.and_then(selectable_value) else { continue };
            value.labels(&mut |label| matching.add(label));
            matching.check()?;
            if selection.selects(value) {
                work = work.saturating_add(selection.work(value));
                places.push(place);
            }
        }
        matching.finish()?;
        count_steps(self.pace, work.saturating_mul(WORK_UNIT_STEPS))?;
        Ok(places)
    }

    /// Returns the places of the database's entries in the covered `slots` that may have the `required` labels.
    fn find(
        &self,
        lane: &Lane,
        required: &RequiredLabels,
        slots: &RangeInclusive<Slot>,
    ) -> Result<Vec<Place>, Failure> {
        let mut steps = 0_usize;
        let mut should_stop = || {
            steps += 1;
            steps.is_multiple_of(INDEX_BATCH) && self.pace.should_stop(INDEX_BATCH * INDEX_STEPS)
        };
        let candidates = lane.candidates(required, slots, &mut should_stop).ok_or(Failure::Stopped)?;
        count_steps(self.pace, candidates.len() * CANDIDATE_STEPS)?;
        let covered = candidates.into_iter().filter(|candidate| self.answer.slots.has(candidate.slot));
        Ok(Vec::from_iter(covered.flat_map(|candidate| {
            lane.buckets_of(candidate, self.query.db)
                .map(move |bucket| Place { slot: candidate.slot, bucket })
        })))
    }

    /// Adds the rows of the values at `places` of `lane`. `lane_of` returns a lane that is locked.
    fn write_rows<'l>(
        &mut self,
        lane: &'l Lane,
        places: &[Place],
        lane_of: &dyn Fn(usize) -> Option<&'l Lane>,
    ) -> Result<(), Failure> {
        let (lanes, db, now) = (self.lanes, self.query.db, self.now);
        for (place, entry) in places.iter().filter_map(|place| Some((place, place.entry(lane)?))) {
            let Some(value) = selectable_value(entry) else { continue };
            let is_sharded = self.services.engine.is_sharded;
            let linked = |name: &[u8]| {
                let slot = Some(lanes.slot_of(db, name)).filter(|slot| !is_sharded || *slot == place.slot)?;
                let entry =
                    lane_of(lanes.of(slot))?.find(db, Key { bytes: name, slot, hash: lanes.hash(name) })?;
                selectable_value(entry).filter(|_| !Lane::has_expired(entry, now))
            };
            self.row_buffer.clear();
            self.query
                .selection
                .write_row(entry.key(), value, &linked, &mut self.row_buffer)
                .map_err(refused)?;
            check_rows_bytes(self.answer_bytes + self.row_buffer.len())?;
            let row = Row { key: entry.key().to_vec(), bytes: self.row_buffer.clone() };
            // The estimate of the work cannot know the size of every row.
            self.pace.count_bytes(row.bytes.len())?;
            self.hold(messages::row_bytes(&row))?;
            self.answer.rows.push(row);
        }
        Ok(())
    }

    /// Adds `bytes` to the size of the answer.
    fn hold(&mut self, bytes: usize) -> Result<(), Failure> {
        self.answer_bytes = check_rows_bytes(self.answer_bytes + bytes)?;
        self.pace.hold(self.answer_bytes)
    }
}

fn count_steps(pace: &Pace<'_>, steps: usize) -> Result<(), Failure> {
    if pace.should_stop(steps) { Err(Failure::Stopped) } else { Ok(()) }
}

#[test]
fn matching_leaves_a_worker_once_the_labels_are_too_much_work() {
    let candidates_checked = |query_words, label_count| {
        let pace = Pace::on_worker();
        let mut matching = Matching::new(&pace, query_words);
        let fits = |_: &usize| {
            (0..label_count).for_each(|_| matching.add(Label { name: b"room", value: b"hall" }));
            matching.check().is_ok()
        };
        (0..2000).take_while(fits).count()
    };
    assert_eq!(candidates_checked(6, 5), 2000);
    assert_eq!(candidates_checked(101, 1024), 3);
}
