//! What every layer calls a key: its bytes, slot and hash, and where it lies in a command. Knows nothing of any of them.

use capstan_base::slot::Slot;

/// Where one argument lies in its command's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Span {
    /// Its first byte.
    pub at: u32,
    /// How many bytes it has.
    pub len: u32,
}

/// One key of a command, found and hashed before any lane is locked.
#[derive(Debug, Clone, Copy)]
pub struct KeyAt {
    /// Which argument it is.
    pub arg: u32,
    /// Its slot.
    pub slot: Slot,
    /// Its hash in the slot's table.
    pub hash: u64,
}

/// A key with its slot and its hash.
#[derive(Debug, Clone, Copy)]
pub struct Key<'a> {
    /// The key itself.
    pub bytes: &'a [u8],
    /// Its slot.
    pub slot: Slot,
    /// Its hash in the slot's table.
    pub hash: u64,
}

/// Whether two keys are the same. The library's comparison reads up to 32 bytes at once, however short they are: behind the
/// key of a small entry these are often another cache line, which nobody has asked for ahead.
#[inline]
#[must_use]
pub fn same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.last_chunk::<8>(), b.last_chunk::<8>()) {
        // The ends first: the beginnings of keys are often alike.
        (Some(end_of_a), Some(end_of_b)) => end_of_a == end_of_b && words(a).eq(words(b)),
        (None, _) | (_, None) => a.iter().eq(b),
    }
}

/// The bytes in eights, without the rest.
fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn keys_are_the_same_if_every_byte_is(key in prop::collection::vec(any::<u8>(), 0..40), at: usize, bit in 0..8) {
            prop_assert!(same(&key, &key.clone()));
            prop_assert!(!same(&key, &[&key[..], b"x"].concat()));
            let mut other = key.clone();
            if !key.is_empty() {
                other[at % key.len()] ^= 1u8 << bit;
                prop_assert!(!same(&key, &other));
            }
        }
    }
}
