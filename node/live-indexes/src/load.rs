//! Reads the values of hits from their keys, after the index was released. A key that has changed in between
//! is matched against the query again, so a reply never shows values that do not match.

use crate::answer::Task;
use crate::entry::Contents;
use crate::{Answer, Failure, Outcome, Phase, Plan, Role};
use capstan_node_store::{Entry, Lane};
use capstan_proto::slot::Slot;
use capstan_search_engine::{Collector, Error, Hit, Hits, Request, Source, Value, limits};
use std::collections::BTreeSet;

/// Finding a key takes about as long as copying this number of bytes.
const LOOKUP_BYTES: usize = 256;
/// Matching a key against a query or a path takes about as long as copying it this number of times.
const MATCHING_COST: usize = 32;
/// A larger key is read like a long command, so that no worker thread waits for its lane.
const SHORT_READ_BYTES_MAX: usize = 256 << 10;

pub(crate) enum NotLoaded {
    Failed(Failure),
    /// A hit no longer matches, and another search would fill its place.
    Changed,
    /// A hit is missing, and may be on another node now.
    SlotLeft(Slot),
}

impl From<Failure> for NotLoaded {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for NotLoaded {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

pub(crate) struct Loader<'a> {
    task: &'a Task<'a>,
    /// The number of the last update that the search has certainly seen.
    last_update: u64,
    accepts_gaps: bool,
    loaded_bytes: usize,
    /// The hits whose keys are no longer on this node.
    missing_keys: BTreeSet<Vec<u8>>,
}

impl<'a> Loader<'a> {
    pub(crate) const fn new(task: &'a Task<'a>, last_update: u64, accepts_gaps: bool) -> Self {
        Self { task, last_update, accepts_gaps, loaded_bytes: 0, missing_keys: BTreeSet::new() }
    }

    pub(crate) fn load(mut self, answer: &mut Answer) -> Result<(), NotLoaded> {
        let Task { query, pace, .. } = self.task;
        let (Outcome::Hits(hits), Some(request)) = (&mut answer.outcome, query.request()) else {
            return Ok(());
        };
        match &query.plan {
            Plan::Aggregate(aggregation) if !aggregation.starts_with_page() => {
                let should_stop = |steps| pace.should_stop(steps);
                let hit_bytes: usize = hits.best.iter().map(|hit| hit.memory_bytes(request)).sum();
                let may_hold = |bytes| pace.may_hold(hit_bytes + bytes);
                let mut collector = Collector::new(aggregation, &should_stop, &may_hold);
                for mut hit in std::mem::take(&mut hits.best) {
                    // The collector counts what it keeps.
                    self.loaded_bytes = 0;
                    self.load_hit(&mut hit, request, None)?;
                    if !hit.is_gone {
                        collector.add(&mut hit.values)?;
                    }
                }
                answer.outcome = Outcome::Reduced(collector.into_reduced());
            }
            _ => self.load_page(hits, request)?,
        }
        // The target counts the keys that have moved there since the search.
        answer.counted_keys.retain(|key| !self.missing_keys.contains(key));
        Ok(())
    }

    fn load_page(&mut self, hits: &mut Hits, request: &Request) -> Result<(), NotLoaded> {
        if let Some(source) = request.sort_source(&self.task.query.schema.definition) {
            hits.best.iter_mut().try_for_each(|hit| self.load_hit(hit, request, Some(&source)))?;
            if hits.best.len() == hits.total {
                drop_gone(hits);
            }
            hits.trim(request);
        }
        if request.loads_values() {
            let shown = if matches!(self.task.part.phase, Phase::Alone) {
                hits.on_page(request)
            } else {
                &mut hits.best
            };
            for hit in shown {
                self.load_hit(hit, request, None)?;
                self.highlight(hit, request)?;
            }
        }
        if !hits.best.iter().any(|hit| hit.is_gone) {
            return Ok(());
        }
        let has_all_matches = hits.best.len() == hits.total;
        if !has_all_matches && !self.accepts_gaps {
            return Err(NotLoaded::Changed);
        }
        if matches!(self.task.part.role, Role::Source { .. }) {
            drop_gone(hits);
        }
        Ok(())
    }

