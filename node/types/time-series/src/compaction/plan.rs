//! Decides, before a sample is stored, whether and how a rule can count it.

use super::Written;
use super::recount::{end_of_dropped, forget_dropped, is_complete};
use crate::aggregate::{Accumulator, Aggregator, Bucket, State};
use crate::errors::tsdb;
use crate::range::Visible;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Direction, Samples, TIME_MAX};
use crate::series::Series;
use capstan_node_datatype::resp::Error;
use std::ops::ControlFlow;

/// The maximum number of bytes of a destination's name that an error repeats.
const NAME_BYTES_MAX: usize = 128;

/// How a rule counts a sample.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Plan {
    /// The sample extends the open bucket, or its bucket is complete.
    Ordinary,
    /// From the sample's bucket on, no aggregate includes a dropped sample. So those buckets count as complete from now on.
    ForgetDropped,
    /// The open bucket is incomplete, and gets this state.
    AmendOpen(Accumulator),
    /// A closed bucket is incomplete, and gets this aggregate.
    AmendClosed(f64),
    /// An incomplete bucket is computed from its remaining samples, as in Redis. Only a replay does that.
    Overwrite,
}

impl Plan {
    /// Makes the changes to `rule` that must precede the write at `time`.
    pub(crate) fn prepare(self, rule: &mut Rule, time: u64) {
        if matches!(self, Self::ForgetDropped) {
            forget_dropped(rule, time);
        }
    }
}

/// What a destination holds from the bucket of a written sample on.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClosedBuckets {
    /// The aggregate of the sample's bucket.
    aggregate: Option<f64>,
    /// The start of the first of these buckets, which can be the sample's own.
    first_start: Option<u64>,
}

