//! A small list: one [`Run`] in its entry, after one byte each for its elements and its length bytes.
//!
//! If the run has a gap, the head is longer and reaches into the gap: a zero, those two bytes, and two for the
//! size of the gap. So a list without a gap pays nothing for it.

use super::run::{self, GAP_BYTES_MIN, Run, Shape};
use super::{Change, End};
use crate::object::Done;
use crate::object::member::Stored;
use crate::raw::Entry;

/// The most bytes that the lengths of a small list take, and so the most elements that it has.
pub(super) const LENGTH_BYTES_MAX: usize = u8::MAX as usize;
const HEAD_BYTES: usize = 2;

/// Returns the head for `shape`, or `None` if a small list cannot have that many elements.
#[inline]
fn head(shape: Shape) -> Option<[u8; HEAD_BYTES]> {
    Some([shape.elements.try_into().ok()?, shape.length_bytes.try_into().ok()?])
}

/// Reads the head of an entry's inline bytes. A new list has none.
#[inline]
fn shape(bytes: &[u8]) -> Shape {
    let (elements, length_bytes, gap) = match *bytes {
        [0, elements, length_bytes, low, high, ..] => {
            (elements, length_bytes, u16::from_le_bytes([low, high]))
        }
        [elements, length_bytes, ..] => (elements, length_bytes, 0),
        _ => (0, 0, 0),
    };
    Shape { elements: elements.into(), length_bytes: length_bytes.into(), gap }
}

/// Interprets an entry's inline bytes.
#[inline]
pub(super) fn elements(bytes: &[u8]) -> Run<'_> {
    Run::new(bytes.get(HEAD_BYTES..).unwrap_or_default(), shape(bytes))
}

/// Returns the inline value of a list of `elements`, or `None` if they are too many or too long.
pub(in crate::object) fn inline_value<'e>(elements: impl Iterator<Item = Stored<'e>>) -> Option<Vec<u8>> {
    let mut bytes = vec![0; HEAD_BYTES];
    let head = head(run::write(elements, &mut bytes)?)?;
    bytes[..HEAD_BYTES].copy_from_slice(&head);
    Some(bytes)
}

/// Applies `change`. Returns `None`, and changes nothing, if the list would no longer be small.
#[inline]
pub(super) fn change(entry: &mut Entry, change: Change<'_>) -> Option<Done> {
    let bytes = entry.inline_value()?;
    let (list, size) = (elements(bytes), bytes.len());
    let len = list.len();
    let (indexes, new, done) = match change {
        Change::Push { end: End::Left, value } => (0..0, Some(value), Done::Added),
        Change::Push { end: End::Right, value } => (len..len, Some(value), Done::Added),
        Change::Insert { index, value } => (index as usize..index as usize, Some(value), Done::Added),
        Change::Set { index, .. } if index as usize >= len => return Some(Done::Nothing),
        Change::Set { index, value } => (index as usize..index as usize + 1, Some(value), Done::Changed),
        Change::Pop { count, .. } if len.min(count as usize) == 0 => return Some(Done::Nothing),
        Change::Pop { end: End::Left, count } => (0..count as usize, None, Done::Removed),
        Change::Pop { end: End::Right, count } => {
            (len.saturating_sub(count as usize)..len, None, Done::Removed)
        }
        Change::Remove { indices } => {
            let kept = inline_value(super::without(list, 0, &mut indices.iter().peekable()))?;
            let done = if elements(&kept).len() < len { Done::Removed } else { Done::Nothing };
            entry.splice(0, size, &[&kept]);
            return Some(done);
        }
    };
    let replacement = list.replace(shape(bytes).gap, indexes, new)?;
    let head = head(replacement.shape)?;
    match replacement.shape.gap {
        0 => entry.splice(0, size.min(HEAD_BYTES), &[&head]),
        gap => entry.splice(0, HEAD_BYTES + GAP_BYTES_MIN, &[&[0], &head, &gap.to_le_bytes()]),
    }
    replacement.apply(|range, content| entry.splice(HEAD_BYTES + range.start, range.len(), &[content]));
    Some(done)
}
