//! The background work: indexing existing keys, removing those of cleared slots, and freeing retired indexes.
//!
//! One thread does it, and ends when nothing is left. A pass over a lane serves all incomplete indexes, so a
//! start with thousands of them reads each key once. If they do not fit together, the largest is freed and built
//! last, so that it cannot keep the others from finishing.

use crate::entry::Contents;
use crate::live::LiveIndex;
use crate::registry::Registry;
use crate::{Failure, Indexes, Pace, SlotScan};
use capstan_node_store::accounts::Account;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Entry, Locked};
use capstan_proto::env::BootInstant;
use capstan_proto::slot::{SLOTS, Slot};
use capstan_search_engine::limits::DOCUMENT_BYTES;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a scan that lacks memory checks again.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A transaction or script holds all lanes, so it scans for only this many steps.
const STEPS_HOLDING_LANES_MAX: usize = 16;
/// Behind a longer queue a scan waits for the searches, which would otherwise have to give way to it.
const SCANNED_QUEUE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Builder {
    is_running: bool,
    /// Whether work may have arrived since the thread last looked.
    has_work: bool,
    pub(crate) retired: Vec<Arc<LiveIndex>>,
    /// While the scan waits for memory, the name of the largest incomplete index, and when the wait began.
    pub(crate) paused: Option<(String, BootInstant)>,
}

impl LiveIndex {
    /// Returns the fraction of `slots` for which the index, with its queue, is right.
    pub(crate) fn indexed_fraction(&self, slots: &SlotSet) -> f64 {
        let progress = self.progress.lock();
        if progress.is_complete() {
            return 1.0;
        }
        let mut complete = slots.clone();
        [&progress.cleared, &progress.removing, &progress.unscanned]
            .into_iter()
            .for_each(|set| complete.remove_all(set));
        f64::from(complete.count()) / f64::from(slots.count().max(1))
    }

    /// Indexes an `entry` that a scan has found. After FT.ALTER it reads only the new fields, which most keys lack.
    fn add_scanned_entry(&self, slot: Slot, entry: &Entry) {
        let kept_fields = self.progress.lock().kept_fields(slot);
        let (key, definition) = (entry.key(), &self.schema().definition);
        // The limit of a document's size covers all its fields together. Each may index the whole key, in a larger form.
        let may_exceed_limit = entry.allocated() * definition.fields().len() > DOCUMENT_BYTES.max / 4;
        if kept_fields == 0 || may_exceed_limit {
            self.update(slot, key, Some(entry));
            return;
        }
        let Some(contents) = Contents::of(entry, definition) else { return };
        let added = contents.document_after(key, definition, kept_fields);
        let added = added.inspect_err(|why| self.record_failure(key, why)).ok().flatten();
        if !added.as_ref().is_some_and(|added| added.is_blank(definition)) {
            self.set(slot, key, added, entry.expires());
        }
    }

    /// Records that `slots` were scanned, unless fields were added since the schema had this `fingerprint`.
    fn finish_scan(&self, slots: &SlotSet, fingerprint: u64) {
        let mut progress = self.progress.lock();
        if self.schema().fingerprint == fingerprint && progress.add_scanned(slots) {
            self.link_queue.extend_build();
        }
    }

    fn remove_cleared_slots(&self) {
        let mut progress = self.progress.lock();
        if progress.cleared.is_empty() {
            return;
        }
        let slots = std::mem::take(&mut progress.cleared);
        progress.removing.add_all(&slots);
        drop(progress);
        self.remove_slots(&slots);
        let mut progress = self.progress.lock();
        progress.unscanned.add_all(&slots);
        progress.removing.remove_all(&slots);
    }

