//! Estimates the work of the commands that store samples.
//!
//! An append costs little. A late sample or an update may encode a block again, and makes each rule read a bucket.

use super::definition::WriteOptions;
use crate::aggregate::Aggregator;
use crate::range::{SAMPLES_PER_ELEMENT, Visible, parse_time};
use crate::rule::Rule;
use crate::samples::TIME_MAX;
use crate::series::Series;
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::work::{LARGE, Value};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The work of decoding a block and encoding it again.
const BLOCK_WORK: usize = 64;

/// The timestamp of a new sample.
#[derive(Debug, Clone, Copy)]
enum Time {
    Given(u64),
    /// `*`. An estimate has no clock, which may still show the time of the newest sample.
    Clock,
    Invalid,
}

impl Time {
    fn of(word: &[u8]) -> Self {
        if word == b"*" { Self::Clock } else { parse_time(word).map_or(Self::Invalid, Self::Given) }
    }
}

/// The earlier samples of a TS.MADD for the same series.
#[derive(Debug, Clone, Copy, Default)]
struct Earlier {
    count: usize,
    newest: Option<u64>,
    has_nan: bool,
}

impl Earlier {
    fn add(&mut self, time: Time, value: &[u8]) {
        self.count += 1;
        if let Time::Given(time) = time {
            self.newest = self.newest.max(Some(time));
        }
        // Of the valid values, only NaN ends in a letter.
        self.has_nan |= value.last().is_some_and(u8::is_ascii_alphabetic);
    }
}

fn is_twa(rule: &Rule) -> bool {
    rule.aggregator == Aggregator::Twa
}

/// Returns at most how many samples the rules of `series` read after a change at one of `times`.
pub(super) fn samples_to_recompute(series: &Series, times: &RangeInclusive<u64>) -> usize {
    let (from, to, visible) = (*times.start(), *times.end(), Visible::all(&series.samples));
    // A time-weighted average also changes in the buckets of the neighbouring samples.
    let neighbours = if series.rules().iter().any(is_twa) {
        [visible.non_nan_before(from), visible.non_nan_after(to).or(series.samples.last())]
    } else {
        [None; 2]
    };
    let read_by = |rule: &Rule| {
        let own = rule.grid.bucket(from).start..=*rule.grid.bucket(to).times().end();
        let others = neighbours.iter().flatten().filter(|sample| is_twa(rule) && !own.contains(&sample.time));
        let in_others = others.map(|sample| series.samples.count_max(rule.grid.bucket(sample.time).times()));
        in_others.sum::<usize>() + series.samples.count_max(own)
    };
    series.rules().iter().map(read_by).sum()
}

/// Returns at most how many samples the rules of `series` read before retention drops those older than `oldest_kept`.
fn samples_to_remember(series: &Series, oldest_kept: u64) -> usize {
    let is_dropping = series.samples.first().is_some_and(|first| first.time < oldest_kept);
    if is_dropping { series.rules().len() * series.samples.count_max(0..=oldest_kept - 1) } else { 0 }
}

/// Estimates the work of storing one sample.
fn one_sample(series: &Series, time: Time, earlier: Earlier) -> usize {
    let (rules, last) = (series.rules(), series.samples.last());
    let newest = last.map(|last| last.time).max(earlier.newest);
    // An append that follows a NaN completes the time-weighted average of an earlier bucket.
    let may_follow_nan =
        rules.iter().any(is_twa) && (earlier.has_nan || last.is_some_and(|last| last.value.is_nan()));
    let remembered = match time {
        Time::Given(time) => samples_to_remember(series, series.settings.oldest_kept(time)),
        Time::Clock | Time::Invalid => 0,
    };
    let changed = match time {
        Time::Given(time) if Some(time) <= newest => time,
        Time::Given(_) | Time::Clock if may_follow_nan => last.map_or(0, |last| last.time),
        Time::Clock => newest.unwrap_or(0),
        Time::Given(_) | Time::Invalid => return rules.len() + remembered / SAMPLES_PER_ELEMENT,
    };
    let read = samples_to_recompute(series, &(changed..=changed)) + rules.len() * earlier.count + remembered;
    let encoding = if series.samples.reaches_sealed(&(changed..=changed)) { BLOCK_WORK } else { 0 };
    rules.len() + encoding + read / SAMPLES_PER_ELEMENT
}

/// Estimates a command with one sample. Without rules, that is never much work.
fn single_sample_command<'a>(value: &Value<'_>, time: impl FnOnce() -> Option<&'a [u8]>) -> usize {
    let series = value.0.and_then(Series::of).filter(|series| !series.rules().is_empty());
    series.map_or(0, |series| one_sample(series, time().map_or(Time::Invalid, Time::of), Earlier::default()))
}

pub(super) fn add(args: Args<'_>, value: &Value<'_>) -> usize {
    single_sample_command(value, || args.get(2))
}

pub(super) fn step(args: Args<'_>, value: &Value<'_>) -> usize {
    single_sample_command(value, || WriteOptions::new(args, 3).operand("TIMESTAMP").or(Some(b"*")))
}

/// TS.ALTER may lower the retention, so that each rule reads a bucket.
pub(super) fn alter(_: Args<'_>, value: &Value<'_>) -> usize {
    value.0.and_then(Series::of).map_or(0, |series| samples_to_remember(series, TIME_MAX))
        / SAMPLES_PER_ELEMENT
}

pub(super) fn add_many<'v>(args: Args<'_>, value_of: &dyn Fn(usize) -> Value<'v>) -> usize {
    if args.len() % 3 != 1 {
        return 0;
    }
    let (mut work, mut earlier_by_key) = (0, BTreeMap::<&[u8], Earlier>::new());
    for (index, at) in (1..args.len()).step_by(3).enumerate() {
        // Once the command is known to be long, a better estimate would itself be wasted work.
        if args.len() + work > LARGE {
            break;
        }
        let Some(series) = value_of(index).0.and_then(Series::of) else { continue };
        let time = Time::of(args.at(at + 1));
        if series.rules().is_empty() {
            work += one_sample(series, time, Earlier::default());
        } else {
            let earlier = earlier_by_key.entry(args.at(at)).or_default();
            work += one_sample(series, time, *earlier);
            earlier.add(time, args.at(at + 2));
        }
    }
    work
}
