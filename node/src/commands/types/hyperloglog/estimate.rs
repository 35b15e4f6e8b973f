//! HyperLogLog arithmetic, without I/O: maps elements to registers, and estimates the cardinality from the
//! registers. Both match Redis exactly.

const INDEX_BITS: u32 = 14;
/// The number of registers in a HyperLogLog.
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of hash bits that remain after the register index.
const RANK_BITS: usize = 50;

/// The index of a register, and a value for it (below 64).
#[derive(Debug, Clone, Copy)]
pub(super) struct Register {
    pub(super) index: usize,
    pub(super) value: u8,
}

impl Register {
    /// Returns the register that `element` maps to, with the value derived from its hash.
    #[inline]
    pub(super) fn of(element: &[u8]) -> Self {
        let hash = hash(element);
        let rank = ((hash >> INDEX_BITS) | (1 << RANK_BITS)).trailing_zeros() + 1;
        Self { index: hash as usize % REGISTERS, value: rank as u8 }
    }
}

/// MurmurHash64A with Redis' seed.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ (word >> 47);
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash =
            (hash ^ rest.iter().rfold(0, |word, byte| (word << 8) | u64::from(*byte))).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// For each possible register value, the number of registers that have it.
#[derive(Debug)]
pub(super) struct Histogram(pub(super) [u32; 64]);

impl Histogram {
    /// Builds the histogram from registers in groups of four.
    pub(super) fn of(groups: impl Iterator<Item = [u8; 4]>) -> Self {
        // Adjacent registers are often equal. Using four tables avoids a data dependency between consecutive
        // increments.
        let mut tables = [[0; 64]; 4];
        for group in groups {
            tables.iter_mut().zip(group).for_each(|(table, value)| table[usize::from(value & 63)] += 1);
        }
        Self(std::array::from_fn(|value| tables.iter().map(|table| table[value]).sum()))
    }
}

/// Estimates the cardinality with Ertl's estimator.
pub(super) fn estimate(Histogram(counts): &Histogram) -> i64 {
    let all = REGISTERS as f64;
    let start = all * tau((all - f64::from(counts[RANK_BITS + 1])) / all);
    let sum = counts[1..=RANK_BITS].iter().rfold(start, |sum, count| (sum + f64::from(*count)) / 2.0);
    let sum = sum + all * sigma(f64::from(counts[0]) / all);
    (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as i64
}

/// Returns the correction term for the fraction `x` of registers that are zero.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight) = (x, 1.0);
    loop {
        x *= x;
        let next = sum + x * weight;
        if next <= sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// Returns the correction term for the fraction `x` of registers that are not saturated.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut sum, mut weight) = (1.0 - x, 1.0);
    loop {
        (x, weight) = (x.sqrt(), weight / 2.0);
        let next = sum - (1.0 - x) * (1.0 - x) * weight;
        if next >= sum {
            return sum / 3.0;
        }
        sum = next;
    }
}
