//! Synthetic series for the tests of the storage and of its formats.

mod formats;
mod model;
mod sizes;

use super::{Direction, Sample, Samples, TIME_MAX};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Shape {
    Constant,
    Counter,
    /// A random walk with two decimals.
    Gauge,
    /// The same, at timestamps that are up to 50 ms late.
    JitteredGauge,
    /// A gauge in which every fiftieth value is NaN.
    GaugeWithGaps,
    /// Repeated additions of 0.1, with their rounding errors.
    Sum,
    Random,
    /// Single-precision values of both signs.
    Singles,
    /// Special values and arbitrary bits, at intervals of all magnitudes.
    Extreme,
}

pub(crate) const SHAPES: [Shape; 9] = [
    Shape::Constant,
    Shape::Counter,
    Shape::Gauge,
    Shape::JitteredGauge,
    Shape::GaugeWithGaps,
    Shape::Sum,
    Shape::Random,
    Shape::Singles,
    Shape::Extreme,
];

const SPECIAL: [f64; 10] = [
    0.0,
    -0.0,
    f64::NAN,
    f64::from_bits(0xfff0_0000_0000_0001),
    f64::INFINITY,
    f64::NEG_INFINITY,
    f64::MAX,
    f64::MIN,
    5e-324,
    1.5,
];

pub(crate) fn seeded(seed: u64) -> SmallRng {
    println!("seed {seed}");
    SmallRng::seed_from_u64(seed)
}

pub(crate) fn series(shape: Shape, len: usize, rng: &mut SmallRng) -> Vec<Sample> {
    let (mut time, mut level, mut sum) = (1_700_000_000_000_u64, 5000_i64, 0.0);
    let next = |index| {
        time += 10_000;
        level += rng.random_range(-30..=30);
        let gauge = level as f64 / 100.0;
        let value = match shape {
            Shape::Constant => 1.0,
            Shape::GaugeWithGaps if index % 50 == 7 => f64::NAN,
            Shape::Gauge | Shape::GaugeWithGaps => gauge,
            Shape::JitteredGauge => return Sample { time: time + rng.random_range(0..50), value: gauge },
            Shape::Counter | Shape::Sum => {
                sum += if matches!(shape, Shape::Sum) { 0.1 } else { f64::from(rng.random_range(0..60)) };
                sum
            }
            Shape::Random => rng.random(),
            Shape::Singles => rng.random_range(-10.0..10.0_f32).into(),
            Shape::Extreme => {
                time += rng.random::<u64>() >> rng.random_range(16..64);
                SPECIAL.get(rng.random_range(0..14)).copied().unwrap_or(f64::from_bits(rng.random()))
            }
        };
        Sample { time, value }
    };
    (0..len).map(next).collect()
}

pub(crate) fn appended(samples: &[Sample]) -> Samples {
    let mut stored = Samples::default();
    samples.iter().for_each(|sample| assert_eq!(stored.put(*sample), None));
    stored
}

pub(crate) fn contents(samples: &Samples) -> Vec<Sample> {
    let mut all = Vec::new();
    samples.scan(0..=TIME_MAX, Direction::Forward, &mut |run| {
        all.extend(run.samples());
        ControlFlow::Continue(())
    });
    all
}

/// Returns a form in which NaN equals itself, and the two zeros differ.
pub(crate) fn exact(samples: &[Sample]) -> Vec<(u64, u64)> {
    samples.iter().map(|sample| (sample.time, sample.value.to_bits())).collect()
}
