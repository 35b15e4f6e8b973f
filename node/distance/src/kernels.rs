//! One loop, compiled for each element type, metric and instruction set.
//!
//! A step reads a block from both vectors, and unpacks it into two registers of 512 bits, which narrower instruction
//! sets split. Fused multiply-add is not used, because not all of them have it, and it rounds differently. Everything
//! must be inlined into `dispatch!`, or it is compiled without the instruction set.

use crate::{ElementType, Metric, Space};
use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16, f64x8, i16x32, i32x16, u8x64, u16x32, u32x16};
use std::ops::{Add, Sub};

const _: () = assert!(cfg!(target_endian = "little"));

pub(crate) type Function = fn(Level, &[u8], &[u8]) -> f64;

pub(crate) type Estimate = fn(Level, &[u8], &[u8], &[u8]) -> f64;

pub(crate) const REGISTER_BYTES: usize = 64;

// The metrics as numbers, because a const parameter cannot be an enum.
const L2: u8 = Metric::L2 as u8;
const INNER_PRODUCT: u8 = Metric::InnerProduct as u8;
const COSINE: u8 = Metric::Cosine as u8;

pub(crate) fn select(space: Space) -> Function {
    fn with_lengths<E: Element>() -> [Function; 3] {
        [kernel::<E, L2>, kernel::<E, INNER_PRODUCT>, kernel::<E, COSINE>]
    }
    fn normalised<E: Element>() -> [Function; 3] {
        [kernel::<E, L2>, kernel::<E, INNER_PRODUCT>, kernel::<E, INNER_PRODUCT>]
    }
    let by_metric = match space.element_type {
        ElementType::Float32 => normalised::<f32>(),
        ElementType::Float64 => normalised::<f64>(),
        ElementType::Float16 => with_lengths::<half::f16>(),
        ElementType::BFloat16 => with_lengths::<half::bf16>(),
        ElementType::Int8 => with_lengths::<i8>(),
        ElementType::UInt8 => with_lengths::<u8>(),
    };
    if space.metric == Metric::Hamming { hamming } else { by_metric[space.metric as usize] }
}

/// Returns the function for [`crate::Kernel::chord`]. The sums of integers are exact, so they need none.
pub(crate) fn select_chord(space: Space) -> Option<Function> {
    match space.element_type {
        _ if space.metric != Metric::Cosine => None,
        ElementType::Float32 | ElementType::Float64 => Some(select(Space { metric: Metric::L2, ..space })),
        ElementType::Float16 => Some(|_, left, right| normalised_chord(ElementType::Float16, left, right)),
        ElementType::BFloat16 => Some(|_, left, right| normalised_chord(ElementType::BFloat16, left, right)),
        ElementType::Int8 | ElementType::UInt8 => None,
    }
}

#[cold]
fn normalised_chord(element_type: ElementType, left: &[u8], right: &[u8]) -> f64 {
    let [left, right] = [left, right].map(|vector| {
        let components = element_type.decode(vector);
        let scale = components.iter().map(|component| component * component).sum::<f64>().sqrt().recip();
        components.into_iter().map(move |component| component * scale)
    });
    left.zip(right).map(|(left, right)| (left - right) * (left - right)).sum()
}

fn hamming(level: Level, left: &[u8], right: &[u8]) -> f64 {
    dispatch!(level, _simd => {
        let mut bits = 0;
        for (left, right) in left.as_chunks().0.iter().zip(right.as_chunks().0) {
            bits += (u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right)).count_ones();
        }
        f64::from(bits)
    })
}

/// Returns the exact and the estimating function for a split vector on the right.
pub(crate) fn select_split(metric: Metric) -> Option<(Function, Estimate)> {
    match metric {
        Metric::L2 => Some((exact_split_kernel::<L2>, split_kernel::<L2, false>)),
        Metric::InnerProduct | Metric::Cosine => {
            Some((exact_split_kernel::<INNER_PRODUCT>, split_kernel::<INNER_PRODUCT, false>))
        }
        Metric::Hamming => None,
    }
}

fn exact_split_kernel<const METRIC: u8>(level: Level, left: &[u8], split: &[u8]) -> f64 {
    split_kernel::<METRIC, true>(level, left, split, split)
}

#[inline]
fn split_kernel<const METRIC: u8, const IS_EXACT: bool>(
    level: Level,
    left: &[u8],
    split: &[u8],
    upcoming: &[u8],
) -> f64 {
    dispatch!(level, simd => {
        let mut sums = [f32x16::splat(simd, 0.0); 3];
        let blocks = left.as_chunks::<{ f32::BLOCK_BYTES }>().0.iter().zip(split_blocks(split));
        for ((left, (upper, lower)), upcoming) in blocks.zip(upcoming.as_chunks::<REGISTER_BYTES>().0) {
            if !IS_EXACT {
                crate::prefetch_into::<{ crate::FIRST_LEVEL_CACHE }, _>(upcoming);
            }
            let lower = if IS_EXACT { load(simd, lower) } else { u32x16::splat(simd, 0) };
            let [first, second] = join_block(load(simd, upper), lower);
            add_block::<_, _, METRIC>(&mut sums, f32::unpack(simd, left), [first.bitcast(), second.bitcast()]);
        }
        let total = f64::from(sums[0].reduce_sum());
        if METRIC == L2 { total } else { 1.0 - total }
    })
}

