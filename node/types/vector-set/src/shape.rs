//! What the first VADD fixes for a set, and the conversion of a client's vector into the stored one.
//!
//! The order of the arithmetic is part of the log's format. It gives the same bits as Redis, so that a VADD can be
//! replayed in both directions.

use capstan_distance::{ElementType, Metric, Space};
use std::ops::RangeInclusive;

pub(crate) const DIMENSIONS: RangeInclusive<usize> = 1..=65_536;
pub(crate) const M: RangeInclusive<usize> = 4..=4096;
pub(crate) const MATRIX_BYTES_MAX: usize = 64 << 20;
const INT8_MAX: f32 = 127.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantization {
    None = 0,
    Int8 = 1,
    Binary = 2,
}

impl Quantization {
    /// In the order of their stored numbers.
    pub(crate) const ALL: [Self; 3] = [Self::None, Self::Int8, Self::Binary];

    /// Returns the option of VADD.
    pub(crate) const fn option(self) -> &'static str {
        ["NOQUANT", "Q8", "BIN"][self as usize]
    }

    /// Returns the name in replies.
    pub(crate) const fn name(self) -> &'static str {
        ["f32", "int8", "bin"][self as usize]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) quantization: Quantization,
    pub(crate) m: usize,
    /// The components of a stored vector.
    pub(crate) dimensions: usize,
    /// The components of a client's vector, if REDUCE projects it.
    pub(crate) reduced_from: Option<usize>,
}

/// What turns a stored vector back into the client's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scale {
    /// The length before normalisation.
    pub(crate) norm: f32,
    /// The value for which an 8-bit component of 127 stands.
    pub(crate) range: f32,
}

impl Scale {
    pub(crate) fn to_bits(self) -> u64 {
        u64::from(self.range.to_bits()) << 32 | u64::from(self.norm.to_bits())
    }

    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self { norm: f32::from_bits(bits as u32), range: f32::from_bits((bits >> 32) as u32) }
    }
}

fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes)
}

impl Shape {
    pub(crate) fn is_valid(self) -> bool {
        M.contains(&self.m)
            && DIMENSIONS.contains(&self.dimensions)
            && DIMENSIONS.contains(&self.input_dimensions())
            && self.matrix_bytes() <= MATRIX_BYTES_MAX
    }

    pub(crate) fn input_dimensions(self) -> usize {
        self.reduced_from.unwrap_or(self.dimensions)
    }

    pub(crate) fn matrix_bytes(self) -> usize {
        self.reduced_from.unwrap_or(0) * self.dimensions * size_of::<f32>()
    }

    /// Returns the matrix of a new set, row by row: a corner of a Hadamard matrix, as in Redis 8.8. An imported set may
    /// have a random one.
    pub(crate) fn new_matrix(self) -> Vec<u8> {
        let columns = self.reduced_from.unwrap_or(0);
        let weight = (1.0 / (columns as f64).sqrt()) as f32;
        let cells =
            (0..self.dimensions).flat_map(|row| (0..columns).map(move |column| (row & column).count_ones()));
        cells.flat_map(|bits| (if bits % 2 == 0 { weight } else { -weight }).to_le_bytes()).collect()
    }

    pub(crate) const fn space(self) -> Space {
        let (element_type, dimensions, metric) = match self.quantization {
            Quantization::None => (ElementType::Float32, self.dimensions, Metric::Cosine),
            Quantization::Int8 => (ElementType::Int8, self.dimensions, Metric::Cosine),
            Quantization::Binary => (ElementType::UInt8, self.dimensions.div_ceil(64) * 8, Metric::Hamming),
        };
        Space { element_type, dimensions, metric }
    }

    /// Projects the FLOAT32 `input` unless `matrix` is empty, normalises it, and quantises it. Returns `None` if its length
    /// is not finite.
    pub(crate) fn encode(self, matrix: &[u8], input: &[u8]) -> Option<(Vec<u8>, Scale)> {
        let product = |row| {
            floats(row).zip(floats(input)).fold(0.0, |sum, (weight, component)| sum + weight * component)
        };
        let mut components: Vec<f32> = if matrix.is_empty() {
            floats(input).collect()
        } else {
            matrix.chunks(input.len()).map(product).collect()
        };
        let (fours, rest) = components.as_chunks::<4>();
        let square = |component: &f32| component * component;
        let squares: f32 =
            fours.iter().map(|four| four.iter().map(square).sum()).chain(rest.iter().map(square)).sum();
        let mut scale = Scale { norm: if squares == 0.0 { 1.0 } else { squares.sqrt() }, range: 0.0 };
        components.iter_mut().for_each(|component| *component /= scale.norm);
        let vector = match self.quantization {
            Quantization::None => {
                Vec::from_iter(components.into_iter().map(f32::to_le_bytes)).into_flattened()
            }
            Quantization::Int8 => {
                scale.range = components.iter().fold(0.0, |range, component| component.abs().max(range));
                let factor = INT8_MAX / scale.range;
                components
                    .iter()
                    .map(|component| ((component * factor).round() as i8).cast_unsigned())
                    .collect()
            }
            Quantization::Binary => {
                let signs = |word: &[f32]| {
                    word.iter().rfold(0u64, |bits, component| bits << 1 | u64::from(*component > 0.0))
                };
                components.chunks(64).flat_map(|word| signs(word).to_le_bytes()).collect()
            }
        };
        scale.norm.is_finite().then_some((vector, scale))
    }

    /// Reverses the normalisation and the quantisation, as far as that is possible.
    pub(crate) fn decode(self, vector: &[u8], scale: Scale) -> Vec<f32> {
        match self.quantization {
            Quantization::None => floats(vector).map(|component| component * scale.norm).collect(),
            Quantization::Int8 => vector
                .iter()
                .map(|byte| f32::from(byte.cast_signed()) * scale.range / INT8_MAX * scale.norm)
                .collect(),
            Quantization::Binary => (0..self.dimensions)
                .map(|bit| if vector[bit / 8] >> (bit % 8) & 1 == 1 { 1.0 } else { -1.0 })
                .collect(),
        }
    }

    /// Returns the score for a `distance` in [`Self::space`]: 1 for the same direction, and 0 for the opposite one.
    pub(crate) fn score(self, distance: f32) -> f64 {
        let opposite = if self.quantization == Quantization::Binary { self.dimensions as f32 } else { 2.0 };
        1.0 - f64::from(distance / opposite).clamp(0.0, 1.0)
    }
}
