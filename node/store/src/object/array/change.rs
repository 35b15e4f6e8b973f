//! The effects on an array, and their bytes.
//!
//! Each effect states a result and never depends on what else the array holds, so a copy under way can apply the log as it comes.
//! The value of an effect has its numbers, eight bytes each and little-endian, and then the element.

use super::INDEX_MAX;
use std::ops::RangeInclusive;

/// The ops that belong to arrays.
pub(crate) const OPS: RangeInclusive<u8> = SET..=SEEK;
const SET: u8 = 48;
const INSERT: u8 = 49;
const DELETE: u8 = 50;
const SEEK: u8 = 51;

/// A change of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// The array has this element.
    Set {
        /// Its index.
        index: u64,
        /// Its value.
        value: &'a [u8],
    },
    /// The array has this element, and the cursor is behind it.
    Insert {
        /// Its index.
        index: u64,
        /// Its value.
        value: &'a [u8],
    },
    /// The elements in this range are gone.
    Delete {
        /// The first index.
        from: u64,
        /// The last one.
        to: u64,
    },
    /// The cursor is at this index.
    Seek(u64),
}

impl<'a> Change<'a> {
    /// Appends the effect's value, and returns its op.
    pub fn encode(self, out: &mut Vec<u8>) -> u8 {
        let mut put = |number: u64, rest: &[u8], op: u8| {
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(rest);
            op
        };
        match self {
            Self::Set { index, value } => put(index, value, SET),
            Self::Insert { index, value } => put(index, value, INSERT),
            Self::Delete { from, to } => put(from, &to.to_le_bytes(), DELETE),
            Self::Seek(cursor) => put(cursor, b"", SEEK),
        }
    }

    /// Reads an effect's value; nothing if the op is unknown or the value does not fit it.
    pub(crate) fn decode(op: u8, value: &'a [u8]) -> Option<Self> {
        let (number, rest) = value.split_first_chunk()?;
        let number = u64::from_le_bytes(*number);
        match op {
            SET if number <= INDEX_MAX => Some(Self::Set { index: number, value: rest }),
            INSERT if number <= INDEX_MAX => Some(Self::Insert { index: number, value: rest }),
            DELETE => {
                let to = u64::from_le_bytes(rest.try_into().ok()?);
                (number <= to).then_some(Self::Delete { from: number, to })
            }
            SEEK if rest.is_empty() => Some(Self::Seek(number)),
            _ => None,
        }
    }
}
