//! Generates the values of time series. Pure.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// A random walk with two decimals, in steps of up to 0.30.
    Gauge,
    /// An integer that grows by up to 59.
    Counter,
    /// Uniform between 0 and 1.
    Random,
}

/// An endless series of values, as text.
pub(super) struct Values {
    shape: Shape,
    level: i64,
    rng: SmallRng,
}

impl Values {
    pub(super) fn new(shape: Shape, seed: u64) -> Self {
        Self { shape, level: 5000, rng: SmallRng::seed_from_u64(seed) }
    }

    pub(super) fn next_text(&mut self) -> String {
        match self.shape {
            Shape::Gauge => {
                self.level += self.rng.random_range(-30..=30);
                (self.level as f64 / 100.0).to_string()
            }
            Shape::Counter => {
                self.level += self.rng.random_range(0..60);
                self.level.to_string()
            }
            Shape::Random => self.rng.random::<f64>().to_string(),
        }
    }
}
