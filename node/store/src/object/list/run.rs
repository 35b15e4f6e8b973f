//! Consecutive elements of a list in one buffer: all their bytes, and then all their lengths. A small list is
//! one run, and so is each chunk of a large list.
//!
//! A length below [`INTEGER`] takes one byte, and so does that of an integer in binary. A longer one takes two
//! bytes of seven bits each, and both have their top bit set, so the lengths can be read in either direction.
//! The owner of the buffer stores the [`Shape`].
//!
//! A run of one element may omit its length, and is then *bare*.
//!
//! A pop from the left would move the whole run, so it may leave a *gap* of unused bytes before the run
//! instead. The gap is closed when it outgrows the run, and by any other change. So a buffer never grows
//! because of a gap.

use crate::object::member::Stored;
use std::ops::Range;

/// The maximum size of a run in bytes, unless it is bare. Blocks of this size fill the allocator's pages, of
/// which blocks of 8 KiB would leave an eighth unused.
pub(super) const RUN_BYTES_MAX: usize = 7 * 1024;
/// Marks both bytes of a long length.
const LONG: u8 = 0x80;
/// The length byte of an integer of one byte. The next seven values are for integers of two to eight bytes.
const INTEGER: u8 = LONG - 8;
/// A smaller run gets no gap, because it is cheap to move.
const GAP_RUN_BYTES_MIN: usize = 512;
/// The size of the smallest gap. A small list stores the size of its gap in these bytes.
pub(super) const GAP_BYTES_MIN: usize = 3;

const _: () = assert!(RUN_BYTES_MAX < 1 << 14, "a length has at most 14 bits");

/// The counts that are needed to read a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) elements: u16,
    /// The bytes that the lengths take.
    pub(super) length_bytes: u16,
    /// The unused bytes before the first element.
    pub(super) gap: u16,
}

/// The encoded length of an element. The default has no bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Length {
    bytes: [u8; 2],
    width: usize,
}

impl Length {
    #[inline]
    const fn of(element: Stored<'_>) -> Self {
        let len = element.size();
        match element {
            Stored::Integer(_) => Self { bytes: [INTEGER + len as u8 - 1, 0], width: 1 },
            Stored::Text(_) if len < INTEGER as usize => Self { bytes: [len as u8, 0], width: 1 },
            Stored::Text(_) => Self { bytes: [(len >> 7) as u8 | LONG, len as u8 | LONG], width: 2 },
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.width]
    }
}

/// Returns the size of an element whose length is the one byte `short`.
#[inline]
const fn short_length(short: u8) -> u8 {
    if short < INTEGER { short } else { short - INTEGER + 1 }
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
    /// The offsets of the old elements' bytes, and of their lengths, counted from the end of the gap.
    texts: Range<usize>,
    lengths: Range<usize>,
    old_gap: usize,
    new_element: Stored<'v>,
    new_length: Length,
}

impl Replacement<'_> {
    /// Calls `splice` with each range of the buffer that changes, and its new content.
    #[inline]
    pub(super) fn apply(self, mut splice: impl FnMut(Range<usize>, &[u8])) {
        let Self { texts, lengths, old_gap: mut gap, .. } = self;
        if gap > 0 && texts.start > 0 {
            splice(0..std::mem::take(&mut gap), &[]);
        }
        // The lengths come first, because a change of the texts moves them.
        splice(gap + lengths.start..gap + lengths.end, self.new_length.bytes());
        if self.shape.gap == 0 {
            // A change of the first element replaces the gap too.
            splice(texts.start..gap + texts.end, self.new_element.bytes(&mut [0; 8]));
        }
    }
}

/// Appends a run of `elements` to `out`, and returns its shape. Returns `None`, and leaves `out` in any
/// state, if the run would exceed [`RUN_BYTES_MAX`].
pub(super) fn write<'e>(elements: impl Iterator<Item = Stored<'e>>, out: &mut Vec<u8>) -> Option<Shape> {
    let (start, mut lengths, mut count) = (out.len(), Vec::new(), 0);
    for element in elements {
        lengths.extend_from_slice(Length::of(element).bytes());
        if out.len() - start + element.size() + lengths.len() > RUN_BYTES_MAX {
            return None;
        }
        out.extend_from_slice(element.bytes(&mut [0; 8]));
        count += 1;
    }
    out.extend_from_slice(&lengths);
    Some(Shape { elements: count, length_bytes: lengths.len() as u16, gap: 0 })
}

