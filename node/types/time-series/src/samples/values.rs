//! Turns doubles into [`column`](mod@column)s of integers, and back bit for bit. Two bytes, a form and its
//! parameter, precede the columns. Each column has one integer for each value. Arithmetic on bits wraps.
//!
//! * Form 0, [`DECIMAL`], has an exponent of at most 18 and two columns. A value is the signed integer in the first
//!   column, as a double, divided by that power of ten, as in ALP (Afroozeh et al., 2023). The second column is added
//!   to the quotient's bits. It is mostly zero, and corrects whatever is not such a decimal: rounding errors of sums,
//!   NaN, -0.0.
//! * Form 1, [`BITS`], has a shift of at most 52, which is the number of trailing zeros that all values share, and one
//!   column. A value's bits are `integer << shift`. The column's base removes the leading bits that they share.
//! * Form 2, [`SIGNED_BITS`], also has a shift and one column. The sign is in an integer's lowest bit, so that values
//!   of both signs are close, and the top bit is flipped. A value's bits are
//!   `((integer ^ (1 << 63)) >> 1 << shift) | (integer << 63)`, where `>>` shifts in a zero.

use super::column::{self, Column};
use super::{Sample, bits, varint};

const DECIMAL: u8 = 0;
const BITS: u8 = 1;
const SIGNED_BITS: u8 = 2;

const POWERS_OF_TEN: [f64; 19] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18];
const SIGN: u64 = 1 << 63;
const MANTISSA_BITS: u32 = 52;

/// Number of values from which the form is chosen.
const PROBES: usize = 16;
/// With more digits than this, arbitrary doubles would often pass for decimals.
const INTEGER_MAX: f64 = (1_u64 << 48) as f64;
/// A value counts as a decimal with a rounding error if its integer and its correction are at most this wide.
const INEXACT_INTEGER_BITS: u32 = 32;
const INEXACT_CORRECTION_BITS: u32 = 8;
/// The approximate costs in bits of a decimal place, and of a value that is no decimal.
const PLACE_COST: usize = 3;
const MISFIT_COST: usize = 64;

/// Returns `value * power` as the nearest integer, in two's complement.
#[inline]
fn scaled(value: f64, power: f64) -> Option<u64> {
    // Adding this leaves the rounded integer in the mantissa. `f64::round` is a library call on x86-64.
    const ROUNDER: f64 = (3_u64 << 51) as f64;
    let product = value * power;
    (product.abs() <= INTEGER_MAX).then(|| (product + ROUNDER).to_bits().wrapping_sub(ROUNDER.to_bits()))
}

#[inline]
fn unscaled(integer: u64, power: f64) -> f64 {
    integer.cast_signed() as f64 / power
}

#[inline]
fn correction(value: f64, integer: u64, power: f64) -> u64 {
    value.to_bits().wrapping_sub(unscaled(integer, power).to_bits())
}

fn is_decimal(value: f64, power: f64) -> bool {
    let width = |number| bits::width(varint::zigzag(number));
    scaled(value, power).is_some_and(|integer| match width(correction(value, integer, power)) {
        0 => true,
        1..=INEXACT_CORRECTION_BITS => width(integer) <= INEXACT_INTEGER_BITS,
        _ => false,
    })
}

/// Returns the cheapest exponent at which at least half of the values are decimals.
fn choose_exponent(samples: &[Sample]) -> Option<usize> {
    // An odd step does not fall in with data that alternates.
    let probes = samples.iter().step_by((samples.len() / PROBES) | 1);
    let (mut best, mut best_cost) = (None, usize::MAX);
    for (exponent, power) in POWERS_OF_TEN.into_iter().enumerate() {
        let places_cost = probes.len() * exponent * PLACE_COST;
        if places_cost >= best_cost {
            break;
        }
        let misfits = probes.clone().filter(|sample| !is_decimal(sample.value, power)).count();
        let cost = places_cost + misfits * MISFIT_COST;
        if misfits * 2 <= probes.len() && cost < best_cost {
            (best, best_cost) = (Some(exponent), cost);
        }
    }
    best
}

/// Appends the values of `samples`.
pub(super) fn encode(samples: &[Sample], out: &mut Vec<u8>) {
    match choose_exponent(samples) {
        Some(exponent) => encode_decimals(samples, exponent, out),
        None => encode_bits(samples, out),
    }
}

fn encode_decimals(samples: &[Sample], exponent: usize, out: &mut Vec<u8>) {
    let (power, mut previous) = (POWERS_OF_TEN[exponent], 0);
    let mut numbers = Vec::from_iter(samples.iter().map(|sample| {
        previous = scaled(sample.value, power).unwrap_or(previous);
        previous
    }));
    out.extend([DECIMAL, exponent as u8]);
    column::encode(&numbers, out);
    for (number, sample) in numbers.iter_mut().zip(samples) {
        *number = correction(sample.value, *number, power);
    }
    column::encode(&numbers, out);
}

fn encode_bits(samples: &[Sample], out: &mut Vec<u8>) {
    let all = samples.iter().map(|sample| sample.value.to_bits());
    let (in_any, in_all) = all.clone().fold((0, u64::MAX), |(any, all), bits| (any | bits, all & bits));
    let shift = in_any.trailing_zeros().min(MANTISSA_BITS);
    let (form, numbers): (_, Vec<u64>) = if (in_any ^ in_all) & SIGN == 0 {
        (BITS, all.map(|bits| bits >> shift).collect())
    } else {
        // Flipping the top bit keeps magnitudes on both sides of 2.0 adjacent as signed integers.
        (SIGNED_BITS, all.map(|bits| ((bits & !SIGN) >> shift << 1 | bits >> 63) ^ SIGN).collect())
    };
    out.extend([form, shift as u8]);
    column::encode(&numbers, out);
}

/// Consumes as many values as `out` holds. `scratch` has the same length.
pub(super) fn decode(input: &mut &[u8], scratch: &mut [u64], out: &mut [f64]) -> Option<()> {
    let (form, parameter) = (*input.split_off_first()?, *input.split_off_first()?);
    Column::parse(input, out.len())?.decode(scratch)?;
    let shift = Some(u32::from(parameter)).filter(|shift| *shift <= MANTISSA_BITS)?;
    match form {
        DECIMAL => {
            let power = *POWERS_OF_TEN.get(usize::from(parameter))?;
            convert(scratch, out, |integer| unscaled(integer, power));
            let corrections = Column::parse(input, out.len())?;
            if !corrections.is_zero() {
                corrections.decode(scratch)?;
                for (value, correction) in out.iter_mut().zip(scratch) {
                    *value = f64::from_bits(value.to_bits().wrapping_add(*correction));
                }
            }
        }
        BITS => convert(scratch, out, |number| f64::from_bits(number << shift)),
        SIGNED_BITS => convert(scratch, out, |n| f64::from_bits((n ^ SIGN) >> 1 << shift | n << 63)),
        _ => return None,
    }
    Some(())
}

#[inline]
fn convert(numbers: &[u64], out: &mut [f64], to_value: impl Fn(u64) -> f64) {
    out.iter_mut().zip(numbers).for_each(|(value, number)| *value = to_value(*number));
}
