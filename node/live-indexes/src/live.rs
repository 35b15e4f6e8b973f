//! One index that writers and searches share.
//!
//! A writer does not wait for a search. It puts its update into a queue, and applies the queue if the index is
//! free. A search first applies what is queued, and so sees every earlier write. If the queue fills up, the
//! running searches give way and start again.
//!
//! Each lane could have an index of its own instead, but every query would then visit all of them, and each
//! would repeat the dictionary.

use crate::entry::Contents;
use crate::info::Usage;
use crate::linker::LinkQueue;
use crate::progress::Progress;
use crate::queue::{Queue, Update};
use crate::stored_graphs::StoredChanges;
use crate::{Failure, Pace, Schema};
use arc_swap::{ArcSwap, Guard};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Entry, Lanes};
use capstan_proto::env::UnixMs;
use capstan_proto::search_index::IndexRow;
use capstan_proto::slot::Slot;
use capstan_search_engine::{Document, Error, Index};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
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
    schema: ArcSwap<Schema>,
    /// The number of searches on this node, and their nanoseconds.
    pub(crate) search_totals: [std::sync::atomic::AtomicU64; 2],
    /// The schema at the creation. FT.ALTER changes neither its name nor its slots.
    original: Arc<Schema>,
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

#[derive(Default)]
struct State {
    queue: Queue,
    /// The bytes that the node's total includes for this index.
    accounted_bytes: u64,
    usage: Usage,
}

