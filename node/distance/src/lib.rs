//! Checks vectors and measures their distances, with the vector instructions that the processor has.
//!
//! A vector is a string of little-endian components, and keeps its element type. Every instruction set adds in the
//! same order, so nodes on different machines agree on a distance to the last bit.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod element;
mod kernels;
mod split;
#[cfg(test)]
mod tests;

pub use element::ElementType;
pub use split::SplitKernel;

use fearless_simd::Level;

/// Up to this length, the sums for 8-bit components fit in 32 bits.
pub const DIMENSIONS_MAX: usize = 32_768;
const _: () = assert!(DIMENSIONS_MAX * 255 * 255 <= i32::MAX as usize);
/// Below this, one minus a cosine is largely rounding noise. A graph could not tell near-duplicates apart by it, and
/// would link them only to each other.
const PRECISE_COSINE_MIN: f64 = 4e-6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle, or 1 if a vector is zero.
    Cosine,
    /// The number of bits that differ, in vectors of whole 64-bit words.
    Hamming,
}

/// What all vectors of one collection have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub element_type: ElementType,
    /// From 1 to [`DIMENSIONS_MAX`]. Floats, and INT8 with the cosine, may have twice as many.
    pub dimensions: usize,
    pub metric: Metric,
}

/// Why a vector was refused. The text continues the word "expected".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Expected {
    #[error("a vector of {} components, which is {} bytes and not {found}", space.dimensions, space.vector_bytes())]
    Bytes { space: Space, found: usize },
    #[error("a vector of {} components, and not {found}", space.dimensions)]
    Components { space: Space, found: usize },
    #[error("a vector without NaN or infinity")]
    Finite,
    #[error("a vector whose components fit its TYPE")]
    Representable,
}

impl Space {
    pub const fn vector_bytes(self) -> usize {
        self.dimensions * self.element_type.bytes()
    }

    /// Checks `vector`, and returns it in the form that [`Kernel::distance`] takes, which has the same length.
    pub fn prepare(self, vector: &[u8]) -> Result<Vec<u8>, Expected> {
        if vector.len() != self.vector_bytes() {
            return Err(Expected::Bytes { space: self, found: vector.len() });
        }
        let mut components = self.element_type.decode(vector);
        // The bits of magnitudes are ordered like their values, with NaN above infinity.
        let largest =
            f64::from_bits(components.iter().map(|component| component.abs().to_bits()).fold(0, u64::max));
        if !largest.is_finite() {
            return Err(Expected::Finite);
        }
        if self.metric != Metric::Cosine || largest == 0.0 {
            return Ok(vector.to_vec());
        }
        // A power of two keeps the squares within range, and changes no digit.
        let scale = (-largest.max(f64::MIN_POSITIVE).log2().floor()).exp2();
        components.iter_mut().for_each(|component| *component *= scale);
        match self.element_type {
            ElementType::Float32 | ElementType::Float64 => {
                let length = components.iter().map(|component| component * component).sum::<f64>().sqrt();
                components.iter_mut().for_each(|component| *component /= length);
            }
            // The narrow types would lose precision at length 1, so their kernels measure the lengths.
            ElementType::BFloat16 => {}
            ElementType::Float16 | ElementType::Int8 | ElementType::UInt8 => return Ok(vector.to_vec()),
        }
        Ok(self.element_type.encode(&components))
    }

    /// Rounds `components` to the element type, and prepares them. An integer type takes only its own values.
    pub fn prepare_components(self, components: &[f64]) -> Result<Vec<u8>, Expected> {
        if components.len() != self.dimensions {
            return Err(Expected::Components { space: self, found: components.len() });
        }
        let vector = self.element_type.encode(components);
        let is_integer = matches!(self.element_type, ElementType::Int8 | ElementType::UInt8);
        if is_integer && self.element_type.decode(&vector) != components {
            return Err(Expected::Representable);
        }
        self.prepare(&vector).or(Err(Expected::Representable))
    }

    /// Rounds `distance` to the precision of this space's distances.
    #[inline]
    pub fn round(self, distance: f64) -> f64 {
        if self.element_type == ElementType::Float64 { distance } else { (distance as f32).into() }
    }
}

/// The distance function of a space on this processor.
#[derive(Debug, Clone, Copy)]
pub struct Kernel {
    space: Space,
    level: Level,
    function: kernels::Function,
    /// For the cosine of floats: the squared Euclidean distance of the vectors at length 1, which is twice their distance.
    chord: Option<kernels::Function>,
}

impl Kernel {
    pub fn new(space: Space) -> Self {
        Self {
            space,
            level: Level::new(),
            function: kernels::select(space),
            chord: kernels::select_chord(space),
        }
    }

    pub const fn space(&self) -> Space {
        self.space
    }

    /// Returns the distance of two prepared vectors, which is never NaN.
    #[inline]
    pub fn distance(&self, left: &[u8], right: &[u8]) -> f64 {
        let mut distance = (self.function)(self.level, left, right);
        if let Some(chord) = self.chord.filter(|_| distance < PRECISE_COSINE_MIN) {
            distance = chord(self.level, left, right) / 2.0;
        }
        // Products can overflow in both directions.
        if distance.is_nan() { f64::INFINITY } else { self.space.round(distance) }
    }
}

/// The levels of the CPU cache, as `branches` numbers them. The first level suits only what is read within a
/// few hundred nanoseconds.
const FIRST_LEVEL_CACHE: i32 = 0;
const SECOND_LEVEL_CACHE: i32 = 1;

/// Starts to load `items` into the second-level cache.
#[inline]
pub fn prefetch<T>(items: &[T]) {
    prefetch_into::<SECOND_LEVEL_CACHE, T>(items);
}

#[inline]
fn prefetch_into<const CACHE: i32, T>(items: &[T]) {
    const CACHE_LINE_BYTES: usize = 64;
    for offset in (0..size_of_val(items)).step_by(CACHE_LINE_BYTES) {
        branches::prefetch_read_data::<u8, CACHE>(items.as_ptr().cast::<u8>().wrapping_add(offset));
    }
}
