//! What a walk over the stored keys makes of them, and which older dictionaries it empties.

use super::{Compression, Dictionary};
use crate::raw::StoredEntry;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug)]
pub(super) struct Goal {
    pub(super) is_on: bool,
    pub(super) newest: Option<Weak<Dictionary>>,
    older: Vec<OlderDictionary>,
}

#[derive(Debug)]
pub(super) struct OlderDictionary {
    dictionary: Weak<Dictionary>,
    /// The bytes by which the entries that the walk has left to it would be larger with the newest dictionary.
    pub(super) advantage_bytes: usize,
    /// Whether its entries are converted even if that makes them larger.
    pub(super) is_retiring: bool,
}

fn is_compressed_with(entry: &StoredEntry, dictionary: &Weak<Dictionary>) -> bool {
    entry.dictionary().is_some_and(|own| std::ptr::eq(own, dictionary.as_ptr()))
}

impl Goal {
    pub(super) fn of(compression: &Compression) -> Self {
        let newest = compression.newest_dictionary();
        let older = (compression.dictionaries.lock().iter())
            .filter(|dictionary| newest.as_ref().is_some_and(|newest| !newest.ptr_eq(dictionary)))
            .map(|it| OlderDictionary { dictionary: it.clone(), advantage_bytes: 0, is_retiring: false })
            .collect();
        Self { is_on: compression.is_on(), newest, older }
    }

    /// Returns whether the walk compresses values, which it cannot before the first dictionary.
    const fn compresses(&self) -> bool {
        self.is_on && self.newest.is_some()
    }

    pub(super) fn is_met_by(&self, entry: &StoredEntry) -> bool {
        self.is_on && self.newest.as_ref().is_some_and(|newest| is_compressed_with(entry, newest))
    }

    pub(super) fn older_dictionary_of(&mut self, entry: &StoredEntry) -> Option<&mut OlderDictionary> {
        self.older.iter_mut().find(|older| is_compressed_with(entry, &older.dictionary))
    }

    /// After a walk, retires the older dictionaries that take more memory than they save, and the least useful one if a
    /// new one waits for its place. Returns whether the walk must be repeated for them, which it does only once.
    pub(super) fn retire_dictionaries(&mut self, compression: &Compression) -> bool {
        if !self.compresses() || self.older.iter().any(|older| older.is_retiring) {
            return false;
        }
        self.older.retain(|older| older.dictionary.strong_count() > 0);
        self.older.sort_by_key(|older| older.advantage_bytes);
        let needs_place = compression.must_retire_dictionary.load(Relaxed);
        for (rank, older) in self.older.iter_mut().enumerate() {
            let bytes = older.dictionary.upgrade().map_or(0, |dictionary| dictionary.bytes());
            older.is_retiring = older.advantage_bytes < bytes || needs_place && rank == 0;
        }
        self.older.iter().any(|older| older.is_retiring)
    }
}
