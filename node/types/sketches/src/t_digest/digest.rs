//! A merging t-digest: centroids sorted by mean, followed by a buffer of unsorted ones. When both fill the
//! capacity, a compression sorts them and joins neighbours, more readily in the middle than in the tails.
//!
//! The checksum and the RDB form are those of the compressed digest, so [`Digest::compress`] must never
//! change its results. It uses only operations that IEEE 754 defines exactly.

use super::estimate::Distribution;
use std::borrow::Cow;
use std::f64::consts::{LN_2, SQRT_2, TAU};
use std::sync::OnceLock;

pub(super) const COMPRESSION_MAX: u64 = 100_000;
/// Maximum number of observations, so that a rank fits an integer reply.
const WEIGHT_MAX: u64 = i64::MAX as u64;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Centroid {
    /// Finite.
    pub(super) mean: f64,
    /// The number of observations, which is positive.
    pub(super) weight: u64,
}

impl Centroid {
    pub(super) fn single(value: f64) -> Self {
        Self { mean: value, weight: 1 }
    }

    fn absorb(&mut self, other: Self) {
        self.weight += other.weight;
        let (part, whole) = (other.weight as f64, self.weight as f64);
        let mut mean = self.mean + (other.mean - self.mean) * part / whole;
        if !mean.is_finite() {
            mean = self.mean * (1.0 - part / whole) + other.mean * (part / whole);
        }
        // Rounding must not break the order of the centroids.
        self.mean = if mean < self.mean {
            self.mean
        } else if mean > other.mean {
            other.mean
        } else {
            mean
        };
    }
}

/// The digest cannot take further observations.
#[derive(Debug, Clone, Copy)]
pub(super) struct Overflow;

/// The fields of a digest that do not follow from its centroids.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) compression: u64,
    /// The number of compressions so far.
    pub(super) compressions: u64,
    /// The number of leading centroids that the last compression has produced.
    pub(super) merged: usize,
    /// The least observation, or `f64::MAX` without any.
    pub(super) min: f64,
    /// The greatest observation, or `f64::MIN` without any.
    pub(super) max: f64,
}

impl Header {
    pub(super) fn empty(compression: u64) -> Self {
        Self { compression, compressions: 0, merged: 0, min: f64::MAX, max: f64::MIN }
    }

    /// Returns the maximum number of centroids.
    pub(super) fn capacity(self) -> usize {
        6 * self.compression as usize + 10
    }

