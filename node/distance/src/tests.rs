//! Compares the kernels with plain loops, on each instruction set of this machine.

use crate::ElementType::{self, BFloat16, Float16, Float32, Float64, Int8, UInt8};
use crate::Metric::{self, Cosine, InnerProduct, L2};
use crate::{DIMENSIONS_MAX, Expected, Kernel, Space, SplitKernel};
use fearless_simd::Level;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const TYPES: [ElementType; 6] = [Float32, Float64, Float16, BFloat16, Int8, UInt8];

/// Returns the distance, after checking that all instruction sets give exactly the same.
fn distance(element_type: ElementType, metric: Metric, left: &[f64], right: &[f64]) -> f64 {
    let space = Space { element_type, dimensions: left.len(), metric };
    let [left, right] = [left, right].map(|components| space.prepare_components(components).unwrap());
    let best = Kernel::new(space);
    let other_levels = [
        Some(Level::baseline()),
        #[cfg(target_arch = "x86_64")]
        best.level.as_sse4_2().map(Level::Sse4_2),
        #[cfg(target_arch = "x86_64")]
        best.level.as_avx2().map(Level::Avx2),
    ];
    let distance = best.distance(&left, &right);
    for level in other_levels.into_iter().flatten().chain([best.level]) {
        assert_eq!(Kernel { level, ..best }.distance(&left, &right), distance, "{space:?} on {level:?}");
        if let Some(mut kernel) = SplitKernel::new(space) {
            kernel.exact.level = level;
            let split = kernel.split(&right);
            assert_eq!((kernel.distance(&left, &split), &kernel.join(&split)), (distance, &right));
            assert!(
                !kernel.exceeds(
                    &left,
                    &split,
                    kernel.estimate_limit(distance, kernel.length(&left), kernel.length(&right)),
                    &split
                ),
                "{space:?}"
            );
        }
    }
    distance
}

#[test]
fn kernels_agree_with_plain_loops_at_every_length() {
    println!("seed 1, instruction sets up to {:?}", Level::new());
    let rng = &mut SmallRng::seed_from_u64(1);
    for (dimensions, element_type) in (1..=130).chain([1536]).flat_map(|len| TYPES.map(|kind| (len, kind))) {
        let range = if element_type == UInt8 { 1.0..256.0 } else { -129.0..128.0 };
        let [left, right] = [(); 2].map(|()| {
            let components = Vec::from_iter((0..dimensions).map(|_| rng.random_range(range.clone())));
            element_type.decode(&element_type.encode(&components))
        });
        let sum = |term: fn(f64, f64) -> f64| left.iter().zip(&right).map(|(x, y)| term(*x, *y)).sum::<f64>();
        let (product, squares) = (sum(|x, y| x * y), sum(|x, y| (x - y) * (x - y)));
        let lengths = (sum(|x, _| x * x) * sum(|_, y| y * y)).sqrt();
        let precision = if element_type == Float64 { 1e-14 } else { 1e-6 };
        for (metric, expected, scale) in [
            (L2, squares, squares),
            (InnerProduct, 1.0 - product, lengths),
            (Cosine, 1.0 - product / lengths, 1.0),
        ] {
            let found = distance(element_type, metric, &left, &right);
            assert!(
                (found - expected).abs() <= precision * scale,
                "{metric:?} of {dimensions} {element_type:?}: {found}, not {expected}"
            );
        }
    }
}

#[test]
fn estimate_keeps_a_near_vector_whose_lower_bits_are_all_set() {
    let vector = [f64::from(f32::from_bits(0x4480_ffff)); 128];
    assert_eq!(distance(Float32, L2, &vector, &vector), 0.0);
    assert!(distance(Float32, InnerProduct, &vector, &vector) < -1e8);
}

#[test]
fn hamming_distance_counts_the_differing_bits() {
    for bytes in (8..=136).step_by(8).chain([1536]) {
        let numbers = Vec::from_iter((0..bytes).map(|position| (position * 37) as u8));
        let expected: u32 = numbers.iter().map(|number| (number ^ 5).count_ones()).sum();
        assert_eq!(
            distance(UInt8, Metric::Hamming, &UInt8.decode(&numbers), &vec![5.0; bytes]),
            f64::from(expected)
        );
    }
}

#[test]
fn float16_is_converted_exactly_including_subnormals() {
    for number in (0..=u16::MAX).step_by(31).map(half::f16::from_bits).filter(|number| number.is_finite()) {
        assert_eq!(distance(Float16, L2, &[number.into()], &[0.0]), number.to_f64().powi(2));
    }
}

#[test]
fn longest_integer_vectors_do_not_overflow() {
    for (element_type, low, high) in [(Int8, -128.0, 127.0), (UInt8, 0.0, 255.0)] {
        let found = distance(element_type, L2, &vec![low; DIMENSIONS_MAX], &vec![high; DIMENSIONS_MAX]);
        assert_eq!(found, (DIMENSIONS_MAX * 255 * 255) as f64);
    }
}

#[test]
fn extreme_magnitudes_give_no_nan() {
    for (element_type, huge, tiny) in
        [(Float64, 1e308, 5e-324), (Float32, 3e38, 1e-44), (BFloat16, 3e38, 1e-39), (Float16, 6e4, 1e-7)]
    {
        assert!(
            distance(element_type, Cosine, &[huge, huge], &[tiny, tiny]).abs() < 1e-6,
            "{element_type:?}"
        );
        assert_eq!(distance(element_type, Cosine, &[huge], &[0.0]), 1.0);
    }
    assert_eq!(distance(Float32, InnerProduct, &[3e38, 3e38], &[3e38, -3e38]), f64::INFINITY);
}

#[test]
fn wrong_lengths_and_values_are_refused() {
    let space = |element_type| Space { element_type, dimensions: 2, metric: L2 };
    for kind in [Float32, Float64, Float16, BFloat16] {
        for bad in [f64::NAN, f64::NEG_INFINITY] {
            assert_eq!(space(kind).prepare(&kind.encode(&[bad, 1.0])), Err(Expected::Finite));
        }
        assert_eq!(space(kind).prepare(b"abc"), Err(Expected::Bytes { space: space(kind), found: 3 }));
    }
    for (kind, bad) in [(Int8, 128.0), (Int8, 0.5), (UInt8, -1.0), (Float16, 1e5), (Float32, 1e39)] {
        assert_eq!(space(kind).prepare_components(&[1.0, bad]), Err(Expected::Representable));
    }
}

#[test]
fn cosine_distance_of_near_duplicates_is_precise() {
    let (mut left, mut right) = ([4.0; 128], [4.0; 128]);
    (left[0], right[0]) = (0.0, 1.0 / 1024.0);
    let expected = right[0] * right[0] / (127.0 * 16.0) / 2.0;
    for element_type in [Float32, Float64, Float16, BFloat16] {
        let found = distance(element_type, Cosine, &left, &right);
        assert!((found / expected - 1.0).abs() < 1e-3, "{element_type:?}: {found}, not {expected}");
        assert_eq!(distance(element_type, Cosine, &right, &right), 0.0);
    }
}
