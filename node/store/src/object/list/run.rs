//! Consecutive elements of a list in one buffer: all their bytes, and then all their lengths. A small list is
//! one run, and so is each chunk of a large list.
//!
//! A length below 128 takes one byte. A longer one takes two bytes of seven bits each, and both have their
//! top bit set, so the lengths can be read in either direction. The owner of the buffer stores the [`Shape`].
//!
//! A run of one element may omit its length, and is then *bare*.

use std::ops::Range;

/// The maximum size of a run in bytes, unless it is bare. Blocks of this size fill the allocator's pages, of
/// which blocks of 8 KiB would leave an eighth unused.
pub(super) const RUN_BYTES_MAX: usize = 7 * 1024;
/// Marks both bytes of a long length.
const LONG: u8 = 0x80;

const _: () = assert!(RUN_BYTES_MAX < 1 << 14, "a length has at most 14 bits");

/// The counts that are needed to read a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) elements: u16,
    /// The bytes that the lengths take.
    pub(super) length_bytes: u16,
}

/// The encoded length of an element. The default has no bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Length {
    bytes: [u8; 2],
    width: usize,
}

impl Length {
    #[inline]
    const fn of(element: &[u8]) -> Self {
        match element.len() {
            len @ 0..0x80 => Self { bytes: [len as u8, 0], width: 1 },
            len => Self { bytes: [(len >> 7) as u8 | LONG, len as u8 | LONG], width: 2 },
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.width]
    }
}

#[inline]
const fn long_length(high: u8, low: u8) -> usize {
    ((high & !LONG) as usize) << 7 | (low & !LONG) as usize
}

/// A view of a run, and a double-ended iterator over its elements.
#[derive(Debug, Clone, Default)]
pub(super) struct Run<'a> {
    texts: &'a [u8],
    lengths: &'a [u8],
    elements: usize,
}

/// A planned replacement of some elements of a run.
#[derive(Debug)]
pub(super) struct Replacement<'v> {
    /// The shape of the run afterwards.
    pub(super) shape: Shape,
    /// The offsets of the old elements' bytes, and of their lengths.
    texts: Range<usize>,
    lengths: Range<usize>,
    new_text: &'v [u8],
    new_length: Length,
}

impl Replacement<'_> {
    /// Calls `splice` with each range of the run's bytes that changes, and its new content.
    #[inline]
    pub(super) fn apply(self, mut splice: impl FnMut(Range<usize>, &[u8])) {
        // The lengths come first, because a change of the texts moves them.
        splice(self.lengths, self.new_length.bytes());
        splice(self.texts, self.new_text);
    }
}

/// Appends a run of `elements` to `out`, and returns its shape. Returns `None`, and leaves `out` in any
/// state, if the run would exceed [`RUN_BYTES_MAX`].
pub(super) fn write<'e>(elements: impl Iterator<Item = &'e [u8]>, out: &mut Vec<u8>) -> Option<Shape> {
    let (start, mut lengths, mut count) = (out.len(), Vec::new(), 0);
    for element in elements {
        lengths.extend_from_slice(Length::of(element).bytes());
        if out.len() - start + element.len() + lengths.len() > RUN_BYTES_MAX {
            return None;
        }
        out.extend_from_slice(element);
        count += 1;
    }
    out.extend_from_slice(&lengths);
    Some(Shape { elements: count, length_bytes: lengths.len() as u16 })
}

