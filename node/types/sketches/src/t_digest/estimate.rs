//! Estimates from a compressed t-digest.
//!
//! Half of a centroid's weight lies on each side of its mean, spread evenly up to the neighbour's half. A
//! centroid of weight 1 is an exact observation, and is not spread.

use super::digest::Digest;
use capstan_node_datatype::memory::allocation_size;
use std::borrow::Cow;

/// The end of the distribution from which ranks are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// A centroid, with the weight of all centroids before it.
#[derive(Debug, Clone, Copy)]
struct Point {
    mean: f64,
    weight: f64,
    before: f64,
}

impl Point {
    fn center(self) -> f64 {
        self.before + self.weight / 2.0
    }

    /// Returns the weight on each side of the mean that is not spread.
    fn exact_half(self) -> f64 {
        if self.weight == 1.0 { 0.5 } else { 0.0 }
    }
}

/// The distribution of a digest that has observations.
#[derive(Debug, Clone)]
pub(super) struct Distribution {
    /// Not empty, and sorted by mean.
    points: Vec<Point>,
    min: f64,
    max: f64,
    total: f64,
}

impl Distribution {
    /// Returns `None` if `digest` has no observations. The digest keeps the result until its next change.
    pub(super) fn of(digest: &Digest) -> Option<Cow<'_, Self>> {
        if let Some(kept) = digest.distribution.get() {
            return Some(Cow::Borrowed(kept));
        }
        let computed = Self::compute(digest)?;
        Some(match computed.points.len() <= Self::kept_points_max(digest) {
            true => Cow::Borrowed(digest.distribution.get_or_init(|| computed)),
            false => Cow::Owned(computed),
        })
    }

    /// Returns the memory that a digest counts for its distribution, even before it has one: a read must not change
    /// the size of a value.
    pub(super) fn reserved_bytes(digest: &Digest) -> usize {
        allocation_size(Self::kept_points_max(digest) * size_of::<Point>())
    }

    /// A compression leaves about half as many centroids as its parameter says, and a few more if that is small.
    fn kept_points_max(digest: &Digest) -> usize {
        digest.centroids.len().min(digest.header.compression as usize + 16)
    }

    fn compute(digest: &Digest) -> Option<Self> {
        let (digest, mut total) = (digest.compressed(), 0.0);
        let points = digest.centroids.iter().map(|centroid| {
            let point = Point { mean: centroid.mean, weight: centroid.weight as f64, before: total };
            total += point.weight;
            point
        });
        let points: Vec<Point> = points.collect();
        (!points.is_empty()).then_some(Self { points, min: digest.header.min, max: digest.header.max, total })
    }

    fn ends(&self) -> (Point, Point) {
        (self.points[0], self.points[self.points.len() - 1])
    }

    /// Returns the value below which `fraction` of the observations lie.
    pub(super) fn quantile(&self, fraction: f64) -> f64 {
        let ((first, last), rank) = (self.ends(), fraction * self.total);
        if self.points.len() == 1 {
            return first.mean;
        }
        if rank < 1.0 {
            return self.min;
        }
        if rank > self.total - 1.0 {
            return self.max;
        }
        let next = self.points.partition_point(|point| point.center() <= rank);
        if next == 0 {
            return self.min + (rank - 1.0) / (first.weight / 2.0 - 1.0) * (first.mean - self.min);
        }
        let Some(&right) = self.points.get(next) else {
            let share = (self.total - rank - 1.0) / (last.weight / 2.0 - 1.0);
            return if share > 0.0 { self.max - share * (self.max - last.mean) } else { self.max };
        };
        let left = self.points[next - 1];
        let from_left = rank - left.center() - left.exact_half();
        let to_right = right.center() - rank - right.exact_half();
        if from_left < 0.0 {
            left.mean
        } else if to_right <= 0.0 {
            right.mean
        } else {
            let between = (left.mean * to_right + right.mean * from_left) / (to_right + from_left);
            between.min(right.mean).max(left.mean)
        }
    }

    /// Returns the fraction of the observations below `value`, plus half of those equal to it.
    pub(super) fn cdf(&self, value: f64) -> f64 {
        let (first, last) = self.ends();
        let tail = |distance: f64, width: f64, end: Point| {
            let weight =
                if distance == 0.0 { 0.5 } else { 1.0 + distance / width * (end.weight / 2.0 - 1.0) };
            weight / self.total
        };
        if value < self.min {
            0.0
        } else if value > self.max {
            1.0
        } else if self.points.len() == 1 {
            0.5
        } else if value < first.mean {
            tail(value - self.min, first.mean - self.min, first)
        } else if value > last.mean {
            1.0 - tail(self.max - value, self.max - last.mean, last)
        } else {
            self.inner_cdf(value)
        }
    }

    /// Computes [`Self::cdf`] for a value from the first mean to the last.
    fn inner_cdf(&self, value: f64) -> f64 {
        let next = self.points.partition_point(|point| point.mean < value);
        let right = self.points[next];
        if right.mean == value {
            if next + 1 == self.points.len() {
                return 1.0 - 0.5 / self.total;
            }
            let last_equal = self.points[self.points.partition_point(|point| point.mean <= value) - 1];
            return (right.before + last_equal.before + last_equal.weight) / 2.0 / self.total;
        }
        let left = self.points[next - 1];
        let start = left.center() + left.exact_half();
        let spread = right.center() - right.exact_half() - start;
        let passed = spread * (value - left.mean) / (right.mean - left.mean);
        (start + if passed.is_finite() { passed } else { spread / 2.0 }) / self.total
    }

    /// Returns the number of observations before `value`, or -1 if `value` precedes them all.
    pub(super) fn rank(&self, value: f64, order: Order) -> i64 {
        let below = self.cdf(value) * self.total;
        match order {
            Order::Ascending if value < self.min => -1,
            Order::Descending if value > self.max => -1,
            // In both orders, a half is rounded toward the lower rank.
            Order::Ascending => (below - 0.5).ceil() as i64,
            Order::Descending => (self.total - below.round()) as i64,
        }
    }

    /// Returns the value with `rank`, or an infinity if there are too few observations.
    pub(super) fn value_at(&self, rank: f64, order: Order) -> f64 {
        match order {
            Order::Ascending if rank == 0.0 => self.min,
            Order::Descending if rank == 0.0 => self.max,
            Order::Ascending if rank >= self.total => f64::INFINITY,
            Order::Descending if rank >= self.total => f64::NEG_INFINITY,
            Order::Ascending => self.quantile(rank / self.total),
            Order::Descending => self.quantile((self.total - rank - 1.0) / self.total),
        }
    }

    /// Returns the mean of the observations between the quantiles `low` and `high`.
    pub(super) fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let (start, end) = ((self.total * low).floor(), (self.total * high).ceil());
        let (mut sum, mut count) = (0.0, 0.0);
        for point in self.points.iter().take_while(|point| point.before < end) {
            let weight = (point.weight - (start - point.before).max(0.0)).max(0.0).min(end - point.before);
            sum += point.mean * weight;
            count += weight;
        }
        sum / count
    }
}

#[test]
fn digest_keeps_its_distribution_until_the_next_observation() {
    use super::digest::Centroid;
    for (compression, observations) in [(1, 10), (100, 90), (100, 5000), (1000, 5000)] {
        let mut digest = Digest::empty(compression);
        (0..observations).for_each(|value| digest.add(Centroid::single(value.into())).unwrap());
        assert!(matches!(Distribution::of(&digest), Some(Cow::Borrowed(_))), "{compression}, {observations}");
        digest.add(Centroid::single(1e9)).unwrap();
        assert_eq!(Distribution::of(&digest).unwrap().quantile(1.0), 1e9);
    }
}
