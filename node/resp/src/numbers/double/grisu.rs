//! The digits of a double by Grisu2 (Loitsch, 2010), which Redis uses. They identify the double, but in about
//! one case in a thousand they are not the shortest or the nearest ones.

use crate::numbers::extended;
use std::sync::LazyLock;

/// The table holds every eighth power of ten, starting with this exponent.
const POWER_MIN: i32 = -348;
const POWER_STEP: i32 = 8;
const POWER_COUNT: i32 = 87;

/// Each power as a mantissa of 64 bits and a binary exponent.
static POWERS: LazyLock<Vec<(u64, i32)>> = LazyLock::new(|| {
    (0..POWER_COUNT).map(|at| extended::power_of_ten(POWER_MIN + at * POWER_STEP)).collect()
});

/// Finds a power of ten that scales a number with this binary `exponent` so that it has 32 to 60 fractional
/// bits. Returns the power's mantissa, the number of fractional bits, and the power's decimal exponent.
fn scale_for(exponent: i32) -> (u64, u32, i32) {
    let estimate = (f64::from(-(exponent + POWER_COUNT)) * std::f64::consts::LOG10_2) as i32;
    let mut at = (estimate - POWER_MIN) / POWER_STEP;
    loop {
        let (mantissa, binary) = POWERS[at as usize];
        match -(exponent + binary + 64) {
            61.. => at += 1,
            ..32 => at -= 1,
            bits => return (mantissa, bits as u32, POWER_MIN + at * POWER_STEP),
        }
    }
}

/// Returns the digits of a finite, positive double, and the power of ten by which to multiply them.
pub(super) fn digits(value: f64) -> (Vec<u8>, i32) {
    let (biased, fraction) = ((value.to_bits() >> 52) as i32, value.to_bits() & ((1 << 52) - 1));
    // Two extra bits represent the midpoints to the neighbouring doubles. The neighbour below a power of two
    // is closer.
    let middle = (fraction | u64::from(biased > 0) << 52) << 2;
    let (lower, upper) = (middle - if fraction == 0 { 1 } else { 2 }, middle + 2);
    let shift = upper.leading_zeros();
    let (factor, point, power) = scale_for(biased.max(1) - 1077 - shift as i32);
    let scaled = |number: u64| (u128::from(number << shift) * u128::from(factor) + (1 << 63)) >> 64;
    let upper = scaled(upper) - 1;
    let (mut width, mut distance) = (upper - scaled(lower) - 1, upper - scaled(middle));

    // Generate digits of the upper bound until the truncated number is within the bounds.
    let (mut number, mut rest, mut place, mut unit) = (0, upper, 9, 1_000_000_000u128 << point);
    loop {
        (number, rest) = (number * 10 + rest / unit, rest % unit);
        if rest < width || rest == width && place >= 0 {
            break;
        }
        if place > 0 {
            unit /= 10;
        } else {
            (rest, width, distance) = (rest * 10, width * 10, distance * 10);
        }
        place -= 1;
    }
    // Then step the last digit down towards the exact value.
    while rest < distance && width - rest >= unit && 2 * rest + unit < 2 * distance {
        (number, rest) = (number - 1, rest + unit);
    }
    (number.to_string().into_bytes(), place - power)
}

#[cfg(test)]
mod tests {
    use crate::numbers::double::{grisu_text, read};

    proptest::proptest! {
        #[test]
        fn every_double_reads_back(bits in 0..f64::INFINITY.to_bits()) {
            assert_eq!(read(&grisu_text(f64::from_bits(bits))).map(f64::to_bits), Some(bits));
        }
    }

    #[test]
    fn the_extremes_read_back_and_a_tie_has_the_digits_of_redis() {
        for value in [f64::MAX, f64::MIN_POSITIVE, 5e-324, -0.5] {
            assert_eq!(read(&grisu_text(value)), Some(value));
        }
        assert_eq!(read(b"98925278357808.625").map(grisu_text), Some(b"98925278357808.62".to_vec()));
    }
}
