//! The bookkeeping for WATCH. It costs two comparisons per effect while no key is watched or tracked.
//!
//! A connection has one dirty flag for all its watched keys, and a lane maps each watched key to the flags of
//! its watchers. An effect that changes the key sets the flags under the lane lock, so EXEC, which holds the
//! same lock, cannot miss the change.

use super::deferred_cleanup::{Interest, StaleInterest};
use super::hash::Hasher;
use super::indexing::Unreported;
use super::key_filter::KeyFilter;
use super::observe::Observers;
use super::tracked::Tracked;
use capstan_base::slot::Slot;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One connection's watched keys.
#[derive(Debug, Default)]
pub struct Watched {
    dirty: Option<Arc<AtomicBool>>,
    keys: Vec<WatchedKey>,
    /// An index of `keys`, built once there are more than [`LINEAR_SEARCH_KEYS_MAX`] of them.
    index: HashSet<(u8, Box<[u8]>)>,
    bytes: usize,
}

/// Up to this many watched keys are searched without an index.
const LINEAR_SEARCH_KEYS_MAX: usize = 16;

/// One key that a connection watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedKey {
    pub db: u8,
    pub slot: Slot,
    /// The key's hash in the slot's table.
    pub hash: u64,
    pub key: Box<[u8]>,
    /// The key had expired, but not yet been removed, when it was watched. Its removal does not count as a
    /// change.
    pub expired: bool,
}

impl Watched {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the keys in the order in which they were watched.
    #[must_use]
    pub fn keys(&self) -> &[WatchedKey] {
        &self.keys
    }

    /// Returns the approximate memory use, for enforcing limits.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether any watched key has changed.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.dirty.as_ref().is_some_and(|dirty| dirty.load(Ordering::Acquire))
    }

    /// Adds a key, and returns the flag to register in its lane. Returns `None` if the key is already
    /// watched.
    pub fn add(&mut self, key: WatchedKey) -> Option<Arc<AtomicBool>> {
        if self.keys.len() <= LINEAR_SEARCH_KEYS_MAX {
            if self.keys.iter().any(|there| there.db == key.db && there.key == key.key) {
                return None;
            }
            if self.keys.len() == LINEAR_SEARCH_KEYS_MAX {
                self.index = self.keys.iter().map(|there| (there.db, there.key.clone())).collect();
            }
        }
        if self.keys.len() >= LINEAR_SEARCH_KEYS_MAX && !self.index.insert((key.db, key.key.clone())) {
            return None;
        }
        self.bytes += 2 * (size_of::<WatchedKey>() + key.key.len());
        self.keys.push(key);
        Some(self.dirty.get_or_insert_default().clone())
    }

    /// Unwatches all keys. Returns each key's slot and the registration that must still be removed from its
    /// lane.
    pub fn unwatch_all(&mut self) -> impl Iterator<Item = (Slot, StaleInterest)> + use<> {
        let Self { dirty, keys, .. } = std::mem::take(self);
        keys.into_iter().filter_map(move |WatchedKey { db, slot, key, .. }| {
            Some((slot, StaleInterest { db, key, interest: Interest::Watched(dirty.clone()?) }))
        })
    }
}

/// The watchers' dirty flags, by database and key.
type Flags = HashMap<(u8, Box<[u8]>), Vec<Arc<AtomicBool>>>;

/// The keys of a lane that clients watch or track.
#[derive(Debug)]
pub struct Watchers {
    by_key: Option<Box<Flags>>,
    marks: KeyFilter,
    /// The keys that clients may have cached.
    pub tracked: Tracked,
    pub(crate) unreported: Unreported,
}

impl Watchers {
    pub(crate) fn new(observers: Arc<Observers>, hasher: Hasher) -> Self {
        Self {
            by_key: None,
            marks: KeyFilter::default(),
            tracked: Tracked::new(observers, hasher),
            unreported: Unreported::default(),
        }
    }

    #[inline]
    pub(crate) fn observers(&self) -> &Observers {
        &self.tracked.observers
    }