impl LiveIndex {
    pub(crate) fn new(schema: Arc<Schema>, lanes: Arc<Lanes>, progress: Progress) -> Arc<Self> {
        Arc::new(Self {
            index: RwLock::new(Index::new(Arc::clone(&schema.definition))),
            schema: ArcSwap::new(Arc::clone(&schema)),
            original: schema,
            search_totals: Default::default(),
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

    pub(crate) fn schema(&self) -> Guard<Arc<Schema>> {
        self.schema.load()
    }

    pub(crate) fn name(&self) -> &str {
        &self.original.name
    }

    /// Returns the slots in which the index can have keys.
    pub(crate) fn slots(&self) -> &SlotSet {
        &self.original.slots
    }

    /// Changes to a `schema` with further fields. The index keeps its contents, and a scan reads the new fields.
    pub(crate) fn add_fields(&self, schema: Arc<Schema>) {
        // Under these locks, a writer or search that sees the new schema also sees its update and its progress.
        let (mut progress, mut state) = (self.progress.lock(), self.state.lock());
        progress.restart_for_new_fields(&self.schema());
        state.queue.push(Update::AddFields(Arc::clone(&schema.definition)));
        self.schema.store(schema);
    }

    /// Takes the synonyms of `row`, which has the present fields.
    pub(crate) fn follow_synonyms(&self, row: &IndexRow) {
        self.schema.store(self.schema.load_full().with_synonyms(&row.synonyms));
    }

    /// Returns whether a long queue waits for a search, and `key` will have `document` without a further update.
    fn needs_no_copy(&self, key: &[u8], document: &Document) -> bool {
        if self.searches.load(SeqCst) == 0 || self.state.lock().queue.len() <= SHORT_QUEUE_LEN {
            return false;
        }
        // While the index is held, no update is between the queue and the index.
        self.index.try_read_recursive().is_some_and(|index| {
            let in_queue = self.state.lock().queue.ends_with(key, document);
            in_queue.unwrap_or_else(|| index.has_document(key, document))
        })
    }

    /// Returns the share of the index's memory that falls to the keys in `slots`, if all keys need the same. Blocking,
    /// but it waits for no search.
    pub(crate) fn bytes_in(&self, slots: &SlotSet) -> u64 {
        let index = self.index.read_recursive();
        (index.memory_bytes() / index.key_count().max(1)) as u64 * index.key_count_in(slots)
    }

    /// Blocking, but it waits for no search.
    pub(crate) fn spread(&self) -> crate::IndexSpread {
        let index = self.index.read_recursive();
        let (name, bytes) = (self.name().to_owned(), index.memory_bytes() as u64);
        crate::IndexSpread { name, bytes, keys_by_slot: index.key_counts().collect() }
    }

    /// Records the current `entry` of `key`. The caller holds its lane, which orders the updates of one key.
    /// Returns the writer's debt for linking, in nanoseconds.
    pub(crate) fn update(&self, slot: Slot, key: &[u8], entry: Option<&Entry>) -> u64 {
        if self.is_deferred() {
            return 0;
        }
        let definition = &self.schema().definition;
        let contents = entry.and_then(|entry| Contents::of(entry, definition));
        let document = contents.and_then(|contents| {
            contents.document(key, definition).inspect_err(|why| self.record_failure(key, why)).ok()?
        });
        let debt_nanos = document.as_ref().filter(|_| self.link_queue.is_full()).map_or(0, |document| {
            let index = self.index.try_read_recursive_for(WRITER_WAIT);
            self.link_queue.debt_nanos(index.map_or(0, |index| index.count_new_vectors(document)))
        });
        self.set(slot, key, document, entry.and_then(Entry::expires));
        debt_nanos
    }

    /// Queues the `document` of `key`, or else its removal, and applies the queue if the index is free.
    pub(crate) fn set(&self, slot: Slot, key: &[u8], document: Option<Document>, expires: Option<UnixMs>) {
        let key = key.to_vec();
        let update = match document {
            Some(document) if self.needs_no_copy(&key, &document) => Update::SetExpiry { key, expires },
            Some(document) => Update::Insert { key, document, expires },
            None => Update::Remove { key },
        };

        let mut state = self.state.lock();
        state.queue.push(update);
        self.last_changes[slot.index() % STRIPES].store(state.queue.pushed(), SeqCst);
        let (is_long, is_full) = (state.queue.len() > SHORT_QUEUE_LEN, state.queue.bytes() > QUEUE_BYTES_MAX);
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
        while (applied < UPDATES_PER_LOCK || state.queue.bytes() > QUEUE_BYTES_MAX)
            && let Some(update) = state.queue.pop()
        {
            drop(state);
            match update {
                Update::Insert { key, document, expires } => {
                    if let Err(why) = index.insert(&key, &document, expires) {
                        self.record_failure(&key, &why);
                        index.remove(&key);
                    }
                }
                Update::SetExpiry { key, expires } => index.set_expiry(&key, expires),
                Update::Remove { key } => _ = index.remove(&key),
                Update::AddFields(definition) => index.add_fields(definition),
            }
            (state, applied) = (self.state.lock(), applied + 1);
        }
        self.link_queue.refresh(&index);
        let usage = &mut state.usage;
        (usage.keys, usage.terms, usage.bytes) =
            (index.key_count() as u64, index.term_count() as u64, index.memory_bytes() as u64);
        self.account(&mut state);
    }

    /// Updates the node's memory total. A queued removal is credited at once, or eviction would go too far. The queue
    /// itself does not count: it is soon gone, and an evicted key does not return.
    fn account(&self, state: &mut State) {
        let Usage { keys, bytes, .. } = state.usage;
        let credit = bytes / keys.max(1) * state.queue.removals().min(keys);
        let used = if self.is_retired() { 0 } else { bytes - credit };
        self.lanes.account_indexes(used as i64 - std::mem::replace(&mut state.accounted_bytes, used) as i64);
    }

    pub(crate) fn record_failure(&self, key: &[u8], why: &Error) {
        let usage = &mut self.state.lock().usage;
        usage.failures += 1;
        usage.last_failure = Some((key[..key.len().min(FAILED_KEY_BYTES_MAX)].to_vec(), why.to_string()));
    }

    /// Applies the updates that are queued now, and returns the number of the last one.
    pub(crate) fn catch_up(&self, pace: &Pace<'_>) -> Result<u64, Failure> {
        let mut state = self.state.lock();
        let last_update = state.queue.pushed();
        pace.count_on_worker(state.queue.bytes() * UPDATE_COST)?;
        while state.queue.taken() < last_update {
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

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.lock().queue.bytes()
    }

    pub(crate) fn has_queued_updates(&self) -> bool {
        self.state.lock().queue.len() > 0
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
            std::mem::replace(&mut *self.index.write(), Index::new(Arc::clone(&self.schema().definition)));
        drop(old_index);
    }
}
