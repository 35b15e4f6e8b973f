//! Decides, before a sample is stored, whether a rule can count it exactly, and how.

use super::Written;
use super::recount::is_complete;
use crate::aggregate::{Accumulator, Aggregator, Bucket, State};
use crate::errors::tsdb;
use crate::range::Visible;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Direction, Samples, TIME_MAX};
use crate::series::Series;
use capstan_node_datatype::resp::Error;
use std::ops::ControlFlow;

/// How a rule counts a sample.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Plan {
    /// The sample extends the open bucket, or its bucket is complete.
    Count,
    /// The rule forgets the dropped samples, which makes the bucket complete.
    Restart,
    /// The open bucket is incomplete, and gets this state.
    AmendOpen(Accumulator),
    /// A closed bucket is incomplete, and gets this aggregate.
    AmendClosed(f64),
}

/// The starts of the first and the last bucket whose dropped samples keep a rule from counting a sample exactly.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Obstacle {
    first: u64,
    last: u64,
}

impl Obstacle {
    const fn at(start: u64) -> Self {
        Self { first: start, last: start }
    }
}

impl From<Obstacle> for Error {
    fn from(Obstacle { first, last }: Obstacle) -> Self {
        tsdb(format_args!(
            "a compaction rule cannot count this sample, because its buckets from {first} to {last} may include samples \
             that retention has dropped. To store it, delete the rule, or delete those buckets from the destination \
             once they are closed"
        ))
    }
}

/// What a destination holds around the bucket of a written sample.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Closed {
    aggregate: Option<f64>,
    /// The start of the destination's first bucket that is not older than that bucket.
    next_start: Option<u64>,
}

impl Closed {
    pub(crate) fn of(destination: &Samples, rule: &Rule, written: Written) -> Self {
        let (start, mut next) = (rule.grid.bucket(written.sample.time).start, None);
        destination.scan(start..=TIME_MAX, Direction::Forward, &mut |run| {
            next = run.samples().next();
            next.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
        });
        let aggregate = next.filter(|next| next.time == start).map(|next| next.value);
        Self { aggregate, next_start: next.map(|next| next.time) }
    }
}

pub(crate) struct Planner<'a> {
    /// The source before the write.
    source: &'a Series,
    rule: &'a Rule,
    written: Written,
}

impl<'a> Planner<'a> {
    pub(crate) const fn new(source: &'a Series, rule: &'a Rule, written: Written) -> Self {
        Self { source, rule, written }
    }

    /// Returns whether the plan is [`Plan::Count`], whatever the destination holds.
    pub(crate) fn can_count(&self) -> bool {
        !self.is_backfill()
            && (self.written.is_appended && self.open_bucket().is_some()
                || is_complete(self.source, self.rule, self.bucket()))
    }

    /// Fails if the result would depend on dropped samples.
    pub(crate) fn plan(&self, closed: Closed) -> Result<Plan, Obstacle> {
        let start = self.bucket().start;
        if self.can_count() {
            Ok(Plan::Count)
        } else if self.is_backfill() {
            // The sample may repeat a dropped one. Storing it also makes all later buckets count as complete.
            let with_dropped = start..self.counted_dropped_before();
            let open_start = self.rule.open.and_then(|open| open.sample()).map(|open| open.time);
            let counted = closed.next_start.into_iter().chain(open_start);
            match counted.filter(|start| with_dropped.contains(start)).min() {
                Some(first) => {
                    Err(Obstacle { first, last: self.rule.grid.bucket(with_dropped.end - 1).start })
                }
                None => Ok(Plan::Restart),
            }
        } else if let Some(open) = self.open_bucket().filter(|open| open.accumulator.count > 0) {
            self.amend_open(open.accumulator).map(Plan::AmendOpen).ok_or(Obstacle::at(start))
        } else if let Some(aggregate) = closed.aggregate {
            self.amend_closed(aggregate).ok_or(Obstacle::at(start))
        } else {
            Ok(Plan::Restart)
        }
    }