/// Returns the upper and the lower bits of each block.
#[inline(always)]
fn split_blocks(split: &[u8]) -> impl Iterator<Item = (&[u8; REGISTER_BYTES], &[u8; REGISTER_BYTES])> {
    let (upper, lower) = split.split_at(split.len() / 2);
    upper.as_chunks::<REGISTER_BYTES>().0.iter().zip(lower.as_chunks::<REGISTER_BYTES>().0)
}

#[inline(always)]
fn join_block<S: Simd>(upper: u32x16<S>, lower: u32x16<S>) -> [u32x16<S>; 2] {
    [(upper & 0xffff_0000) | (lower & 0xffff), (upper << 16) | (lower >> 16)]
}

pub(crate) fn split(level: Level, vector: &[u8]) -> Vec<u8> {
    let mut split = vec![0; vector.len()];
    let (upper, lower) = split.split_at_mut(vector.len() / 2);
    let halves =
        upper.as_chunks_mut::<REGISTER_BYTES>().0.iter_mut().zip(lower.as_chunks_mut::<REGISTER_BYTES>().0);
    dispatch!(level, simd => for (block, (upper, lower)) in vector.as_chunks::<{ f32::BLOCK_BYTES }>().0.iter().zip(halves) {
        let [first, second]: [u32x16<_>; 2] = [load(simd, block), load(simd, &block[REGISTER_BYTES..])];
        ((first & 0xffff_0000) | (second >> 16)).to_bytes().store_slice(upper);
        ((first & 0xffff) | (second << 16)).to_bytes().store_slice(lower);
    });
    split
}

pub(crate) fn join(level: Level, split: &[u8]) -> Vec<u8> {
    let mut vector = Vec::with_capacity(split.len());
    dispatch!(level, simd => for (upper, lower) in split_blocks(split) {
        for register in join_block(load(simd, upper), load(simd, lower)) {
            vector.extend_from_slice(register.to_bytes().as_slice());
        }
    });
    vector
}

fn kernel<E: Element, const METRIC: u8>(level: Level, left: &[u8], right: &[u8]) -> f64 {
    dispatch!(level, simd => distance::<_, E, METRIC>(simd, left, right))
}

#[inline(always)]
fn distance<S: Simd, E: Element, const METRIC: u8>(simd: S, left: &[u8], right: &[u8]) -> f64 {
    let (left, right) = (left.chunks_exact(E::BLOCK_BYTES), right.chunks_exact(E::BLOCK_BYTES));
    let (left_rest, right_rest) = (left.remainder(), right.remainder());
    let mut sums = [E::Register::zero(simd); 3];
    if !left_rest.is_empty() {
        add_block::<S, E::Register<S>, METRIC>(
            &mut sums,
            E::unpack(simd, &padded(left_rest)),
            E::unpack(simd, &padded(right_rest)),
        );
    }
    for (left, right) in left.zip(right) {
        add_block::<S, E::Register<S>, METRIC>(&mut sums, E::unpack(simd, left), E::unpack(simd, right));
    }
    let total = E::Register::<S>::total(sums[0]);
    match METRIC {
        L2 => total,
        INNER_PRODUCT => 1.0 - total,
        _ => {
            let lengths = (E::Register::<S>::total(sums[1]) * E::Register::<S>::total(sums[2])).sqrt();
            if lengths == 0.0 { 1.0 } else { 1.0 - total / lengths }
        }
    }
}

/// Adds to the metric's sum, and for the cosine also to the squared lengths of both vectors.
#[inline(always)]
fn add_block<S: Simd, R: Register<S>, const METRIC: u8>(
    sums: &mut [R::Sums; 3],
    left: [R; 2],
    right: [R; 2],
) {
    if METRIC == L2 {
        let differences = [left[0] - right[0], left[1] - right[1]];
        sums[0] = sums[0] + R::products(differences, differences);
    } else {
        sums[0] = sums[0] + R::products(left, right);
    }
    if METRIC == COSINE {
        sums[1] = sums[1] + R::products(left, left);
        sums[2] = sums[2] + R::products(right, right);
    }
}

#[inline(always)]
fn padded(rest: &[u8]) -> [u8; 2 * REGISTER_BYTES] {
    let mut block = [0; _];
    block[..rest.len()].copy_from_slice(rest);
    block
}

#[inline(always)]
fn load<S: Simd, V: Bytes<Bytes = u8x64<S>>>(simd: S, bytes: &[u8]) -> V {
    V::from_bytes(u8x64::from_slice(simd, &bytes[..REGISTER_BYTES]))
}

