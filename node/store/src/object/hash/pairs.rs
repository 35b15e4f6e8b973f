//! The packed form of a hash without deadlines: fields and values alternately, in insertion order.
//!
//! A hash of at least [`COUNTED_MIN`] fields starts with the byte [`COUNTED`] and a two-byte field count. A
//! smaller hash is counted quickly, and three more bytes could push it into the next size class.

use crate::object::packed::{Head, Packed};
use crate::object::{Done, PACKED_FIELDS_MAX, PACKED_TEXT_MAX, admit_to_packed};
use crate::raw::Entry;
use capstan_node_resp::key::same;

/// The fewest fields of a hash that stores their number.
const COUNTED_MIN: usize = 32;
/// The first byte of a hash that stores the number of its fields.
pub(super) const COUNTED: u8 = 0xfd;
const HEAD_BYTES: usize = 3;

// Any other hash in this form starts with the length of a field, in one byte.
const _: () = assert!(PACKED_TEXT_MAX < 0x80 && PACKED_FIELDS_MAX <= u16::MAX as usize);

/// Fields with their values.
#[derive(Debug, Clone, Copy)]
pub struct Pairs<'a> {
    packed: Packed<'a>,
    /// The stored number of fields.
    count: Option<u16>,
}

/// Returns the bytes before the pairs of a hash with `count` fields, and how many of them are used.
const fn head(count: usize) -> ([u8; HEAD_BYTES], usize) {
    let [low, high] = (count as u16).to_le_bytes();
    ([COUNTED, low, high], if count < COUNTED_MIN { 0 } else { HEAD_BYTES })
}

/// Returns the inline value of a hash with these fields and values, which must be within the limits.
pub(in crate::object) fn inline_value(pairs: Packed<'_>) -> std::borrow::Cow<'_, [u8]> {
    match head(pairs.len() / 2) {
        (_, 0) => pairs.bytes().into(),
        (head, _) => [&head, pairs.bytes()].concat().into(),
    }
}

impl<'a> Pairs<'a> {
    /// Interprets an entry's inline bytes.
    #[inline]
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        match bytes {
            [COUNTED, low, high, pairs @ ..] => {
                Self { packed: Packed::new(pairs), count: Some(u16::from_le_bytes([*low, *high])) }
            }
            pairs => Self { packed: Packed::new(pairs), count: None },
        }
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        self.count.map_or_else(|| self.packed.len() / 2, usize::from)
    }

    pub(super) const fn is_empty(self) -> bool {
        self.packed.is_empty()
    }

    #[inline]
    pub(super) fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut texts = self.packed.iter();
        std::iter::from_fn(move || Some((texts.next()?, texts.next()?)))
    }

    #[inline]
    pub(super) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        let (value_at, _) = self.find(field).ok()?;
        self.packed.read(value_at).map(|(value, _)| value)
    }

    /// Returns the offset of the pairs within the inline value.
    const fn start(self) -> usize {
        if self.count.is_some() { HEAD_BYTES } else { 0 }
    }

    /// Returns the offsets within the pairs of the value of `field` (including its length prefix) and of the
    /// next field. If `field` is missing, returns `Err` with the number of fields.
    #[inline]
    fn find(self, field: &[u8]) -> Result<(usize, usize), usize> {
        let (mut at, mut fields) = (0, 0);
        while let Some((there, value_at)) = self.packed.read(at)
            && let Some((_, next)) = self.packed.read(value_at)
        {
            if same(there, field) {
                return Ok((value_at, next));
            }
            (at, fields) = (next, fields + 1);
        }
        Err(fields)
    }
}

#[inline]
fn of(entry: &Entry) -> Pairs<'_> {
    Pairs::new(entry.inline_value().unwrap_or_default())
}

/// Replaces the first `start` bytes of the hash with the head for `count` fields.
#[inline]
fn renew_head(entry: &mut Entry, start: usize, count: usize) {
    let (head, used) = head(count);
    if start + used > 0 {
        entry.splice(0, start, &[&head[..used]]);
    }
}

/// Sets a field of a hash in this form. Returns `None` if the hash would become too large for it.
#[inline]
pub(super) fn set(entry: &mut Entry, field: &[u8], value: &[u8]) -> Option<Done> {
    let pairs = of(entry);
    let (start, size) = (pairs.start(), pairs.packed.size());
    match pairs.find(field) {
        Ok((at, next)) => admit_to_packed(entry, value, size - (next - at) + value.len()).then(|| {
            entry.splice(start + at, next - at, &[Head::of(value.len()).bytes(), value]);
            Done::Changed
        }),
        Err(count) => append(entry, count, field, value),
    }
}

/// Adds a new field to a hash in this form that has `count` fields. Returns `None` if the hash would become
/// too large for it.
#[inline]
pub(super) fn append(entry: &mut Entry, count: usize, field: &[u8], value: &[u8]) -> Option<Done> {
    let pairs = (count < PACKED_FIELDS_MAX && field.len() <= PACKED_TEXT_MAX).then(|| of(entry))?;
    let (start, size) = (pairs.start(), pairs.packed.size());
    if !admit_to_packed(entry, value, size + field.len() + value.len()) {
        return None;
    }
    let heads = [Head::of(field.len()), Head::of(value.len())];
    entry.splice(start + size, 0, &[heads[0].bytes(), field, heads[1].bytes(), value]);
    renew_head(entry, start, count + 1);
    Some(Done::Added)
}

/// Removes a field from a hash in this form; returns whether it existed.
pub(super) fn delete(entry: &mut Entry, field: &[u8]) -> bool {
    let pairs = of(entry);
    let Ok((value_at, next)) = pairs.find(field) else { return false };
    let (start, count) = (pairs.start(), pairs.count);
    let at = value_at - field.len() - Head::of(field.len()).bytes().len();
    entry.splice(start + at, next - at, &[]);
    if let Some(count) = count {
        renew_head(entry, start, usize::from(count) - 1);
    }
    true
}
