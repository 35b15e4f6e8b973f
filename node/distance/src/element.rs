//! The types of components, and their conversion from and to `f64`.

use half::{bf16, f16};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElementType {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

impl ElementType {
    pub(crate) const fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::UInt8 => 1,
        }
    }

    pub(crate) fn decode(self, vector: &[u8]) -> Vec<f64> {
        fn each<const BYTES: usize, T: Into<f64>>(
            vector: &[u8],
            read: impl Fn([u8; BYTES]) -> T,
        ) -> Vec<f64> {
            vector.as_chunks().0.iter().map(|bytes| read(*bytes).into()).collect()
        }
        match self {
            Self::Float32 => each(vector, f32::from_le_bytes),
            Self::Float64 => each(vector, f64::from_le_bytes),
            Self::Float16 => each(vector, f16::from_le_bytes),
            Self::BFloat16 => each(vector, bf16::from_le_bytes),
            Self::Int8 => each(vector, i8::from_le_bytes),
            Self::UInt8 => each(vector, u8::from_le_bytes),
        }
    }

    /// Converts like `as`: a float overflows to infinity, and an integer saturates.
    pub(crate) fn encode(self, components: &[f64]) -> Vec<u8> {
        fn each<const BYTES: usize>(components: &[f64], write: impl Fn(f64) -> [u8; BYTES]) -> Vec<u8> {
            Vec::from_iter(components.iter().copied().map(write)).into_flattened()
        }
        match self {
            Self::Float32 => each(components, |number| (number as f32).to_le_bytes()),
            Self::Float64 => each(components, f64::to_le_bytes),
            Self::Float16 => each(components, |number| f16::from_f64_const(number).to_le_bytes()),
            Self::BFloat16 => each(components, |number| bf16::from_f64_const(number).to_le_bytes()),
            Self::Int8 => each(components, |number| (number as i8).to_le_bytes()),
            Self::UInt8 => each(components, |number| [number as u8]),
        }
    }
}