    /// Completes the index for a transaction or script, whose `lanes` the background thread cannot get, if that is
    /// little work.
    pub(crate) fn complete_with(
        &self,
        lanes: &Locked<'_>,
        lacks_memory: &dyn Fn() -> bool,
        pace: &Pace<'_>,
    ) -> Result<(), Failure> {
        let progress = self.progress.lock();
        if self.is_deferred() || progress.has_removals() || progress.unscanned.is_empty() {
            return Ok(());
        }
        let (unscanned, mut scan) = (progress.unscanned.clone(), SlotScan::default());
        let (fingerprint, mut steps) = (self.schema().fingerprint, 0);
        drop(progress);
        for (slot, table) in
            lanes.all().flat_map(|lane| lane.slots()).filter(|(slot, _)| unscanned.has(*slot))
        {
            let mut add = |entry: &Entry| {
                self.schema()
                    .definition
                    .covers(entry.key())
                    .then(|| self.add_scanned_entry(slot, entry))
                    .is_some()
            };
            while !scan.step(table, &mut add) {
                pace.require_thread()?;
                steps += 1;
                if steps >= STEPS_HOLDING_LANES_MAX || lacks_memory() {
                    return Ok(());
                }
            }
            self.finish_scan(&SlotSet::from_iter([slot]), fingerprint);
        }
        Ok(())
    }
}

impl Indexes {
    /// Starts the work that was left when the writes ended. Call this regularly.
    pub fn tick(&self) {
        let has_work = self.builder.lock().has_work;
        if has_work || self.registry.load().all.iter().any(|index| index.has_queued_updates()) {
            self.wake_builder();
        }
        if self.registry.load().all.iter().any(|index| index.link_queue.has_work()) {
            self.wake_linker();
        }
    }

