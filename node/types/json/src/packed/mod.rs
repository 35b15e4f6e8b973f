//! The packed encoding of a JSON value. Changes carry it, so it is a stored format.
//!
//! | First byte | Value | What follows |
//! |---|---|---|
//! | `00`..`5f` | a plain string of that many bytes | the bytes |
//! | `60`, `61`, `62` | null, false, true | |
//! | `63` | a float | 8 bytes |
//! | `64` | an integer above `i64::MAX` | 8 bytes |
//! | `68`..`6f` | a signed integer | 1 to 8 bytes |
//! | `70`, `71` | a plain string | its size, the bytes |
//! | `72`, `73` | a string that needs escapes in JSON text | its size, the unescaped bytes |
//! | `74`, `75` | an array | the size of its items, their number, the items |
//! | `76`, `77` | an object | the same; names and values alternate, and both count as items |
//! | `80`..`ff` | an integer from 0 to 127 | |
//!
//! Numbers are little-endian. Sizes and counts have one byte after an even first byte, and four after an odd
//! one. Each value has exactly one encoding, the shortest. The names of an object are distinct.
//!
//! Only [`validate`] takes untrusted bytes. All other functions expect valid ones.

mod builder;
mod edit;
pub(crate) mod validate;

pub(crate) use builder::Builder;
pub(crate) use edit::edit;

use crate::location::Step;
use crate::number::Number;
use crate::value::{Shape, Text};
use std::ops::{Deref, Range};

const SHORT_STRING_LAST: u8 = 0x5f;
pub(crate) const NULL: u8 = 0x60;
const FALSE: u8 = 0x61;
const TRUE: u8 = 0x62;
const FLOAT: u8 = 0x63;
const UNSIGNED: u8 = 0x64;
const INTEGER: u8 = 0x68;
const INTEGER_LAST: u8 = 0x6f;
const PLAIN: u8 = 0x70;
const ESCAPED: u8 = 0x72;
const ARRAY: u8 = 0x74;
const OBJECT: u8 = 0x76;
const SMALL_INTEGER: u8 = 0x80;
/// The bit of the first byte that selects four-byte sizes.
const WIDE: u8 = 1;

pub(crate) const EMPTY_ARRAY: &[u8] = &[ARRAY, 0, 0];
pub(crate) const EMPTY_OBJECT: &[u8] = &[OBJECT, 0, 0];
/// The most bytes by which a header grows when its value does.
pub(crate) const HEADER_GROWTH_MAX: usize = 6;

/// The kinds of values that have a [`Header`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Form {
    Plain = PLAIN,
    Escaped = ESCAPED,
    Array = ARRAY,
    Object = OBJECT,
}

impl Form {
    pub(crate) const fn is_container(self) -> bool {
        matches!(self, Self::Array | Self::Object)
    }
}

/// The bytes before the body of a string or a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) form: Form,
    pub(crate) body_bytes: usize,
    /// The number of items in a container, and 0 for a string.
    pub(crate) items: usize,
}

/// An encoded header or scalar.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Encoded {
    bytes: [u8; 9],
    len: u8,
}

impl Encoded {
    #[inline]
    fn new(first: u8, rest: u64, len: usize) -> Self {
        let mut bytes = [first; 9];
        bytes[1..].copy_from_slice(&rest.to_le_bytes());
        Self { bytes, len: len as u8 }
    }

    /// Appends the bytes to `out`. A copy of fixed size is faster than a call of `memcpy`.
    #[inline]
    pub(crate) fn append_to(self, out: &mut Vec<u8>) {
        let end = out.len() + usize::from(self.len);
        out.extend_from_slice(&self.bytes);
        out.truncate(end);
    }
}

