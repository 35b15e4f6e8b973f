//! The options that all range queries share.

use crate::aggregate::{Aggregator, Grid};
use crate::errors::{tsdb, wrong_arity};
use crate::samples::{Direction, TIME_MAX};
use capstan_node_datatype::command::Args;
use capstan_node_datatype::numbers::text::{parse_float, parse_int};
use capstan_node_datatype::resp::Error;
use std::ops::RangeInclusive;

/// The maximum number of aggregators in one list.
pub(crate) const AGGREGATORS_MAX: usize = 16;
/// The maximum number of timestamps after FILTER_BY_TS.
pub(crate) const FILTER_TIMES_MAX: usize = 65_536;

/// Which of a bucket's times is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BucketTime {
    Start,
    Middle,
    End,
}

#[derive(Debug, Clone)]
pub(crate) struct Aggregation {
    /// Not empty.
    pub(crate) aggregators: Vec<Aggregator>,
    pub(crate) grid: Grid,
    pub(crate) bucket_time: BucketTime,
    pub(crate) reports_empty: bool,
}

impl Aggregation {
    /// Returns whether a bucket's value can depend on the last sample before the bucket.
    pub(super) fn needs_previous(&self) -> bool {
        let may_report_empty = self.reports_empty || self.aggregators.len() > 1;
        self.aggregators.contains(&Aggregator::Twa)
            || self.aggregators.contains(&Aggregator::Last) && may_report_empty
    }
}

/// The conditions that a sample must meet, apart from the query's range.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    /// Sorted, and without duplicates.
    pub(crate) times: Option<Vec<u64>>,
    pub(crate) values: Option<RangeInclusive<f64>>,
}

/// A parsed range query.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) from: u64,
    /// Inclusive.
    pub(crate) to: u64,
    pub(crate) direction: Direction,
    pub(crate) wants_latest: bool,
    pub(crate) filter: Filter,
    /// The maximum number of rows, which is `usize::MAX` without COUNT.
    pub(crate) count: usize,
    pub(crate) aggregation: Option<Aggregation>,
}

impl Options {
    /// Returns a query for all samples from `from` to `to`.
    pub(crate) fn between(from: u64, to: u64, direction: Direction) -> Self {
        let filter = Filter::default();
        Self { from, to, direction, wants_latest: false, filter, count: usize::MAX, aggregation: None }
    }

    /// Returns the number of values in a row.
    pub(crate) fn width(&self) -> usize {
        self.aggregation.as_ref().map_or(1, |aggregation| aggregation.aggregators.len())
    }
}

pub(crate) fn parse_time(word: &[u8]) -> Option<u64> {
    u64::try_from(parse_int(word)?).ok()
}

/// Parses the two timestamps at `at`.
pub(crate) fn parse_bounds(args: Args<'_>, at: usize) -> Result<RangeInclusive<u64>, Error> {
    let from = if args.is(at, "-") { Some(0) } else { args.get(at).and_then(parse_time) };
    let to = if args.is(at + 1, "+") { Some(TIME_MAX) } else { args.get(at + 1).and_then(parse_time) };
    Ok(from.ok_or_else(|| tsdb("wrong fromTimestamp"))?..=to.ok_or_else(|| tsdb("wrong toTimestamp"))?)
}

/// Parses a list such as `min,max`.
pub(crate) fn parse_aggregators(list: &[u8]) -> Result<Vec<Aggregator>, Error> {
    let names = list.split(|byte| *byte == b',');
    if names.clone().nth(AGGREGATORS_MAX).is_some() {
        return Err(tsdb(format_args!("too many aggregators: the limit is {AGGREGATORS_MAX}")));
    }
    names.map(|name| Aggregator::from_name(name).ok_or_else(|| tsdb("Unknown aggregation type"))).collect()
}

/// Parses the aggregators at `at`, and the duration of a bucket after them.
pub(crate) fn parse_aggregation(args: Args<'_>, at: usize) -> Result<Aggregation, Error> {
    let duration = args.get(at + 1).and_then(parse_int).ok_or_else(|| tsdb("Couldn't parse AGGREGATION"))?;
    let aggregators = parse_aggregators(args.at(at))?;
    let grid = u64::try_from(duration).ok().and_then(|duration| Grid::new(duration, 0));
    let grid = grid.ok_or_else(|| tsdb("bucketDuration must be greater than zero"))?;
    Ok(Aggregation { aggregators, grid, bucket_time: BucketTime::Start, reports_empty: false })
}

/// Parses a range query, one option at a time, so that a command can have options of its own between them.
#[derive(Debug)]
pub(crate) struct Parser<'a> {
    args: Args<'a>,
    bounds_at: usize,
    /// The options so far. A command with its own syntax of AGGREGATION sets `aggregation` here.
    pub(crate) options: Options,
    alignment: Option<&'a [u8]>,
    bucket_time: Option<&'a [u8]>,
    reports_empty: bool,
}

