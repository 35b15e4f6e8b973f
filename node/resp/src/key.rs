//! The key types that all layers share: a key's bytes, slot and hash, and its position in a command.

use capstan_base::slot::Slot;

/// The position of one argument in its command's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Span {
    /// The offset of the first byte.
    pub at: u32,
    pub len: u32,
}

/// One key of a command, found and hashed before any lane is locked.
#[derive(Debug, Clone, Copy)]
pub struct KeyAt {
    /// The index of the argument.
    pub arg: u32,
    pub slot: Slot,
    /// The key's hash in the slot's table.
    pub hash: u64,
}

/// A key with its slot and its hash.
#[derive(Debug, Clone, Copy)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    pub slot: Slot,
    /// The key's hash in the slot's table.
    pub hash: u64,
}

/// Returns whether two keys are equal. The standard comparison reads up to 32 bytes at once even for shorter
/// keys, and in a small entry that often touches another cache line, which has not been prefetched.
#[inline]
#[must_use]
pub fn same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.last_chunk::<8>(), b.last_chunk::<8>()) {
        // Compare the ends first, because keys often share a prefix.
        (Some(end_of_a), Some(end_of_b)) => end_of_a == end_of_b && words(a).eq(words(b)),
        (None, _) | (_, None) => a.iter().eq(b),
    }
}

/// Returns `bytes` as 8-byte words, ignoring the remainder.
fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn keys_are_compared_byte_by_byte(key in prop::collection::vec(any::<u8>(), 0..40), at: usize, bit in 0..8) {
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