impl<'a> Run<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8], shape: Shape) -> Self {
        let (texts, lengths) = bytes.split_at(bytes.len().saturating_sub(shape.length_bytes.into()));
        Self { texts: &texts[shape.gap.into()..], lengths, elements: shape.elements.into() }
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
        let sum = |lengths: &[u8]| {
            usize::from(lengths.iter().map(|len| u16::from(short_length(*len))).sum::<u16>())
        };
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
    pub(super) fn get(&self, index: usize) -> Option<Stored<'a>> {
        self.split_at(index).1.next()
    }

    #[inline]
    fn take_last(&mut self, len: usize) -> Option<&'a [u8]> {
        self.texts.split_off(self.texts.len().checked_sub(len)?..)
    }

    /// Plans to replace the elements at `indexes` with `new`, or to remove them. Returns `None` if the run is
    /// bare, or would exceed [`RUN_BYTES_MAX`]. `old_gap` is the gap in the run's shape.
    #[inline]
    pub(super) fn replace<'v>(
        &self,
        old_gap: u16,
        indexes: Range<usize>,
        new: Option<&'v [u8]>,
    ) -> Option<Replacement<'v>> {
        let (before, rest) = self.split_at(indexes.start);
        let (old, _) = rest.split_at(indexes.len());
        let new = new.map(Stored::of);
        let (new_element, new_length) =
            (new.unwrap_or(Stored::Text(&[])), new.map(Length::of).unwrap_or_default());
        let length_bytes = self.lengths.len() - old.lengths.len() + new_length.width;
        let size = self.texts.len() - old.texts.len() + new_element.size() + length_bytes;
        if size > RUN_BYTES_MAX || self.lengths.len() < self.elements {
            return None;
        }
        let elements = self.elements - old.elements + usize::from(new.is_some());
        let lengths_at = self.texts.len() + before.lengths.len();
        let wider_gap = usize::from(old_gap) + old.texts.len();
        let is_left_pop = indexes.start == 0 && new.is_none();
        let leaves_gap =
            is_left_pop && size >= GAP_RUN_BYTES_MIN && (GAP_BYTES_MIN..=size).contains(&wider_gap);
        let gap = if leaves_gap { wider_gap as u16 } else { 0 };
        Some(Replacement {
            shape: Shape { elements: elements as u16, length_bytes: length_bytes as u16, gap },
            texts: before.texts.len()..before.texts.len() + old.texts.len(),
            lengths: lengths_at..lengths_at + old.lengths.len(),
            old_gap: old_gap.into(),
            new_element,
            new_length,
        })
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = Stored<'a>;

    #[inline]
    fn next(&mut self) -> Option<Stored<'a>> {
        self.elements = self.elements.checked_sub(1)?;
        let len = match self.lengths.split_off_first() {
            Some(&short @ ..INTEGER) => usize::from(short),
            Some(&short @ INTEGER..LONG) => {
                return self.texts.split_off(..short_length(short).into()).map(Stored::integer);
            }
            Some(&high) => long_length(high, *self.lengths.split_off_first()?),
            None => self.texts.len(),
        };
        self.texts.split_off(..len).map(Stored::Text)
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
            Some(&short @ ..INTEGER) => usize::from(short),
            Some(&short @ INTEGER..LONG) => {
                return self.take_last(short_length(short).into()).map(Stored::integer);
            }
            Some(&low) => long_length(*self.lengths.split_off_last()?, low),
            None => self.texts.len(),
        };
        self.take_last(len).map(Stored::Text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn element() -> impl Strategy<Value = Vec<u8>> {
        let len = prop_oneof![20 => 0usize..40, 6 => 110usize..260, 1 => 5000usize..20_000];
        prop_oneof![
            3 => (any::<u8>(), len).prop_map(|(byte, len)| vec![byte; len]),
            1 => (any::<i64>(), 0u32..64).prop_map(|(value, shift)| (value >> shift).to_string().into_bytes()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 4 } else { 128 }, ..Default::default() })]
        #[test]
        fn run_behaves_like_a_vector(steps in proptest::collection::vec(prop_oneof![
            4 => (0usize..40, prop_oneof![3 => Just(0), 1 => 0usize..4], proptest::option::weighted(0.9, element())),
            1 => Just((0, 1, None)),
        ], 0..160)) {
            let (mut bytes, mut shape, mut model) = (Vec::new(), Shape::default(), Vec::<Vec<u8>>::new());
            for (at, gone, new) in steps {
                let (mut next, mut written) = (model.clone(), Vec::new());
                next.splice(at.min(model.len())..(at + gone).min(model.len()), new.clone());
                let expected_shape = write(next.iter().map(|text| Stored::of(text)), &mut written);
                let replacement = Run::new(&bytes, shape).replace(shape.gap, at..at + gone, new.as_deref());
                prop_assert_eq!(replacement.as_ref().map(|planned| Shape { gap: 0, ..planned.shape }), expected_shape);
                let Some(replacement) = replacement else { continue };
                (shape, model) = (replacement.shape, next);
                replacement.apply(|range, content| drop(bytes.splice(range, content.iter().copied())));
                prop_assert_eq!(&bytes[shape.gap.into()..], &written);
                prop_assert!(bytes.len() <= (2 * written.len()).min(RUN_BYTES_MAX));
                let (run, stored) = (Run::new(&bytes, shape), || model.iter().map(|text| Stored::of(text)));
                prop_assert!(run.clone().map(Stored::member).eq(&model) && run.clone().rev().eq(stored().rev()));
                prop_assert!((0..=model.len()).all(|index| run.get(index) == model.get(index).map(|text| Stored::of(text))));
                prop_assert!(run.between(gone, at).eq(stored().take(at).skip(gone)));
            }
        }
    }
}
