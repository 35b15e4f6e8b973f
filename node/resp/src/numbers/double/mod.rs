//! Doubles as text: the shortest digits that parse back to the same double, formatted as in Redis 7.2.
//!
//! Parsing rejects what Redis rejects: surrounding whitespace, NaN and trailing characters.

mod grisu;
mod shortest;

use std::ops::Deref;

/// Whole numbers below this, half of `i64::MAX`, are written without an exponent, as in Redis.
const PLAIN_MAX: f64 = (i64::MAX / 2) as f64;

/// The longest text has a sign and 24 characters.
const TEXT_BYTES_MAX: usize = 32;

/// The text of a double, or a part of it, without an allocation.
#[derive(Default)]
struct Text {
    bytes: [u8; TEXT_BYTES_MAX],
    len: usize,
}

impl Text {
    fn push(&mut self, part: &[u8]) {
        self.bytes[self.len..][..part.len()].copy_from_slice(part);
        self.len += part.len();
    }

    fn push_zeros(&mut self, count: i32) {
        (0..count).for_each(|_| self.push(b"0"));
    }

    /// Returns the sign of `value`, which is empty unless it is negative.
    fn sign_of(value: f64) -> Self {
        let mut text = Self::default();
        if value.is_sign_negative() {
            text.push(b"-");
        }
        text
    }
}

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Calls `consume` with `value` in the format of replies (`fpconv_dtoa` in Redis 7.2): `3`, `0.1`, `1e+25`,
/// `inf`, `-inf`, `nan`.
#[inline]
pub(crate) fn with_text<R>(value: f64, consume: impl FnOnce(&[u8]) -> R) -> R {
    let whole = value as i64;
    if (whole as f64).to_bits() == value.to_bits() && value.abs() < PLAIN_MAX {
        return consume(itoa::Buffer::new().format(whole).as_bytes());
    }
    match shortest::with_few_decimals(value, &mut [0; TEXT_BYTES_MAX]) {
        Some(text) => consume(text),
        None => consume(&general_text(value)),
    }
}

/// Formats any double that is not written as an integer.
fn general_text(value: f64) -> Text {
    let mut text = if value.is_nan() { Text::default() } else { Text::sign_of(value) };
    if value.is_nan() {
        text.push(b"nan");
    } else if value.is_infinite() {
        text.push(b"inf");
    } else if value == 0.0 {
        text.push(b"0");
    } else {
        let (digits, scale) = shortest::digits(value.abs());
        lay_out(&mut text, &digits, scale);
    }
    text
}

/// Returns `value` as text, in the format of replies.
#[must_use]
pub fn text(value: f64) -> Vec<u8> {
    with_text(value, <[u8]>::to_vec)
}

/// Formats `value` with exactly the digits that Redis 8 produces. Used for strings that Redis has stored as
/// doubles.
#[must_use]
pub fn grisu_text(value: f64) -> Vec<u8> {
    if value == 0.0 || !value.is_finite() {
        return text(value);
    }
    if value.fract() == 0.0 && value.abs() <= PLAIN_MAX {
        return (value as i64).to_string().into_bytes();
    }
    let (mut out, (digits, scale)) = (Text::sign_of(value), grisu::digits(value.abs()));
    lay_out(&mut out, &digits, scale);
    out.to_vec()
}

/// Parses a double as Redis parses a score: the whole text, without whitespace. Accepts `inf`, `+inf` and
/// `-inf`, but not NaN.
#[must_use]
pub fn read(text: &[u8]) -> Option<f64> {
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let named = text.iter().any(u8::is_ascii_alphabetic) && value.is_infinite();
    // A number that overflows is an error in C (ERANGE), but a spelled-out infinity is not.
    (!value.is_nan() && (value.is_finite() || named && !text.iter().any(u8::is_ascii_digit))).then_some(value)
}

/// Appends `digits * 10^scale` in plain notation if that is short, and otherwise with an exponent.
fn lay_out(out: &mut Text, digits: &[u8], scale: i32) {
    let count = digits.len() as i32;
    let exponent = scale + count - 1;
    if scale >= 0 && exponent.abs() < count + 7 {
        out.push(digits);
        out.push_zeros(scale);
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        let whole = count + scale;
        if whole <= 0 {
            out.push(b"0.");
            out.push_zeros(-whole);
            out.push(digits);
        } else {
            out.push(&digits[..whole as usize]);
            out.push(b".");
            out.push(&digits[whole as usize..]);
        }
    } else {
        out.push(&digits[..1]);
        if count > 1 {
            out.push(b".");
            out.push(&digits[1..]);
        }
        out.push(if exponent < 0 { b"e-" } else { b"e+" });
        out.push(itoa::Buffer::new().format(exponent.abs()).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn doubles_look_as_redis_prints_them() {
        for (value, want) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (0.1, "0.1"),
            (-1.5, "-1.5"),
            (1e21, "1e+21"),
            (1e25, "1e+25"),
            (1e-7, "1e-7"),
            (0.000_001, "0.000001"),
            (1_234_567.890_1, "1234567.8901"),
            (1_700_000_000_000.0, "1700000000000"),
            (-1e15, "-1000000000000000"),
            (17_179_869_184.0, "17179869184"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(String::from_utf8_lossy(&text(value)), want);
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        for bad in ["", " 1", "1 ", "nan", "1e999", "1x", "--1", "."] {
            assert_eq!(read(bad.as_bytes()), None, "{bad:?}");
        }
        for (good, want) in
            [("1e3", 1000.0), ("+inf", f64::INFINITY), ("-Inf", f64::NEG_INFINITY), (".5", 0.5)]
        {
            assert_eq!(read(good.as_bytes()), Some(want), "{good:?}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_double_reads_back_as_itself(value in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(read(&text(value)), Some(value));
        }
    }
}
