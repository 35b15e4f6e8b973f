//! The operations on extended numbers that array aggregation needs: conversions, ordering, and C's `%.17Lg`
//! format.

use super::{Big, EXPONENT_MIN, Extended, round};

/// The number of significant digits that are printed.
const DIGITS: usize = 17;

impl Extended {
    fn exactly(negative: bool, mantissa: u64, exponent: i32) -> Self {
        // A 64-bit mantissa with a double's exponent is always in range.
        let zero = Self { negative, mantissa: 0, exponent: EXPONENT_MIN };
        round(negative, mantissa.into(), exponent, false).unwrap_or(zero)
    }

    /// Converts an integer exactly.
    #[must_use]
    pub fn of_int(value: i64) -> Self {
        Self::exactly(value < 0, value.unsigned_abs(), 0)
    }

    /// Converts a finite double exactly.
    #[must_use]
    pub fn of_double(value: f64) -> Self {
        let (biased, fraction) = ((value.to_bits() >> 52) as i32 & 0x7ff, value.to_bits() & ((1 << 52) - 1));
        Self::exactly(value.is_sign_negative(), fraction | u64::from(biased > 0) << 52, biased.max(1) - 1075)
    }

    /// Returns whether the sign is negative, which includes negative zero.
    #[must_use]
    pub const fn is_negative(self) -> bool {
        self.negative
    }

    /// Returns a key that sorts numbers by value. Positive and negative zero have the same key.
    #[must_use]
    pub fn rank(self) -> i128 {
        let size = i128::from(self.exponent - EXPONENT_MIN) << 64 | i128::from(self.mantissa);
        match (self.mantissa, self.negative) {
            (0, _) => 0,
            (_, true) => -size,
            (_, false) => size,
        }
    }

    /// Returns the integer part, or `None` if it does not fit in an `i64`.
    #[must_use]
    pub fn truncated(self) -> Option<i64> {
        let shift = u32::try_from(-self.exponent).ok()?;
        let whole = i128::from(self.mantissa.checked_shr(shift).unwrap_or(0));
        i64::try_from(if self.negative { -whole } else { whole }).ok()
    }

    /// Formats the number like `%.17Lg`: 17 significant digits without trailing zeros, with an exponent if
    /// the number is very large or small.
    #[must_use]
    pub fn general_text(self) -> String {
        let sign = if self.negative { "-" } else { "" };
        if self.mantissa == 0 {
            return format!("{sign}0");
        }
        let (digits, power) = self.significant();
        let with_point = |whole: &str, fraction: &str| match fraction.trim_end_matches('0') {
            "" => format!("{sign}{whole}"),
            fraction => format!("{sign}{whole}.{fraction}"),
        };
        match power {
            0..17 => with_point(&digits[..=power as usize], &digits[power as usize + 1..]),
            -4..0 => with_point("0", &("0".repeat(power.unsigned_abs() as usize - 1) + &digits)),
            _ => format!("{}e{power:+03}", with_point(&digits[..1], &digits[1..])),
        }
    }

    /// Returns [`DIGITS`] digits, rounded with ties to even, and the decimal exponent of the first.
    fn significant(self) -> (String, i32) {
        let mut big = Big::from(self.mantissa);
        big.shift_left(self.exponent.max(0).unsigned_abs());
        // Dividing by two equals multiplying by five and moving the decimal point.
        (self.exponent..0).for_each(|_| big.multiply_add(5, 0));
        let mut all = big.decimal();
        let power = all.len() as i32 - 1 + self.exponent.min(0);
        all.resize(all.len().max(DIGITS + 1), b'0');
        let kept = all[..DIGITS].iter().fold(0u64, |kept, digit| kept * 10 + u64::from(digit - b'0'));
        let is_tie = all[DIGITS] == b'5' && all[DIGITS + 1..].iter().all(|digit| *digit == b'0');
        let is_up = if is_tie { kept % 2 == 1 } else { all[DIGITS] >= b'5' };
        let mut digits = (kept + u64::from(is_up)).to_string();
        let carry = i32::from(digits.len() > DIGITS);
        digits.truncate(DIGITS);
        (digits, power + carry)
    }
}

/// Returns the mantissa and binary exponent of `10^power`, correctly rounded, or `(0, 0)` if it is out of
/// range.
pub(in crate::numbers) fn power_of_ten(power: i32) -> (u64, i32) {
    super::from_decimal(false, &[1], power).map_or((0, 0), |number| (number.mantissa, number.exponent))
}
