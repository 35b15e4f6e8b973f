//! Writes what [`super::input`] reads, choosing the same encodings as Redis.

use super::input::{COMPRESSED, EIGHT_BYTES, FOUR_BYTES, INTEGERS};
use super::lzf;
use capstan_node_resp::numbers::text::parse_int;

/// Maximum length of the decimal text of a 32-bit integer.
const DIGITS_MAX: usize = 11;
/// A string is compressed if it is longer than this, and if compression saves at least [`SAVED_BYTES_MIN`]
/// bytes.
const UNCOMPRESSED_BYTES_MAX: usize = 20;
const SAVED_BYTES_MIN: usize = 4;

/// Appends a number in the length encoding.
#[inline]
pub fn number(out: &mut Vec<u8>, number: u64) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend_from_slice(&[(number >> 8) as u8 | 0x40, number as u8]),
        _ => match u32::try_from(number) {
            Ok(number) => {
                out.push(FOUR_BYTES);
                out.extend_from_slice(&number.to_be_bytes());
            }
            Err(_) => {
                out.push(EIGHT_BYTES);
                out.extend_from_slice(&number.to_be_bytes());
            }
        },
    }
}

/// Appends a string: as an integer if it is the canonical text of a 32-bit one, otherwise compressed if it is
/// long enough and that saves space, otherwise unchanged.
pub fn text(out: &mut Vec<u8>, text: &[u8]) {
    if text.len() <= DIGITS_MAX
        && let Some(value) = parse_int(text).and_then(|value| i32::try_from(value).ok())
    {
        return integer(out, value);
    }
    if text.len() > UNCOMPRESSED_BYTES_MAX {
        let mut short = Vec::new();
        if lzf::compress(text, text.len() - SAVED_BYTES_MIN, &mut short) {
            out.push(COMPRESSED);
            number(out, short.len() as u64);
            number(out, text.len() as u64);
            out.extend_from_slice(&short);
            return;
        }
    }
    plain(out, text);
}

/// Appends a string without compression or integer encoding.
pub fn plain(out: &mut Vec<u8>, text: &[u8]) {
    number(out, text.len() as u64);
    out.extend_from_slice(text);
}

fn integer(out: &mut Vec<u8>, value: i32) {
    let [one, two, four] = INTEGERS;
    if let Ok(value) = i8::try_from(value) {
        out.push(one);
        out.extend_from_slice(&value.to_le_bytes());
    } else if let Ok(value) = i16::try_from(value) {
        out.push(two);
        out.extend_from_slice(&value.to_le_bytes());
    } else {
        out.push(four);
        out.extend_from_slice(&value.to_le_bytes());
    }
}