    /// Returns the time before which the rule's buckets may include dropped samples.
    fn counted_dropped_before(&self) -> u64 {
        let without_dropped = self.rule.dropped.filter(|dropped| dropped.accumulator.count == 0);
        self.source.trimmed_before.min(without_dropped.map_or(u64::MAX, |dropped| dropped.start))
    }

    fn amend_open(&self, mut accumulator: Accumulator) -> Option<Accumulator> {
        if self.changes_nothing() {
            return Some(accumulator);
        }
        let (Written { sample, replaced, .. }, visible) = (self.written, Visible::all(&self.source.samples));
        let (before, after) = (visible.non_nan_before(sample.time), visible.non_nan_after(sample.time));
        let is_exact = match accumulator.state {
            State::Extremes { min, max } => {
                let aggregator = accumulator.aggregator;
                (aggregator == Aggregator::Max || !self.may_raise(min))
                    && (aggregator == Aggregator::Min || !self.may_lower(max))
            }
            // Any other first value is that of a dropped sample.
            State::First(first) => {
                before.is_some() || replaced != Some(first) && after.is_none_or(|after| after.value != first)
            }
            State::Area(_) => before.is_some(),
            _ => true,
        };
        accumulator.amend(before, replaced, sample, after);
        is_exact.then_some(accumulator)
    }

    fn amend_closed(&self, aggregate: f64) -> Option<Plan> {
        let (sample, [added, removed]) = (self.written.sample, self.counted_values());
        Some(Plan::AmendClosed(match self.rule.aggregator {
            _ if self.changes_nothing() => aggregate,
            Aggregator::Sum => aggregate + (added.unwrap_or(0.0) - removed.unwrap_or(0.0)),
            // The bucket loses its only NaN, so it has counted no dropped sample.
            Aggregator::CountNan if added.is_none() && aggregate == 1.0 => return Some(Plan::Restart),
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {
                aggregate + f64::from(added.is_some()) - f64::from(removed.is_some())
            }
            Aggregator::Min if !self.may_raise(aggregate) => aggregate.min(sample.value),
            Aggregator::Max if !self.may_lower(aggregate) => aggregate.max(sample.value),
            // Retention drops the oldest samples, so none that is later than this one.
            Aggregator::Last => {
                let after = Visible::all(&self.source.samples).non_nan_after(sample.time);
                if after.is_some_and(|after| after.time < self.bucket().end) {
                    aggregate
                } else {
                    sample.value
                }
            }
            _ => return None,
        }))
    }

    /// Returns whether the write replaces the `minimum` with a greater value. The next smallest may have been dropped.
    fn may_raise(&self, minimum: f64) -> bool {
        self.written.replaced == Some(minimum) && self.written.sample.value > minimum
    }

    fn may_lower(&self, maximum: f64) -> bool {
        self.written.replaced == Some(maximum) && self.written.sample.value < maximum
    }

    fn changes_nothing(&self) -> bool {
        let [added, removed] = self.counted_values();
        added.map(f64::to_bits) == removed.map(f64::to_bits)
    }

    /// Returns the new value and the replaced one, as far as the aggregator counts them.
    fn counted_values(&self) -> [Option<f64>; 2] {
        [Some(self.written.sample.value), self.written.replaced]
            .map(|value| value.filter(|value| self.rule.aggregator.counts(*value)))
    }

    /// Returns whether the sample is older than one that retention may have dropped.
    const fn is_backfill(&self) -> bool {
        self.written.sample.time < self.source.trimmed_before
    }

    /// Returns the open bucket, if the sample belongs to it.
    fn open_bucket(&self) -> Option<PartialBucket> {
        self.rule.open.filter(|open| open.start == self.bucket().start)
    }

    fn bucket(&self) -> Bucket {
        self.rule.grid.bucket(self.written.sample.time)
    }
}