/// Unpacked components.
trait Register<S: Simd>: Copy + Sub<Output = Self> {
    type Sums: Copy + Add<Output = Self::Sums>;

    fn zero(simd: S) -> Self::Sums;
    fn products(left: [Self; 2], right: [Self; 2]) -> Self::Sums;
    fn total(sums: Self::Sums) -> f64;
}

macro_rules! impl_register {
    ($register:ident, $sums:ident, $multiply:path) => {
        impl<S: Simd> Register<S> for $register<S> {
            type Sums = $sums<S>;

            #[inline(always)]
            fn zero(simd: S) -> Self::Sums {
                $sums::splat(simd, Default::default())
            }

            #[inline(always)]
            fn products(left: [Self; 2], right: [Self; 2]) -> Self::Sums {
                $multiply(left[0], right[0]) + $multiply(left[1], right[1])
            }

            #[inline(always)]
            fn total(sums: Self::Sums) -> f64 {
                sums.reduce_sum().into()
            }
        }
    };
}

impl_register!(f32x16, f32x16, std::ops::Mul::mul);
impl_register!(f64x8, f64x8, std::ops::Mul::mul);
impl_register!(i16x32, i32x16, i16x32::pairwise_dot_product);

trait Element {
    const BLOCK_BYTES: usize = REGISTER_BYTES;
    type Register<S: Simd>: Register<S>;

    /// Returns the components of the block at the start of `bytes`, in any fixed order.
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [Self::Register<S>; 2];
}

impl Element for f32 {
    const BLOCK_BYTES: usize = 2 * REGISTER_BYTES;
    type Register<S: Simd> = f32x16<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [f32x16<S>; 2] {
        [load(simd, bytes), load(simd, &bytes[REGISTER_BYTES..])]
    }
}

impl Element for f64 {
    const BLOCK_BYTES: usize = 2 * REGISTER_BYTES;
    type Register<S: Simd> = f64x8<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [f64x8<S>; 2] {
        [load(simd, bytes), load(simd, &bytes[REGISTER_BYTES..])]
    }
}

impl Element for half::bf16 {
    type Register<S: Simd> = f32x16<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [f32x16<S>; 2] {
        let pairs: u32x16<S> = load(simd, bytes);
        [(pairs << 16).bitcast(), (pairs & 0xffff_0000).bitcast()]
    }
}

impl Element for half::f16 {
    type Register<S: Simd> = f32x16<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [f32x16<S>; 2] {
        let bits: u16x32<S> = load(simd, bytes);
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = simd.level().as_avx2() {
            let (low, high) = bits.split();
            return [x86::widen_f16(simd, avx2, low), x86::widen_f16(simd, avx2, high)];
        }
        let (low, high) = bits.widen();
        [widen_f16(low), widen_f16(high)]
    }
}

/// Converts finite numbers without producing a subnormal `f32`, on which processors are slow.
#[inline(always)]
fn widen_f16<S: Simd>(bits: u32x16<S>) -> f32x16<S> {
    const EXPONENT_BIAS_DIFFERENCE: u32 = (127 - 15) << 23;
    let if_normal: f32x16<S> = (((bits & 0x7fff) << 13) + EXPONENT_BIAS_DIFFERENCE).bitcast();
    // This is the lower of the two exactly if the number is subnormal.
    let if_subnormal = if_normal + if_normal - const { half::f16::MIN_POSITIVE.to_f32_const() };
    if_normal.min(if_subnormal).copysign((bits << 16).bitcast::<f32x16<S>>())
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use fearless_simd::prelude::*;
    use fearless_simd::{Avx2, f32x8, f32x16, u16x16};
    use std::arch::x86_64::{__m128i, __m256, _mm256_cvtph_ps};

    fearless_simd::kernel!(
        #[inline(always)]
        fn convert(_avx2: Avx2, bits: __m128i) -> __m256 {
            _mm256_cvtph_ps(bits)
        }
    );

    #[inline(always)]
    pub(super) fn widen_f16<S: Simd>(simd: S, avx2: Avx2, bits: u16x16<S>) -> f32x16<S> {
        let (low, high) = bits.split();
        f32x8::simd_from(simd, convert(avx2, low.into()))
            .combine(f32x8::simd_from(simd, convert(avx2, high.into())))
    }
}

impl Element for i8 {
    type Register<S: Simd> = i16x32<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [i16x32<S>; 2] {
        let pairs: i16x32<S> = load(simd, bytes);
        [(pairs << 8) >> 8, pairs >> 8]
    }
}

impl Element for u8 {
    type Register<S: Simd> = i16x32<S>;

    #[inline(always)]
    fn unpack<S: Simd>(simd: S, bytes: &[u8]) -> [i16x32<S>; 2] {
        let pairs: u16x32<S> = load(simd, bytes);
        [(pairs & 0xff).bitcast(), (pairs >> 8).bitcast()]
    }
}
