//! An LRU cache for the compiled scripts or libraries of one interpreter.

use crate::Sha;
use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// Maximum number of entries in a cache.
pub(crate) const ENTRIES_MAX: usize = 1024;
/// Maximum total size of the entries' sources, in bytes.
const TOTAL_SOURCE_BYTES_MAX: usize = 2 * crate::SOURCE_MAX;

struct Entry<T> {
    value: T,
    size: usize,
    used: Cell<u64>,
}

/// A hasher that uses the first bytes of a SHA1 digest as the hash. Crafted collisions cost at most a scan of
/// [`ENTRIES_MAX`] entries.
#[derive(Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= bytes.first_chunk().map_or(0, |prefix| u64::from_le_bytes(*prefix));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

pub(crate) struct Cache<T> {
    entries: HashMap<Sha, Entry<T>, BuildHasherDefault<DigestHasher>>,
    size: usize,
    uses: Cell<u64>,
}

impl<T> Cache<T> {
    pub(crate) fn new() -> Self {
        Self { entries: HashMap::default(), size: 0, uses: Cell::new(0) }
    }

    pub(crate) fn get(&self, sha: Sha) -> Option<&T> {
        let entry = self.entries.get(&sha)?;
        entry.used.set(self.next_use());
        Some(&entry.value)
    }

    /// Inserts `value`, compiled from `size` bytes of source. `sha` must not be in the cache yet.
    pub(crate) fn insert(&mut self, sha: Sha, size: usize, value: T) {
        while !self.entries.is_empty()
            && (self.entries.len() >= ENTRIES_MAX || self.size + size > TOTAL_SOURCE_BYTES_MAX)
        {
            self.drop_oldest_quarter();
        }
        self.size += size;
        self.entries.insert(sha, Entry { value, size, used: Cell::new(self.next_use()) });
    }

    fn drop_oldest_quarter(&mut self) {
        let mut uses: Vec<u64> = self.entries.values().map(|entry| entry.used.get()).collect();
        let (_, &mut last_dropped, _) = uses.select_nth_unstable(self.entries.len() / 4);
        self.entries.retain(|_, entry| entry.used.get() > last_dropped);
        self.size = self.entries.values().map(|entry| entry.size).sum();
    }

    fn next_use(&self) -> u64 {
        self.uses.replace(self.uses.get() + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_keeps_what_is_in_use() {
        let sha = |n: usize| Sha::of(&n.to_le_bytes());
        for size in [1, TOTAL_SOURCE_BYTES_MAX / 10] {
            let mut cache = Cache::new();
            for n in 0..3 * ENTRIES_MAX {
                cache.insert(sha(n), size, n);
                assert_eq!((cache.get(sha(n)), cache.get(sha(0))), (Some(&n), Some(&0)));
                assert!(cache.entries.len() <= ENTRIES_MAX && cache.size <= TOTAL_SOURCE_BYTES_MAX);
            }
        }
    }
}