    /// Returns whether this header and `centroids` form a digest.
    pub(super) fn is_valid_with(self, centroids: impl ExactSizeIterator<Item = Centroid> + Clone) -> bool {
        let add_weight = |sum: u64, centroid: Centroid| sum.checked_add(centroid.weight);
        (1..=COMPRESSION_MAX).contains(&self.compression)
            && (self.merged..=self.capacity()).contains(&centroids.len())
            && centroids.clone().take(self.merged).map(|centroid| centroid.mean).is_sorted()
            && self.min.is_finite()
            && self.max.is_finite()
            && centroids.clone().all(|centroid| centroid.mean.is_finite() && centroid.weight > 0)
            && centroids.clone().try_fold(0, add_weight).is_some_and(|weight| weight <= WEIGHT_MAX)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Digest {
    pub(super) header: Header,
    pub(super) centroids: Vec<Centroid>,
    /// The sum of the centroids' weights.
    pub(super) weight: u64,
    /// What reads have computed since the last observation was added. It is neither stored nor copied.
    pub(super) distribution: OnceLock<Distribution>,
}

impl Digest {
    pub(super) fn empty(compression: u64) -> Self {
        Self::from_parts(Header::empty(compression), Vec::new())
    }

    /// Builds a digest from parts that satisfy [`Header::is_valid_with`].
    pub(super) fn from_parts(header: Header, centroids: Vec<Centroid>) -> Self {
        let weight = centroids.iter().map(|centroid| centroid.weight).sum();
        Self { header, centroids, weight, distribution: OnceLock::new() }
    }

    /// Returns whether `count` single observations can be added without a compression.
    pub(super) fn has_room_for(&self, count: usize) -> bool {
        self.centroids.len() + count < self.header.capacity() && count as u64 <= WEIGHT_MAX - self.weight
    }

    /// Appends `centroid`, for which there must be room.
    pub(super) fn push(&mut self, centroid: Centroid) {
        self.distribution.take();
        if centroid.mean < self.header.min {
            self.header.min = centroid.mean;
        }
        if centroid.mean > self.header.max {
            self.header.max = centroid.mean;
        }
        let len = self.centroids.len();
        if len == self.centroids.capacity() {
            self.centroids.reserve_exact(len.max(4).min(self.header.capacity() - len));
        }
        self.centroids.push(centroid);
        self.weight += centroid.weight;
    }

    /// Adds `centroid`, after a compression if the buffer is full.
    pub(super) fn add(&mut self, centroid: Centroid) -> Result<(), Overflow> {
        if self.centroids.len() + 1 >= self.header.capacity() {
            self.compress();
        }
        if self.centroids.len() >= self.header.capacity() || centroid.weight > WEIGHT_MAX - self.weight {
            return Err(Overflow);
        }
        self.push(centroid);
        Ok(())
    }

    /// Adds the observations of `source`.
    pub(super) fn merge(&mut self, source: &Self) -> Result<(), Overflow> {
        self.compress();
        source.compressed().centroids.iter().try_for_each(|centroid| self.add(*centroid))
    }

    fn is_compressed(&self) -> bool {
        self.header.merged == self.centroids.len()
    }

    /// Returns the digest as a compression would leave it.
    pub(super) fn compressed(&self) -> Cow<'_, Self> {
        let mut digest = Cow::Borrowed(self);
        if !self.is_compressed() {
            digest.to_mut().compress();
        }
        digest
    }

    fn compress(&mut self) {
        if self.is_compressed() {
            return;
        }
        self.centroids.sort_by(|left, right| left.mean.total_cmp(&right.mean));
        let total = self.weight as f64;
        let scale = self.header.compression as f64 / (TAU * total * portable_ln(total));
        let mut weight_before = 0.0;
        self.centroids.dedup_by(|next, current| {
            let joint = current.weight as f64 + next.weight as f64;
            let fits_at = |quantile: f64| joint * scale <= quantile * (1.0 - quantile);
            let joins = fits_at(weight_before / total) && fits_at((weight_before + joint) / total);
            if joins {
                current.absorb(*next);
            } else {
                weight_before += current.weight as f64;
            }
            joins
        });
        self.header.merged = self.centroids.len();
        self.header.compressions = self.header.compressions.wrapping_add(1);
    }
}

/// Returns the natural logarithm of `number`, which is at least 1. Unlike `f64::ln`, it has the same result
/// on every platform.
fn portable_ln(number: f64) -> f64 {
    let (mut mantissa, mut exponent) = (number, 0.0);
    while mantissa > SQRT_2 {
        (mantissa, exponent) = (mantissa / 2.0, exponent + 1.0);
    }
    // ln(m) = 2 * (r + r^3/3 + r^5/5 + ...), where r = (m - 1) / (m + 1).
    let ratio = (mantissa - 1.0) / (mantissa + 1.0);
    let series = (0..12).rev().fold(0.0, |sum, term| sum * ratio * ratio + 1.0 / f64::from(2 * term + 1));
    exponent * LN_2 + 2.0 * ratio * series
}

#[test]
fn portable_ln_matches_the_standard_library() {
    for number in [1.0, 2.0, 3.0, 10.0, 609.0, 1e6, 123_456_789.0, 9e18] {
        assert!((portable_ln(number) - number.ln()).abs() <= 2.0 * f64::EPSILON * number.ln(), "{number}");
    }
}
