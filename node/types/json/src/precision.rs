//! The float types of Redis' uniform number arrays, which `JSON.SET ... FPHA` selects.
//!
//! Capstan rounds the elements to the type, and then stores them like any other float: as the double with the fewest
//! digits that identify the rounded value, which is how Redis prints the array.

use crate::number::Number;
use crate::packed::{self, Builder};
use crate::value::Shape;
use half::{bf16, f16};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precision {
    Fp16,
    Bf16,
    Fp32,
    Fp64,
}

/// Returns the double that is written with the same digits as `float`, so that 1.1 does not come back as
/// 1.100000023841858.
fn widen(float: f32) -> f64 {
    zmij::Buffer::new().format(float).parse().unwrap_or(f64::NAN)
}

/// Rounds `number` to this many significant `digits`.
fn with_digits(number: f64, digits: i32) -> f64 {
    /// A double holds the powers of ten up to this one exactly.
    const EXACT_EXPONENT_MAX: i32 = 22;
    if number == 0.0 || !number.is_finite() {
        return number;
    }
    let exponent = number.abs().log10().floor() as i32 + 1 - digits;
    let scale = (0..exponent.abs()).fold(1.0, |scale, _| scale * 10.0);
    match exponent {
        _ if exponent.abs() > EXACT_EXPONENT_MAX => {
            format!("{number:.*e}", digits as usize - 1).parse().unwrap_or(number)
        }
        0.. => (number / scale).round_ties_even() * scale,
        _ => (number * scale).round_ties_even() / scale,
    }
}

impl Precision {
    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        let all = [("FP16", Self::Fp16), ("BF16", Self::Bf16), ("FP32", Self::Fp32), ("FP64", Self::Fp64)];
        all.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(_, found)| found)
    }

    /// Returns the name in an error message.
    pub(crate) const fn type_name(self) -> &'static str {
        match self {
            Self::Fp16 => "F16",
            Self::Bf16 => "BF16",
            Self::Fp32 => "F32",
            Self::Fp64 => "F64",
        }
    }

    /// Returns the value of this type that is nearest to `number`.
    fn nearest(self, number: f64) -> f64 {
        match self {
            // `f16::from_f64` rounds through `f32` on x86-64, but directly on Arm. Both must store
            // the same value, and earlier releases ran on x86-64.
            Self::Fp16 => f16::from_f32(number as f32).to_f64(),
            Self::Bf16 => bf16::from_f64(number).to_f64(),
            Self::Fp32 => (number as f32).into(),
            Self::Fp64 => number,
        }
    }

    /// Returns the number of significant digits that identify every value of this type.
    const fn digits(self) -> i32 {
        match self {
            Self::Fp16 => 5,
            Self::Bf16 => 4,
            Self::Fp32 => 9,
            Self::Fp64 => 17,
        }
    }

    /// Returns the number with the fewest digits that rounds to `value`, which is of this type.
    pub(crate) fn shortest(self, value: f64) -> f64 {
        match self {
            Self::Fp16 | Self::Bf16 => {
                let mut candidates = (1..=self.digits()).map(|digits| with_digits(value, digits));
                candidates.find(|candidate| self.nearest(*candidate) == value).unwrap_or(value)
            }
            Self::Fp32 => widen(value as f32),
            Self::Fp64 => value,
        }
    }

    /// Returns whether `value`, which is of this type, looks like a number that a client has sent as it is. Redis also
    /// uses a narrow type without FPHA, if that loses nothing. A result of rounding has many more digits.
    pub(crate) fn looks_unrounded(self, value: f64) -> bool {
        self == Self::Fp64 || with_digits(value, self.digits() + 2) == value
    }

    fn round(self, number: f64) -> Option<f64> {
        if self.nearest(number) == number && self.looks_unrounded(number) {
            return Some(number);
        }
        Some(self.nearest(number)).filter(|rounded| rounded.is_finite()).map(|rounded| self.shortest(rounded))
    }

    /// Returns the packed `value` with every array of numbers rounded, or `None` if a number is out of range.
    pub(crate) fn round_arrays(self, value: &[u8]) -> Option<Vec<u8>> {
        let mut builder = Builder::with_capacity(value.len());
        self.copy_rounded(value, &mut builder)?;
        Some(builder.finish())
    }

    fn copy_rounded(self, value: &[u8], builder: &mut Builder) -> Option<()> {
        let items = || packed::values(packed::body(value));
        match packed::shape(value) {
            Shape::Array(len) => {
                let is_uniform = items().all(|element| matches!(packed::shape(element), Shape::Number(_)));
                let open = builder.open();
                for element in items() {
                    match packed::shape(element) {
                        Shape::Number(number) if is_uniform => {
                            builder.number(Number::Float(self.round(number.to_f64())?));
                        }
                        _ => self.copy_rounded(element, builder)?,
                    }
                }
                builder.close_array(open, len);
            }
            Shape::Object(_) => {
                let open = builder.open();
                for (name, member) in packed::members(value) {
                    builder.name(name);
                    self.copy_rounded(member, builder)?;
                }
                builder.close_object(open);
            }
            _ => builder.packed(value),
        }
        Some(())
    }
}

#[test]
fn fp16_is_rounded_through_fp32_on_every_cpu() {
    let halfway = 1.0 + 1.0 / 2048.0;
    assert_eq!(Precision::Fp16.nearest(halfway + 1e-9).to_bits(), 1f64.to_bits());
}
