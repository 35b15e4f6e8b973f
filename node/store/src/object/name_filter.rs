//! Tells quickly that a field or member is new to a packed collection that is being loaded. Searching the
//! collection for each name would take quadratic time.

use crate::hash::Hasher;

const WORDS: usize = 64;

/// A Bloom filter with one bit for each name.
#[derive(Debug)]
pub(crate) struct NameFilter([u64; WORDS]);

impl NameFilter {
    pub(crate) const fn new() -> Self {
        Self([0; WORDS])
    }

    /// Records `name`. Returns `true` if it is certainly new, and `false` if it may have been recorded
    /// before.
    pub(super) fn insert(&mut self, name: &[u8], hasher: &Hasher) -> bool {
        let hash = hasher.hash(name);
        let (word, bit) = (&mut self.0[hash as usize / 64 % WORDS], 1 << (hash % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