impl ClosedBuckets {
    pub(crate) fn of(samples: &Samples, rule: &Rule, written: Written) -> Self {
        let (start, mut next) = (rule.grid.bucket(written.sample.time).start, None);
        samples.scan(start..=TIME_MAX, Direction::Forward, &mut |run| {
            next = run.samples().next();
            next.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
        });
        let aggregate = next.filter(|next| next.time == start).map(|next| next.value);
        Self { aggregate, first_start: next.map(|next| next.time) }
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

    /// Returns whether the plan is [`Plan::Ordinary`].
    pub(crate) fn is_ordinary(&self) -> bool {
        !self.may_repeat_dropped()
            && (self.written.is_appended && self.open_bucket().is_some()
                || is_complete(self.source, self.rule, self.bucket()))
    }

    /// Plans a write that is not ordinary. Fails if the result would depend on dropped samples.
    pub(crate) fn plan(&self, closed: ClosedBuckets) -> Result<Plan, Error> {
        let start = self.bucket().start;
        if self.may_repeat_dropped() {
            let end = end_of_dropped(self.source, self.rule);
            let open_start = self.rule.open.and_then(|open| open.sample()).map(|open| open.time);
            let aggregated = closed.first_start.into_iter().chain(open_start);
            return match aggregated.filter(|time| (start..end).contains(time)).min() {
                Some(first) => Err(self.refusal(first, end - 1)),
                None => Ok(Plan::ForgetDropped),
            };
        }
        let starts_rule = self.rule.open.is_none() && self.written.is_appended;
        let plan = match (self.open_bucket().filter(|open| open.accumulator.count > 0), closed.aggregate) {
            (Some(open), _) => self.amend_open(open.accumulator).map(Plan::AmendOpen),
            (None, Some(aggregate)) if !starts_rule => self.amend_closed(aggregate).map(Plan::AmendClosed),
            (None, _) => Some(Plan::ForgetDropped),
        };
        plan.ok_or_else(|| self.refusal(start, self.bucket().end - 1))
    }

    /// Returns the plan for a write that [`Self::plan`] refuses, but that another server has accepted.
    pub(crate) fn plan_replayed(&self) -> Plan {
        if is_complete(self.source, self.rule, self.bucket()) { Plan::ForgetDropped } else { Plan::Overwrite }
    }

    /// Returns the error for a write that depends on the samples that were dropped between the times `from` and `to`.
    fn refusal(&self, from: u64, to: u64) -> Error {
        let name = self.rule.destination[..self.rule.destination.len().min(NAME_BYTES_MAX)].escape_ascii();
        let remedy = if self.rule.open.is_some_and(|open| open.start <= to && open.accumulator.count > 0) {
            "delete the rule"
        } else {
            "remove that range from the destination with TS.DEL, or delete the rule"
        };
        tsdb(format_args!(
            "the compaction rule for '{name}' cannot count this sample, because its buckets between {from} and {to} may \
             include samples that retention has dropped. To store it, {remedy}"
        ))
    }

    fn amend_open(&self, mut accumulator: Accumulator) -> Option<Accumulator> {
        if self.changes_nothing() {
            return Some(accumulator);
        }
        let (Written { sample, replaced, .. }, visible) = (self.written, Visible::all(&self.source.samples));
        let (before, after) = (visible.non_nan_before(sample.time), visible.non_nan_after(sample.time));
        // Any sample but the newest may be older than the rule, and then the accumulator does not have its value.
        let is_newest = self.source.samples.last().is_some_and(|newest| newest.time == sample.time);
        let is_exact = match accumulator.state {
            _ if self.replaced_value().is_some() && !is_newest => false,
            State::Extremes { min, max } => {
                let loses_min = replaced == Some(min) && sample.value > min;
                let loses_max = replaced == Some(max) && sample.value < max;
                (!loses_min || accumulator.aggregator == Aggregator::Max)
                    && (!loses_max || accumulator.aggregator == Aggregator::Min)
            }
            // If the first value is not that of the oldest stored sample, it is that of a dropped one, and stays.
            State::First(first) => {
                before.is_some() || replaced != Some(first) && after.is_none_or(|after| after.value != first)
            }
            State::Area(_) => before.is_some(),
            _ => true,
        };
        accumulator.amend(before, replaced, sample, after);
        is_exact.then_some(accumulator)
    }

    fn amend_closed(&self, aggregate: f64) -> Option<f64> {
        let sample = self.written.sample;
        match self.rule.aggregator {
            _ if self.changes_nothing() => Some(aggregate),
            // The samples that follow this one are all stored.
            Aggregator::Last => {
                let after = Visible::all(&self.source.samples).non_nan_after(sample.time);
                let is_last = after.is_none_or(|after| after.time >= self.bucket().end);
                Some(if is_last { sample.value } else { aggregate })
            }
            // The replaced sample may be older than the rule, and then the aggregate does not have its value.
            _ if self.replaced_value().is_some() => None,
            Aggregator::Sum => Some(aggregate + sample.value),
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => Some(aggregate + 1.0),
            Aggregator::Min => Some(aggregate.min(sample.value)),
            Aggregator::Max => Some(aggregate.max(sample.value)),
            _ => None,
        }
    }

    fn changes_nothing(&self) -> bool {
        let aggregator = self.rule.aggregator;
        let added = Some(self.written.sample.value).filter(|value| aggregator.counts(*value));
        let only_counts = matches!(Accumulator::new(aggregator).state, State::Count);
        match (self.replaced_value(), added) {
            (Some(old), Some(new)) => only_counts || old.to_bits() == new.to_bits(),
            (old, new) => old.is_none() && new.is_none(),
        }
    }

    /// Returns the value that the write replaces, if the aggregator counts it.
    fn replaced_value(&self) -> Option<f64> {
        self.written.replaced.filter(|value| self.rule.aggregator.counts(*value))
    }

    fn may_repeat_dropped(&self) -> bool {
        self.written.sample.time < end_of_dropped(self.source, self.rule)
    }

    /// Returns the open bucket, if the sample belongs to it.
    fn open_bucket(&self) -> Option<PartialBucket> {
        self.rule.open.filter(|open| open.start == self.bucket().start)
    }

    fn bucket(&self) -> Bucket {
        self.rule.grid.bucket(self.written.sample.time)
    }
}
