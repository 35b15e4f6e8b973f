//! A chunk of a large list: byte strings in one buffer that can be traversed in both directions.
//!
//! A non-empty buffer starts with the number of elements (four bytes). An element is `head | bytes | tail`:
//! the head is its length in LEB128, and the tail is the head reversed, so the last element can be found
//! without scanning the others. The buffer grows by at most a quarter beyond its contents. Offsets count from
//! the first element.
//!
//! A chunk created for one large element is *bare*: its buffer contains only that element. Large values often
//! have a round size, and ten more bytes would push them into the next size class, which is up to a quarter
//! larger.

use crate::raw::class;

/// A sequence of byte strings in one buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    bytes: Vec<u8>,
    is_bare: bool,
}

/// The size of the element count in bytes.
const COUNT_BYTES: usize = size_of::<u32>();

/// Returns the number of bytes in the LEB128 encoding of `len`.
const fn width(len: usize) -> usize {
    let mut width = 1;
    let mut rest = len >> 7;
    while rest > 0 {
        width += 1;
        rest >>= 7;
    }
    width
}

/// Returns the encoded size of an element of `len` bytes.
#[must_use]
pub(super) const fn span(len: usize) -> usize {
    2 * width(len) + len
}

impl Chunk {
    /// Creates a chunk with a single element, the concatenation of `parts`. It is bare: stored without an
    /// element count or lengths.
    #[must_use]
    pub(super) fn bare(parts: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(class(parts.iter().map(|part| part.len()).sum()));
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        Self { bytes, is_bare: true }
    }

    /// Adds the element count and lengths to a bare chunk, which stores only its one element, so that it can
    /// be changed. Offsets stay the same.
    #[inline]
    fn frame(&mut self) {
        if self.is_bare {
            let element = std::mem::take(self).bytes;
            self.push_back(&element);
        }
    }

    /// Returns the number of elements.
    #[must_use]
    pub(super) fn len(&self) -> usize {
        if self.is_bare {
            return 1;
        }
        self.bytes.first_chunk().map_or(0, |count| u32::from_le_bytes(*count) as usize)
    }

    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the encoded size of the elements in bytes.
    #[must_use]
    pub(super) const fn size(&self) -> usize {
        if self.is_bare { span(self.bytes.len()) } else { self.bytes.len().saturating_sub(COUNT_BYTES) }
    }

    /// Returns the encoded elements. Must not be called on a chunk with `is_bare` set, whose one element is
    /// not encoded.
    fn data(&self) -> &[u8] {
        self.bytes.get(COUNT_BYTES..).unwrap_or_default()
    }

    /// Returns the bytes allocated for the buffer.
    #[must_use]
    pub(super) const fn memory(&self) -> usize {
        self.bytes.capacity()
    }

