//! Checks vectors and measures their distances. A prepared vector is a string of little-endian `f32`.

use crate::definition::{ElementType, Metric, VectorOptions};
use crate::limits;

type Component = [u8; size_of::<f32>()];

fn decode<const BYTES: usize>(vector: &[u8], convert: fn([u8; BYTES]) -> f32) -> (usize, Vec<f32>) {
    (BYTES, vector.as_chunks().0.iter().take(limits::DIMENSIONS.max).copied().map(convert).collect())
}

impl VectorOptions {
    /// Returns `vector` in the form that [`Metric::distance`] takes, or says what was expected instead.
    pub(crate) fn prepare(&self, vector: &[u8]) -> Result<Vec<u8>, String> {
        let (component_bytes, components) = match self.element_type {
            ElementType::Float32 => decode(vector, f32::from_le_bytes),
            ElementType::Float64 => decode(vector, |bytes| f64::from_le_bytes(bytes) as f32),
            ElementType::Float16 => decode(vector, |bytes| half::f16::from_le_bytes(bytes).to_f32()),
            ElementType::BFloat16 => decode(vector, |bytes| half::bf16::from_le_bytes(bytes).to_f32()),
            ElementType::Int8 => decode(vector, |bytes| i8::from_le_bytes(bytes).into()),
            ElementType::UInt8 => decode(vector, |[byte]| byte.into()),
        };
        let (dimensions, expected, found) =
            (self.dimensions, self.dimensions * component_bytes, vector.len());
        if found != expected {
            return Err(format!(
                "a vector of {dimensions} components, which is {expected} bytes and not {found}"
            ));
        }
        self.prepare_components(&components)
    }

    pub(crate) fn prepare_components(&self, components: &[f32]) -> Result<Vec<u8>, String> {
        if components.len() != self.dimensions {
            return Err(format!("a vector of {} components, and not {}", self.dimensions, components.len()));
        }
        if !components.iter().all(|component| component.is_finite()) {
            return Err("a vector without NaN or infinity".into());
        }
        let components = components.iter().copied().map(f64::from);
        let length = (self.metric == Metric::Cosine)
            .then(|| components.clone().map(|component| component.powi(2)).sum::<f64>().sqrt());
        let scale = length.filter(|length| *length > 0.0).map_or(1.0, f64::recip);
        Ok(components.flat_map(|component| ((component * scale) as f32).to_le_bytes()).collect())
    }
}

impl Metric {
    /// Returns the distance of two prepared vectors, which is never NaN.
    pub(crate) fn distance(self, left: &[u8], right: &[u8]) -> f32 {
        let distance = match self {
            Self::L2 => sum_pairs(left, right, |left, right| (left - right) * (left - right)),
            Self::InnerProduct | Self::Cosine => 1.0 - sum_pairs(left, right, |left, right| left * right),
        };
        // Products can overflow in both directions.
        if distance.is_nan() { f32::INFINITY } else { distance }
    }
}

/// Sums `term` over the pairs of components. Separate sums let the compiler use vector instructions.
fn sum_pairs(left: &[u8], right: &[u8], term: impl Fn(f32, f32) -> f32) -> f32 {
    const SUMS: usize = 16;
    let mut sums = [0.0; SUMS];
    let mut add = |left: &[Component], right: &[Component]| {
        for ((sum, left), right) in sums.iter_mut().zip(left).zip(right) {
            *sum += term(f32::from_le_bytes(*left), f32::from_le_bytes(*right));
        }
    };
    let (left_blocks, left_rest) = left.as_chunks().0.as_chunks::<SUMS>();
    let (right_blocks, right_rest) = right.as_chunks().0.as_chunks::<SUMS>();
    left_blocks.iter().zip(right_blocks).for_each(|(left, right)| add(left, right));
    add(left_rest, right_rest);
    sums.iter().sum()
}
