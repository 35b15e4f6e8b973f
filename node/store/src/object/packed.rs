//! Length-prefixed byte strings, back to back. This is the form of a small collection in its entry, and of a
//! whole value in an effect.
//!
//! Lengths are LEB128: seven bits per byte, low bits first. There is no element count and no backward link,
//! because small collections are scanned. A change splices the entry's value.
//!
//! Most collections are small. As an entry, an object and a buffer, a small hash would take three
//! allocations, and HGET five cache misses. The price of packing is that a lookup, SCARD and ZCARD walk the
//! collection, and that reading a sorted set from its end first indexes the elements. Even a count of one
//! byte would push a hash of five 32-byte values into the next size class, which costs 32 bytes.

/// A sequence of length-prefixed byte strings. Any bytes are accepted: iteration stops at the first malformed
/// element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Packed<'a>(&'a [u8]);

/// The encoded length prefix of an element.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    bytes: [u8; 5],
    len: u8,
}

impl Head {
    /// Encodes the prefix for an element of `len` bytes.
    #[inline]
    #[must_use]
    pub(crate) const fn of(len: usize) -> Self {
        let (mut bytes, mut at, mut rest) = ([0; 5], 0, len);
        while rest >= 0x80 && at < 4 {
            bytes[at] = rest as u8 | 0x80;
            (at, rest) = (at + 1, rest >> 7);
        }
        bytes[at] = rest as u8 & 0x7f;
        Self { bytes, len: at as u8 + 1 }
    }

    #[inline]
    #[must_use]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Appends one element, the concatenation of `parts`, to `out`.
pub(crate) fn push(out: &mut Vec<u8>, parts: &[&[u8]]) {
    out.extend_from_slice(Head::of(parts.iter().map(|part| part.len()).sum()).bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

impl<'a> Packed<'a> {
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    pub const fn size(self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of elements. Takes linear time.
    #[must_use]
    pub fn len(self) -> usize {
        self.iter().count()
    }

    /// Returns the element at offset `at`, and the offset of the next one.
    #[inline]
    #[must_use]
    pub fn read(self, at: usize) -> Option<(&'a [u8], usize)> {
        let first = *self.0.get(at)?;
        let (len, from) = if first < 0x80 { (usize::from(first), at + 1) } else { self.long_head(at)? };
        let end = from.checked_add(len)?;
        Some((self.0.get(from..end)?, end))
    }

    #[inline(never)]
    fn long_head(self, mut at: usize) -> Option<(usize, usize)> {
        let (mut len, mut shift) = (0, 0);
        loop {
            let byte = *self.0.get(at)?;
            len |= usize::from(byte & 0x7f) << shift;
            (at, shift) = (at + 1, shift + 7);
            if byte < 0x80 {
                return Some((len, at));
            }
            if shift > 28 {
                return None;
            }
        }
    }

    /// Returns whether the bytes consist entirely of well-formed elements.
    #[must_use]
    pub fn is_well_formed(self) -> bool {
        let mut all = self.iter();
        all.by_ref().for_each(drop);
        all.offset() == self.0.len()
    }

    #[inline]
    #[must_use]
    pub const fn iter(self) -> Iter<'a> {
        self.between(0, self.0.len())
    }

    /// Iterates over the elements between two offsets.
    #[inline]
    #[must_use]
    pub const fn between(self, front: usize, back: usize) -> Iter<'a> {
        Iter { packed: self, front, back, begins: None }
    }

    /// Returns the offset of the element at `index`, or the end offset if `index` is out of range.
    #[must_use]
    pub fn offset(self, index: usize) -> usize {
        self.offset_from(0, index)
    }

    /// Returns the offset that is `count` elements after the offset `at`.
    #[must_use]
    pub fn offset_from(self, mut at: usize, count: usize) -> usize {
        for _ in 0..count {
            let Some((_, next)) = self.read(at) else { break };
            at = next;
        }
        at
    }

    #[must_use]
    pub fn last(self) -> Option<&'a [u8]> {
        let (mut at, mut last) = (0, None);
        while let Some((element, next)) = self.read(at) {
            (at, last) = (next, Some(element));
        }
        last
    }

    #[must_use]
    pub fn get(self, index: usize) -> Option<&'a [u8]> {
        self.read(self.offset(index)).map(|(bytes, _)| bytes)
    }
}

/// A double-ended iterator over packed elements. The first call of `next_back` collects the offsets of all
/// remaining elements.
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    packed: Packed<'a>,
    front: usize,
    back: usize,
    begins: Option<Vec<u32>>,
}

impl Iter<'_> {
    /// Returns the offset of the next element.
    #[inline]
    #[must_use]
    pub const fn offset(&self) -> usize {
        self.front
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.front >= self.back {
            return None;
        }
        let (bytes, next) = self.packed.read(self.front)?;
        self.front = next;
        Some(bytes)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (packed, mut at, back) = (self.packed, self.front, self.back);
        let begins = self.begins.get_or_insert_with(|| {
            let mut begins = Vec::new();
            while at < back
                && let Some((_, next)) = packed.read(at)
            {
                begins.push(at as u32);
                at = next;
            }
            begins
        });
        let begin = begins.pop()? as usize;
        if begin < self.front {
            return None;
        }
        self.back = begin;
        packed.read(begin).map(|(bytes, _)| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 4 } else { 128 }, ..Default::default() })]
        #[test]
        fn packed_texts_are_walked_from_either_end_and_from_both(
            lengths in proptest::collection::vec(prop_oneof![9 => 0usize..70, 1 => 100usize..20_000], 0..20),
            ends: u32, cut: usize
        ) {
            let texts: Vec<Vec<u8>> = lengths.iter().enumerate().map(|(i, len)| vec![i as u8; *len]).collect();
            let mut bytes = Vec::new();
            texts.iter().for_each(|text| push(&mut bytes, &[&text[..text.len() / 2], &text[text.len() / 2..]]));
            let packed = Packed::new(&bytes);
            prop_assert!(packed.is_well_formed() && packed.len() == texts.len());
            prop_assert!(packed.iter().eq(texts.iter().map(Vec::as_slice)));
            prop_assert!(packed.iter().rev().eq(texts.iter().rev().map(Vec::as_slice)));
            prop_assert!(texts.iter().enumerate().all(|(i, text)| packed.get(i) == Some(text)));
            let (mut mixed, mut model) = (packed.iter(), texts.iter());
            for i in 0..=texts.len() {
                let (got, want) = if ends >> (i % 32) & 1 == 0 {
                    (mixed.next(), model.next())
                } else {
                    (mixed.next_back(), model.next_back())
                };
                prop_assert_eq!(got, want.map(Vec::as_slice));
            }
            if !bytes.is_empty() {
                // Truncation yields fewer elements, never a panic.
                prop_assert!(Packed::new(&bytes[..cut % bytes.len()]).len() < texts.len().max(1));
            }
        }

        #[test]
        fn any_bytes_are_walked_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60), at: usize) {
            let packed = Packed::new(&bytes);
            prop_assert!(packed.iter().count() == packed.iter().rev().count());
            let _ = (packed.is_well_formed(), packed.read(at), packed.get(at % 70));
        }
    }
}