impl<'a> Parser<'a> {
    /// Begins with the two timestamps at `bounds_at`.
    pub(crate) fn new(args: Args<'a>, bounds_at: usize, direction: Direction) -> Result<Self, Error> {
        let (from, to) = parse_bounds(args, bounds_at)?.into_inner();
        let options = Options::between(from, to, direction);
        Ok(Self { args, bounds_at, options, alignment: None, bucket_time: None, reports_empty: false })
    }

    /// Parses the option at `at`, and returns the position after it. Returns `None` for an unknown word.
    pub(crate) fn option(&mut self, at: usize) -> Result<Option<usize>, Error> {
        let args = self.args;
        let operand = || args.get(at + 1).ok_or_else(|| wrong_arity(args));
        let operands = if args.is(at, "LATEST") {
            self.options.wants_latest = true;
            0
        } else if args.is(at, "EMPTY") {
            self.reports_empty = true;
            0
        } else if args.is(at, "COUNT") {
            self.options.count = parse_count(args.get(at + 1))?;
            1
        } else if args.is(at, "ALIGN") {
            self.alignment = Some(operand()?);
            1
        } else if args.is(at, "BUCKETTIMESTAMP") {
            self.bucket_time = Some(operand()?);
            1
        } else if args.is(at, "AGGREGATION") {
            self.options.aggregation = Some(parse_aggregation(args, at + 1)?);
            2
        } else if args.is(at, "FILTER_BY_VALUE") {
            self.options.filter.values = Some(parse_values(args, at + 1)?);
            2
        } else if args.is(at, "FILTER_BY_TS") {
            let mut times = parse_times(args, at + 1)?;
            let operands = times.len();
            times.sort_unstable();
            times.dedup();
            self.options.filter.times = Some(times);
            operands
        } else {
            return Ok(None);
        };
        Ok(Some(at + 1 + operands))
    }

    /// Checks the options against each other.
    pub(crate) fn finish(mut self) -> Result<Options, Error> {
        let Some(mut aggregation) = self.options.aggregation.take() else {
            return match self.alignment {
                Some(_) => Err(tsdb("ALIGN parameter can only be used with AGGREGATION")),
                None => Ok(self.options),
            };
        };
        aggregation.reports_empty = self.reports_empty;
        aggregation.bucket_time = self.bucket_time.map_or(Ok(BucketTime::Start), parse_bucket_time)?;
        if let Some(word) = self.alignment {
            let grid =
                self.aligned_to(word)?.and_then(|time| Grid::new(aggregation.grid.duration_ms(), time));
            aggregation.grid = grid.ok_or_else(|| tsdb("unknown ALIGN parameter"))?;
        }
        Ok(Options { aggregation: Some(aggregation), ..self.options })
    }

    fn aligned_to(&self, word: &[u8]) -> Result<Option<u64>, Error> {
        if word == b"-" || word.eq_ignore_ascii_case(b"start") {
            if self.args.is(self.bounds_at, "-") {
                return Err(tsdb("start alignment can only be used with explicit start timestamp"));
            }
            Ok(Some(self.options.from))
        } else if word == b"+" || word.eq_ignore_ascii_case(b"end") {
            if self.args.is(self.bounds_at + 1, "+") {
                return Err(tsdb("end alignment can only be used with explicit end timestamp"));
            }
            Ok(Some(self.options.to))
        } else {
            Ok(parse_time(word))
        }
    }
}

fn parse_count(word: Option<&[u8]>) -> Result<usize, Error> {
    let word = word.ok_or_else(|| tsdb("COUNT argument is missing"))?;
    let count = parse_int(word).ok_or_else(|| tsdb("Couldn't parse COUNT"))?;
    usize::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| tsdb("Invalid COUNT value"))
}

fn parse_bucket_time(word: &[u8]) -> Result<BucketTime, Error> {
    match word.to_ascii_lowercase().as_slice() {
        b"-" | b"start" | b"low" => Ok(BucketTime::Start),
        b"~" | b"mid" => Ok(BucketTime::Middle),
        b"+" | b"end" | b"high" => Ok(BucketTime::End),
        _ => Err(tsdb("unknown BUCKETTIMESTAMP parameter")),
    }
}

fn parse_values(args: Args<'_>, at: usize) -> Result<RangeInclusive<f64>, Error> {
    let max = args.get(at + 1).ok_or_else(|| tsdb("FILTER_BY_VALUE one or more arguments are missing"))?;
    let min = parse_float(args.at(at)).ok_or_else(|| tsdb("Couldn't parse MIN"))?;
    Ok(min..=parse_float(max).ok_or_else(|| tsdb("Couldn't parse MAX"))?)
}

fn parse_times(args: Args<'_>, at: usize) -> Result<Vec<u64>, Error> {
    let times = (at..args.len()).map_while(|index| parse_time(args.at(index)));
    let times: Vec<u64> = times.take(FILTER_TIMES_MAX + 1).collect();
    match times.len() {
        0 => Err(tsdb("FILTER_BY_TS one or more arguments are missing")),
        1..=FILTER_TIMES_MAX => Ok(times),
        _ => Err(tsdb(format_args!("too many timestamps in FILTER_BY_TS: the limit is {FILTER_TIMES_MAX}"))),
    }
}