    /// Loads the sort value of `hit` if there is a `sort_source`, and otherwise its columns.
    fn load_hit(
        &mut self,
        hit: &mut Hit,
        request: &Request,
        sort_source: Option<&Source>,
    ) -> Result<(), NotLoaded> {
        let Task { indexes, index, part, held, now, pace, .. } = self.task;
        let (slot, definition) = (Slot::of_key(&hit.key), &self.task.query.schema.definition);
        let (number, mut guard) = (indexes.lanes.of(slot), None);
        let lane = match held.and_then(|held| held.lane(number)) {
            Some(lane) => lane,
            None => &*guard.insert(pace.lock(|wait| indexes.lanes.lock_within(number, wait))?),
        };
        let entry = lane.find_indexed(slot, &hit.key);
        let entry = entry.as_deref().filter(|entry| !Lane::has_expired(entry, *now));
        let is_here = held.is_some() || part.role.fits(lane.slot(slot).access());
        let Some(contents) = entry.and_then(|entry| Contents::of(entry, definition)).filter(|_| is_here)
        else {
            self.missing_keys.extend(entry.is_none().then(|| hit.key.clone()));
            hit.is_gone = true;
            return if is_here && index.progress.lock().has_keys_of(slot) {
                Ok(())
            } else {
                Err(NotLoaded::SlotLeft(slot))
            };
        };
        let bytes = LOOKUP_BYTES + entry.map_or(0, Entry::allocated);
        let sources = request.columns.iter().map(|column| &column.source).chain(sort_source);
        let work = if sources.clone().any(|source| contents.is_revisited_by(source)) {
            usize::MAX
        } else {
            bytes * (1 + MATCHING_COST * sources.filter(|source| contents.is_searched_by(source)).count())
        };
        pace.count_bytes(work)?;
        if work > SHORT_READ_BYTES_MAX {
            lane.keep();
        }
        if index.may_have_changed(slot, self.last_update) {
            pace.count_bytes(bytes * MATCHING_COST)?;
            match contents.document(&hit.key, definition) {
                Ok(Some(document)) => {
                    hit.check_again(request, definition, &document, &|steps| pace.should_stop(steps))?
                }
                Ok(None) | Err(_) => hit.is_gone = true,
            }
        }
        let mut evaluator = None;
        let mut load = |source| self.count_value(contents.load(source, &mut evaluator, *now)?);
        if let Some(source) = sort_source {
            hit.set_sort_value(&load(source)?);
            return Ok(());
        }
        for (value, column) in
            hit.values.iter_mut().zip(&request.columns).filter(|(_, column)| column.source.is_loaded())
        {
            *value = load(&column.source)?;
        }
        Ok(())
    }

    /// Applies HIGHLIGHT and SUMMARIZE, for which the key's lane need not stay locked.
    fn highlight(&mut self, hit: &mut Hit, request: &Request) -> Result<(), Error> {
        let (Task { query, pace, .. }, loaded_bytes) = (self.task, self.loaded_bytes);
        let should_stop = |steps| pace.should_stop(steps);
        let may_hold = |bytes| pace.may_hold(loaded_bytes + bytes);
        let bytes = hit.highlight(request, &query.schema.definition, &should_stop, &may_hold)?;
        self.loaded_bytes = limits::RESULT_BYTES.check(loaded_bytes + bytes)?;
        Ok(())
    }

    /// Returns `value`, if the result has room for it.
    fn count_value(&mut self, value: Value) -> Result<Value, NotLoaded> {
        let bytes = Value::bytes_of(std::slice::from_ref(&value));
        self.loaded_bytes = limits::RESULT_BYTES.check(self.loaded_bytes + bytes)?;
        self.task.pace.count_bytes(bytes)?;
        self.task.pace.hold(self.loaded_bytes)?;
        Ok(value)
    }
}

fn drop_gone(hits: &mut Hits) {
    hits.total -= hits.best.extract_if(.., |hit| hit.is_gone).count();
}
