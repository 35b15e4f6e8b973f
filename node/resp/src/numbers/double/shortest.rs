//! The shortest digits that parse back to a double. They are those of the standard library, found faster.

use super::{TEXT_BYTES_MAX, Text};

/// The most decimal places of a number that `with_few_decimals` formats. Up to this many, a number is always
/// written without an exponent.
const DECIMALS_MAX: usize = 6;
/// Below this limit, a number with `DECIMALS_MAX` places has at most 15 digits. No two such numbers parse to
/// the same double.
const FEW_DECIMALS_BELOW: f64 = 1e9;

/// Formats a number such as 12.5 or -0.99 at the end of `buffer`. Returns `None` for an integer, and for a
/// number that is too large or has too many decimal places.
#[inline]
pub(super) fn with_few_decimals(value: f64, buffer: &mut [u8; TEXT_BYTES_MAX]) -> Option<&[u8]> {
    const UNIT: i64 = 10_i64.pow(DECIMALS_MAX as u32);
    let magnitude = value.abs();
    let scaled = (magnitude * UNIT as f64 + 0.5) as i64;
    // Both operands of the division are exact, so it rounds as parsing the text does.
    if magnitude >= FEW_DECIMALS_BELOW || scaled as f64 / UNIT as f64 != magnitude || scaled % UNIT == 0 {
        return None;
    }
    let (mut number, mut decimals) = (scaled as u64, DECIMALS_MAX);
    while number.is_multiple_of(10) {
        (number, decimals) = (number / 10, decimals - 1);
    }
    let (mut start, point) = (TEXT_BYTES_MAX, TEXT_BYTES_MAX - 1 - decimals);
    buffer[point] = b'.';
    while number > 0 || start >= point {
        start -= if start == point + 1 { 2 } else { 1 };
        (buffer[start], number) = (b'0' + (number % 10) as u8, number / 10);
    }
    if value < 0.0 {
        start -= 1;
        buffer[start] = b'-';
    }
    Some(&buffer[start..])
}

/// Returns the shortest `digits` and the `scale` for which a finite, positive `value` is `digits * 10^scale`.
pub(super) fn digits(value: f64) -> (Text, i32) {
    let (digits, scale) = split(zmij::Buffer::new().format_finite(value));
    // With exactly one more decimal place, `value` is halfway between two candidates. `zmij` then takes the
    // even one, and the standard library may take the other.
    if lowest_bit_exponent(value) == scale - 1 { split(&format!("{value:e}")) } else { (digits, scale) }
}

/// Returns `n` for which `value` is an odd multiple of `2^n`. If `n` is negative, the exact value has `-n`
/// decimal places.
fn lowest_bit_exponent(value: f64) -> i32 {
    let bits = value.to_bits();
    ((bits >> 52) as i32).max(1) - 1075 + (bits | 1 << 52).trailing_zeros() as i32
}

/// Splits a positive number such as `0.025` or `2.5e-9` into its significant digits and their scale.
fn split(text: &str) -> (Text, i32) {
    let (mut digits, mut scale, mut is_fraction) = (Text::default(), 0, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'.' => is_fraction = true,
            b'e' => {
                scale += text[at + 1..].parse().unwrap_or(0);
                break;
            }
            _ => {
                scale -= i32::from(is_fraction);
                if byte != b'0' || !digits.is_empty() {
                    digits.push(&[byte]);
                }
            }
        }
    }
    while digits.last() == Some(&b'0') {
        (digits.len, scale) = (digits.len - 1, scale + 1);
    }
    (digits, scale)
}

#[cfg(test)]
mod tests {
    use crate::numbers::double::{PLAIN_MAX, text};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// Formats a finite double that is not zero with the standard library alone.
    fn reference(value: f64) -> String {
        if value.fract() == 0.0 && value.abs() < PLAIN_MAX {
            return (value as i64).to_string();
        }
        let scientific = format!("{value:e}");
        let (mantissa, exponent) = scientific.split_once('e').unwrap();
        let exponent: i32 = exponent.parse().unwrap();
        let count = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
        let is_plain = match exponent + 1 - count {
            0.. => exponent.abs() < count + 7,
            scale => scale > -7 || exponent.abs() < 4,
        };
        if is_plain { value.to_string() } else { format!("{mantissa}e{exponent:+}") }
    }

    fn check_with_neighbours(value: f64) {
        for value in [value, -value, value.next_up(), value.next_down()] {
            if value.is_finite() && value != 0.0 {
                assert_eq!(String::from_utf8_lossy(&text(value)), reference(value), "{:#x}", value.to_bits());
            }
        }
    }

    #[test]
    fn powers_of_two_and_ten_have_the_digits_of_the_standard_library() {
        std::iter::successors(Some(5e-324_f64), |power| Some(power * 2.0))
            .take_while(|power| power.is_finite())
            .for_each(check_with_neighbours);
        (-323..=308).for_each(|exponent| check_with_neighbours(format!("1e{exponent}").parse().unwrap()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 50_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn doubles_have_the_digits_of_the_standard_library(
            bits: u64, dropped_bits in 0..64, decimal_exponent in -24..8, binary_exponent in -30..30
        ) {
            let whole = bits >> dropped_bits;
            check_with_neighbours(f64::from_bits(bits));
            check_with_neighbours(format!("{whole}e{decimal_exponent}").parse().unwrap());
            // These are often halfway between two candidates.
            check_with_neighbours(whole as f64 * 2_f64.powi(binary_exponent));
        }
    }
}
