//! The effects on an array, and their encoding.
//!
//! Each effect states a result that does not depend on the rest of the array, so a copy in progress can apply
//! the log as it arrives. An effect's value consists of its numbers (eight bytes each, little-endian),
//! followed by the element.

use super::INDEX_MAX;
use std::ops::RangeInclusive;

/// The op codes of array effects.
pub(crate) const OPS: RangeInclusive<u8> = SET..=SEEK;
const SET: u8 = 48;
const INSERT: u8 = 49;
const DELETE: u8 = 50;
const SEEK: u8 = 51;

/// A change of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// Sets the element at `index`.
    Set { index: u64, value: &'a [u8] },
    /// Sets the element at `index`, and moves the cursor to the next index.
    Insert { index: u64, value: &'a [u8] },
    /// Removes the elements in `from..=to`.
    Delete { from: u64, to: u64 },
    /// Moves the cursor to this index.
    Seek(u64),
}

impl<'a> Change<'a> {
    /// Appends the encoded change, which becomes the effect's value, to `out`, and returns its op code.
    pub(crate) fn encode(self, out: &mut Vec<u8>) -> u8 {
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

    /// Decodes an effect's value. Returns `None` if `op` is unknown or `value` is invalid for it.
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
