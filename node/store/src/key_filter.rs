//! Which keys a small set may hold, in one word: a write to any other key is told so without a search.
//!
//! WATCH and those who wait for elements name a few keys of a lane, and every write of the lane asks about its own. Most
//! answers are "no", and this says it without an allocation. A "maybe" is followed by the search. Pure.

/// One bit for each of 64 classes of keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Marks(u64);

impl Marks {
    /// The set holds a key.
    pub(super) fn add(&mut self, key: &[u8]) {
        self.0 |= class(key);
    }

    /// Whether the set may hold a key: if it does, yes.
    #[inline]
    pub(super) fn may_hold(self, key: &[u8]) -> bool {
        self.0 & class(key) != 0
    }
}

/// Keys differ in their last bytes more often than elsewhere.
#[inline]
fn class(key: &[u8]) -> u64 {
    let tail = match key.last_chunk::<8>() {
        Some(tail) => u64::from_le_bytes(*tail),
        None => key.iter().fold(key.len() as u64, |sum, byte| sum << 8 | u64::from(*byte)),
    };
    // The golden ratio spreads neighbours over the upper bits.
    1 << (tail.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_key_may_be_there_and_nearly_no_other_may() {
        for letters in ["", "key:", "{user1000}.following:"] {
            let mut marks = Marks::default();
            marks.add(format!("{letters}77").as_bytes());
            assert!(marks.may_hold(format!("{letters}77").as_bytes()));
            let others = (0..10_000).filter(|i| marks.may_hold(format!("{letters}{i}").as_bytes())).count();
            assert!(others < 500, "{others} of 10000 keys like '{letters}0' need a search");
        }
        assert!(!Marks::default().may_hold(b""));
    }
}
