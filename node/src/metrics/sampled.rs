//! The command latency histograms of the metrics port and of usage reports, and the choice of the commands
//! that count for them and for the load on each slot. Timing every command costs too much.
//!
//! Up to [`TIMED_PER_SECOND`] commands per second, every command is timed. Above that rate, one in N pipeline
//! chunks is timed, and each of its commands counts N times. Commands that are timed anyway (long commands,
//! and those inside EXEC or a script) count once.

use capstan_io::metrics::Buckets;
use capstan_proto::env::BootInstant;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The approximate number of commands per second that are timed as samples for the metrics port's latency
/// histograms.
const TIMED_PER_SECOND: u64 = 4000;
/// The upper limit on the sampling period: at least one in this many groups of pipelined commands is timed.
const SAMPLE_PERIOD_MAX: u64 = 1024;
/// Upper bounds of the buckets.
const BOUNDS_MICROS: [u64; 16] =
    [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000, 25_000, 100_000, 1_000_000, 10_000_000];

/// The number of calls in each bucket, for all commands together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BucketCounts([u64; BOUNDS_MICROS.len() + 1]);

impl BucketCounts {
    /// Returns the calls that were counted after `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self(std::array::from_fn(|bucket| self.0[bucket].saturating_sub(earlier.0[bucket])))
    }

    /// Estimates the time in nanoseconds that `share` of the calls did not exceed, or returns 0 if there are
    /// none. The calls of a bucket are assumed to be spread evenly.
    pub(crate) fn quantile(self, share: f64) -> u64 {
        let (mut rank, mut lower) = (share * self.0.iter().sum::<u64>() as f64, 0);
        for (count, upper) in self.0.into_iter().zip(BOUNDS_MICROS.map(|bound| bound * 1000)) {
            if count > 0 && rank <= count as f64 {
                return lower + ((upper - lower) as f64 * rank / count as f64).round() as u64;
            }
            (rank, lower) = (rank - count as f64, upper);
        }
        if self == Self::default() { 0 } else { lower }
    }
}

#[derive(Debug, Default)]
struct Counts {
    /// The last bucket has no upper bound.
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    nanos: AtomicU64,
}

/// The histograms of all commands, by command id.
#[derive(Debug)]
pub struct SampledTimes {
    /// One in this many groups of pipelined commands is timed. A power of two, or 0 if nothing reads the
    /// samples.
    sample_period: AtomicU64,
    commands: Box<[OnceLock<Box<Counts>>]>,
}

impl SampledTimes {
    /// Creates histograms for `commands` commands. Nothing is recorded until [`Self::adapt`] is called.
    pub(crate) fn new(commands: usize) -> Self {
        let commands = (0..commands).map(|_| OnceLock::new()).collect();
        Self { sample_period: AtomicU64::new(0), commands }
    }

    /// Chooses how often commands are sampled, so that about `TIMED_PER_SECOND` of `commands_per_second` are
    /// timed.
    pub(crate) fn adapt(&self, commands_per_second: u64) {
        let every = commands_per_second.div_ceil(TIMED_PER_SECOND).min(SAMPLE_PERIOD_MAX).next_power_of_two();
        if self.sample_period.load(Relaxed) != every {
            self.sample_period.store(every, Relaxed);
        }
    }

    /// Decides whether the group of commands that starts at `now` is sampled. Returns how many calls each of
    /// them stands for, or 0 if it is not sampled. `is_timed` means that the commands are timed anyway.
    #[inline]
    pub(crate) fn weight(&self, now: BootInstant, is_timed: bool) -> u64 {
        match self.sample_period.load(Relaxed) {
            0 => 0,
            _ if is_timed => 1,
            // Sample by a hash of the time. With a counter, a client that alternates two commands could have
            // only one of them sampled.
            every if (now.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) & (every - 1) == 0 => every,
            _ => 0,
        }
    }

    /// Counts a call `weight` times.
    pub(crate) fn record(&self, command: usize, nanos: u64, weight: u64) {
        let counts = self.commands[command].get_or_init(Box::default);
        counts.buckets[BOUNDS_MICROS.partition_point(|bound| bound * 1000 < nanos)]
            .fetch_add(weight, Relaxed);
        counts.nanos.fetch_add(nanos.saturating_mul(weight), Relaxed);
    }

    /// Returns the histogram of all commands together.
    pub(crate) fn totals(&self) -> BucketCounts {
        let mut totals = BucketCounts::default();
        for counts in self.commands.iter().filter_map(OnceLock::get) {
            totals.0.iter_mut().zip(&counts.buckets).for_each(|(total, count)| *total += count.load(Relaxed));
        }
        totals
    }

    /// Returns a command's histogram, or `None` if no call was recorded.
    pub(crate) fn of(&self, command: usize) -> Option<Buckets> {
        let counts = self.commands[command].get()?;
        let mut all = Buckets { sum: Duration::from_nanos(counts.nanos.load(Relaxed)), ..Buckets::default() };
        for (at, bucket) in counts.buckets.iter().enumerate() {
            all.count += bucket.load(Relaxed);
            all.up_to.extend(BOUNDS_MICROS.get(at).map(|bound| (Duration::from_micros(*bound), all.count)));
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_timed_without_a_port_and_everything_under_a_light_load() {
        let times = SampledTimes::new(1);
        assert_eq!((times.weight(BootInstant(7), false), times.weight(BootInstant(7), true)), (0, 0));
        for load in [0, TIMED_PER_SECOND] {
            times.adapt(load);
            assert!((0..1000).all(|now| times.weight(BootInstant(now), false) == 1));
        }
    }

    #[test]
    fn under_load_few_chunks_are_timed_and_their_weights_add_up_to_all() {
        let times = SampledTimes::new(1);
        times.adapt(1_000_000);
        for step in [1, 1000, 4096, 15_999] {
            let weights = (0..1_000_000).map(|chunk| times.weight(BootInstant(chunk * step), false));
            let (timed, sum) =
                weights.filter(|weight| *weight > 0).fold((0, 0), |(n, sum), w| (n + 1, sum + w));
            assert!(timed < 5000 && (900_000..1_100_000).contains(&sum), "step {step}: {timed}, {sum}");
        }
        assert_eq!(times.weight(BootInstant(1), true), 1);
    }

    #[test]
    fn quantiles_cover_all_commands_since_an_earlier_reading() {
        let times = SampledTimes::new(2);
        times.record(0, 5_000_000_000, 1000);
        let earlier = times.totals();
        assert_eq!(earlier.since(earlier).quantile(0.5), 0);
        times.record(0, 1500, 98);
        times.record(1, 30_000, 1);
        times.record(1, 20_000_000_000, 1);
        let recent = times.totals().since(earlier);
        assert_eq!([0.49, 0.985, 1.0].map(|share| recent.quantile(share)), [1500, 37_500, 10_000_000_000]);
    }

    #[test]
    fn buckets_include_their_bound_and_are_cumulative() {
        let times = SampledTimes::new(2);
        for (nanos, weight) in [(1000, 1), (1001, 4), (11_000_000_000, 1)] {
            times.record(1, nanos, weight);
        }
        assert_eq!(times.of(0), None);
        let all = times.of(1).expect("recorded");
        assert_eq!((all.up_to[0].1, all.up_to[1].1, all.up_to[15].1, all.count), (1, 5, 5, 6));
        assert_eq!(all.sum, Duration::from_nanos(11_000_005_004));
    }
}
