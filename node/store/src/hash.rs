//! The hash function for keys in a slot's table: foldhash, seeded per process so that clients cannot choose
//! colliding keys.

use foldhash::SharedSeed;
use foldhash::fast::SeedableRandomState;
use std::hash::{BuildHasher, Hasher as _};
use std::sync::atomic::{AtomicU32, Ordering};

/// Hashes keys. Cheap to copy.
#[derive(Clone)]
pub struct Hasher {
    state: SeedableRandomState,
    /// The number of collection tables that have been created with this hasher and its copies.
    tables_created: &'static AtomicU32,
}

impl Hasher {
    /// Creates a hasher from a random seed. Create only one per process: the shared seed is leaked.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let shared: &'static SharedSeed = Box::leak(Box::new(SharedSeed::from_u64(seed)));
        Self {
            state: SeedableRandomState::with_seed(seed.rotate_left(32), shared),
            tables_created: Box::leak(Box::default()),
        }
    }

    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = self.state.build_hasher();
        hasher.write(key);
        hasher.finish()
    }

    /// Returns a serial number for the table of a new collection.
    pub(crate) fn next_serial(&self) -> u32 {
        self.tables_created.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a number by which a scan can notice that the order of a table has changed. `layout` is how
    /// often a slot's table has been rebuilt, or the serial number of a collection's table. The result
    /// repeats only after 65,536 layouts, and its starting value depends on the process's seed.
    #[must_use]
    pub fn tag(&self, layout: u32) -> u16 {
        (self.hash(b"") as u16).wrapping_add(layout as u16)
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
    fn layout_tags_repeat_only_after_65536_rebuilds() {
        let hasher = Hasher::seeded(7);
        let tags: std::collections::HashSet<u16> = (5..5 + 65_536).map(|moves| hasher.tag(moves)).collect();
        assert_eq!(tags.len(), 65_536);
    }
}