impl<'a> Run<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8], shape: Shape) -> Self {
        let (texts, lengths) = bytes.split_at(bytes.len().saturating_sub(shape.length_bytes.into()));
        Self { texts, lengths, elements: shape.elements.into() }
    }

    /// Splits the run before the element at `index`, which may be beyond the end.
    #[inline]
    pub(super) fn split_at(&self, index: usize) -> (Self, Self) {
        let elements = index.min(self.elements);
        let (text_bytes, length_bytes) = match elements {
            0 => (0, 0),
            all if all == self.elements => (self.texts.len(), self.lengths.len()),
            _ => self.offsets(elements),
        };
        let (texts, later_texts) = self.texts.split_at(text_bytes);
        let (lengths, later_lengths) = self.lengths.split_at(length_bytes);
        let later = Self { texts: later_texts, lengths: later_lengths, elements: self.elements - elements };
        (Self { texts, lengths, elements }, later)
    }

    /// Returns the offsets of the text and of the length of an element. Counts from the nearer end.
    fn offsets(&self, index: usize) -> (usize, usize) {
        let sum = |lengths: &[u8]| usize::from(lengths.iter().map(|len| u16::from(*len)).sum::<u16>());
        let (is_near_start, mut rest) = (index <= self.elements / 2, self.clone());
        match (self.lengths.len() == self.elements, is_near_start) {
            (true, true) => (sum(&self.lengths[..index]), index),
            (true, false) => (self.texts.len() - sum(&self.lengths[index..]), index),
            (false, true) => {
                rest.by_ref().take(index).for_each(drop);
                (self.texts.len() - rest.texts.len(), self.lengths.len() - rest.lengths.len())
            }
            (false, false) => {
                rest.by_ref().rev().take(self.elements - index).for_each(drop);
                (rest.texts.len(), rest.lengths.len())
            }
        }
    }

    /// Returns the elements in `begin..end`.
    #[inline]
    pub(super) fn between(&self, begin: usize, end: usize) -> Self {
        self.split_at(end).0.split_at(begin).1
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&'a [u8]> {
        self.split_at(index).1.next()
    }

    /// Plans to replace the elements at `indexes` with `new`, or to remove them. Returns `None` if the run is
    /// bare, or would exceed [`RUN_BYTES_MAX`].
    #[inline]
    pub(super) fn replace<'v>(
        &self,
        indexes: Range<usize>,
        new: Option<&'v [u8]>,
    ) -> Option<Replacement<'v>> {
        let (before, rest) = self.split_at(indexes.start);
        let (old, _) = rest.split_at(indexes.len());
        let (new_text, new_length) = (new.unwrap_or_default(), new.map(Length::of).unwrap_or_default());
        let length_bytes = self.lengths.len() - old.lengths.len() + new_length.width;
        let size = self.texts.len() - old.texts.len() + new_text.len() + length_bytes;
        if size > RUN_BYTES_MAX || self.lengths.len() < self.elements {
            return None;
        }
        let elements = self.elements - old.elements + usize::from(new.is_some());
        let lengths_at = self.texts.len() + before.lengths.len();
        Some(Replacement {
            shape: Shape { elements: elements as u16, length_bytes: length_bytes as u16 },
            texts: before.texts.len()..before.texts.len() + old.texts.len(),
            lengths: lengths_at..lengths_at + old.lengths.len(),
            new_text,
            new_length,
        })
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.elements = self.elements.checked_sub(1)?;
        let len = match self.lengths.split_off_first() {
            Some(&short) if short < LONG => usize::from(short),
            Some(&high) => long_length(high, *self.lengths.split_off_first()?),
            None => self.texts.len(),
        };
        self.texts.split_off(..len)
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.elements, Some(self.elements))
    }
}

impl ExactSizeIterator for Run<'_> {}

impl DoubleEndedIterator for Run<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.elements = self.elements.checked_sub(1)?;
        let len = match self.lengths.split_off_last() {
            Some(&short) if short < LONG => usize::from(short),
            Some(&low) => long_length(*self.lengths.split_off_last()?, low),
            None => self.texts.len(),
        };
        self.texts.split_off(self.texts.len().checked_sub(len)?..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 4 } else { 128 }, ..Default::default() })]
        #[test]
        fn run_behaves_like_a_vector(steps in proptest::collection::vec((
            0usize..40, prop_oneof![3 => Just(0), 1 => 0usize..4],
            proptest::option::weighted(0.9, prop_oneof![20 => 0usize..40, 3 => 120usize..260, 1 => 5000usize..20_000]),
        ), 0..80)) {
            let (mut bytes, mut shape, mut model) = (Vec::new(), Shape::default(), Vec::<Vec<u8>>::new());
            for (step, (at, gone, len)) in steps.into_iter().enumerate() {
                let (new, mut next) = (len.map(|len| vec![step as u8; len]), model.clone());
                next.splice(at.min(model.len())..(at + gone).min(model.len()), new.clone());
                let mut written = Vec::new();
                let expected_shape = write(next.iter().map(Vec::as_slice), &mut written);
                let replacement = Run::new(&bytes, shape).replace(at..at + gone, new.as_deref());
                prop_assert_eq!(replacement.as_ref().map(|planned| planned.shape), expected_shape);
                let Some(replacement) = replacement else { continue };
                (shape, model) = (replacement.shape, next);
                replacement.apply(|range, content| drop(bytes.splice(range, content.iter().copied())));
                prop_assert_eq!(&bytes, &written);
                let run = Run::new(&bytes, shape);
                prop_assert!(run.clone().eq(&model) && run.clone().rev().eq(model.iter().rev()));
                prop_assert!((0..=model.len()).all(|index| run.get(index) == model.get(index).map(Vec::as_slice)));
                prop_assert!(run.between(gone, at).eq(model.iter().take(at).skip(gone)));
            }
        }
    }
}
