//! Formats distances and coordinates exactly as Redis 7.2 does, without allocating.

use super::grid::Point;
use crate::commands::types::decimal;
use capstan_node_resp::Reply;

/// Maximum length of a formatted number: a sign, the digits of a `u64` and a decimal point.
const TEXT_MAX: usize = 22;
const COORDINATE_PLACES: usize = 17;

/// Writes a distance, which is a string with four decimal places in both protocols.
pub(super) fn distance(out: &mut Reply, value: f64) {
    let mut buffer = [0; TEXT_MAX];
    let at = fixed_point(&mut buffer, (value * 10_000.0).round_ties_even() as u64, 4);
    out.bulk(&buffer[at..]);
}

/// Writes a longitude and a latitude.
pub(super) fn point(out: &mut Reply, point: Point) {
    out.array(2);
    for degrees in point {
        let mut buffer = [0; TEXT_MAX];
        decimal::write(out, coordinate(&mut buffer, degrees));
    }
}

/// Formats `degrees` (at most 180 in magnitude), rounded to 17 decimal places and without trailing zeros.
fn coordinate(buffer: &mut [u8; TEXT_MAX], degrees: f64) -> &[u8] {
    let bits = degrees.abs().to_bits();
    // The number equals `mantissa / 2^shift`. Clamping the shift is harmless, because such tiny numbers round
    // to zero anyway.
    let (mantissa, shift) =
        (bits & ((1 << 52) - 1) | 1 << 52, 1075u64.saturating_sub(bits >> 52).clamp(1, 127));
    let exact = u128::from(mantissa) * 10u128.pow(COORDINATE_PLACES as u32);
    let scaled = ((exact + (1 << (shift - 1)) - 1 + ((exact >> shift) & 1)) >> shift) as u64;
    let mut at = fixed_point(buffer, scaled, COORDINATE_PLACES);
    if degrees < 0.0 && scaled > 0 {
        at -= 1;
        buffer[at] = b'-';
    }
    let text = &buffer[at..TEXT_MAX - buffer.iter().rev().take_while(|digit| **digit == b'0').count()];
    text.strip_suffix(b".").unwrap_or(text)
}

/// Writes `scaled / 10^places` at the end of `buffer`, and returns the index at which the text starts.
fn fixed_point(buffer: &mut [u8; TEXT_MAX], mut scaled: u64, places: usize) -> usize {
    let (point_at, mut at) = (TEXT_MAX - 1 - places, TEXT_MAX);
    while scaled > 0 || at >= point_at {
        at -= 1;
        if at == point_at {
            buffer[at] = b'.';
        } else {
            (buffer[at], scaled) = (b'0' + (scaled % 10) as u8, scaled / 10);
        }
    }
    at
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn a_coordinate_has_the_digits_of_exact_formatting(whole in -180.0..=180.0f64, halvings in 0..40i32) {
        for degrees in [whole, whole.round(), whole.round() / 2f64.powi(halvings), whole / 2f64.powi(halvings)] {
            let exact = format!("{degrees:.17}");
            let exact = exact.trim_end_matches('0').trim_end_matches('.');
            let expected = if exact == "-0" { "0" } else { exact };
            let mut buffer = [0; TEXT_MAX];
            proptest::prop_assert_eq!(coordinate(&mut buffer, degrees), expected.as_bytes());
        }
    }
}