    /// Returns whether no watcher or observer needs to be notified of changes.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.by_key.is_none() && self.observers().is_idle()
    }

    /// Reports a change of `key`: sets the dirty flags of the connections that watch it, invalidates it
    /// for tracking clients, and notes it for the search indexes.
    #[inline]
    pub fn touch(&mut self, db: u8, key: &[u8]) {
        if !self.observers().is_idle() {
            self.note_for_indexes(db, key);
            if !self.observers().has_only_indexes() {
                self.tracked.touch(key);
            }
        }
        if let Some(by_key) = &self.by_key
            && self.marks.may_hold(key)
        {
            touch(by_key, db, key);
        }
    }

    /// Reports a change of `key` only to the search indexes.
    #[inline]
    pub(crate) fn note_for_indexes(&mut self, db: u8, key: &[u8]) {
        if self.observers().indexing.may_cover(db, key) {
            self.unreported.add_key(key);
        }
    }

    /// Marks as changed, for WATCH, all watched keys that `affected` selects, as for FLUSHALL or a slot that
    /// moves away.
    pub fn touch_where(&self, mut affected: impl FnMut(u8, &[u8]) -> bool) {
        for ((db, key), flags) in self.by_key.iter().flat_map(|by_key| by_key.iter()) {
            if affected(*db, key) {
                flags.iter().for_each(|flag| flag.store(true, Ordering::Release));
            }
        }
    }

    /// Returns the watched keys in either of two databases.
    #[must_use]
    pub fn keys_of(&self, dbs: [u8; 2]) -> Vec<Box<[u8]>> {
        let all = self.by_key.iter().flat_map(|by_key| by_key.keys());
        all.filter(|(db, _)| dbs.contains(db)).map(|(_, key)| key.clone()).collect()
    }

    /// Registers a watcher's `flag` for `key`.
    pub fn add(&mut self, db: u8, key: &[u8], flag: Arc<AtomicBool>) {
        self.marks.add(key);
        self.by_key.get_or_insert_default().entry((db, key.into())).or_default().push(flag);
    }

    /// Unregisters a watcher's `flag` for `key`.
    pub fn remove(&mut self, db: u8, key: &[u8], flag: &Arc<AtomicBool>) {
        let Some(by_key) = &mut self.by_key else { return };
        let place = (db, key.into());
        if let Some(flags) = by_key.get_mut(&place) {
            flags.retain(|there| !Arc::ptr_eq(there, flag));
            if flags.is_empty() {
                by_key.remove(&place);
            }
        }
        if by_key.is_empty() {
            (self.by_key, self.marks) = (None, KeyFilter::default());
        }
    }
}

#[cold]
fn touch(by_key: &Flags, db: u8, key: &[u8]) {
    for flag in by_key.get(&(db, key.into())).into_iter().flatten() {
        flag.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(db: u8, key: &[u8]) -> WatchedKey {
        WatchedKey { db, slot: Slot::of_key(key), hash: 0, key: key.into(), expired: false }
    }

    #[test]
    fn only_a_change_of_the_watched_key_and_database_is_seen() {
        let (mut watched, mut watchers) =
            (Watched::default(), Watchers::new(Arc::default(), Hasher::seeded(1)));
        let flag = watched.add(key(0, b"a")).expect("new");
        assert!(watched.add(key(0, b"a")).is_none(), "once is enough");
        watchers.add(0, b"a", flag);
        watchers.touch(1, b"a");
        watchers.touch(0, b"b");
        assert!(!watched.is_dirty());
        watchers.touch(0, b"a");
        assert!(watched.is_dirty());
    }

    #[test]
    fn many_keys_are_each_watched_once() {
        let mut watched = Watched::default();
        for round in 0..2 {
            for i in 0..3 * LINEAR_SEARCH_KEYS_MAX {
                assert_eq!(watched.add(key(0, format!("k{i}").as_bytes())).is_some(), round == 0, "k{i}");
            }
        }
        assert!(watched.keys().len() == 3 * LINEAR_SEARCH_KEYS_MAX && watched.bytes() > 0);
        assert_eq!(watched.unwatch_all().count(), 3 * LINEAR_SEARCH_KEYS_MAX);
        assert_eq!(watched.bytes(), 0);
    }
}
