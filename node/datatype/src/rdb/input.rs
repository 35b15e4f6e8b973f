//! Reads numbers, lengths and strings in the RDB encoding.
//!
//! The top two bits of a length's first byte select its encoding: 0 means six bits, 1 means fourteen bits,
//! and 2 means that four or eight bytes follow, all big-endian. 3 introduces a specially encoded string: an
//! integer of one, two or four bytes, or LZF data.

use super::{FormatError, LENGTH_MAX, lzf};
use std::borrow::Cow;

/// The prefixes of a four-byte and an eight-byte length.
pub(super) const FOUR_BYTES: u8 = 0x80;
pub(super) const EIGHT_BYTES: u8 = 0x81;
/// The prefixes of an integer of one, two and four bytes, and of a compressed string.
pub(super) const INTEGERS: [u8; 3] = [0xc0, 0xc1, 0xc2];
pub(super) const COMPRESSED: u8 = 0xc3;

/// A cursor that consumes a byte slice from the front.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the unread bytes.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Reads the next `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, FormatError> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a number in the length encoding.
    #[inline]
    pub fn number(&mut self) -> Result<u64, FormatError> {
        let first = self.byte()?;
        match (first >> 6, first) {
            (0, _) => Ok(first.into()),
            (1, _) => Ok(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            (_, FOUR_BYTES) => self.array().map(|bytes| u32::from_be_bytes(bytes).into()),
            (_, EIGHT_BYTES) => self.array().map(u64::from_be_bytes),
            _ => Err(FormatError::Corrupt("invalid length encoding")),
        }
    }

    /// Reads a count of following items. Each item takes at least one byte, so a count above the remaining
    /// length is an error.
    #[inline]
    pub fn count(&mut self) -> Result<usize, FormatError> {
        let count = self.number()?;
        usize::try_from(count).ok().filter(|count| *count <= self.0.len()).ok_or(FormatError::Truncated)
    }

    /// Reads a string in any of its encodings.
    #[inline]
    pub fn text(&mut self) -> Result<Cow<'a, [u8]>, FormatError> {
        let form = *self.0.first().ok_or(FormatError::Truncated)?;
        let integer = |value: i32| Cow::Owned(itoa::Buffer::new().format(value).as_bytes().to_vec());
        let [one, two, four] = INTEGERS;
        if form < INTEGERS[0] {
            let len = self.count()?;
            return if len > LENGTH_MAX { Err(TOO_LONG) } else { self.take(len).map(Cow::Borrowed) };
        }
        self.take(1)?;
        if form == one {
            Ok(integer(i8::from_le_bytes(self.array()?).into()))
        } else if form == two {
            Ok(integer(i16::from_le_bytes(self.array()?).into()))
        } else if form == four {
            Ok(integer(i32::from_le_bytes(self.array()?)))
        } else if form == COMPRESSED {
            let (short, len) = (self.count()?, self.number()?);
            let len = usize::try_from(len).ok().filter(|len| *len <= LENGTH_MAX).ok_or(TOO_LONG)?;
            lzf::decompress(self.take(short)?, len).map(Cow::Owned)
        } else {
            Err(FormatError::Corrupt("unknown string encoding"))
        }
    }
}

const TOO_LONG: FormatError = FormatError::Corrupt("a string exceeds the maximum length");
