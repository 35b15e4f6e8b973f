//! A one-word filter over a small set of keys, which rules out most other keys without a lookup.
//!
//! WATCH and blocking commands register a few keys per lane, and every write in the lane checks its own key
//! against them. The answer is usually "no", which this filter gives without allocating. A "maybe" is
//! followed by the real lookup.

/// A 64-bit Bloom filter over a small set of keys, with one bit per key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyFilter(u64);

impl KeyFilter {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.0 |= class(key);
    }

    /// Returns whether the set may contain `key`. There are no false negatives.
    #[inline]
    pub(super) fn may_hold(self, key: &[u8]) -> bool {
        self.0 & class(key) != 0
    }
}

/// Returns the bit for `key`. Uses the last bytes, in which keys differ most often.
#[inline]
fn class(key: &[u8]) -> u64 {
    let tail = match key.last_chunk::<8>() {
        Some(tail) => u64::from_le_bytes(*tail),
        None => key.iter().fold(key.len() as u64, |sum, byte| sum << 8 | u64::from(*byte)),
    };
    // Multiplying by the golden ratio spreads similar values over the upper bits.
    1 << (tail.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_has_no_false_negatives_and_few_false_positives() {
        for letters in ["", "key:", "{user1000}.following:"] {
            let mut marks = KeyFilter::default();
            marks.add(format!("{letters}77").as_bytes());
            assert!(marks.may_hold(format!("{letters}77").as_bytes()));
            let others = (0..10_000).filter(|i| marks.may_hold(format!("{letters}{i}").as_bytes())).count();
            assert!(others < 500, "{others} of 10000 keys like '{letters}0' need a search");
        }
        assert!(!KeyFilter::default().may_hold(b""));
    }
}
