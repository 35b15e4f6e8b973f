//! One index that writers and searches share.
//!
//! A writer does not wait for a search. It puts its update into a queue, and applies the queue if the index is
//! free. A search first applies what is queued, and so sees every earlier write. If the queue fills up, the
//! running searches give way and start again.
//!
//! Each lane could have an index of its own instead, but every query would then visit all of them, and each
//! would repeat the dictionary.

use crate::build::Progress;
use crate::entry::Contents;
use crate::info::Usage;
use crate::linker::LinkQueue;
use crate::stored_graphs::StoredChanges;
use crate::{Failure, Pace, Schema};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Entry, Lanes};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use capstan_search::{Document, Error, Index};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Behind a longer queue, a writer waits briefly for other writers, so that they cannot outrun the index.
const SHORT_QUEUE_LEN: usize = 32;
const WRITER_WAIT: Duration = Duration::from_micros(200);
/// The number of updates that are applied before the index is released.
const UPDATES_PER_LOCK: usize = 8;
/// Applying an update takes about as long as copying its bytes this number of times.
const UPDATE_COST: usize = 8;
/// The number of groups of slots for which the last change is recorded.
const STRIPES: usize = 64;
/// The part of a key that is kept for the report of an indexing failure.
const FAILED_KEY_BYTES_MAX: usize = 256;

pub(crate) struct LiveIndex {
    pub(crate) schema: Arc<Schema>,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) link_queue: LinkQueue,
    pub(crate) stored_changes: StoredChanges,
    lanes: Arc<Lanes>,
    index: RwLock<Index>,
    state: Mutex<State>,
    /// For each group of slots, the number of the last update of one of its keys.
    last_changes: [AtomicU64; STRIPES],
    /// The number of searches that hold the index. A step of linking counts as one.
    searches: AtomicUsize,
    /// The number of writers to which searches must give way.
    stalled_writers: AtomicUsize,
    /// Set once the index was dropped or replaced. It then misses writes.
    is_retired: AtomicBool,
    /// Set while the index stays empty until all others are complete. Its scan will find the writes that it misses.
    is_deferred: AtomicBool,
}

struct Update {
    key: Vec<u8>,
    /// `None` removes the key.
    document: Option<Document>,
    expires: Option<UnixMs>,
    bytes: usize,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Update>,
    /// The number of updates so far, including the queued ones.
    update_count: u64,
    queued_bytes: usize,
    queued_removals: u64,
    /// The bytes that the node's total includes for this index.
    accounted_bytes: u64,
    usage: Usage,
}

impl LiveIndex {
    pub(crate) fn new(schema: Arc<Schema>, lanes: Arc<Lanes>, progress: Progress) -> Arc<Self> {
        Arc::new(Self {
            index: RwLock::new(Index::new(Arc::clone(&schema.definition))),
            schema,
            progress: Mutex::new(progress),
            link_queue: LinkQueue::default(),
            stored_changes: StoredChanges::default(),
            lanes,
            state: Mutex::default(),
            last_changes: [const { AtomicU64::new(0) }; STRIPES],
            searches: AtomicUsize::new(0),
            stalled_writers: AtomicUsize::new(0),
            is_retired: AtomicBool::new(false),
            is_deferred: AtomicBool::new(false),
        })
    }