impl Deref for Encoded {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

#[inline]
fn read_u32(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

impl Header {
    /// Returns the header at the start of `bytes` and its size, if a string or a container starts there.
    #[inline]
    pub(crate) fn read(bytes: &[u8]) -> Option<(Self, usize)> {
        let first = *bytes.first()?;
        let form = match first & !WIDE {
            0..=SHORT_STRING_LAST => {
                return Some((Self { form: Form::Plain, body_bytes: first.into(), items: 0 }, 1));
            }
            PLAIN => Form::Plain,
            ESCAPED => Form::Escaped,
            ARRAY => Form::Array,
            OBJECT => Form::Object,
            _ => return None,
        };
        let (body_bytes, items, size) = match (first & WIDE, form.is_container()) {
            (0, false) => (usize::from(*bytes.get(1)?), 0, 2),
            (0, true) => (usize::from(*bytes.get(1)?), usize::from(*bytes.get(2)?), 3),
            (_, false) => (read_u32(bytes, 1)?, 0, 5),
            (_, true) => (read_u32(bytes, 1)?, read_u32(bytes, 5)?, 9),
        };
        Some((Self { form, body_bytes, items }, size))
    }

    #[inline]
    pub(crate) fn encode(self) -> Encoded {
        let (size, items) = (self.body_bytes as u64, self.items as u64);
        let fields = 1 + usize::from(self.form.is_container());
        if self.form == Form::Plain && size <= SHORT_STRING_LAST.into() {
            Encoded::new(size as u8, 0, 1)
        } else if size <= u8::MAX.into() {
            Encoded::new(self.form as u8, size | items << 8, 1 + fields)
        } else {
            Encoded::new(self.form as u8 | WIDE, size | items << 32, 1 + 4 * fields)
        }
    }
}

#[inline]
pub(crate) fn boolean(value: bool) -> Encoded {
    Encoded::new(if value { TRUE } else { FALSE }, 0, 1)
}

#[inline]
pub(crate) fn number(number: Number) -> Encoded {
    match number {
        Number::Integer(small @ 0..=127) => Encoded::new(SMALL_INTEGER | small as u8, 0, 1),
        Number::Integer(integer) => {
            let magnitude_bits = 64 - (integer ^ (integer >> 63)).leading_zeros() as u8;
            let extra_bytes = magnitude_bits / 8;
            Encoded::new(INTEGER + extra_bytes, integer as u64, 2 + usize::from(extra_bytes))
        }
        Number::Unsigned(integer) => Encoded::new(UNSIGNED, integer, 9),
        Number::Float(float) => Encoded::new(FLOAT, float.to_bits(), 9),
    }
}

#[inline]
pub(crate) fn append_string(text: Text<'_>, out: &mut Vec<u8>) {
    if text.is_plain && text.bytes.len() <= SHORT_STRING_LAST.into() {
        out.push(text.bytes.len() as u8);
    } else {
        let form = if text.is_plain { Form::Plain } else { Form::Escaped };
        Header { form, body_bytes: text.bytes.len(), items: 0 }.encode().append_to(out);
    }
    out.extend_from_slice(text.bytes);
}

/// Returns the size of the value at the start of `bytes`, in constant time.
#[inline]
pub(crate) fn size(bytes: &[u8]) -> usize {
    match bytes[0] {
        first @ 0..=SHORT_STRING_LAST => 1 + usize::from(first),
        SMALL_INTEGER.. | NULL | FALSE | TRUE => 1,
        FLOAT | UNSIGNED => 9,
        first @ INTEGER..=INTEGER_LAST => 2 + usize::from(first - INTEGER),
        _ => Header::read(bytes).map_or(1, |(header, size)| size + header.body_bytes),
    }
}

/// Returns the size of the first `count` values in `bytes`.
#[inline]
pub(crate) fn size_of_first(bytes: &[u8], count: usize) -> usize {
    (0..count).fold(0, |at, _| at + size(&bytes[at..]))
}

/// Returns each of the values that follow one another in `bytes`.
#[inline]
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || if bytes.is_empty() { None } else { bytes.split_off(..size(bytes)) })
}

/// Returns the body of a string or a container, and nothing for any other value.
#[inline]
pub(crate) fn body(value: &[u8]) -> &[u8] {
    Header::read(value).map_or(&[], |(header, size)| &value[size..size + header.body_bytes])
}

/// Returns the names and values of an object.
pub(crate) fn members(object: &[u8]) -> impl Iterator<Item = (Text<'_>, &[u8])> {
    let mut items = values(body(object));
    std::iter::from_fn(move || match shape(items.next()?) {
        Shape::String(name) => Some((name, items.next()?)),
        _ => None,
    })
}

pub(crate) fn is_container(value: &[u8]) -> bool {
    matches!(value[0] & !WIDE, ARRAY | OBJECT)
}

/// Decodes `value`, which holds exactly one value.
#[inline]
pub(crate) fn shape(value: &[u8]) -> Shape<'_> {
    let rest = &value[1..];
    let word = || rest.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    match value[0] {
        0..=SHORT_STRING_LAST => Shape::String(Text { bytes: rest, is_plain: true }),
        first @ SMALL_INTEGER.. => Shape::Number(Number::Integer((first - SMALL_INTEGER).into())),
        FALSE => Shape::Bool(false),
        TRUE => Shape::Bool(true),
        FLOAT => Shape::Number(Number::Float(f64::from_bits(word()))),
        UNSIGNED => Shape::Number(Number::Unsigned(word())),
        INTEGER..=INTEGER_LAST => {
            let sign = rest.last().map_or(0, |highest| i64::from(*highest as i8) >> 7);
            let integer = rest.iter().rfold(sign, |integer, byte| integer << 8 | i64::from(*byte));
            Shape::Number(Number::Integer(integer))
        }
        _ => match Header::read(value) {
            None => Shape::Null,
            Some((Header { form: Form::Array, items, .. }, _)) => Shape::Array(items),
            Some((Header { form: Form::Object, items, .. }, _)) => Shape::Object(items / 2),
            Some((Header { form, .. }, size)) => {
                Shape::String(Text { bytes: &value[size..], is_plain: form == Form::Plain })
            }
        },
    }
}

/// The position of an element or a member, from the start of its container.
#[derive(Debug)]
pub(crate) struct Child {
    /// The offset of a member's name, or of an element.
    start: usize,
    pub(crate) value: Range<usize>,
}

/// Finds the child that `step` names in the value at the start of `bytes`.
#[inline]
pub(crate) fn find(bytes: &[u8], step: Step<'_>) -> Option<Child> {
    let (header, mut start) = Header::read(bytes)?;
    match (header.form, step) {
        (Form::Array, Step::Index(index)) if index < header.items => {
            start += size_of_first(&bytes[start..], index);
            Some(Child { start, value: start..start + size(&bytes[start..]) })
        }
        (Form::Object, Step::Name(name)) => (0..header.items / 2).find_map(|_| {
            let value_start = start + size(&bytes[start..]);
            let child = Child { start, value: value_start..value_start + size(&bytes[value_start..]) };
            start = child.value.end;
            (body(&bytes[child.start..]) == name).then_some(child)
        }),
        _ => None,
    }
}

/// Returns how many containers enclose one another in the deepest of the values in `bytes`.
pub(crate) fn depth(bytes: &[u8]) -> usize {
    values(bytes).filter(|value| is_container(value)).map(|value| 1 + depth(body(value))).max().unwrap_or(0)
}
