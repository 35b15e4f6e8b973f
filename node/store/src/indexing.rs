//! How the lanes tell the search indexes what has changed in database 0.
//!
//! A lane collects the changed keys while it is locked, and reports them as it is released. So a command with
//! many effects on one key reports it once, and the indexes know of a write before its reply is sent. The
//! effects have their batch number by then, so a search that has seen them can wait for that batch.

use crate::{Data, Expanded, Lane, Locked, NodeWide, StoredEntry, Written};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};

/// The database whose keys are indexed.
pub const INDEXED_DB: u8 = 0;
/// The number of changed keys for which a lane keeps its buffers allocated.
const KEPT_KEYS: usize = 64;

/// Keeps the search indexes up to date. It is called while lanes are locked, so it must not lock a lane.
pub trait Indexer: Send + Sync {
    /// Reports that `key` in `lane` has changed or is gone. Returns its share of
    /// [`Written::linking_nanos`].
    fn key_changed(&self, lane: &Lane, key: &[u8]) -> u64;

    /// Reports that all keys of `slots` were removed. The slots may have new keys already.
    fn slots_cleared(&self, slots: &[Slot]);

    /// Reports that all keys were replaced. All lanes are locked.
    fn database_replaced(&self, contents: Contents);
}

/// The keys of a database that was replaced as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    Empty,
    Unknown,
}

/// The node's indexer, and the keys that may concern it.
#[derive(Debug, Default)]
pub struct Indexing {
    indexer: OnceLock<Weak<dyn Indexer>>,
    /// A bit for each byte that an indexed key can start with. The empty key counts as a zero byte.
    first_bytes: [AtomicU64; 4],
    /// The number of locked lanes that have reported changes before their release.
    early_lanes: AtomicUsize,
}

impl Indexing {
    /// Sets the indexer. Only the first call counts.
    pub fn set_indexer(&self, indexer: Weak<dyn Indexer>) {
        self.indexer.get_or_init(|| indexer);
    }

    /// Returns whether the indexes hold writes of a transaction or script that is still running.
    #[must_use]
    pub fn has_unfinished_writes(&self) -> bool {
        self.early_lanes.load(SeqCst) > 0
    }

    /// Selects the keys to report, and returns whether there are any.
    pub(crate) fn select<'a>(&self, prefixes: impl Iterator<Item = &'a [u8]>) -> bool {
        let mut words = [0u64; 4];
        for prefix in prefixes {
            match prefix.first() {
                Some(byte) => words[usize::from(byte / 64)] |= 1 << (byte % 64),
                None => words = [u64::MAX; 4],
            }
        }
        self.first_bytes.iter().zip(words).for_each(|(stored, word)| stored.store(word, SeqCst));
        words != [0; 4]
    }

    #[inline]
    pub(crate) fn may_cover(&self, db: u8, key: &[u8]) -> bool {
        let byte = key.first().copied().unwrap_or(0);
        db == INDEXED_DB && self.first_bytes[usize::from(byte / 64)].load(Relaxed) & (1 << (byte % 64)) != 0
    }

    pub(crate) fn report_node_wide(&self, record: NodeWide) {
        match record {
            NodeWide::FlushAll | NodeWide::FlushDb(INDEXED_DB) => self.report_replaced(Contents::Empty),
            NodeWide::SwapDb(INDEXED_DB, _) | NodeWide::SwapDb(_, INDEXED_DB) => {
                self.report_replaced(Contents::Unknown)
            }
            NodeWide::FlushDb(_) | NodeWide::SwapDb(..) => {}
        }
    }

    pub(crate) fn report_replaced(&self, contents: Contents) {
        self.indexer().iter().for_each(|indexer| indexer.database_replaced(contents));
    }

    fn indexer(&self) -> Option<Arc<dyn Indexer>> {
        self.indexer.get()?.upgrade()
    }
}

