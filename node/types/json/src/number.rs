//! JSON numbers. An integer and a float stay distinct, so `1.0` is not read back as `1`.

use std::cmp::Ordering;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    /// An integer above `i64::MAX`.
    Unsigned(u64),
    /// A finite float.
    Float(f64),
}

impl From<u64> for Number {
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or(Self::Unsigned(number), Self::Integer)
    }
}

impl Number {
    /// Returns `None` if `integer` needs more than 64 bits.
    pub(crate) fn from_i128(integer: i128) -> Option<Self> {
        integer.try_into().map(Self::Integer).or_else(|_| integer.try_into().map(Self::Unsigned)).ok()
    }

    /// Returns `None` for a float.
    pub(crate) fn to_i128(self) -> Option<i128> {
        match self {
            Self::Integer(number) => Some(number.into()),
            Self::Unsigned(number) => Some(number.into()),
            Self::Float(_) => None,
        }
    }

    pub(crate) const fn to_f64(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Unsigned(number) => number as f64,
            Self::Float(number) => number,
        }
    }

    /// Compares by value: exactly for two integers of one kind, and otherwise as floats.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(&right)),
            (Self::Unsigned(left), Self::Unsigned(right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// Appends the shortest text that is read back as the same number.
    #[inline]
    pub(crate) fn write_text(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Self::Unsigned(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Self::Float(number) => {
                let mut buffer = zmij::Buffer::new();
                let text = buffer.format_finite(number).as_bytes();
                if number.abs() < 1e15 {
                    out.extend_from_slice(text);
                } else {
                    // Redis writes a positive exponent without its sign.
                    out.extend(text.iter().filter(|byte| **byte != b'+'));
                }
            }
        }
    }
}
