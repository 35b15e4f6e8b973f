//! The dimensions of a Bloom filter's layers, and the bits that an item has in them.

use crate::layers::TooLarge;

/// Maximum number of hash functions in a layer. The smallest positive error rate needs 1,075.
const HASHES_MAX: u32 = 1100;
/// ln 2 and its square, with the digits that Redis uses. More digits would change the last bit of a result.
#[allow(clippy::approx_constant)]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The ratio of a layer's error rate to that of the layer before it.
const TIGHTENING: f64 = 0.5;
const SEED_64: u64 = 0xc6a4_a793_5bd1_e995;
const SEED_32: u32 = 0x9747_b28c;

/// The settings of a whole filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    /// Redis' option bits.
    pub(super) options: u32,
    /// The ratio of a layer's capacity to that of the layer before it.
    pub(super) expansion: u32,
}

impl Settings {
    /// Layers are not rounded up to a power of two. Only filters from early versions of Redis lack this.
    const EXACT_SIZE: u32 = 1;
    /// Items are hashed to 64 bits. Only filters from early versions of Redis lack this.
    const WIDE_HASH: u32 = 4;
    const NON_SCALING: u32 = 8;

    pub(super) const fn scaling(expansion: u32) -> Self {
        Self { options: Self::EXACT_SIZE | Self::WIDE_HASH, expansion }
    }

    pub(super) const fn non_scaling(self) -> Self {
        Self { options: self.options | Self::NON_SCALING, ..self }
    }

    pub(super) const fn is_valid(self) -> bool {
        self.options & !(Self::EXACT_SIZE | Self::WIDE_HASH | Self::NON_SCALING) == 0
    }

    pub(super) const fn is_scaling(self) -> bool {
        self.options & Self::NON_SCALING == 0
    }

    pub(super) const fn hash_bits(self) -> u32 {
        if self.options & Self::WIDE_HASH == 0 { 32 } else { 64 }
    }

    pub(super) fn hash(self, item: &[u8]) -> Hash {
        if self.hash_bits() == 64 {
            let first = murmur2::murmur64a(item, SEED_64);
            Hash { first, step: murmur2::murmur64a(item, first) }
        } else {
            let first = murmur2::murmur2(item, SEED_32);
            Hash { first: first.into(), step: murmur2::murmur2(item, first).into() }
        }
    }

    /// Returns the first layer of a filter. If the filter scales, the error rates of all its layers sum to
    /// less than `error_rate`.
    pub(super) fn first_layer(self, capacity: u64, error_rate: f64) -> Result<Shape, TooLarge> {
        self.layer(capacity, if self.is_scaling() { error_rate * TIGHTENING } else { error_rate })
    }

    pub(super) fn layer_after(self, last: &Shape) -> Result<Shape, TooLarge> {
        let capacity = last.capacity.checked_mul(self.expansion.into()).ok_or(TooLarge)?;
        self.layer(capacity, last.error_rate * TIGHTENING)
    }

    fn layer(self, mut capacity: u64, error_rate: f64) -> Result<Shape, TooLarge> {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed_bits = capacity as f64 * bits_per_item;
        let (mut bits, mut log2_bits) = ((needed_bits as u64).max(1), 0);
        if self.options & Self::EXACT_SIZE == 0 {
            log2_bits = bits.ilog2() + 1;
            bits = 1u64.checked_shl(log2_bits).ok_or(TooLarge)?;
            let spare_items = (bits as f64 - needed_bits).trunc() / bits_per_item;
            capacity = capacity.saturating_add(spare_items as u64);
        }
        let shape = Shape {
            capacity,
            error_rate,
            bits_per_item,
            hashes: (LN_2 * bits_per_item).ceil() as u32,
            bits: bits.checked_next_multiple_of(64).ok_or(TooLarge)?,
            log2_bits: log2_bits as u8,
            items: 0,
        };
        if shape.is_valid() { Ok(shape) } else { Err(TooLarge) }
    }
}

/// The two hashes of an item, from which its bits in every layer follow.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hash {
    first: u64,
    step: u64,
}

/// Everything about a layer but its bitmap.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Shape {
    pub(super) capacity: u64,
    pub(super) error_rate: f64,
    pub(super) bits_per_item: f64,
    /// The number of bits that each item sets.
    pub(super) hashes: u32,
    /// The size of the bitmap.
    pub(super) bits: u64,
    /// If not zero, only the first 2^`log2_bits` bits are used.
    pub(super) log2_bits: u8,
    /// The number of items that were added to this layer.
    pub(super) items: u64,
}

impl Shape {
    pub(super) fn is_valid(&self) -> bool {
        self.capacity > 0
            && (self.error_rate > 0.0 && self.error_rate < 1.0)
            && (self.bits_per_item > 0.0 && self.bits_per_item.is_finite())
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.bits.is_multiple_of(8)
            && self.bits.checked_ilog2().is_some_and(|log2| u32::from(self.log2_bits) <= log2)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bits / 8
    }

    /// Returns the byte offset and the mask of each bit of an item.
    pub(super) fn bits_of(&self, hash: Hash) -> impl Iterator<Item = (usize, u8)> + use<> {
        let used_bits = Divisor::new(if self.log2_bits == 0 { self.bits } else { 1 << self.log2_bits });
        (0..u64::from(self.hashes)).map(move |round| {
            let bit = used_bits.remainder_of(hash.first.wrapping_add(round.wrapping_mul(hash.step)));
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

/// Computes many remainders with one division, by Barrett reduction. Divisions are slow, and keep the processor
/// from fetching several bytes of a bitmap at once.
#[derive(Debug, Clone, Copy)]
struct Divisor {
    value: u64,
    reciprocal: u64,
}

impl Divisor {
    const fn new(value: u64) -> Self {
        Self { value, reciprocal: u64::MAX / value }
    }

    fn remainder_of(self, dividend: u64) -> u64 {
        // This quotient is exact, or too low by one.
        let quotient = ((u128::from(dividend) * u128::from(self.reciprocal)) >> u64::BITS) as u64;
        let rest = dividend - quotient * self.value;
        rest.min(rest.wrapping_sub(self.value))
    }
}

#[cfg(test)]
mod tests {
    use super::Divisor;

    #[test]
    fn remainders_equal_those_of_a_division() {
        for divisor in [1, 2, 3, 64, 1152, 158_202_880, (1 << 34) - 64, 1 << 63, u64::MAX] {
            let last_multiple = u64::MAX - u64::MAX % divisor;
            for dividend in [0, divisor - 1, divisor, last_multiple - 1, last_multiple, u64::MAX] {
                assert_eq!(
                    Divisor::new(divisor).remainder_of(dividend),
                    dividend % divisor,
                    "{dividend} % {divisor}"
                );
            }
        }
    }
}