/// The changes in a locked lane that the indexer does not know yet.
#[derive(Debug, Default)]
pub(crate) struct Unreported {
    /// Whether the release of the lane has to call [`Lane::finish_indexing`].
    pub(crate) is_due: bool,
    /// Whether the lane counts in [`Indexing::early_lanes`].
    is_early: bool,
    /// The changed keys, one after the other.
    keys: Vec<u8>,
    key_lengths: Vec<usize>,
    /// The number of keys after duplicates were last removed.
    distinct_keys: usize,
    cleared: Vec<Slot>,
}

impl Unreported {
    #[inline(never)]
    pub(crate) fn add_key(&mut self, key: &[u8]) {
        if self.key_lengths.last() != Some(&key.len()) || !self.keys.ends_with(key) {
            self.keys.extend_from_slice(key);
            self.key_lengths.push(key.len());
            self.is_due = true;
            if self.key_lengths.len() > 2 * self.distinct_keys + KEPT_KEYS {
                self.remove_duplicates();
            }
        }
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.keys[..];
        self.key_lengths.iter().filter_map(move |len| rest.split_off(..*len))
    }

    fn remove_duplicates(&mut self) {
        let mut keys = Vec::from_iter(self.keys());
        keys.sort_unstable();
        keys.dedup();
        (self.distinct_keys, self.key_lengths, self.keys) =
            (keys.len(), keys.iter().map(|key| key.len()).collect(), keys.concat());
    }

    pub(crate) fn add_cleared(&mut self, slot: Slot) {
        self.cleared.push(slot);
        self.is_due = true;
    }
}

impl Lane {
    /// Returns the entry of `key` in the indexed database, even if it has expired.
    #[must_use]
    pub fn find_indexed(&self, slot: Slot, key: &[u8]) -> Option<Expanded<'_>> {
        self.find(INDEXED_DB, Key { bytes: key, slot, hash: self.hasher.hash(key) })
            .map(StoredEntry::expanded)
    }

    /// Reports the changes of a lane that is being released. Returns the nanoseconds of linking that they cause.
    #[inline(never)]
    pub(crate) fn finish_indexing(&mut self) -> u64 {
        let linking_nanos = self.report_to_indexer();
        self.watchers.unreported.is_due = false;
        if std::mem::take(&mut self.watchers.unreported.is_early) {
            self.watchers.observers().indexing.early_lanes.fetch_sub(1, SeqCst);
        }
        linking_nanos
    }

    fn report_to_indexer(&mut self) -> u64 {
        let mut linking_nanos = 0;
        if self.watchers.unreported.key_lengths.len() > 2 {
            self.watchers.unreported.remove_duplicates();
        }
        if let Some(indexer) = self.watchers.observers().indexing.indexer() {
            let unreported = &self.watchers.unreported;
            if !unreported.cleared.is_empty() {
                indexer.slots_cleared(&unreported.cleared);
            }
            linking_nanos =
                unreported.keys().map(|key| indexer.key_changed(self, key)).fold(0, u64::saturating_add);
        }
        let Unreported { keys, key_lengths, distinct_keys, cleared, .. } = &mut self.watchers.unreported;
        *distinct_keys = 0;
        keys.clear();
        keys.shrink_to(KEPT_KEYS * 64);
        key_lengths.clear();
        key_lengths.shrink_to(KEPT_KEYS);
        cleared.clear();
        linking_nanos
    }
}

impl Data<'_> {
    /// Reports the changes so far, for a search inside a transaction or script that holds all lanes.
    pub fn report_to_indexer(&mut self) {
        self.spread();
        let Locked::Many(held) = &mut self.locked else { return };
        for lane in held.iter_mut().flatten().filter(|lane| lane.watchers.unreported.is_due) {
            if !std::mem::replace(&mut lane.watchers.unreported.is_early, true) {
                lane.watchers.observers().indexing.early_lanes.fetch_add(1, SeqCst);
            }
            self.written.merge(Written { batch: 0, linking_nanos: lane.report_to_indexer() });
        }
    }
}
