//! Decodes a bitmap of Redis 8.12 to the string that has the same bits.
//!
//! The value is the string's length in bytes, and the offsets of the set bits in Roaring's portable 64-bit format.

use super::decode::TargetKey;
use super::input::Input;
use super::{Foreign, FormatError};
use crate::Entry;
use roaring::RoaringBitmap;
use std::ops::RangeInclusive;

/// The length of the longest string that SETBIT can create. Its offsets fit in 32 bits.
const BYTES_MAX: u64 = 512 << 20;

const CORRUPT: FormatError = FormatError::Corrupt("corrupt Roaring bitmap");
const BEYOND_END: FormatError = FormatError::Corrupt("a bitmap has a bit beyond its length");

pub(super) fn read(input: &mut Input<'_>, place: TargetKey<'_>) -> Result<Entry, FormatError> {
    let (len, encoded) = (input.number()?, input.text()?);
    if len > BYTES_MAX {
        return Err(FormatError::Foreign(Foreign::Unsupported("a bitmap of more than 512 MiB")));
    }
    let offsets = offsets(&encoded)?;
    let mut bytes = vec![0; len as usize];
    let mut runs = offsets.iter();
    while let Some(run) = runs.next_range() {
        set_bits(&mut bytes, &run).ok_or(BEYOND_END)?;
    }
    Ok(Entry::new(place.db, place.key, &bytes, None))
}

/// Decodes a count of 32-bit bitmaps, each preceded by the upper half of its offsets, which must be zero here.
fn offsets(encoded: &[u8]) -> Result<RoaringBitmap, FormatError> {
    let (count, mut rest) = encoded.split_first_chunk().ok_or(CORRUPT)?;
    let mut offsets = RoaringBitmap::new();
    for number in 0..u64::from_le_bytes(*count) {
        let upper_half;
        (upper_half, rest) = rest.split_first_chunk::<4>().ok_or(CORRUPT)?;
        let part = RoaringBitmap::deserialize_from(&mut rest).map_err(|_| CORRUPT)?;
        if number == 0 && *upper_half == [0; 4] {
            offsets = part;
        } else if !part.is_empty() {
            return Err(BEYOND_END);
        }
    }
    if rest.is_empty() { Ok(offsets) } else { Err(CORRUPT) }
}

/// Sets the bits of `run`, where offset 0 is the highest bit of the first byte. Returns `None` if they do not fit.
fn set_bits(bytes: &mut [u8], run: &RangeInclusive<u32>) -> Option<()> {
    let (first, last) = (*run.start() as usize, *run.end() as usize);
    let (from_first, up_to_last) = (u8::MAX >> (first % 8), u8::MAX << (7 - last % 8));
    match bytes.get_mut(first / 8..=last / 8)? {
        [] => return None,
        [only] => *only |= from_first & up_to_last,
        [head, middle @ .., tail] => {
            *head |= from_first;
            middle.fill(u8::MAX);
            *tail |= up_to_last;
        }
    }
    Some(())
}
