//! Intsets: the width in bytes, the count, and the integers in ascending order, all little-endian.

use super::FormatError;
use super::input::Input;

/// Calls `visit` with each integer of the intset in `bytes`.
pub(super) fn each(
    bytes: &[u8],
    mut visit: impl FnMut(i64) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    let mut input = Input::new(bytes);
    let width = u32::from_le_bytes(input.array()?);
    let count = u32::from_le_bytes(input.array()?) as usize;
    if !matches!(width, 2 | 4 | 8) || Some(input.rest().len()) != count.checked_mul(width as usize) {
        return Err(FormatError::Corrupt("corrupt intset"));
    }
    for _ in 0..count {
        visit(match width {
            2 => i16::from_le_bytes(input.array()?).into(),
            4 => i32::from_le_bytes(input.array()?).into(),
            _ => i64::from_le_bytes(input.array()?),
        })?;
    }
    Ok(())
}

/// Appends an intset with the smallest width that fits all of the integers.
pub(super) fn write(mut all: Vec<i64>, out: &mut Vec<u8>) {
    all.sort_unstable();
    let ends = [all.first(), all.last()].map(|end| end.copied().unwrap_or(0));
    let width = if ends.iter().all(|end| i16::try_from(*end).is_ok()) {
        2
    } else if ends.iter().all(|end| i32::try_from(*end).is_ok()) {
        4
    } else {
        8
    };
    out.extend_from_slice(&(width as u32).to_le_bytes());
    out.extend_from_slice(&(all.len() as u32).to_le_bytes());
    all.iter().for_each(|value| out.extend_from_slice(&value.to_le_bytes()[..width]));
}
