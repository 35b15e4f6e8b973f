//! Aggregates a range into buckets.
//!
//! Buckets are always computed from the oldest to the newest, so that a reverse query has the same values bit for bit.
//! With COUNT, a reverse query first looks for the oldest bucket that it needs.

use super::options::{Aggregation, BucketTime, Options};
use super::{Rows, VALUES_MAX, Visible};
use crate::aggregate::{Accumulator, Aggregator, Area, Bucket};
use crate::errors::tsdb;
use crate::samples::{Direction, Run, Sample, TIME_MAX};
use capstan_node_datatype::resp::Error;
use std::ops::{ControlFlow, RangeInclusive};

/// The maximum number of values in a reply with EMPTY. It is lower than [`VALUES_MAX`], because two samples suffice for
/// such a reply.
const EMPTY_VALUES_MAX: usize = 1_000_000;

pub(super) fn rows(
    visible: Visible<'_>,
    options: &Options,
    aggregation: &Aggregation,
) -> Result<Rows, Error> {
    let times = if aggregation.reports_empty {
        times_with_empty_buckets(visible, options, aggregation)?
    } else if options.direction == Direction::Backward && options.count < visible.samples.len() {
        Some(start_of_newest_buckets(visible, options, aggregation)..=options.to)
    } else {
        Some(options.from..=options.to)
    };
    let Some(times) = times else { return Ok(Rows::new(options.width())) };
    let mut rows = Walk::new(visible, options, aggregation, *times.start()).run(times);
    if options.direction == Direction::Backward {
        rows.reverse();
        rows.times.truncate(options.count);
        rows.values.truncate(rows.len() * rows.width);
    }
    Ok(rows)
}

/// Returns the times whose buckets EMPTY reports, up to COUNT. No bucket lies wholly before the first visible sample, or
/// after the last one.
fn times_with_empty_buckets(
    visible: Visible<'_>,
    options: &Options,
    aggregation: &Aggregation,
) -> Result<Option<RangeInclusive<u64>>, Error> {
    let outermost = |direction| visible.find(0..=TIME_MAX, direction, |_| true);
    let Some((first, last)) = outermost(Direction::Forward).zip(outermost(Direction::Backward)) else {
        return Ok(None);
    };
    let (mut from, mut to) = (options.from.max(first.time), options.to.min(last.time));
    if from > to {
        return Ok(None);
    }
    let (grid, duration) = (aggregation.grid, aggregation.grid.duration_ms());
    let (first_end, last_end) = (grid.bucket(from).end, grid.bucket(to).end);
    let buckets = (last_end - first_end) / duration + 1;
    let reported = buckets.min(options.count as u64);
    if reported > (EMPTY_VALUES_MAX / options.width()) as u64 {
        return Err(tsdb(format_args!(
            "the reply with EMPTY would have more than {EMPTY_VALUES_MAX} values: use COUNT, longer buckets or a shorter range"
        )));
    }
    if reported < buckets {
        match options.direction {
            Direction::Forward => to = first_end + (reported - 1) * duration - 1,
            Direction::Backward => from = last_end - reported * duration,
        }
    }
    Ok(Some(from..=to))
}

/// Returns the time from which the range has COUNT buckets that are not empty, or the range's start.
fn start_of_newest_buckets(visible: Visible<'_>, options: &Options, aggregation: &Aggregation) -> u64 {
    let (mut start, mut missing) = (u64::MAX, options.count);
    visible.scan(options.from..=options.to, Direction::Backward, &mut |run| {
        for (time, value) in run.times.iter().zip(run.values).rev() {
            if *time < start && aggregation.aggregators.iter().any(|aggregator| aggregator.counts(*value)) {
                (start, missing) = (aggregation.grid.bucket(*time).start, missing - 1);
                if missing == 0 {
                    return ControlFlow::Break(());
                }
            }
        }
        ControlFlow::Continue(())
    });
    if missing == 0 { start.max(options.from) } else { options.from }
}

/// One pass over the buckets.
struct Walk<'a> {
    visible: Visible<'a>,
    options: &'a Options,
    aggregation: &'a Aggregation,
    rows: Rows,
    rows_max: usize,
    bucket: Bucket,
    accumulators: Vec<Accumulator>,
    has_twa: bool,
    /// The last number before the samples that are still to come, if an aggregator needs it.
    previous: Option<Sample>,
    /// The last result of a search for the next number, so that many NaNs are searched only once.
    next: Option<Option<Sample>>,
}

