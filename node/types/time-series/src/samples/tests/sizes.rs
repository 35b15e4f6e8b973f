//! Tests of the allocated bytes per sample, and of the sizes of blocks.

use super::{Shape, appended, contents, seeded, series};
use crate::samples::Samples;
use crate::samples::block::BLOCK_MAX;
use rand::seq::SliceRandom;

fn bytes_per_sample(samples: &Samples) -> f64 {
    samples.memory() as f64 / samples.len() as f64
}

fn assert_blocks_are_large(samples: &Samples) {
    let lengths = Vec::from_iter(samples.sealed.blocks().iter().map(|block| block.len()));
    assert!(lengths.len() <= samples.len() / (BLOCK_MAX / 2) + 2, "{lengths:?}");
}

#[test]
fn each_shape_stays_within_its_bytes_per_sample() {
    // The bounds are for 3,000 and for 20,000 samples.
    let bounds = [
        (Shape::Constant, [0.45, 0.2]),
        (Shape::Counter, [1.2, 1.05]),
        (Shape::Gauge, [1.2, 1.05]),
        (Shape::JitteredGauge, [2.2, 1.9]),
        (Shape::GaugeWithGaps, [1.5, 1.35]),
        (Shape::Sum, [1.2, 0.8]),
        (Shape::Random, [7.5, 7.25]),
        (Shape::Singles, [4.0, 3.7]),
    ];
    for (shape, bounds) in bounds {
        for (len, bound) in [3000, 20_000].into_iter().zip(bounds) {
            let bytes = bytes_per_sample(&appended(&series(shape, len, &mut seeded(1))));
            assert!(bytes <= bound, "{len} samples of {shape:?} take {bytes} bytes each");
        }
    }
}

#[test]
fn ten_samples_take_one_small_allocation() {
    assert_eq!(appended(&series(Shape::Gauge, 10, &mut seeded(1))).memory(), 192);
}

#[test]
fn a_backfill_leaves_large_blocks() {
    let mut rng = seeded(2);
    let all = series(Shape::Gauge, 2000, &mut rng);
    let (descending, mut shuffled) = (Vec::from_iter(all.iter().rev().copied()), all.clone());
    shuffled.shuffle(&mut rng);
    for order in [descending, shuffled] {
        let samples = appended(&order);
        assert_blocks_are_large(&samples);
        assert_eq!(contents(&samples), all);
    }
}

#[test]
fn deletions_merge_small_blocks() {
    let all = series(Shape::Gauge, 20_000, &mut seeded(3));
    let mut samples = appended(&all);
    for part in all.chunks(200) {
        assert_eq!(samples.remove(part[10].time..=part[199].time), 190);
    }
    assert_blocks_are_large(&samples);
}

#[test]
fn retention_keeps_the_memory_bounded() {
    let all = series(Shape::Gauge, 10_000, &mut seeded(4));
    for window in [1, 40, 2000] {
        let mut samples = appended(&all[..window]);
        for (old, new) in all.iter().zip(&all[window..]) {
            samples.put(*new);
            assert_eq!(samples.remove(0..=old.time), 1);
            assert!(samples.memory() <= 2000 + window, "{} bytes for {window}", samples.memory());
        }
        assert_eq!(contents(&samples), all[all.len() - window..]);
    }
}
