//! Stores FLOAT32 vectors so that half of their bytes give an estimate of a distance.
//!
//! A walk through a graph mostly waits for memory, and rejects most vectors that it measures. A *split* vector has the
//! upper 16 bits of all components first, and then the lower ones. The estimate's error is bounded, so the second half is
//! read only if the vector may be near enough. No result changes, and no memory is added.

use crate::kernels::{self, Estimate, REGISTER_BYTES};
use crate::{ElementType, Kernel, Metric, Space};

/// The components that a kernel reads in one step.
const BLOCK_LEN: usize = REGISTER_BYTES / 2;
/// A shorter vector arrives from memory about as fast as its half.
const DIMENSIONS_MIN: usize = 128;
/// The upper half of a component is within 2^-7 of its value. The rest covers the rounding of sums.
const RELATIVE_ERROR: f64 = 0.008;

/// Measures from a prepared vector to split ones.
#[derive(Debug, Clone, Copy)]
pub struct SplitKernel {
    pub(crate) exact: Kernel,
    estimate: Estimate,
}

impl SplitKernel {
    /// Returns `None` if the vectors of `space` cannot be split, or gain nothing.
    pub fn new(space: Space) -> Option<Self> {
        let (function, estimate) = kernels::select_split(space.metric)?;
        let is_suited = space.element_type == ElementType::Float32
            && space.dimensions >= DIMENSIONS_MIN
            && space.dimensions.is_multiple_of(BLOCK_LEN);
        let chord = (space.metric == Metric::Cosine).then_some(kernels::select_split(Metric::L2)?.0);
        is_suited.then(|| Self { exact: Kernel { function, chord, ..Kernel::new(space) }, estimate })
    }

    pub fn split(&self, prepared: &[u8]) -> Vec<u8> {
        kernels::split(self.exact.level, prepared)
    }

    /// Reverses [`Self::split`].
    pub fn join(&self, split: &[u8]) -> Vec<u8> {
        kernels::join(self.exact.level, split)
    }

    /// Returns exactly what [`Kernel::distance`] does for the joined vector.
    #[inline]
    pub fn distance(&self, prepared: &[u8], split: &[u8]) -> f64 {
        self.exact.distance(prepared, split)
    }

    /// Returns whether the first half of `split` gives an estimate above `limit`. Meanwhile it requests the first half of
    /// `upcoming`, another split vector, from memory.
    #[inline]
    pub fn exceeds(&self, prepared: &[u8], split: &[u8], limit: f64, upcoming: &[u8]) -> bool {
        (self.estimate)(self.exact.level, prepared, split, upcoming) > limit
    }

    /// Returns the highest estimate for a vector within `distance` of a query, if no vector is longer than `length_max`.
    #[inline]
    pub fn estimate_limit(&self, distance: f64, query_length: f64, length_max: f64) -> f64 {
        if self.exact.space.metric == Metric::L2 {
            (distance.sqrt() + RELATIVE_ERROR * (query_length + distance.sqrt())).powi(2)
        } else {
            distance + RELATIVE_ERROR * query_length * length_max + f64::from(f32::EPSILON)
        }
    }

    /// Returns the Euclidean length of a prepared vector, or more.
    pub fn length(&self, prepared: &[u8]) -> f64 {
        if self.exact.space.metric == Metric::Cosine {
            return 1.0;
        }
        prepared
            .as_chunks()
            .0
            .iter()
            .map(|bytes| f64::from(f32::from_le_bytes(*bytes)).powi(2))
            .sum::<f64>()
            .sqrt()
    }
}
