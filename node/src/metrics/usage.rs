//! Turns one reading of a node's counters per second into the samples of its usage report. This module does
//! no I/O. `server/usage.rs` takes the readings, and `control/usage.rs` sends the report.

use super::sampled::BucketCounts;
use super::slow::Entry;
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::rpc::v1;
use capstan_proto::usage::{
    RECENT_FAILURES_WINDOW, SAMPLE_INTERVAL, SAMPLES_MAX, SLOW_ARGS_MAX, SLOW_TEXT_BYTES_MAX,
};
use std::collections::VecDeque;
use std::time::Duration;

/// The number of readings that one kept sample covers.
const READINGS_PER_SAMPLE: usize = SAMPLE_INTERVAL.as_secs() as usize;
/// The number of readings that the current sample covers.
const CURRENT_READINGS: usize = 2;
/// Marks the place where a slow command was shortened.
const ELLIPSIS: &[u8] = b"...";

/// The node's figures at one instant.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Reading {
    pub(crate) at: BootInstant,
    pub(crate) wall: UnixMs,
    /// The number of commands since the start, and the histogram of their execution times.
    pub(crate) commands: u64,
    pub(crate) times: BucketCounts,
    /// The counts since the start or since CONFIG RESETSTAT. Redirects are not counted as errors.
    pub(crate) errors: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) evictions: u64,
    /// The CPU time of the process since its start, if the clock measures it.
    pub(crate) cpu_time: Option<Duration>,
    pub(crate) memory_bytes: u64,
    pub(crate) keys: u64,
    pub(crate) clients: u64,
    /// A replica's lag, and the longest disk call, since the previous reading.
    pub(crate) lag: Option<Duration>,
    pub(crate) disk_call: Option<Duration>,
}

/// A node's usage report, as far as it has been measured.
#[derive(Debug, Default)]
pub(crate) struct UsageLog {
    readings: VecDeque<Reading>,
    readings_since_sample: usize,
    samples: VecDeque<v1::UsageSample>,
    /// The parts of the report that are replaced as a whole.
    pub(crate) latest: v1::NodeUsage,
}

impl UsageLog {
    pub(crate) fn add(&mut self, reading: Reading) {
        if self.readings.len() > READINGS_PER_SAMPLE {
            self.readings.pop_front();
        }
        self.readings.push_back(reading);
        self.latest.current = self.sample(CURRENT_READINGS);
        self.readings_since_sample += 1;
        if self.readings_since_sample > READINGS_PER_SAMPLE {
            // If the clock was set back, drop the samples that now lie in the future.
            self.samples.retain(|sample| sample.time_ms < reading.wall.0);
            self.samples.drain(..(self.samples.len() + 1).saturating_sub(SAMPLES_MAX));
            self.samples.extend(self.sample(READINGS_PER_SAMPLE));
            self.readings_since_sample = 1;
        }
    }

    /// Returns the sample that covers the last `count` readings, or `None` before the second reading.
    fn sample(&self, count: usize) -> Option<v1::UsageSample> {
        let base = self.readings.len().saturating_sub(count + 1);
        let covered = || self.readings.iter().skip(base + 1);
        let (first, last) = (self.readings.get(base)?, covered().next_back()?);
        let seconds = last.at.since(first.at).as_secs_f64().max(f64::EPSILON);
        let times = last.times.since(first.times);
        let per_second = |counter: fn(&Reading) -> u64| {
            let steps = self.readings.iter().skip(base).zip(covered());
            steps.map(|(earlier, later)| increase(counter(earlier), counter(later)) as f64).sum::<f64>()
                / seconds
        };
        let rate = |counter: fn(&Reading) -> u64| (per_second(counter) * 1000.0).round() as u64;
        let cpu_time = last.cpu_time.zip(first.cpu_time).map(|(last, first)| last.saturating_sub(first));
        Some(v1::UsageSample {
            time_ms: last.wall.0,
            commands: per_second(|it| it.commands).round() as u64,
            p50_ns: times.quantile(0.5),
            p99_ns: times.quantile(0.99),
            p999_ns: times.quantile(0.999),
            memory_bytes: last.memory_bytes,
            keys: last.keys,
            clients: last.clients,
            lag_ms: covered().filter_map(|it| it.lag).max().map(|lag| lag.as_millis() as u64),
            disk_us: covered().filter_map(|it| it.disk_call).max().map(|call| call.as_micros() as u64),
            rates: Some(v1::EventRates {
                errors: rate(|it| it.errors),
                hits: rate(|it| it.hits),
                misses: rate(|it| it.misses),
                evictions: rate(|it| it.evictions),
            }),
            cpu_permille: cpu_time.map(|time| (time.as_secs_f64() / seconds * 1000.0).round() as u32),
        })
    }

    /// Returns the report for a server whose samples of this node end at `known_until_ms`, or `None` if
    /// nothing has been measured yet.
    pub(crate) fn report(&self, known_until_ms: u64) -> Option<v1::NodeUsage> {
        let now_ms = self.latest.current?.time_ms;
        let previous_sample_ms = if known_until_ms > now_ms { 0 } else { known_until_ms };
        let samples =
            self.samples.iter().filter(|sample| sample.time_ms > previous_sample_ms).copied().collect();
        Some(v1::NodeUsage { samples, previous_sample_ms, ..self.latest.clone() })
    }
}

/// Counts the events of a growing counter within [`RECENT_FAILURES_WINDOW`].
#[derive(Debug, Default)]
pub(crate) struct RecentCount {
    total: u64,
    /// The time of each reading within the window at which the counter had grown, and the total before it.
    increases: VecDeque<(BootInstant, u64)>,
}