    /// Returns whether scans must pause. They may exceed `maxmemory` by a quarter, so that a full node can build
    /// the indexes that it had before a restart.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.excess_bytes() > 0
    }

    fn excess_bytes(&self) -> u64 {
        match (self.memory_limit)() {
            0 => 0,
            limit => (self.lanes.memory_in(Account::Counted) as u64)
                .saturating_sub(limit.saturating_add(limit / 4)),
        }
    }

    /// Defers the largest of the `incomplete` indexes if that makes room for the others. Otherwise waits briefly.
    fn make_room_or_wait(&self, registry: &Registry, incomplete: &[usize]) {
        let indexes = incomplete.iter().map(|position| &registry.all[*position]);
        let unfinished = Vec::from_iter(indexes.filter(|index| !index.progress.lock().unscanned.is_empty()));
        let is_first_build = |index: &LiveIndex| !index.progress.lock().was_complete;
        let Some(largest) =
            unfinished.iter().max_by_key(|index| (is_first_build(index), index.usage().bytes))
        else {
            return;
        };
        let name = largest.name();
        if unfinished.len() > 1 && is_first_build(largest) && largest.usage().bytes > self.excess_bytes() {
            tracing::info!(
                index = name,
                "the search indexes do not fit within maxmemory: building this one last"
            );
            self.builder.lock().paused = None;
            return self.defer(largest);
        }
        let mut builder = self.builder.lock();
        let since = builder.paused.take().map(|(_, since)| since);
        builder.paused = Some((name.to_owned(), since.unwrap_or_else(|| self.clock.boot())));
        drop(builder);
        if since.is_none() {
            tracing::warn!(
                index = name,
                "a search index waits for memory: if this lasts, raise maxmemory, or drop the index"
            );
        }
        std::thread::park_timeout(MEMORY_POLL_INTERVAL);
    }

    pub(crate) fn wake_builder(&self) {
        let mut builder = self.builder.lock();
        builder.has_work = true;
        if !builder.is_running {
            let indexes = self.me.clone();
            match std::thread::Builder::new().name("indexer".into()).spawn(move || run(&indexes)) {
                Ok(_) => builder.is_running = true,
                Err(error) => {
                    tracing::error!(%error, "cannot start the thread that builds search indexes: trying again")
                }
            }
        }
    }

    /// Does the work that needs no lane, and returns the positions of the indexes that need a scan.
    fn maintain(&self) -> (Arc<Registry>, Vec<usize>) {
        self.follow_catalog();
        let retired = std::mem::take(&mut self.builder.lock().retired);
        retired.into_iter().for_each(|index| index.free());
        let registry = self.registry.load_full();
        for index in &registry.all {
            index.remove_cleared_slots();
            index.apply_leftovers();
        }
        let is_incomplete = |position: &usize| !registry.all[*position].progress.lock().unscanned.is_empty();
        let (deferred, mut incomplete): (Vec<_>, Vec<_>) = (0..registry.all.len())
            .filter(is_incomplete)
            .partition(|position| registry.all[*position].is_deferred());
        if incomplete.is_empty() {
            registry.all.iter().for_each(|index| index.set_deferred(false));
            incomplete = deferred;
        }
        (registry, incomplete)
    }

    /// Scans the slots of lane `number` that one of the `incomplete` indexes lacks. Returns false if it
    /// has stopped for lack of memory.
    fn scan_lane(&self, number: usize, registry: &Registry, incomplete: &[usize]) -> bool {
        let incomplete = incomplete.iter().map(|position| &registry.all[*position]);
        let incomplete = Vec::from_iter(incomplete.map(|index| (index, index.schema().fingerprint)));
        let mut unscanned = SlotSet::default();
        incomplete.iter().for_each(|(index, _)| unscanned.add_all(&index.progress.lock().unscanned));
        let in_lane = (number as u16..SLOTS).step_by(self.lanes.count()).filter_map(Slot::new);
        let slots: SlotSet = in_lane.filter(|slot| unscanned.has(*slot)).collect();
        if !slots.is_empty() && self.lacks_memory() {
            return false;
        }
        let catch_up = || {
            let behind =
                incomplete.iter().filter(|(index, _)| index.queued_bytes() > SCANNED_QUEUE_BYTES_MAX);
            behind.for_each(|(index, _)| _ = index.catch_up(&Pace::Until(&|| false)));
        };
        let (mut scan, mut lane) = (SlotScan::default(), None);
        for slot in slots.slots() {
            let mut add = |entry: &Entry| {
                let covering =
                    registry.prefixes.covering(entry.key()).map(|position| &registry.all[position]);
                let lacking =
                    covering.filter(|index| !index.is_retired() && index.progress.lock().unscanned.has(slot));
                lacking.inspect(|index| index.add_scanned_entry(slot, entry)).count() > 0
            };
            while !scan.step(lane.get_or_insert_with(|| self.lanes.lock_long(number)).slot(slot), &mut add) {
                lane = None;
                catch_up();
                if self.lacks_memory() {
                    return false;
                }
            }
        }
        drop(lane);
        catch_up();
        incomplete.iter().for_each(|(index, fingerprint)| index.finish_scan(&slots, *fingerprint));
        true
    }
}

fn run(indexes: &Weak<Indexes>) {
    let (mut registry, mut incomplete) = (Arc::default(), Vec::new());
    let (mut lane, mut lanes_left) = (0, 0);
    while let Some(indexes) = indexes.upgrade() {
        let mut builder = indexes.builder.lock();
        let has_work = std::mem::take(&mut builder.has_work);
        if !has_work && lanes_left == 0 {
            builder.is_running = false;
            return;
        }
        drop(builder);
        if has_work {
            ((registry, incomplete), lanes_left) = (indexes.maintain(), indexes.lanes.count());
        }
        if !indexes.scan_lane(lane, &registry, &incomplete) {
            indexes.make_room_or_wait(&registry, &incomplete);
            continue;
        }
        let must_resume_deferred = lanes_left == 1 && registry.all.iter().any(|index| index.is_deferred());
        let mut builder = indexes.builder.lock();
        builder.paused = None;
        builder.has_work |= must_resume_deferred;
        (lane, lanes_left) = ((lane + 1) % indexes.lanes.count(), lanes_left - 1);
    }
}