impl<'a> Walk<'a> {
    fn new(visible: Visible<'a>, options: &'a Options, aggregation: &'a Aggregation, from: u64) -> Self {
        let count = if options.direction == Direction::Forward { options.count } else { usize::MAX };
        let mut walk = Self {
            visible,
            options,
            aggregation,
            rows: Rows::new(options.width()),
            rows_max: count.min(VALUES_MAX / options.width() + 1),
            bucket: aggregation.grid.bucket(from),
            accumulators: aggregation.aggregators.iter().copied().map(Accumulator::new).collect(),
            has_twa: aggregation.aggregators.contains(&Aggregator::Twa),
            previous: aggregation.needs_previous().then(|| visible.non_nan_before(from)).flatten(),
            next: None,
        };
        walk.enter(walk.bucket);
        walk
    }

    fn run(mut self, times: RangeInclusive<u64>) -> Rows {
        let (visible, to) = (self.visible, *times.end());
        visible.scan(times, Direction::Forward, &mut |run| self.add(run));
        while self.rows.len() < self.rows_max {
            self.leave(None);
            if !self.aggregation.reports_empty || self.bucket.end > to {
                break;
            }
            self.enter(self.aggregation.grid.after(self.bucket));
        }
        self.rows
    }

    fn add(&mut self, mut run: Run<'_>) -> ControlFlow<()> {
        while let (Some(&time), Some(&value)) = (run.times.first(), run.values.first()) {
            while time >= self.bucket.end {
                self.leave(Some(Sample { time, value }));
                if self.rows.len() >= self.rows_max {
                    return ControlFlow::Break(());
                }
                let (grid, next) = (self.aggregation.grid, self.aggregation.grid.after(self.bucket));
                self.enter(if self.aggregation.reports_empty || time < next.end {
                    next
                } else {
                    grid.bucket(time)
                });
            }
            let len = count_before(run.times, self.bucket.end);
            let ((times, later_times), (values, later_values)) =
                (run.times.split_at(len), run.values.split_at(len));
            self.accumulators.iter_mut().for_each(|accumulator| accumulator.add(Run { times, values }));
            if let Some((&time, &value)) = times.iter().zip(values).rfind(|(_, value)| !value.is_nan()) {
                self.previous = Some(Sample { time, value });
            }
            run = Run { times: later_times, values: later_values };
        }
        ControlFlow::Continue(())
    }

    fn enter(&mut self, bucket: Bucket) {
        self.bucket = bucket;
        let start = bucket.start.max(self.options.from);
        for accumulator in &mut self.accumulators {
            *accumulator = Accumulator::starting(accumulator.aggregator, start, self.previous);
        }
    }

    /// Reports the current bucket. `upcoming` is the first sample after it, if that is at hand.
    fn leave(&mut self, upcoming: Option<Sample>) {
        if !self.aggregation.reports_empty && self.accumulators.iter().all(|it| it.count == 0) {
            return;
        }
        let (start, end) = (self.bucket.start.max(self.options.from), self.bucket.end.min(self.options.to));
        let next = match upcoming.filter(|sample| !sample.value.is_nan()) {
            None if self.has_twa => self.next_non_nan(),
            known => known,
        };
        for accumulator in &mut self.accumulators {
            accumulator.close(end, next);
            self.rows.values.push(accumulator.result().unwrap_or_else(|| {
                match (accumulator.aggregator, self.previous, next) {
                    (Aggregator::Last, Some(previous), _) => previous.value,
                    (Aggregator::Twa, Some(previous), Some(next)) => {
                        Area::average_between(previous, next, start, end)
                    }
                    (aggregator, ..) => aggregator.empty_result(),
                }
            }));
        }
        let offset = match self.aggregation.bucket_time {
            BucketTime::Start => 0,
            BucketTime::Middle => self.aggregation.grid.duration_ms() / 2,
            BucketTime::End => self.aggregation.grid.duration_ms(),
        };
        self.rows.times.push(self.bucket.start.saturating_add(offset).min(TIME_MAX));
    }

    /// Returns the first number after the current bucket's part of the range.
    fn next_non_nan(&mut self) -> Option<Sample> {
        let time = (self.bucket.end - 1).min(self.options.to);
        let known = self.next.filter(|next| next.is_none_or(|next| next.time > time));
        *self.next.insert(known.unwrap_or_else(|| self.visible.non_nan_after(time)))
    }
}

/// Returns the number of `times` before `end`, in a time that grows with the logarithm of the result.
fn count_before(times: &[u64], end: u64) -> usize {
    let mut reach = 8;
    while times.get(reach).is_some_and(|time| *time < end) {
        reach *= 4;
    }
    times[..reach.min(times.len())].partition_point(|time| *time < end)
}