    /// Records the current `entry` of `key`. The caller holds its lane, which orders the updates of one key.
    pub(crate) fn update(&self, slot: Slot, key: &[u8], entry: Option<&Entry>) {
        if self.is_deferred() {
            return;
        }
        let definition = &self.schema.definition;
        let contents = entry.and_then(|entry| Contents::of(entry, definition));
        let document = contents.and_then(|contents| {
            contents.document(definition).inspect_err(|why| self.record_failure(key, why)).ok()
        });
        if let Some(document) = document.as_ref().filter(|_| self.link_queue.is_full()) {
            let index = self.index.try_read_recursive_for(WRITER_WAIT);
            self.link_queue.charge(index.map_or(0, |index| index.count_new_vectors(document)));
        }
        let bytes = size_of::<Update>() + key.len() + document.as_ref().map_or(0, Document::memory_bytes);
        let update = Update { key: key.to_vec(), document, expires: entry.and_then(Entry::expires), bytes };

        let mut state = self.state.lock();
        state.update_count += 1;
        state.queued_bytes += bytes;
        state.queued_removals += u64::from(update.document.is_none());
        state.queue.push_back(update);
        self.last_changes[slot.index() % STRIPES].store(state.update_count, SeqCst);
        let (is_long, is_full) = (state.queue.len() > SHORT_QUEUE_LEN, state.queued_bytes > QUEUE_BYTES_MAX);
        drop(state);

        let index = if is_full {
            Some(self.ahead_of_searches(|| self.index.write()))
        } else if is_long && self.searches.load(SeqCst) == 0 {
            self.index.try_write_for(WRITER_WAIT)
        } else {
            self.index.try_write()
        };
        match index {
            Some(index) => self.apply_some(index),
            None => self.account(&mut self.state.lock()),
        }
    }

    /// Makes the running searches give way while `write` runs.
    pub(crate) fn ahead_of_searches<T>(&self, write: impl FnOnce() -> T) -> T {
        self.stalled_writers.fetch_add(1, SeqCst);
        let result = write();
        self.stalled_writers.fetch_sub(1, SeqCst);
        result
    }

    fn apply_some(&self, mut index: RwLockWriteGuard<'_, Index>) {
        let (mut state, mut applied) = (self.state.lock(), 0);
        while (applied < UPDATES_PER_LOCK || state.queued_bytes > QUEUE_BYTES_MAX)
            && let Some(update) = state.queue.pop_front()
        {
            state.queued_bytes -= update.bytes;
            state.queued_removals -= u64::from(update.document.is_none());
            drop(state);
            let inserted =
                update.document.map(|document| index.insert(&update.key, &document, update.expires));
            if inserted
                .is_none_or(|result| result.inspect_err(|why| self.record_failure(&update.key, why)).is_err())
            {
                index.remove(&update.key);
            }
            (state, applied) = (self.state.lock(), applied + 1);
        }
        if state.queue.is_empty() {
            state.queue.shrink_to(2 * SHORT_QUEUE_LEN);
        }
        self.link_queue.refresh(&index);
        let usage = &mut state.usage;
        (usage.keys, usage.terms, usage.bytes) =
            (index.key_count() as u64, index.term_count() as u64, index.memory_bytes() as u64);
        self.account(&mut state);
    }

    /// Updates the node's memory total. A queued removal is credited at once, or eviction would go too far.
    fn account(&self, state: &mut State) {
        let Usage { keys, bytes, .. } = state.usage;
        let credit = bytes / keys.max(1) * state.queued_removals.min(keys);
        let used = if self.is_retired() { 0 } else { bytes - credit + state.queued_bytes as u64 };
        self.lanes.account_indexes(used as i64 - std::mem::replace(&mut state.accounted_bytes, used) as i64);
    }

    fn record_failure(&self, key: &[u8], why: &Error) {
        let usage = &mut self.state.lock().usage;
        usage.failures += 1;
        usage.last_failure = Some((key[..key.len().min(FAILED_KEY_BYTES_MAX)].to_vec(), why.to_string()));
    }

    /// Applies the updates that are queued now, and returns the number of the last one.
    pub(crate) fn catch_up(&self, pace: &Pace<'_>) -> Result<u64, Failure> {
        let mut state = self.state.lock();
        let last_update = state.update_count;
        pace.count_bytes(state.queued_bytes * UPDATE_COST)?;
        while state.update_count - (state.queue.len() as u64) < last_update {
            drop(state);
            pace.check_timeout()?;
            self.apply_some(pace.lock(|wait| self.index.try_write_for(wait))?);
            state = self.state.lock();
        }
        Ok(last_update)
    }