    #[must_use]
    pub(super) fn iter(&self) -> Iter<'_> {
        Iter { chunk: self, front: 0, back: self.size() }
    }

    /// Iterates over the elements from offset `at` on.
    #[must_use]
    pub(super) const fn iter_at(&self, at: usize) -> Iter<'_> {
        Iter { chunk: self, front: at, back: self.size() }
    }

    /// Iterates over the elements before offset `at`.
    #[must_use]
    pub(super) const fn iter_until(&self, at: usize) -> Iter<'_> {
        Iter { chunk: self, front: 0, back: at }
    }

    /// Returns the element at offset `at`, and the offset of the next one.
    #[must_use]
    pub(super) fn read(&self, at: usize) -> Option<(&[u8], usize)> {
        if self.is_bare {
            return (at == 0).then(|| (&self.bytes[..], self.size()));
        }
        let data = self.data();
        let (mut len, mut shift, mut from) = (0usize, 0, at);
        loop {
            let byte = *data.get(from)?;
            len |= usize::from(byte & 0x7f) << shift;
            (shift, from) = (shift + 7, from + 1);
            if byte & 0x80 == 0 {
                break;
            }
        }
        let next = from + len + (from - at);
        Some((data.get(from..from + len)?, next))
    }

    /// Returns the element that ends at offset `end`, and its offset.
    #[must_use]
    pub(super) fn read_back(&self, end: usize) -> Option<(&[u8], usize)> {
        if self.is_bare {
            return (end > 0).then(|| (&self.bytes[..], 0));
        }
        let data = self.data();
        let (mut len, mut shift, mut from) = (0usize, 0, end);
        loop {
            from = from.checked_sub(1)?;
            let byte = *data.get(from)?;
            len |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
        }
        let begin = from.checked_sub(len)?;
        Some((data.get(begin..from)?, begin.checked_sub(end - from)?))
    }

    /// Returns the offset of the element at `index`, or the end offset if `index` is out of range.
    #[must_use]
    pub(super) fn offset(&self, index: usize) -> usize {
        let (mut at, len) = (0, self.len());
        if index >= len {
            return self.size();
        }
        if index <= len / 2 {
            for _ in 0..index {
                at = self.read(at).map_or(at, |(_, next)| next);
            }
        } else {
            at = self.size();
            for _ in index..len {
                at = self.read_back(at).map_or(at, |(_, begin)| begin);
            }
        }
        at
    }

    #[must_use]
    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        (index < self.len()).then(|| self.read(self.offset(index)).map(|(bytes, _)| bytes)).flatten()
    }

    pub(super) fn push_back(&mut self, bytes: &[u8]) {
        self.insert(self.size(), &[bytes]);
    }

    pub(super) fn push_front(&mut self, bytes: &[u8]) {
        self.insert(0, &[bytes]);
    }

    /// Inserts one element, the concatenation of `parts`, at offset `at`.
    pub(super) fn insert(&mut self, at: usize, parts: &[&[u8]]) {
        self.frame();
        let len = parts.iter().map(|part| part.len()).sum();
        self.open(at, span(len));
        self.write(at, len, parts);
        self.set_len(self.len() + 1);
    }

    /// Replaces the element at offset `at` with the concatenation of `parts`.
    pub(super) fn replace(&mut self, at: usize, parts: &[&[u8]]) {
        let Some((old, next)) = self.read(at) else { return };
        if self.is_bare {
            *self = Self::bare(parts);
            return;
        }
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if old.len() != len {
            self.bytes.drain(COUNT_BYTES + at..COUNT_BYTES + next);
            self.open(at, span(len));
        }
        self.write(at, len, parts);
        self.shrink();
    }

    /// Removes up to `count` elements starting at offset `at`, and returns how many were removed.
    pub(super) fn remove(&mut self, at: usize, count: usize) -> usize {
        self.frame();
        let (mut end, mut removed) = (at, 0);
        while removed < count
            && let Some((_, next)) = self.read(end)
        {
            end = next;
            removed += 1;
        }
        if removed > 0 {
            self.bytes.drain(COUNT_BYTES + at..COUNT_BYTES + end);
            self.set_len(self.len() - removed);
            self.shrink();
        }
        removed
    }

    /// Splits off and returns the elements from offset `at` on.
    #[must_use]
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        self.frame();
        let mut rest = Self::default();
        let (mut from, mut count) = (at, 0);
        while let Some((_, next)) = self.read(from) {
            from = next;
            count += 1;
        }
        if count > 0 {
            rest.grow(self.size() - at);
            rest.bytes.extend_from_slice(&self.data()[at..]);
            rest.set_len(count);
            self.bytes.truncate(COUNT_BYTES + at);
            self.set_len(self.len() - count);
            self.shrink();
        }
        rest
    }

    /// Appends all elements of `other`.
    pub(super) fn append(&mut self, other: &Self) {
        if other.is_bare {
            return self.push_back(&other.bytes);
        }
        self.frame();
        self.grow(other.size());
        self.bytes.extend_from_slice(other.data());
        self.set_len(self.len() + other.len());
    }

    fn set_len(&mut self, len: usize) {
        if let Some(count) = self.bytes.first_chunk_mut() {
            *count = (len as u32).to_le_bytes();
        }
    }

    /// Reserves `more` bytes for elements, and adds the element count if the buffer is empty.
    fn grow(&mut self, more: usize) {
        let wanted = COUNT_BYTES + self.size() + more;
        if wanted > self.bytes.capacity() {
            self.bytes.reserve_exact(class(wanted) - self.bytes.len());
        }
        if self.bytes.is_empty() {
            self.bytes.extend_from_slice(&[0; COUNT_BYTES]);
        }
    }

    /// Opens a gap of `room` bytes at offset `at`.
    fn open(&mut self, at: usize, room: usize) {
        self.grow(room);
        let old = self.bytes.len();
        self.bytes.resize(old + room, 0);
        self.bytes.copy_within(COUNT_BYTES + at..old, COUNT_BYTES + at + room);
    }

    /// Writes an element into a gap of exactly its encoded size.
    fn write(&mut self, at: usize, len: usize, parts: &[&[u8]]) {
        let width = width(len);
        let (mut head, mut rest) = ([0u8; 10], len);
        for (i, byte) in head[..width].iter_mut().enumerate() {
            *byte = (rest & 0x7f) as u8 | if i + 1 < width { 0x80 } else { 0 };
            rest >>= 7;
        }
        let at = COUNT_BYTES + at;
        self.bytes[at..at + width].copy_from_slice(&head[..width]);
        let mut to = at + width;
        for part in parts {
            self.bytes[to..to + part.len()].copy_from_slice(part);
            to += part.len();
        }
        head[..width].reverse();
        self.bytes[to..to + width].copy_from_slice(&head[..width]);
    }

    fn shrink(&mut self) {
        if self.bytes.capacity() > 2 * self.bytes.len() + 64 {
            self.bytes.shrink_to(class(self.bytes.len()));
        }
    }
}

