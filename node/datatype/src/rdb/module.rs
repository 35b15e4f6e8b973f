//! The RDB form of a module's value: a 64-bit id, parts that each begin with a tag, and an end marker.
//!
//! The id holds the type's name in nine characters of six bits, followed by ten bits of encoding version.

use super::input::Input;
use super::{FormatError, output};
use std::borrow::Cow;

/// The type byte of a module's value.
pub const FORM: u8 = 7;

const NAME_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_LEN: usize = 9;
const VERSION_BITS: u32 = 10;

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const TEXT: u64 = 5;

const UNEXPECTED_PART: FormatError = FormatError::Corrupt("unexpected part in a module's value");

/// Identifies a module's type and the version of its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TypeId(pub u64);

impl TypeId {
    /// Returns the id for `name`, which must have nine letters, digits, hyphens or underscores.
    #[must_use]
    pub fn new(name: &str, version: u16) -> Self {
        let code = |letter| NAME_ALPHABET.iter().position(|known| *known == letter).unwrap_or(0) as u64;
        Self(name.bytes().fold(0, |id, letter| id << 6 | code(letter)) << VERSION_BITS | u64::from(version))
    }

    #[must_use]
    pub fn name(self) -> String {
        let letter = |from_end| NAME_ALPHABET[(self.0 >> VERSION_BITS >> (6 * from_end)) as usize & 63];
        (0..NAME_LEN).rev().map(letter).map(char::from).collect()
    }

    #[must_use]
    pub const fn version(self) -> u16 {
        self.0 as u16 & ((1 << VERSION_BITS) - 1)
    }
}

pub fn write_unsigned(out: &mut Vec<u8>, number: u64) {
    output::number(out, UNSIGNED);
    output::number(out, number);
}

pub fn write_double(out: &mut Vec<u8>, number: f64) {
    output::number(out, DOUBLE);
    out.extend_from_slice(&number.to_le_bytes());
}

pub fn write_text(out: &mut Vec<u8>, text: &[u8]) {
    output::number(out, TEXT);
    output::text(out, text);
}

pub(super) fn write_end(out: &mut Vec<u8>) {
    output::number(out, END);
}

/// Reads an integer. Redis writes signed and unsigned ones alike, so a negative one is returned in two's
/// complement.
pub fn read_unsigned(input: &mut Input<'_>) -> Result<u64, FormatError> {
    if matches!(input.number()?, SIGNED | UNSIGNED) { input.number() } else { Err(UNEXPECTED_PART) }
}

pub fn read_double(input: &mut Input<'_>) -> Result<f64, FormatError> {
    read_tag(input, DOUBLE)?;
    input.array().map(f64::from_le_bytes)
}

pub fn read_text<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, FormatError> {
    read_tag(input, TEXT)?;
    input.text()
}

pub(super) fn read_end(input: &mut Input<'_>) -> Result<(), FormatError> {
    read_tag(input, END)
}

fn read_tag(input: &mut Input<'_>, expected: u64) -> Result<(), FormatError> {
    if input.number()? == expected { Ok(()) } else { Err(UNEXPECTED_PART) }
}

/// Skips parts up to and including the end marker. Every part takes at least one byte, so the input's size
/// bounds the work.
pub fn skip_parts(input: &mut Input<'_>) -> Result<(), FormatError> {
    while next_part(input)?.is_some() {}
    Ok(())
}

/// A part of a value whose layout is not known.
#[derive(Debug)]
pub enum Part<'a> {
    Integer(u64),
    Float,
    Text(std::borrow::Cow<'a, [u8]>),
}

/// Returns `None` at the end marker.
pub fn next_part<'a>(input: &mut Input<'a>) -> Result<Option<Part<'a>>, FormatError> {
    Ok(Some(match input.number()? {
        END => return Ok(None),
        SIGNED | UNSIGNED => Part::Integer(input.number()?),
        FLOAT => input.take(size_of::<f32>()).map(|_| Part::Float)?,
        DOUBLE => input.take(size_of::<f64>()).map(|_| Part::Float)?,
        TEXT => Part::Text(input.text()?),
        _ => return Err(FormatError::Corrupt("unknown tag in a module's value")),
    }))
}

#[test]
fn a_type_id_holds_the_name_and_the_version() {
    let id = TypeId::new("ReJSON-RL", 3);
    assert_eq!(id, TypeId(0x45e2_5238_df91_2c03));
    assert_eq!((id.name().as_str(), id.version()), ("ReJSON-RL", 3));
}
