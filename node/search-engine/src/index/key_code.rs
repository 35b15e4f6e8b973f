//! Four bytes that order most pairs of keys, so that breaking a tie seldom reads a key.
//!
//! The keys of an index mostly start alike, so their first bytes would not do. A code says where a key leaves a
//! fixed key, the pivot, and has the three bytes from there on.

const PIVOT_BYTES_MAX: usize = u8::MAX as usize / 2;

/// A lower code means a lower key. Equal codes say nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyCode(u32);

#[derive(Debug, Default)]
pub(super) struct Pivot(Box<[u8]>);

impl Pivot {
    pub(super) fn new(key: &[u8]) -> Self {
        Self(key[..key.len().min(PIVOT_BYTES_MAX)].into())
    }

    pub(super) fn code_of(&self, key: &[u8]) -> KeyCode {
        let shared = key.iter().zip(&self.0).take_while(|(left, right)| left == right).count();
        // On either side of the pivot, a key that shares more bytes is nearer to it.
        let first = if key.get(shared) < self.0.get(shared) { shared as u8 } else { u8::MAX - shared as u8 };
        let byte = |offset: usize| key.get(shared + offset).copied().unwrap_or(0);
        KeyCode(u32::from_be_bytes([first, byte(0), byte(1), byte(2)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_of_sorted_keys_are_sorted_for_every_pivot() {
        let endings: [&[u8]; 9] = [b"", b"\0", b"\0\0", b"a", b"kk", b"kz", b"zzza", b"zzzb", b"\xff"];
        let keys =
            [0, 1, 125, 126, 127, 128, 300].map(|len| endings.map(|end| [&vec![b'k'; len], end].concat()));
        let mut keys = keys.concat();
        keys.sort();
        for pivot in keys.iter().map(|key| Pivot::new(key)) {
            assert!(keys.is_sorted_by_key(|key| pivot.code_of(key)), "{pivot:?}");
        }
        let pivot = Pivot::new(b"document:500");
        assert!(pivot.code_of(b"document:123") < pivot.code_of(b"document:124"));
    }
}
