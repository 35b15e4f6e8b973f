//! What arrays need of extended numbers: conversions, their order, and C's format `%.17Lg`.

use super::{Big, EXPONENT_MIN, Extended, round};

/// The significant digits that are shown.
const DIGITS: usize = 17;

impl Extended {
    fn exactly(negative: bool, mantissa: u64, exponent: i32) -> Self {
        // 64 bits with the exponent of a double always fit.
        let zero = Self { negative, mantissa: 0, exponent: EXPONENT_MIN };
        round(negative, mantissa.into(), exponent, false).unwrap_or(zero)
    }

    /// An integer.
    #[must_use]
    pub fn of_int(value: i64) -> Self {
        Self::exactly(value < 0, value.unsigned_abs(), 0)
    }

    /// A finite double.
    #[must_use]
    pub fn of_double(value: f64) -> Self {
        let (biased, fraction) = ((value.to_bits() >> 52) as i32 & 0x7ff, value.to_bits() & ((1 << 52) - 1));
        Self::exactly(value.is_sign_negative(), fraction | u64::from(biased > 0) << 52, biased.max(1) - 1075)
    }

    /// Whether it has a minus sign.
    #[must_use]
    pub const fn is_negative(self) -> bool {
        self.negative
    }

    /// A key that orders numbers by value. Both zeros have the same.
    #[must_use]
    pub fn rank(self) -> i128 {
        let size = i128::from(self.exponent - EXPONENT_MIN) << 64 | i128::from(self.mantissa);
        match (self.mantissa, self.negative) {
            (0, _) => 0,
            (_, true) => -size,
            (_, false) => size,
        }
    }

    /// The number without its fraction, if that fits.
    #[must_use]
    pub fn truncated(self) -> Option<i64> {
        let shift = u32::try_from(-self.exponent).ok()?;
        let whole = i128::from(self.mantissa.checked_shr(shift).unwrap_or(0));
        i64::try_from(if self.negative { -whole } else { whole }).ok()
    }

    /// Seventeen significant digits without trailing zeros, with an exponent if the number is very large or small.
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

    /// [`DIGITS`] digits, rounded with ties to even, and the power of ten of the first one.
    fn significant(self) -> (String, i32) {
        let mut big = Big::from(self.mantissa);
        big.shift_left(self.exponent.max(0).unsigned_abs());
        // To divide by two is to multiply by five and move the point.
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

/// The mantissa and the binary exponent of a power of ten, correctly rounded; zeros beyond the range of the type.
pub(in crate::numbers) fn power_of_ten(power: i32) -> (u64, i32) {
    super::from_decimal(false, &[1], power).map_or((0, 0), |number| (number.mantissa, number.exponent))
}