impl RecentCount {
    /// Records a reading of the counter, and returns its increase within the window.
    pub(crate) fn update(&mut self, total: u64, now: BootInstant) -> u64 {
        if total > self.total {
            self.increases.push_back((now, std::mem::replace(&mut self.total, total)));
        }
        self.increases.retain(|(at, _)| now.since(*at) < RECENT_FAILURES_WINDOW);
        self.increases.front().map_or(0, |(_, before)| self.total - before)
    }
}

/// Returns the number of events between two readings of a counter. If the counter fell, CONFIG RESETSTAT has
/// set it to 0, and only the events since then are known.
fn increase(earlier: u64, later: u64) -> u64 {
    later.checked_sub(earlier).unwrap_or(later)
}

/// Shortens an entry of the slow log to the limits of a report.
pub(crate) fn slow_command(entry: Entry) -> v1::SlowCommand {
    let Entry { at, amount, mut args, client: (client, _), .. } = entry;
    if args.len() > SLOW_ARGS_MAX {
        args.truncate(SLOW_ARGS_MAX - 1);
        args.push(ELLIPSIS.to_vec());
    }
    for arg in args.iter_mut().filter(|arg| arg.len() > SLOW_TEXT_BYTES_MAX) {
        arg.truncate(SLOW_TEXT_BYTES_MAX - ELLIPSIS.len());
        arg.extend_from_slice(ELLIPSIS);
    }
    v1::SlowCommand {
        time_ms: at.saturating_mul(1000),
        duration_us: amount,
        args: args.into_iter().map(Into::into).collect(),
        client: if client.len() <= SLOW_TEXT_BYTES_MAX { client } else { String::new() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(second: u64) -> Reading {
        Reading {
            at: BootInstant(second * 1_000_000_000),
            wall: UnixMs(second * 1000),
            commands: second * 300,
            disk_call: Some(Duration::from_micros(if second == 1001 { 900 } else { 10 })),
            ..Reading::default()
        }
    }

    #[test]
    fn report_has_rates_and_peaks_of_the_samples_that_the_server_lacks() {
        let mut log = UsageLog::default();
        log.add(reading(0));
        assert_eq!(log.report(0), None);
        (1..=1005).for_each(|second| log.add(reading(second)));
        let whole = log.report(0).expect("measured");
        assert_eq!((whole.samples.len(), whole.samples[0].time_ms), (SAMPLES_MAX, 110_000));
        let news = log.report(1_000_000).expect("measured");
        let figures =
            |sample: v1::UsageSample| (sample.time_ms, sample.commands, sample.disk_us, sample.lag_ms);
        assert_eq!(news.current.map(figures), Some((1_005_000, 300, Some(10), None)));
        assert_eq!(
            Vec::from_iter(news.samples.into_iter().map(figures)),
            [(1_005_000, 300, Some(900), None)]
        );
    }

    /// Returns the sample of the readings of the seconds 0 to 5.
    fn first_sample(reading_at: impl Fn(u64) -> Reading) -> v1::UsageSample {
        let mut log = UsageLog::default();
        (0..=5).for_each(|second| log.add(reading_at(second)));
        log.report(0).expect("measured").samples[0]
    }

    #[test]
    fn sample_has_the_cpu_use_and_the_rates_of_even_a_single_event() {
        let sample = first_sample(|second| Reading {
            errors: 70 + second / 5,
            hits: second * 30,
            misses: second * 10,
            evictions: second * 2,
            cpu_time: Some(Duration::from_millis(9000 + second * 1500)),
            ..reading(second)
        });
        let rates = v1::EventRates { errors: 200, hits: 30_000, misses: 10_000, evictions: 2000 };
        assert_eq!((sample.rates, sample.cpu_permille), (Some(rates), Some(1500)));
        assert_eq!(first_sample(reading).cpu_permille, None);
    }

    #[test]
    fn rates_stay_level_when_the_counters_are_reset() {
        let sample = first_sample(|second| {
            let count = if second < 3 { 1_000_000 + second * 10 } else { (second - 2) * 10 };
            Reading { commands: count, errors: count, ..reading(second) }
        });
        assert_eq!((sample.commands, sample.rates.map(|rates| rates.errors)), (10, Some(10_000)));
    }

    #[test]
    fn history_is_sent_again_after_the_clock_was_set_back() {
        let mut log = UsageLog::default();
        (0..=20).for_each(|second| log.add(reading(second)));
        (21..=25).for_each(|second| log.add(Reading { wall: UnixMs(12_000), ..reading(second) }));
        let samples = log.report(20_000).expect("measured").samples;
        assert_eq!(Vec::from_iter(samples.iter().map(|sample| sample.time_ms)), [5000, 10_000, 12_000]);
    }

    #[test]
    fn recent_count_forgets_events_after_the_window() {
        let mut count = RecentCount::default();
        let readings = [(0, 0), (10, 2), (100, 3), (309, 3), (310, 3), (400, 3)];
        let recent = readings.map(|(second, total)| count.update(total, reading(second).at));
        assert_eq!(recent, [0, 2, 3, 3, 1, 0]);
    }

    #[test]
    fn slow_command_is_shortened_to_the_limits() {
        let entry =
            Entry { id: 0, at: 1, amount: 2, args: vec![vec![b'x'; 128]; 32], client: Default::default() };
        let lengths = Vec::from_iter(slow_command(entry).args.iter().map(|arg| arg.len()));
        assert_eq!(lengths, [80, 80, 80, 80, 80, 3]);
    }
}
