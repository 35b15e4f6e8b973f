//! Decides what a change of a source means for one rule: its new open bucket, and the changes to its destination.
//!
//! An appended sample updates the open bucket's accumulator. Any other change recomputes the buckets that it affects, if
//! they are *complete*: retention has dropped nothing that they depend on, or the rule remembers it.
//!
//! A bucket is incomplete if it had lost samples before the rule was created or came from Redis, or if it is older than the
//! one that retention has reached. `plan` finds a way to count a write to such a bucket, or refuses the write.

mod plan;
mod recount;

pub(crate) use plan::{ClosedBuckets, Plan, Planner};
pub(crate) use recount::{Recount, remember_dropped};

use crate::aggregate::{Accumulator, Aggregator, Bucket};
use crate::range::Visible;
use crate::rule::{PartialBucket, Rule};
use crate::samples::{Sample, TIME_MAX};
use crate::series::Series;
use std::ops::RangeInclusive;

/// A change to a destination.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Derived {
    /// Stores a bucket that an appended sample has closed.
    Close(Sample),
    /// Stores a recomputed bucket.
    Put(Sample),
    /// Stores the sample only if the destination has one at its timestamp.
    PutIfPresent(Sample),
    Remove(RangeInclusive<u64>),
}

/// A sample that a command stores in a source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Written {
    pub(crate) sample: Sample,
    pub(crate) replaced: Option<f64>,
    /// Whether the sample is newer than all others.
    pub(crate) is_appended: bool,
}

pub(crate) struct Compactor<'a> {
    /// The source after the change.
    source: &'a Series,
    rule: &'a mut Rule,
    derived: Vec<Derived>,
}

impl<'a> Compactor<'a> {
    pub(crate) const fn new(source: &'a Series, rule: &'a mut Rule) -> Self {
        Self { source, rule, derived: Vec::new() }
    }

    pub(crate) fn after_put(mut self, written: Written, plan: Plan) -> Vec<Derived> {
        let (sample, bucket) = (written.sample, self.rule.grid.bucket(written.sample.time));
        let is_open = self.rule.open.is_some_and(|open| open.start == bucket.start);
        match plan {
            Plan::AmendOpen(accumulator) => {
                self.rule.open = Some(PartialBucket { start: bucket.start, accumulator });
            }
            Plan::AmendClosed(value) => self.derived.push(Derived::Put(Sample { time: bucket.start, value })),
            _ if Some(bucket) != self.newest_bucket() => self.replace(bucket),
            Plan::ForgetDropped | Plan::Overwrite if is_open => self.reopen(bucket),
            _ if !written.is_appended => self.reopen(bucket),
            _ => {
                if !self.append(bucket, sample) {
                    return self.derived;
                }
            }
        }
        self.refresh_neighbours(bucket, bucket, &(sample.time..=sample.time));
        self.derived
    }

    /// Fills the open bucket of a new rule when the newest sample is repeated.
    pub(crate) fn after_repetition(self, written: Written, plan: Plan) -> Vec<Derived> {
        if self.rule.open.is_some() { Vec::new() } else { self.after_put(written, plan) }
    }

    /// `times` ends at or before the sample that was the newest. [`can_remove`] has allowed it.
    pub(crate) fn after_removal(mut self, times: &RangeInclusive<u64>) -> Vec<Derived> {
        let (first, last) = (self.rule.grid.bucket(*times.start()), self.rule.grid.bucket(*times.end()));
        if *times.start() <= self.source.trimmed_before
            && self.rule.dropped.is_some_and(|dropped| times.contains(&dropped.start))
        {
            recount::forget_dropped(self.rule, first.start);
        }
        let newest = self.newest_bucket();
        let is_closed = |bucket: Bucket| newest.is_some_and(|newest| bucket.start < newest.start);
        let mut emptied = first.start..=*last.times().end();
        if is_closed(first) {
            self.replace(first);
            emptied = first.end..=*emptied.end();
        }
        if is_closed(last) && last != first {
            self.replace(last);
            emptied = *emptied.start()..=last.start - 1;
        }
        if !emptied.is_empty() {
            self.derived.push(Derived::Remove(emptied));
        }
        match newest {
            _ if is_closed(last) => {}
            Some(newest) if newest.start >= self.source.trimmed_before || self.is_complete(newest) => {
                self.derived.push(Derived::Remove(newest.start..=newest.start));
                self.reopen(newest);
            }
            _ if self.source.trimmed_before == 0 => self.rule.open = None,
            // The emptied bucket stays open, because a rule without an open bucket would ignore the earlier samples.
            _ => self.rule.open.into_iter().for_each(|open| self.reopen(self.rule.grid.bucket(open.start))),
        }
        self.refresh_neighbours(first, last, times);
        self.derived
    }

