//! An element of a list, set or sorted set, which may be stored as an integer but is always read as text.

use capstan_node_resp::key::same;
use capstan_node_resp::numbers::text::parse_int;
use std::ops::Deref;

/// The length of the longest integer's text, that of `i64::MIN`.
const DIGITS_MAX: usize = 20;
/// A shorter text would save at most a byte as an integer, and is cheaper to read as it is.
const DIGITS_MIN: usize = 4;

/// An element as a byte string. Members with the same bytes are equal, however they are stored.
#[derive(Debug, Clone, Copy)]
pub enum Member<'a> {
    /// A member that is stored as a string.
    Text(&'a [u8]),
    /// A member that is stored as an integer: its decimal text, and the length of that text.
    Digits([u8; DIGITS_MAX], u8),
}

impl Member<'_> {
    pub(super) fn integer(value: i64) -> Self {
        let (mut digits, mut buffer) = ([0; DIGITS_MAX], itoa::Buffer::new());
        let text = buffer.format(value).as_bytes();
        digits[..text.len()].copy_from_slice(text);
        Self::Digits(digits, text.len() as u8)
    }
}

impl Deref for Member<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Digits(digits, len) => &digits[..usize::from(*len)],
        }
    }
}

impl AsRef<[u8]> for Member<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl<T: AsRef<[u8]> + ?Sized> PartialEq<T> for Member<'_> {
    #[inline]
    fn eq(&self, other: &T) -> bool {
        **self == *other.as_ref()
    }
}

impl Eq for Member<'_> {}

impl std::hash::Hash for Member<'_> {
    #[inline]
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl From<Member<'_>> for Box<[u8]> {
    fn from(member: Member<'_>) -> Self {
        (*member).into()
    }
}

/// An element in the form in which a list or a small sorted set stores it. Each text has exactly one such
/// form, so elements can be compared without formatting them.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stored<'a> {
    Text(&'a [u8]),
    Integer(i64),
}

impl<'a> Stored<'a> {
    /// Returns the form of `text`. Only an integer that formats as the same text is stored in binary.
    #[inline]
    pub(super) fn of(text: &'a [u8]) -> Self {
        let may_be_integer = (DIGITS_MIN..=DIGITS_MAX).contains(&text.len());
        may_be_integer.then(|| parse_int(text)).flatten().map_or(Self::Text(text), Self::Integer)
    }

    /// Reads an integer from the result of [`Self::bytes`].
    #[inline]
    pub(super) fn integer(bytes: &[u8]) -> Self {
        let sign = bytes.last().map_or(0, |highest| i64::from(*highest as i8) >> 7);
        Self::Integer(bytes.iter().rfold(sign, |value, byte| value << 8 | i64::from(*byte)))
    }

    /// Returns the number of bytes to store: one to eight for an integer.
    #[inline]
    pub(super) const fn size(self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            // One bit is for the sign.
            Self::Integer(value) => (65 - (value ^ (value >> 63)).leading_zeros()).div_ceil(8) as usize,
        }
    }

    /// Returns the bytes to store. An integer is written to `buffer`, in little-endian order.
    #[inline]
    pub(super) fn bytes(self, buffer: &'a mut [u8; 8]) -> &'a [u8] {
        match self {
            Self::Text(text) => text,
            Self::Integer(value) => {
                *buffer = value.to_le_bytes();
                &buffer[..self.size()]
            }
        }
    }

    #[inline]
    pub(super) fn member(self) -> Member<'a> {
        match self {
            Self::Text(text) => Member::Text(text),
            Self::Integer(value) => Member::integer(value),
        }
    }
}

impl PartialEq for Stored<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Text(left), Self::Text(right)) => same(left, right),
            (Self::Integer(left), Self::Integer(right)) => left == right,
            (Self::Text(_), Self::Integer(_)) | (Self::Integer(_), Self::Text(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_of_every_width_read_back_as_their_text() {
        let powers = (10..64).map(|bits| 1_i64 << bits);
        for value in powers.flat_map(|power| [power, power.wrapping_sub(1), power.wrapping_neg(), !power]) {
            let text = value.to_string();
            assert_eq!(Stored::integer(Stored::of(text.as_bytes()).bytes(&mut [0; 8])).member(), text);
        }
        let sizes = ["-100", "32767", "32768", "-8388608"].map(|text| Stored::of(text.as_bytes()).size());
        assert_eq!(sizes, [1, 2, 3, 3]);
    }

    #[test]
    fn other_spellings_of_an_integer_stay_text() {
        for text in ["01234", "+1234", "-0123", "-000", " 1234", "1234 ", "1234.0", "9223372036854775808"] {
            assert_eq!(Stored::of(text.as_bytes()), Stored::Text(text.as_bytes()));
        }
    }
}
