//! Per-command latency histograms, for `INFO latencystats` and LATENCY HISTOGRAM.
//!
//! Each power of two is split into [`STEPS`] equal buckets, so a reported time is less than 1% above the
//! measured one. A command's 31 KiB of buckets are allocated on its first recorded call.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const STEP_BITS: u32 = 7;
/// Buckets in each power of two.
const STEPS: u64 = 1 << STEP_BITS;
/// The longest time recorded, about 137 seconds. Longer times are clamped to it.
const NANOS_MAX: u64 = (1 << 37) - 1;
/// The upper bound of the first bucket that LATENCY HISTOGRAM reports, in nanoseconds.
const FIRST_BOUND: u64 = 1024;

const fn bucket_of(nanos: u64) -> usize {
    let shift = (nanos | STEPS).ilog2() - STEP_BITS;
    (shift as u64 * STEPS + (nanos >> shift)) as usize
}

/// Returns the longest time that falls into `bucket`, in nanoseconds.
const fn top_of(bucket: usize) -> u64 {
    let shift = (bucket as u64 / STEPS).saturating_sub(1);
    ((bucket as u64 - shift * STEPS + 1) << shift) - 1
}

/// The histograms of all commands, by command id.
#[derive(Debug)]
pub struct Histograms(Box<[OnceLock<Box<[AtomicU64]>>]>);

impl Histograms {
    /// Creates an empty histogram for each of `commands` commands.
    #[must_use]
    pub fn new(commands: usize) -> Self {
        Self((0..commands).map(|_| OnceLock::new()).collect())
    }

    /// Counts one call.
    pub fn record(&self, command: usize, nanos: u64) {
        let empty = || (0..=bucket_of(NANOS_MAX)).map(|_| AtomicU64::new(0)).collect();
        self.0[command].get_or_init(empty)[bucket_of(nanos.min(NANOS_MAX))].fetch_add(1, Relaxed);
    }

    /// Returns a copy of a command's histogram, or `None` if it is empty.
    #[must_use]
    pub fn of(&self, command: usize) -> Option<Distribution> {
        let counts = self.0[command].get()?.iter().map(|count| count.load(Relaxed));
        let mut total = 0;
        let cumulative = |(bucket, count): (usize, u64)| {
            total += count;
            (top_of(bucket), total)
        };
        let steps: Vec<_> = counts.enumerate().filter(|(_, count)| *count > 0).map(cumulative).collect();
        (!steps.is_empty()).then_some(Distribution(steps))
    }

    /// Clears all histograms, for CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.0.iter().filter_map(OnceLock::get).flatten().for_each(|count| count.store(0, Relaxed));
    }
}

/// Ascending times in nanoseconds, each with the number of calls that took at most that long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution(Vec<(u64, u64)>);

impl Distribution {
    /// Returns the number of recorded calls.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.0.last().map_or(0, |(_, calls)| *calls)
    }

    /// Returns the time in nanoseconds that `percent` percent of the calls did not exceed.
    #[must_use]
    pub fn percentile(&self, percent: f64) -> u64 {
        let rank = (percent / 100.0 * self.calls() as f64).round() as u64;
        let reached = self.0.iter().find(|(_, calls)| *calls >= rank);
        reached.or(self.0.last()).map_or(0, |(nanos, _)| *nanos)
    }

    /// Returns the buckets for LATENCY HISTOGRAM: upper bounds in microseconds, which double from one to the
    /// next, each with the number of calls that took at most that long. As in Redis, a bound that adds no
    /// calls is omitted.
    #[must_use]
    pub fn by_doubling_bounds(&self) -> Vec<(u64, u64)> {
        let mut rows: Vec<(u64, u64)> = Vec::new();
        let mut bound = FIRST_BOUND;
        for &(nanos, calls) in &self.0 {
            while top_of(bucket_of(bound)) < nanos {
                bound *= 2;
            }
            let micros = top_of(bucket_of(bound)) / 1000;
            rows.pop_if(|(last, _)| *last == micros);
            rows.push((micros, calls));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_leave_no_gap_and_are_narrower_than_one_percent() {
        for bucket in 0..bucket_of(NANOS_MAX) {
            let top = top_of(bucket);
            assert_eq!((bucket_of(top), bucket_of(top + 1)), (bucket, bucket + 1));
            assert!((top_of(bucket + 1) - (top + 1)) * 100 <= top, "bucket {bucket}");
        }
        assert_eq!(top_of(bucket_of(NANOS_MAX)), NANOS_MAX);
    }

    #[test]
    fn percentiles_and_bucket_bounds_match_redis() {
        let histograms = Histograms::new(2);
        for nanos in [10_100_000, 50_100_000, 30_100_000] {
            histograms.record(1, nanos);
        }
        assert_eq!(histograms.of(0), None);
        let times = histograms.of(1).expect("three calls");
        assert_eq!((times.percentile(50.0), times.percentile(99.0)), (30_146_559, 50_331_647));
        assert_eq!(times.by_doubling_bounds(), [(16_908, 1), (33_816, 2), (67_633, 3)]);
        histograms.reset();
        assert_eq!(histograms.of(1), None);
        for nanos in [0, 900, u64::MAX] {
            histograms.record(1, nanos);
        }
        let times = histograms.of(1).expect("three calls");
        assert_eq!((times.percentile(0.0), times.percentile(100.0)), (0, NANOS_MAX));
        assert_eq!(times.by_doubling_bounds()[0], (1, 2));
    }
}