    /// Adds `sample` to the open bucket, or closes that bucket and opens the one of `sample`. Returns whether the
    /// time-weighted average of an earlier bucket still lacks the line to `sample`.
    fn append(&mut self, bucket: Bucket, sample: Sample) -> bool {
        let aggregator = self.rule.aggregator;
        let starting = |previous| Accumulator::starting(aggregator, bucket.start, previous);
        let follows_nan = self.rule.open.is_some_and(|open| open.accumulator.count == 0);
        let mut accumulator = match self.rule.open {
            Some(open) if open.start == bucket.start => open.accumulator,
            Some(mut open) if open.start < bucket.start => {
                let previous = open.accumulator.newest();
                let next = Some(sample).filter(|sample| !sample.value.is_nan());
                open.accumulator.close(self.rule.grid.bucket(open.start).end, next);
                self.derived.extend(open.sample().map(Derived::Close));
                starting(previous)
            }
            Some(_) => return self.return_to(bucket),
            None => starting(None),
        };
        let enters_bucket = self.rule.open.is_some_and(|open| open.start != bucket.start);
        if enters_bucket && bucket.start < self.source.trimmed_before && self.is_complete(bucket) {
            return self.return_to(bucket);
        }
        accumulator.add_sample(sample);
        self.rule.open = Some(PartialBucket { start: bucket.start, accumulator });
        follows_nan && !sample.value.is_nan()
    }

    /// Opens `bucket` again, which TS.DEL has made the newest. Returns `true`, because its neighbours need recomputing.
    fn return_to(&mut self, bucket: Bucket) -> bool {
        self.derived.push(Derived::Remove(bucket.start..=bucket.start));
        self.reopen(bucket);
        true
    }

    /// Returns the buckets outside `first` to `last` whose time-weighted averages have lines that lead into `times`.
    fn neighbours(&self, first: Bucket, last: Bucket, times: &RangeInclusive<u64>) -> Vec<Bucket> {
        if self.rule.aggregator != Aggregator::Twa {
            return Vec::new();
        }
        let before = Recount::with_dropped(self.source, self.rule).non_nan_before(*times.start());
        let before = before.filter(|before| before.time < first.start);
        let after = self.visible().non_nan_after(*times.end());
        // An open bucket that has only NaNs also remembers the last number before it.
        let after = after.or(self.source.samples.last()).filter(|after| after.time >= last.end);
        before.into_iter().chain(after).map(|sample| self.rule.grid.bucket(sample.time)).collect()
    }

    /// Recomputes those of [`Self::neighbours`] that are complete.
    fn refresh_neighbours(&mut self, first: Bucket, last: Bucket, times: &RangeInclusive<u64>) {
        for neighbour in self.neighbours(first, last, times) {
            if !self.is_complete(neighbour) {
                continue;
            }
            if self.rule.open.is_some_and(|open| open.start == neighbour.start) {
                self.reopen(neighbour);
            } else {
                self.derived.extend(self.closed_sample(neighbour).map(Derived::PutIfPresent));
            }
        }
    }

    fn replace(&mut self, bucket: Bucket) {
        let sample = self.closed_sample(bucket);
        self.derived.push(sample.map_or(Derived::Remove(bucket.start..=bucket.start), Derived::Put));
    }

    fn reopen(&mut self, bucket: Bucket) {
        self.rule.open = Some(Recount::of(self.source, self.rule, bucket).open(bucket));
    }

    fn closed_sample(&self, bucket: Bucket) -> Option<Sample> {
        Recount::of(self.source, self.rule, bucket).closed(bucket)
    }

    fn is_complete(&self, bucket: Bucket) -> bool {
        recount::is_complete(self.source, self.rule, bucket)
    }

    fn newest_bucket(&self) -> Option<Bucket> {
        self.source.samples.last().map(|last| self.rule.grid.bucket(last.time))
    }

    fn visible(&self) -> Visible<'a> {
        Visible::all(&self.source.samples)
    }
}

/// Returns whether the buckets of `rule` can be recomputed after the samples at `times` are removed from `source`.
pub(crate) fn can_remove(source: &Series, rule: &Rule, times: &RangeInclusive<u64>) -> bool {
    let (first, last) = (rule.grid.bucket(*times.start()), rule.grid.bucket(*times.end()));
    let last_time = source.samples.last().map_or(0, |last| last.time);
    let is_covered = |bucket: Bucket| {
        times.contains(&bucket.start) && times.contains(&(bucket.end - 1).min(TIME_MAX).min(last_time))
    };
    let end_of_dropped = recount::end_of_dropped(source, rule);
    first.start >= source.settings.oldest_kept(last_time)
        && [first, last].into_iter().all(|bucket| bucket.start >= end_of_dropped || is_covered(bucket))
}
