//! Estimates the work of the commands that store samples.
//!
//! An append costs little. A late sample or an update may encode a block again, and makes each rule read a bucket.

use super::definition::WriteOptions;
use crate::aggregate::Aggregator;
use crate::range::{SAMPLES_PER_ELEMENT, Visible, parse_time};
use crate::rule::Rule;
use crate::series::Series;
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::work::{LARGE, Value};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The work of decoding a block and encoding it again.
const BLOCK_WORK: usize = 64;

/// What is known about the timestamp of a new sample.
#[derive(Debug, Clone, Copy, Default)]
struct Times {
    /// The oldest and the newest of the explicit timestamps that it may have.
    oldest: Option<u64>,
    newest: Option<u64>,
    /// Whether it may be `*`. An estimate has no clock, which may still show the time of the newest sample.
    has_clock: bool,
}

impl Times {
    fn of<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        words.into_iter().fold(Self::default(), |times, word| match parse_time(word) {
            Some(time) => times.with(time),
            None => Self { has_clock: times.has_clock || word == b"*", ..times },
        })
    }

    fn with(self, time: u64) -> Self {
        let oldest = Some(self.oldest.map_or(time, |oldest| oldest.min(time)));
        Self { oldest, newest: self.newest.max(Some(time)), ..self }
    }
}

/// What the earlier samples of a TS.MADD may have done to a series.
#[derive(Debug, Clone, Copy, Default)]
struct Earlier {
    /// The maximum number of such samples for one key.
    count: usize,
    /// Whether one of them is as new as a sample that follows it.
    is_unordered: bool,
    has_nan: bool,
}

impl Earlier {
    fn of(args: Args<'_>) -> Self {
        let (mut earlier, mut seen) = (Self::default(), BTreeMap::<&[u8], (usize, Option<u64>)>::new());
        for at in (1..args.len().saturating_sub(2)).step_by(3) {
            let (time, (count, newest)) = (parse_time(args.at(at + 1)), seen.entry(args.at(at)).or_default());
            earlier.count = earlier.count.max(*count);
            earlier.is_unordered |= time.is_some() && time <= *newest;
            // Of the valid values, only NaN ends in a letter.
            earlier.has_nan |= args.at(at + 2).last().is_some_and(u8::is_ascii_alphabetic);
            (*count, *newest) = (*count + 1, time.max(*newest));
        }
        earlier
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

/// Estimates the work of storing one sample.
fn one_sample(series: &Series, mut times: Times, earlier: Earlier) -> usize {
    let (rules, last) = (series.rules(), series.samples.last());
    let has_twa = rules.iter().any(is_twa);
    // An append that follows a NaN completes the time-weighted average of an earlier bucket.
    let may_follow_nan = has_twa && (earlier.has_nan || last.is_some_and(|last| last.value.is_nan()));
    if let Some(last) = last.filter(|_| times.has_clock || may_follow_nan) {
        times = times.with(last.time);
    }
    let (oldest, newest) = (times.oldest.unwrap_or(0), times.newest.unwrap_or(0));
    let is_late = times.oldest.zip(last).is_some_and(|(oldest, last)| oldest <= last.time);
    if !(is_late || earlier.is_unordered || times.has_clock || may_follow_nan) {
        return rules.len();
    }
    let read = samples_to_recompute(series, &(oldest..=newest)) + rules.len() * earlier.count;
    let encoding = if series.samples.reaches_sealed(&(oldest..=newest)) { BLOCK_WORK } else { 0 };
    rules.len() + encoding + read / SAMPLES_PER_ELEMENT
}

/// Estimates a command with one sample. Without rules, that is never much work.
fn single<'a>(value: &Value<'_>, time: impl FnOnce() -> Option<&'a [u8]>) -> usize {
    let series = value.0.and_then(Series::of).filter(|series| !series.rules().is_empty());
    series.map_or(0, |series| one_sample(series, Times::of(time()), Earlier::default()))
}

pub(super) fn add(args: Args<'_>, value: &Value<'_>) -> usize {
    single(value, || args.get(2))
}

pub(super) fn step(args: Args<'_>, value: &Value<'_>) -> usize {
    single(value, || WriteOptions::new(args, 3).operand("TIMESTAMP").or(Some(b"*")))
}

/// What has been learned about the TS.MADD whose work is being estimated.
#[derive(Debug, Clone, Copy)]
struct Summary {
    /// The address and the number of the command's arguments.
    identity: (usize, usize),
    calls_left: usize,
    times: Times,
    /// Computed for the first series that has rules.
    earlier: Option<Earlier>,
    work: usize,
}

thread_local! {
    /// The node calls [`add_many`] once for each sample, back to back, and does not say for which. Reading all
    /// timestamps in each call would take quadratic time, so the calls share a summary, which the last one discards.
    static SUMMARY: Cell<Option<Summary>> = const { Cell::new(None) };
}

/// Estimates the work of one sample of a TS.MADD, which may have any of the command's timestamps.
pub(super) fn add_many(args: Args<'_>, value: &Value<'_>) -> usize {
    if args.len() % 3 != 1 {
        return 0;
    }
    let identity = (args.at(0).as_ptr().addr(), args.len());
    let mut summary = SUMMARY.take().filter(|summary| summary.identity == identity).unwrap_or_else(|| {
        let times = Times::of((2..args.len().min(LARGE)).step_by(3).map(|at| args.at(at)));
        Summary { identity, calls_left: args.len() / 3, times, earlier: None, work: args.len() }
    });
    // Once the command is known to be long, a better estimate would itself be wasted work.
    let work = value.0.and_then(Series::of).filter(|_| summary.work <= LARGE).map_or(0, |series| {
        let earlier = match series.rules() {
            [] => Earlier::default(),
            _ => *summary.earlier.get_or_insert_with(|| Earlier::of(args)),
        };
        one_sample(series, summary.times, earlier)
    });
    summary.work = summary.work.saturating_add(work);
    summary.calls_left = summary.calls_left.saturating_sub(1);
    SUMMARY.set(Some(summary).filter(|summary| summary.calls_left > 0));
    work
}