    /// Applies queued updates for as long as no search is in the way.
    pub(crate) fn apply_leftovers(&self) {
        let locks = self.state.lock().queue.len().div_ceil(UPDATES_PER_LOCK);
        (0..locks).map_while(|_| self.index.try_write()).for_each(|index| self.apply_some(index));
    }

    pub(crate) fn has_queued_updates(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Runs `search` on the index. It must not wait for a lane, and must stop once [`Self::stalls_writers`].
    pub(crate) fn read<T>(
        &self,
        pace: &Pace<'_>,
        search: impl FnOnce(&Index) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let index = pace.lock(|wait| self.index.try_read_for(wait))?;
        self.searches.fetch_add(1, SeqCst);
        let result = search(&index);
        self.searches.fetch_sub(1, SeqCst);
        match result {
            // The pace has not stopped it.
            Err(Failure::Stopped) if pace.check_timeout().is_ok() => {
                Err(Failure::Unavailable("the search gave way to writes".into()))
            }
            result => result,
        }
    }

    /// Runs a short `read` for a background thread.
    pub(crate) fn read_blocking<T>(&self, read: impl FnOnce(&Index) -> T) -> T {
        let index = self.index.read();
        self.searches.fetch_add(1, SeqCst);
        let result = read(&index);
        self.searches.fetch_sub(1, SeqCst);
        result
    }

    /// Runs a short `change` for a background thread.
    pub(crate) fn write_blocking<T>(&self, change: impl FnOnce(&mut Index) -> T) -> T {
        let mut index = self.index.write();
        let result = change(&mut index);
        self.apply_some(index);
        result
    }

    /// Does one step of the work on graphs, beside searches. Returns the number of vectors that it has linked, or
    /// `None` if the index was not free within `wait`.
    pub(crate) fn advance_graphs(&self, wait: Duration) -> Option<usize> {
        let index = self.index.try_read_for(wait)?;
        let pending_before = index.pending_vectors();
        self.searches.fetch_add(1, SeqCst);
        let had_work = index.advance_graphs(&|| self.stalls_writers() || self.is_retired());
        self.searches.fetch_sub(1, SeqCst);
        self.link_queue.refresh(&index);
        let linked = pending_before - index.pending_vectors();
        drop(index);
        // New searches queue behind a waiting writer, so this waits only if nothing else is left to do.
        let index = if had_work { self.index.try_write() } else { Some(self.index.try_write_for(wait)?) };
        if let Some(mut index) = index {
            index.reclaim_vectors();
            self.apply_some(index);
            self.apply_leftovers();
        }
        Some(linked)
    }

    pub(crate) fn stalls_writers(&self) -> bool {
        self.stalled_writers.load(SeqCst) > 0
    }

    /// Returns whether a key of `slot` may have changed after the update with this `number`. The caller holds its lane.
    pub(crate) fn may_have_changed(&self, slot: Slot, number: u64) -> bool {
        self.last_changes[slot.index() % STRIPES].load(SeqCst) > number
    }

    /// Removes the keys that `slots` had before this call. Blocking.
    pub(crate) fn remove_slots(&self, slots: &SlotSet) {
        // A queued update must not bring back one of those keys. Without a timeout, this cannot fail.
        let _ = self.catch_up(&Pace::Until(&|| false));
        let mut next = Some(0);
        while let Some(cursor) = next {
            next = self.write_blocking(|index| index.remove_slots(slots, cursor));
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage { pending_vectors: self.link_queue.vectors() as u64, ..self.state.lock().usage.clone() }
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred.load(SeqCst)
    }

    pub(crate) fn set_deferred(&self, is_deferred: bool) {
        self.is_deferred.store(is_deferred, SeqCst);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(SeqCst)
    }

    pub(crate) fn retire(&self) {
        self.is_retired.store(true, SeqCst);
        self.account(&mut self.state.lock());
    }

    /// Frees a retired index, which would otherwise fall to its last user. Blocking.
    pub(crate) fn free(&self) {
        let old_index =
            std::mem::replace(&mut *self.index.write(), Index::new(Arc::clone(&self.schema.definition)));
        drop(old_index);
    }
}
