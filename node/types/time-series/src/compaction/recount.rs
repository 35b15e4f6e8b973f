//! Computes a rule's buckets again, from the source's samples and from what the rule remembers of the dropped ones.

use super::Written;
use crate::aggregate::{Accumulator, Aggregator, Bucket};
use crate::range::Visible;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Direction, Sample, Samples, TIME_MAX};
use crate::series::Series;
use std::ops::{ControlFlow, RangeInclusive};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Recount<'a> {
    samples: &'a Samples,
    aggregator: Aggregator,
    /// Samples before this timestamp are skipped, because `dropped` stands for them.
    from: u64,
    dropped: Option<PartialBucket>,
    /// A write that is treated as if it had not happened.
    undone: Option<Written>,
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
        Self { samples: &source.samples, aggregator, from: 0, dropped: None, undone: None }
    }

    pub(super) const fn with_dropped(source: &'a Series, rule: &Rule) -> Self {
        Self {
            from: source.trimmed_before,
            dropped: rule.dropped,
            ..Self::of_stored(source, rule.aggregator)
        }
    }

    pub(super) const fn without(self, written: Written) -> Self {
        Self { undone: Some(written), ..self }
    }

    /// Returns the state that `bucket` has while it is open.
    pub(crate) fn open(&self, bucket: Bucket) -> PartialBucket {
        self.aggregate_until(bucket, *bucket.times().end())
    }

    /// Returns the sample that the destination has once `bucket` is closed.
    pub(super) fn closed(&self, bucket: Bucket) -> Option<Sample> {
        let mut open = self.open(bucket);
        if self.aggregator == Aggregator::Twa {
            open.accumulator.close(bucket.end, self.non_nan_after(bucket.end - 1));
        }
        open.sample()
    }

    fn aggregate_until(&self, bucket: Bucket, last_time: u64) -> PartialBucket {
        let dropped = self.dropped.filter(|it| it.start == bucket.start && it.accumulator.count > 0);
        let mut open = dropped.unwrap_or_else(|| self.empty_at(bucket.start));
        let mut times = bucket.start.max(self.from)..=last_time;
        if let Some(undone) = self.undone.filter(|undone| times.contains(&undone.sample.time)) {
            if let Some(earlier) = undone.sample.time.checked_sub(1) {
                self.add_to(&mut open.accumulator, *times.start()..=earlier);
            }
            undone.replaced_sample().into_iter().for_each(|old| open.accumulator.add_sample(old));
            times = undone.sample.time + 1..=last_time;
        }
        self.add_to(&mut open.accumulator, times);
        open
    }

    fn empty_at(&self, start: u64) -> PartialBucket {
        let previous = (self.aggregator == Aggregator::Twa).then(|| self.non_nan_before(start)).flatten();
        PartialBucket { start, accumulator: Accumulator::starting(self.aggregator, start, previous) }
    }

    fn add_to(&self, accumulator: &mut Accumulator, times: RangeInclusive<u64>) {
        self.samples.scan(times, Direction::Forward, &mut |run| {
            accumulator.add(run);
            ControlFlow::Continue(())
        });
    }

    /// Returns the last sample before `time` that is not NaN.
    pub(super) fn non_nan_before(&self, time: u64) -> Option<Sample> {
        let stored = self.find_non_nan(time, Visible::non_nan_before).filter(|it| it.time >= self.from);
        stored.or_else(|| self.dropped?.accumulator.newest().filter(|dropped| dropped.time < time))
    }

    fn non_nan_after(&self, time: u64) -> Option<Sample> {
        self.find_non_nan(time.max(self.from.saturating_sub(1)), Visible::non_nan_after)
    }

    fn find_non_nan(&self, time: u64, find: fn(&Visible<'a>, u64) -> Option<Sample>) -> Option<Sample> {
        let visible = Visible::all(self.samples);
        let found = find(&visible, time)?;
        match self.undone.filter(|undone| undone.sample.time == found.time) {
            Some(undone) => undone
                .replaced_sample()
                .filter(|old| !old.value.is_nan())
                .or_else(|| find(&visible, found.time)),
            None => Some(found),
        }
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

/// Updates [`Rule::dropped`], before retention drops the samples of `source` that are older than `trim_before`.
pub(crate) fn remember_dropped(source: &Series, rule: &mut Rule, trim_before: u64) {
    if trim_before <= source.trimmed_before {
        return;
    }
    let (recount, is_twa) = (Recount::with_dropped(source, rule), rule.aggregator == Aggregator::Twa);
    // The area of a time-weighted average still depends on the next number, however many NaNs come first.
    let last_non_nan = is_twa.then(|| recount.non_nan_before(trim_before)).flatten();
    let bucket = rule.grid.bucket(last_non_nan.map_or(trim_before - 1, |number| number.time));
    rule.dropped = if is_complete(source, rule, bucket) {
        Some(recount.aggregate_until(bucket, (trim_before - 1).min(bucket.end - 1)))
    } else {
        // The bucket has lost samples that the rule never saw, so it starts to remember at the next one.
        let start = bucket.end.min(TIME_MAX);
        let accumulator = Accumulator::starting(rule.aggregator, start, last_non_nan);
        (!is_twa || last_non_nan.is_some()).then_some(PartialBucket { start, accumulator })
    };
}
