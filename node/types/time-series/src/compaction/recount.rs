//! Computes a rule's buckets again, from the source's samples and from what the rule remembers of the dropped ones.

use crate::aggregate::{Accumulator, Aggregator, Bucket};
use crate::range::Visible;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Direction, Sample, Samples, TIME_MAX};
use crate::series::Series;
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Recount<'a> {
    samples: &'a Samples,
    aggregator: Aggregator,
    dropped: Option<PartialBucket>,
}

impl<'a> Recount<'a> {
    /// Includes the dropped samples if `bucket` is complete.
    pub(super) fn of(source: &'a Series, rule: &Rule, bucket: Bucket) -> Self {
        if is_complete(source, rule, bucket) {
            Self::with_dropped(source, rule)
        } else {
            Self::of_stored(source, rule.aggregator)
        }
    }

    /// Uses only the samples that `source` has.
    pub(crate) const fn of_stored(source: &'a Series, aggregator: Aggregator) -> Self {
        Self { samples: &source.samples, aggregator, dropped: None }
    }

    pub(super) const fn with_dropped(source: &'a Series, rule: &Rule) -> Self {
        Self { dropped: rule.dropped, ..Self::of_stored(source, rule.aggregator) }
    }

    /// Returns the state that `bucket` has while it is open.
    pub(crate) fn open(&self, bucket: Bucket) -> PartialBucket {
        self.aggregate_until(bucket, *bucket.times().end())
    }

    /// Returns the sample that the destination has once `bucket` is closed.
    pub(super) fn closed(&self, bucket: Bucket) -> Option<Sample> {
        let mut open = self.open(bucket);
        if self.aggregator == Aggregator::Twa {
            open.accumulator.close(bucket.end, Visible::all(self.samples).non_nan_after(bucket.end - 1));
        }
        open.sample()
    }

    fn aggregate_until(&self, bucket: Bucket, last_time: u64) -> PartialBucket {
        let dropped = self.dropped.filter(|it| it.start == bucket.start && it.accumulator.count > 0);
        let mut open = dropped.unwrap_or_else(|| self.empty_at(bucket.start));
        self.samples.scan(bucket.start..=last_time, Direction::Forward, &mut |run| {
            open.accumulator.add(run);
            ControlFlow::Continue(())
        });
        open
    }

    fn empty_at(&self, start: u64) -> PartialBucket {
        let previous = (self.aggregator == Aggregator::Twa).then(|| self.non_nan_before(start)).flatten();
        PartialBucket { start, accumulator: Accumulator::starting(self.aggregator, start, previous) }
    }

    /// Returns the last sample before `time` that is not NaN.
    pub(super) fn non_nan_before(&self, time: u64) -> Option<Sample> {
        let stored = Visible::all(self.samples).non_nan_before(time);
        stored.or_else(|| self.dropped?.accumulator.newest().filter(|dropped| dropped.time < time))
    }
}

/// Returns whether everything that `bucket` depends on is in `source`, or in what `rule` remembers.
pub(super) fn is_complete(source: &Series, rule: &Rule, bucket: Bucket) -> bool {
    let has_previous = || {
        rule.aggregator != Aggregator::Twa
            || source.trimmed_before == 0
            || Recount::with_dropped(source, rule).non_nan_before(bucket.start).is_some()
    };
    rule.dropped.is_some_and(|dropped| dropped.start <= bucket.start)
        || bucket.start >= source.trimmed_before && has_previous()
}

/// Returns the timestamp before which `rule` may have counted samples that retention has dropped from `source`.
pub(super) fn end_of_dropped(source: &Series, rule: &Rule) -> u64 {
    let end_of = |dropped: PartialBucket| match dropped.accumulator.count {
        0 => dropped.start,
        _ => rule.dropped_before,
    };
    rule.dropped.map_or(u64::MAX, end_of).min(source.trimmed_before)
}

/// Makes the buckets of `rule` count as complete, from the one that contains `time` on.
pub(super) fn forget_dropped(rule: &mut Rule, time: u64) {
    let start = rule.grid.bucket(time).start;
    if rule.dropped.is_some_and(|dropped| dropped.start < start) {
        return;
    }
    let previous = rule.dropped.and_then(|dropped| dropped.accumulator.newest());
    let accumulator = Accumulator::starting(rule.aggregator, start, previous.filter(|it| it.time < start));
    rule.dropped = Some(PartialBucket { start, accumulator });
}

/// Updates [`Rule::dropped`], before retention drops the samples of `source` that are older than `trim_before`.
pub(crate) fn remember_dropped(source: &Series, rule: &mut Rule, trim_before: u64) {
    if trim_before == 0 {
        return;
    }
    let (recount, is_twa) = (Recount::with_dropped(source, rule), rule.aggregator == Aggregator::Twa);
    // The area of a time-weighted average still depends on the next number, however many NaNs come first.
    let last_non_nan = is_twa.then(|| recount.non_nan_before(trim_before)).flatten();
    let bucket = rule.grid.bucket(last_non_nan.map_or(trim_before - 1, |number| number.time));
    rule.dropped = if is_complete(source, rule, bucket) {
        rule.dropped_before = trim_before.min(bucket.end);
        Some(recount.aggregate_until(bucket, rule.dropped_before - 1))
    } else if trim_before <= source.trimmed_before {
        rule.dropped
    } else {
        // The bucket has lost samples that the rule never saw, so it starts to remember at the next one.
        let start = bucket.end.min(TIME_MAX);
        let accumulator = Accumulator::starting(rule.aggregator, start, last_non_nan);
        (!is_twa || last_non_nan.is_some()).then_some(PartialBucket { start, accumulator })
    };
}