/// A double-ended iterator over a chunk.
#[derive(Debug, Clone)]
pub(super) struct Iter<'a> {
    chunk: &'a Chunk,
    front: usize,
    back: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.front >= self.back {
            return None;
        }
        let (bytes, next) = self.chunk.read(self.front)?;
        self.front = next;
        Some(bytes)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        let (bytes, begin) = self.chunk.read_back(self.back)?;
        self.back = begin;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Clone)]
    enum Step {
        Insert(usize, Vec<u8>),
        Replace(usize, Vec<u8>),
        Remove(usize, usize),
        Split(usize),
        Bare(Vec<u8>),
        AppendBare(Vec<u8>),
    }

    fn step() -> impl Strategy<Value = Step> {
        let text = || {
            prop_oneof![
                6 => proptest::collection::vec(any::<u8>(), 0..40),
                1 => (120usize..140, any::<u8>()).prop_map(|(len, byte)| vec![byte; len]),
                1 => (16_380usize..16_390, any::<u8>()).prop_map(|(len, byte)| vec![byte; len]),
            ]
        };
        prop_oneof![
            5 => (any::<usize>(), text()).prop_map(|(at, text)| Step::Insert(at, text)),
            2 => (any::<usize>(), text()).prop_map(|(at, text)| Step::Replace(at, text)),
            2 => (any::<usize>(), 0usize..4).prop_map(|(at, count)| Step::Remove(at, count)),
            1 => any::<usize>().prop_map(Step::Split),
            1 => text().prop_map(Step::Bare),
            1 => text().prop_map(Step::AppendBare),
        ]
    }

    #[test]
    fn a_bare_element_of_a_round_size_takes_no_more() {
        assert_eq!(Chunk::bare(&[&[7; 16 << 10]]).memory(), 16 << 10);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 4 } else { 128 }, ..Default::default() })]
        #[test]
        fn a_chunk_holds_what_a_vector_would_hold(steps in proptest::collection::vec(step(), 0..60)) {
            let (mut chunk, mut model) = (Chunk::default(), Vec::<Vec<u8>>::new());
            for step in steps {
                match step {
                    Step::Insert(at, text) => {
                        let at = at % (model.len() + 1);
                        let (one, two) = text.split_at(text.len() / 3);
                        chunk.insert(chunk.offset(at), &[one, two]);
                        model.insert(at, text);
                    }
                    Step::Replace(at, text) if !model.is_empty() => {
                        let at = at % model.len();
                        chunk.replace(chunk.offset(at), &[&text]);
                        model[at] = text;
                    }
                    Step::Remove(at, count) => {
                        let at = at % (model.len() + 1);
                        let end = (at + count).min(model.len());
                        prop_assert_eq!(chunk.remove(chunk.offset(at), count), end - at);
                        model.drain(at..end);
                    }
                    Step::Split(at) => {
                        let at = at % (model.len() + 1);
                        let rest = chunk.split_off(chunk.offset(at));
                        prop_assert_eq!((chunk.len(), rest.len()), (at, model.len() - at));
                        chunk.append(&rest);
                    }
                    Step::Bare(text) => (chunk, model) = (Chunk::bare(&[&text]), vec![text]),
                    Step::AppendBare(text) => {
                        chunk.append(&Chunk::bare(&[&text]));
                        model.push(text);
                    }
                    Step::Replace(..) => {}
                }
                prop_assert!(chunk.iter().eq(model.iter().map(Vec::as_slice)));
                prop_assert!(chunk.iter().rev().eq(model.iter().rev().map(Vec::as_slice)));
                prop_assert_eq!(chunk.size(), model.iter().map(|text| span(text.len())).sum::<usize>());
                prop_assert!(chunk.memory() <= 2 * chunk.size() + 80);
                for (i, text) in model.iter().enumerate() {
                    prop_assert_eq!(chunk.get(i), Some(&text[..]));
                }
                prop_assert_eq!((chunk.len(), chunk.get(model.len())), (model.len(), None));
            }
        }
    }
}
