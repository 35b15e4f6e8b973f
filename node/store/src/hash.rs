//! The hash of keys inside their slot's table: foldhash, seeded per process so that nobody can choose colliding keys.

use foldhash::SharedSeed;
use foldhash::fast::SeedableRandomState;
use std::hash::{BuildHasher, Hasher as _};

/// Hashes keys. Cheap to copy.
#[derive(Clone)]
pub struct Hasher(SeedableRandomState);

impl Hasher {
    /// A hasher that depends on a random seed. One is made per process: the seed stays for its life.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let shared: &'static SharedSeed = Box::leak(Box::new(SharedSeed::from_u64(seed)));
        Self(SeedableRandomState::with_seed(seed.rotate_left(32), shared))
    }

    /// The hash of a key.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        hasher.finish()
    }

    /// A tag for a table that has been laid out anew so often: 65,536 in a row differ, and other processes begin
    /// elsewhere.
    #[must_use]
    pub fn tag(&self, moves: u32) -> u16 {
        (self.hash(b"") as u16).wrapping_add(moves as u16)
    }
}

impl std::fmt::Debug for Hasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hasher(seeded)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_was_laid_out_anew_is_taken_for_an_older_one_after_65536_times_only() {
        let hasher = Hasher::seeded(7);
        let tags: std::collections::HashSet<u16> = (5..5 + 65_536).map(|moves| hasher.tag(moves)).collect();
        assert_eq!(tags.len(), 65_536);
    }
}
