//! The float types of Redis' uniform number arrays, which `JSON.SET ... FPHA` selects.
//!
//! Capstan rounds the elements to the type, and then stores them like any other float.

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
pub(crate) fn widen(float: f32) -> f64 {
    zmij::Buffer::new().format(float).parse().unwrap_or(f64::NAN)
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

    fn round(self, number: f64) -> Option<f64> {
        let rounded = match self {
            Self::Fp16 => widen(f16::from_f64(number).to_f32()),
            Self::Bf16 => widen(bf16::from_f64(number).to_f32()),
            Self::Fp32 => widen(number as f32),
            Self::Fp64 => number,
        };
        rounded.is_finite().then_some(rounded)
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
