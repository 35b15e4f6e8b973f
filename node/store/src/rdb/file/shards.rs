//! Infers from the keys of a file that it holds one shard of a Dragonfly, and how many shards that server had.
//!
//! Dragonfly puts a key into the shard `hash % shards`. So the hashes of one shard's keys differ by multiples of the
//! number of shards, which is the greatest common divisor of those differences. For any other set of keys, that
//! divisor soon becomes 1. This includes the shards of a Dragonfly that places its keys by hash tag or slot.

use std::collections::BTreeSet;
use xxhash_rust::xxh64::xxh64;

const SEED: u64 = 120_577_240_643;
/// The number of distinct keys from which the divisor is trusted. The chance that it is too large is then 2^-39.
const KEYS_MIN: usize = 40;

/// What the keys so far say about the number of shards.
#[derive(Default)]
pub(super) struct ShardCount {
    /// The hashes of the first [`KEYS_MIN`] distinct keys.
    hashes: BTreeSet<u64>,
    /// The greatest common divisor of the differences of all hashes, or 0 before the second key.
    divisor: u64,
}

impl ShardCount {
    pub(super) fn note(&mut self, key: &[u8]) {
        if self.divisor == 1 {
            return;
        }
        let hash = xxh64(key, SEED);
        let mut difference = self.hashes.first().map_or(0, |other| other.abs_diff(hash));
        while difference != 0 {
            (self.divisor, difference) = (difference, self.divisor % difference);
        }
        if self.hashes.len() < KEYS_MIN {
            self.hashes.insert(hash);
        }
    }

    /// Returns the number of shards, or 1 if the keys do not prove that there were more.
    pub(super) fn at_least(&self) -> u64 {
        if self.hashes.len() < KEYS_MIN { 1 } else { self.divisor }
    }
}

/// Dragonfly's own tests name the shards of these keys.
#[test]
fn hash_is_that_of_dragonfly() {
    assert_eq!([xxh64(b"myset", SEED) % 2, xxh64(b"dst", SEED) % 2], [0, 1]);
}
