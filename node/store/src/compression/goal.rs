//! The goal of a walk, which is one pass over the stored keys: the dictionary that they get, and the older ones that it
//! retires by converting all their entries.

use super::{Compression, DICTIONARIES_MAX, Dictionary};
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
    /// The number of entries that the walk has left to it.
    entries: usize,
    /// The bytes by which those would be larger with the newest dictionary.
    saved_over_newest_bytes: usize,
    fate: Fate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It keeps the entries that it compresses better than the newest.
    Kept,
    /// It takes more memory than it saves, so all its entries are converted.
    Wasteful,
    /// A new dictionary waits for its place, so its entries are converted while the node has room.
    Displaced,
}

impl OlderDictionary {
    /// Returns whether its entries are converted even if that makes them larger.
    pub(super) fn is_retiring(&self, has_room: bool) -> bool {
        self.fate == Fate::Wasteful || self.fate == Fate::Displaced && has_room
    }

    /// Records that the walk leaves an entry to this dictionary, because the newest would add `growth_bytes`.
    pub(super) const fn keep_entry(&mut self, growth_bytes: usize) {
        self.entries += 1;
        self.saved_over_newest_bytes += growth_bytes;
    }

    /// Returns whether converting the entries that the walk has met would free more memory than it takes.
    fn is_wasteful(&self) -> bool {
        let has_no_other_entries = self.dictionary.strong_count() <= self.entries;
        has_no_other_entries
            && self.dictionary.upgrade().is_some_and(|it| self.saved_over_newest_bytes < it.bytes())
    }
}

fn is_compressed_with(entry: &StoredEntry, dictionary: &Weak<Dictionary>) -> bool {
    entry.dictionary().is_some_and(|own| std::ptr::eq(own, dictionary.as_ptr()))
}

impl Goal {
    pub(super) fn of(compression: &Compression) -> Self {
        let newest = compression.newest_dictionary();
        let older = (compression.dictionaries.lock().iter())
            .filter(|dictionary| newest.as_ref().is_some_and(|newest| !newest.ptr_eq(dictionary)))
            .map(|it| OlderDictionary {
                dictionary: it.clone(),
                entries: 0,
                saved_over_newest_bytes: 0,
                fate: Fate::Kept,
            })
            .collect();
        Self { is_on: compression.is_on(), newest, older }
    }

    /// Returns whether the walk compresses values, which it cannot before the first dictionary.
    const fn compresses(&self) -> bool {
        self.is_on && self.newest.is_some()
    }

    /// Returns whether there is another newest dictionary by now.
    pub(super) fn is_outdated(&self, compression: &Compression) -> bool {
        self.newest.as_ref().map(Weak::as_ptr) != compression.newest_dictionary().as_ref().map(Weak::as_ptr)
    }

    /// Returns the bytes by which the entries of wasteful dictionaries grow.
    pub(super) fn retirement_bytes(&self) -> usize {
        let wasteful = self.older.iter().filter(|older| older.fate == Fate::Wasteful);
        wasteful.map(|older| older.saved_over_newest_bytes).sum()
    }

    pub(super) fn is_met_by(&self, entry: &StoredEntry) -> bool {
        self.is_on && self.newest.as_ref().is_some_and(|newest| is_compressed_with(entry, newest))
    }

    pub(super) fn older_dictionary_of(&mut self, entry: &StoredEntry) -> Option<&mut OlderDictionary> {
        self.older.iter_mut().find(|older| is_compressed_with(entry, &older.dictionary))
    }

    /// After a walk, marks the older dictionaries that take more memory than they save, and the least useful one if a new
    /// one waits for its place. Returns whether the walk must be repeated for them, which it is only once.
    pub(super) fn choose_retiring(&mut self, compression: &Compression) -> bool {
        if !self.compresses() || self.older.iter().any(|older| older.fate != Fate::Kept) {
            return false;
        }
        self.older.retain(|older| older.dictionary.strong_count() > 0);
        self.older.sort_by_key(|older| older.saved_over_newest_bytes);
        let is_at_dictionary_limit = self.older.len() + 1 >= DICTIONARIES_MAX;
        let must_free_one = compression.must_retire_dictionary.fetch_and(is_at_dictionary_limit, Relaxed)
            && is_at_dictionary_limit;
        for (rank, older) in self.older.iter_mut().enumerate() {
            if older.is_wasteful() {
                older.fate = Fate::Wasteful;
            } else if must_free_one && rank == 0 {
                older.fate = Fate::Displaced;
            }
        }
        self.older.iter().any(|older| older.fate != Fate::Kept)
    }
}
