//! The RDB form of a rule and its open bucket.

use super::{WITH_NAN, read_number};
use crate::aggregate::{Accumulator, Aggregator, Area, Bucket, Grid, State};
use crate::commands::rules::RULES_MAX;
use crate::compaction::Recount;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Sample, TIME_MAX};
use crate::series::Series;
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{
    read_double, read_text, read_unsigned, write_double, write_text, write_unsigned,
};

/// The start of the open bucket of a rule that has seen no sample.
const NO_BUCKET: u64 = u64::MAX;
/// How often [`refine`] may read the whole series: once for each aggregator that keeps a variance.
const REFINING_PASSES: usize = 4;
/// The number of samples that [`refine`] may read, however short the series is.
const REFINING_BUDGET_MIN: usize = 16_384;
const INVALID_RULE: FormatError = FormatError::Corrupt("invalid compaction rule");

pub(super) fn write(rule: &Rule, version: u16, out: &mut Vec<u8>) {
    let accumulator = rule.open.map_or_else(|| Accumulator::new(rule.aggregator), |open| open.accumulator);
    write_text(out, &rule.destination);
    write_unsigned(out, rule.grid.duration_ms());
    write_unsigned(out, rule.grid.alignment());
    write_unsigned(out, rule.aggregator as u64);
    write_unsigned(out, rule.open.map_or(NO_BUCKET, |open| open.start));
    if version >= WITH_NAN {
        write_unsigned(out, (accumulator.count > 0).into());
    }
    let count = accumulator.count as f64;
    match accumulator.state {
        State::Count => write_double(out, count),
        State::Extremes { min, max } => {
            let extremes = if accumulator.count == 0 { [f64::MIN, f64::MAX] } else { [max, min] };
            extremes.into_iter().for_each(|extreme| write_double(out, extreme));
        }
        State::Sum(value) | State::Mean(value) if rule.aggregator == Aggregator::Avg => {
            write_double(out, value);
            write_double(out, count);
            write_unsigned(out, matches!(accumulator.state, State::Mean(_)).into());
        }
        State::Sum(value) | State::Mean(value) | State::Last(value) => write_double(out, value),
        State::First(value) => {
            write_double(out, value);
            write_unsigned(out, (accumulator.count == 0).into());
        }
        State::Spread { mean, squares } => {
            write_double(out, mean * count);
            write_double(out, squares + mean * mean * count);
            write_unsigned(out, accumulator.count);
        }
        State::Area(area) => {
            let bucket = rule.open.map_or(Bucket { start: 0, end: 0 }, |open| rule.grid.bucket(open.start));
            write_area(area, accumulator.count, bucket, out);
        }
    }
}

fn write_area(area: Area, count: u64, bucket: Bucket, out: &mut Vec<u8>) {
    let last = area.last.unwrap_or(Sample { time: 0, value: 0.0 });
    let is_first_bucket = area.last.is_none() || area.from > bucket.start;
    write_double(out, area.sum);
    write_unsigned(out, last.time);
    write_double(out, last.value);
    let is_reverse = 0;
    for number in [bucket.start, bucket.end, area.from, last.time, is_first_bucket.into(), count, is_reverse]
    {
        write_unsigned(out, number);
    }
}

pub(super) fn read(input: &mut Input<'_>, version: u16) -> Result<Rule, FormatError> {
    let destination = read_text(input)?.into();
    let grid = Grid::new(read_unsigned(input)?, read_unsigned(input)?).ok_or(INVALID_RULE)?;
    let aggregator = Aggregator::from_number(read_unsigned(input)?).ok_or(INVALID_RULE)?;
    let start = read_unsigned(input)?;
    let has_values = version < WITH_NAN || read_unsigned(input)? != 0;
    let mut accumulator = read_accumulator(input, aggregator, start)?;
    if !has_values || accumulator.count == 0 {
        accumulator = Accumulator::starting(aggregator, start, accumulator.newest());
    }
    let open = (start <= TIME_MAX).then_some(PartialBucket { start, accumulator });
    Ok(Rule { open, ..Rule::new(destination, aggregator, grid) })
}

/// Where the RDB form has no count, the result does not depend on it, and it is taken to be 1.
fn read_accumulator(
    input: &mut Input<'_>,
    aggregator: Aggregator,
    start: u64,
) -> Result<Accumulator, FormatError> {
    let (state, count) = match Accumulator::new(aggregator).state {
        State::Count => (State::Count, read_double(input)? as u64),
        State::Extremes { .. } => {
            let (max, min) = (read_double(input)?, read_double(input)?);
            // The rules `min` and `max` of Redis maintain only their own extreme.
            (State::Extremes { min, max }, u64::from(min != f64::MAX || max != f64::MIN))
        }
        State::Sum(_) | State::Mean(_) if aggregator == Aggregator::Avg => {
            let (value, count) = (read_double(input)?, read_double(input)? as u64);
            (if read_unsigned(input)? == 0 { State::Sum(value) } else { State::Mean(value) }, count)
        }
        State::Sum(_) | State::Mean(_) => (State::Sum(read_double(input)?), 1),
        State::Last(_) => (State::Last(read_double(input)?), 1),
        State::First(_) => (State::First(read_double(input)?), u64::from(read_unsigned(input)? == 0)),
        State::Spread { .. } => {
            let (sum, sum_of_squares, count) =
                (read_double(input)?, read_double(input)?, read_number(input)?);
            let mean = sum / count as f64;
            (State::Spread { mean, squares: (sum_of_squares - mean * sum).max(0.0) }, count)
        }
        State::Area(_) => {
            let sum = read_double(input)?;
            let last = Sample { time: read_unsigned(input)?.min(TIME_MAX), value: read_double(input)? };
            let mut numbers = [0; 7];
            numbers.iter_mut().try_for_each(|number| read_unsigned(input).map(|read| *number = read))?;
            let [_start, _end, from, _last_time, is_first_bucket, count, _is_reverse] = numbers;
            let (from, last) =
                if count > 0 { (from, Some(last)) } else { (start, (is_first_bucket == 0).then_some(last)) };
            (State::Area(Area { sum, from: from.min(TIME_MAX), last }), count)
        }
    };
    Ok(Accumulator { aggregator, count: count.min(TIME_MAX), state })
}

/// Recomputes each variance from the samples of `source`, if that has exactly those that the rule has counted. The sum of
/// squares in the RDB form has lost the precision of large values. All rules share one budget of samples, and a rule
/// that exceeds it keeps the loaded state.
pub(super) fn refine(rules: &mut [Rule], source: &Series) {
    let mut budget = source.samples.len().saturating_mul(REFINING_PASSES).max(REFINING_BUDGET_MIN);
    for rule in rules.iter_mut().take(RULES_MAX) {
        let Some(open) =
            rule.open.as_mut().filter(|open| matches!(open.accumulator.state, State::Spread { .. }))
        else {
            continue;
        };
        let bucket = rule.grid.bucket(open.start);
        let Some(rest) = budget.checked_sub(source.samples.count_max(bucket.times())) else { continue };
        budget = rest;
        let exact = Recount::of_stored(source, rule.aggregator).open(bucket).accumulator;
        if exact.count == open.accumulator.count {
            open.accumulator = exact;
        }
    }
}
