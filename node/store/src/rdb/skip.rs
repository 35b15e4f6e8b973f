//! Skips module data, which Capstan cannot store, but whose encoding shows where it ends.
//!
//! Only the lengths are checked. Every counted item takes at least one byte, so the input's size bounds the
//! work.

use super::FormatError;
use super::input::Input;

/// Skips the metadata that modules have attached to a key. Each item is a four-byte identifier followed by
/// tagged numbers and strings, as in a module's value.
pub(crate) fn key_metadata(input: &mut Input<'_>) -> Result<(), FormatError> {
    (0..input.count()?).try_for_each(|_| input.take(4).and_then(|_| module_parts(input)))
}

/// Skips a module's value: the module's id, then parts that each begin with a tag, until the tag 0.
pub(crate) fn module(input: &mut Input<'_>) -> Result<(), FormatError> {
    numbers(input, 1)?;
    module_parts(input)
}

/// Skips a module's auxiliary data. It is encoded like a module's value, with two more numbers that say at
/// which stage of the save it was written.
pub(crate) fn module_aux(input: &mut Input<'_>) -> Result<(), FormatError> {
    numbers(input, 3)?;
    module_parts(input)
}

fn module_parts(input: &mut Input<'_>) -> Result<(), FormatError> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => numbers(input, 1)?,
            3 => input.take(size_of::<f32>()).map(drop)?,
            4 => input.take(size_of::<f64>()).map(drop)?,
            5 => texts(input, 1)?,
            _ => return Err(FormatError::Corrupt("unknown tag in a module's value")),
        }
    }
}

fn numbers(input: &mut Input<'_>, count: usize) -> Result<(), FormatError> {
    (0..count).try_for_each(|_| input.number().map(drop))
}

fn texts(input: &mut Input<'_>, count: usize) -> Result<(), FormatError> {
    (0..count).try_for_each(|_| input.text().map(drop))
}
