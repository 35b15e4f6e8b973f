//! Checks vectors and measures their distances. A vector is a string of little-endian `f32`.

use crate::definition::{Metric, VectorOptions};

type Component = [u8; size_of::<f32>()];

fn components(vector: &[u8]) -> impl Iterator<Item = f32> {
    vector.as_chunks().0.iter().copied().map(f32::from_le_bytes)
}

impl VectorOptions {
    pub(crate) const fn vector_bytes(&self) -> usize {
        self.dimensions * size_of::<Component>()
    }

    /// Returns `vector` in the form that [`Metric::distance`] takes, or says what was expected instead.
    pub(crate) fn prepare(&self, vector: &[u8]) -> Result<Vec<u8>, String> {
        if vector.len() != self.vector_bytes() {
            let (dimensions, expected, found) = (self.dimensions, self.vector_bytes(), vector.len());
            return Err(format!(
                "a vector of {dimensions} FLOAT32, which is {expected} bytes and not {found}"
            ));
        }
        if !components(vector).all(f32::is_finite) {
            return Err("a vector without NaN or infinity".into());
        }
        if self.metric != Metric::Cosine {
            return Ok(vector.to_vec());
        }
        let length = components(vector).map(|component| f64::from(component).powi(2)).sum::<f64>().sqrt();
        let scale = if length > 0.0 { length.recip() } else { 0.0 };
        Ok(components(vector)
            .flat_map(|component| ((f64::from(component) * scale) as f32).to_le_bytes())
            .collect())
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
