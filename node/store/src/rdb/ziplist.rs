//! Reads the encodings of small collections that preceded listpacks: ziplists (up to Redis 6) and zipmaps (up
//! to Redis 2.4).
//!
//! ```text
//! ziplist   total bytes u32 | offset of the last element u32 | element count u16 (65535: unknown) | elements | 255
//! element   length of the previous element: u8, or 254 and u32 | encoding and length | string or integer
//! zipmap    field count u8 (254 or more: unknown) | length, field, length, unused u8, value, unused bytes | ... | 255
//! ```

use super::FormatError;
use super::input::Input;
use super::listpack::{Item, i24_from_le_bytes};

/// The size of a ziplist's header.
const HEADER_BYTES: usize = 10;
/// The last byte of a ziplist or a zipmap.
const END: u8 = 255;
/// The prefix of a four-byte length.
const LONG: u8 = 254;

const CORRUPT: FormatError = FormatError::Corrupt("corrupt ziplist");

/// Checks a ziplist's header and terminator, and returns an iterator over its elements. The offset of the
/// last element is ignored.
pub(super) fn open(bytes: &[u8]) -> Result<Items<'_>, FormatError> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(CORRUPT)?;
    let [a, b, c, d, _, _, _, _, counted @ ..] = *header;
    let (Some((&END, elements)), true) =
        (rest.split_last(), u32::from_le_bytes([a, b, c, d]) as usize == bytes.len())
    else {
        return Err(CORRUPT);
    };
    let counted = u16::from_le_bytes(counted);
    let left = (counted != u16::MAX).then_some(counted);
    Ok(Items { input: Input::new(elements), previous_len: 0, left })
}

/// An iterator over the elements of a ziplist.
#[derive(Debug)]
pub(super) struct Items<'a> {
    input: Input<'a>,
    /// The length of the previous element, in bytes.
    previous_len: usize,
    left: Option<u16>,
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Item<'a>, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        let len = self.input.rest().len();
        match &mut self.left {
            Some(0) | None if len == 0 => return None,
            Some(0) => return self.fail(),
            Some(left) => *left -= 1,
            None => {}
        }
        let item = self.read();
        self.previous_len = len - self.input.rest().len();
        if item.is_err() { self.fail() } else { Some(item) }
    }
}

impl<'a> Items<'a> {
    /// Returns an error and ends the iteration.
    fn fail(&mut self) -> Option<Result<Item<'a>, FormatError>> {
        *self = Self { input: Input::new(&[]), previous_len: 0, left: None };
        Some(Err(CORRUPT))
    }

    fn read(&mut self) -> Result<Item<'a>, FormatError> {
        let input = &mut self.input;
        if length(input)? != self.previous_len {
            return Err(CORRUPT);
        }
        let first = input.byte()?;
        Ok(match first {
            0..0x40 => Item::Text(input.take(first.into())?),
            0x40..0x80 => {
                let len = usize::from(first & 0x3f) << 8 | usize::from(input.byte()?);
                Item::Text(input.take(len)?)
            }
            0x80 => {
                let len = u32::from_be_bytes(input.array()?) as usize;
                Item::Text(input.take(len)?)
            }
            0xc0 => Item::Integer(i16::from_le_bytes(input.array()?).into()),
            0xd0 => Item::Integer(i32::from_le_bytes(input.array()?).into()),
            0xe0 => Item::Integer(i64::from_le_bytes(input.array()?)),
            0xf0 => Item::Integer(i24_from_le_bytes(input.array()?)),
            0xfe => Item::Integer(i8::from_le_bytes(input.array()?).into()),
            // The integers 0 to 12 are encoded in the first byte itself.
            0xf1..=0xfd => Item::Integer(i64::from(first & 0x0f) - 1),
            _ => return Err(CORRUPT),
        })
    }
}

fn length(input: &mut Input<'_>) -> Result<usize, FormatError> {
    match input.byte()? {
        END => Err(CORRUPT),
        LONG => Ok(u32::from_le_bytes(input.array()?) as usize),
        short => Ok(short.into()),
    }
}

/// Calls `visit` with each field and value of a zipmap.
pub(super) fn each_pair(
    bytes: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    let mut input = Input::new(bytes);
    let (counted, mut fields) = (input.byte()?, 0);
    while *input.rest().first().ok_or(CORRUPT)? != END {
        let len = length(&mut input)?;
        let field = input.take(len)?;
        let len = length(&mut input)?;
        let unused = input.byte()?;
        let value = input.take(len)?;
        input.take(unused.into())?;
        visit(field, value)?;
        fields += 1;
    }
    let is_whole = input.rest().len() == 1 && (counted >= LONG || usize::from(counted) == fields);
    if is_whole { Ok(()) } else { Err(CORRUPT) }
}
