//! Decides what a change of a source means for one rule: its new open bucket, and the changes to its destination.
//!
//! An appended sample updates the open bucket's accumulator. Any other change recomputes the buckets that it affects, if
//! they are *complete*: retention has dropped nothing that they depend on, or the rule remembers it.
//!
//! That leaves two kinds of incomplete buckets: one that was cut before the rule was created or came from Redis, and those
//! that a backfill reaches after the retention was raised. They are amended instead, as far as the aggregator allows.

mod recount;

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
    /// Corrects the aggregate of an incomplete bucket. If the destination has none, stores `if_absent`.
    Amend {
        start: u64,
        amendment: Amendment,
        if_absent: Option<f64>,
    },
    Remove(RangeInclusive<u64>),
}

/// What a late sample or an update does to an aggregate that cannot be recomputed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Amendment {
    Add(f64),
    AtMost(f64),
    AtLeast(f64),
    Set(f64),
    /// Sets `new` if the aggregate equals `old`, which suggests that it includes no dropped sample.
    Replace {
        old: f64,
        new: f64,
    },
    /// The aggregate is still stored again, which undoes what a Redis follower has recomputed from the remaining samples.
    Keep,
}

impl Amendment {
    pub(crate) fn apply_to(self, aggregate: f64) -> f64 {
        match self {
            Self::Add(difference) => aggregate + difference,
            Self::AtMost(value) => aggregate.min(value),
            Self::AtLeast(value) => aggregate.max(value),
            Self::Set(value) => value,
            Self::Replace { old, new } if old.to_bits() == aggregate.to_bits() => new,
            Self::Replace { .. } | Self::Keep => aggregate,
        }
    }
}

/// A sample that was stored in a source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Written {
    pub(crate) sample: Sample,
    pub(crate) replaced: Option<f64>,
    /// Whether the sample is newer than all others.
    pub(crate) is_appended: bool,
}

impl Written {
    fn replaced_sample(self) -> Option<Sample> {
        self.replaced.map(|value| Sample { value, ..self.sample })
    }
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

    /// `destination_last` is the newest timestamp of the destination.
    pub(crate) fn after_put(mut self, written: Written, destination_last: Option<u64>) -> Vec<Derived> {
        let Written { sample, is_appended, .. } = written;
        let bucket = self.rule.grid.bucket(sample.time);
        let is_open = self.rule.open.is_some_and(|open| open.start == bucket.start);
        // After TS.DEL, the newest bucket can be one that was closed before retention dropped some of its samples.
        let stays_closed = !is_open && destination_last >= Some(bucket.start) && !self.is_complete(bucket);
        if stays_closed || Some(bucket) != self.newest_bucket() {
            self.update_closed(bucket, written);
        } else if is_appended {
            if !self.append(bucket, sample) {
                return self.derived;
            }
        } else if is_open && !self.is_complete(bucket) {
            self.amend_open(bucket, written);
        } else {
            self.reopen(bucket);
        }
        for neighbour in self.neighbours(bucket, bucket, &(sample.time..=sample.time)) {
            self.refresh(neighbour, Some(written));
        }
        self.derived
    }

    /// Fills the open bucket of a new rule when the newest sample is repeated.
    pub(crate) fn after_repetition(self, written: Written, destination_last: Option<u64>) -> Vec<Derived> {
        if self.rule.open.is_some() { Vec::new() } else { self.after_put(written, destination_last) }
    }

    /// `times` ends at or before the sample that was the newest. [`can_remove`] has allowed it.
    pub(crate) fn after_removal(mut self, times: &RangeInclusive<u64>) -> Vec<Derived> {
        let (first, last) = (self.rule.grid.bucket(*times.start()), self.rule.grid.bucket(*times.end()));
        if *times.start() <= self.source.trimmed_before {
            self.rule.dropped.take_if(|dropped| times.contains(&dropped.start));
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
        for neighbour in self.neighbours(first, last, times) {
            self.refresh(neighbour, None);
        }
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
        let is_among_dropped =
            self.may_be_counted_already(sample) || enters_bucket && bucket.start < self.source.trimmed_before;
        if is_among_dropped && self.is_complete(bucket) {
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

    /// Takes a late sample or an update into the open bucket, which is incomplete.
    fn amend_open(&mut self, bucket: Bucket, written: Written) {
        let (sample, visible) = (written.sample, self.visible());
        if self.may_be_counted_already(sample) {
            let stored = Recount::of_stored(self.source, self.rule.aggregator);
            let aggregate = |open: PartialBucket| open.sample().map(|sample| sample.value.to_bits());
            if self.rule.open.and_then(aggregate) == aggregate(stored.without(written).open(bucket)) {
                self.reopen(bucket);
            }
        } else if let Some(open) = &mut self.rule.open {
            let (before, after) = (visible.non_nan_before(sample.time), visible.non_nan_after(sample.time));
            open.accumulator.amend(before, written.replaced, sample, after);
        }
    }

    /// Returns the buckets outside `first` to `last` whose time-weighted averages have lines that lead into `times`.
    fn neighbours(&self, first: Bucket, last: Bucket, times: &RangeInclusive<u64>) -> Vec<Bucket> {
        if self.rule.aggregator != Aggregator::Twa {
            return Vec::new();
        }
        let recounts =
            [Recount::of_stored(self.source, Aggregator::Twa), Recount::with_dropped(self.source, self.rule)];
        let before =
            recounts.map(|recount| recount.non_nan_before(*times.start()).filter(|it| it.time < first.start));
        let after = self.visible().non_nan_after(*times.end());
        // An open bucket that has only NaNs also remembers the last number before it.
        let after = after.or(self.source.samples.last()).filter(|after| after.time >= last.end);
        let samples = before.into_iter().chain([after]).flatten();
        let mut buckets = Vec::from_iter(samples.map(|sample| self.rule.grid.bucket(sample.time)));
        buckets.dedup();
        buckets
    }

    /// Recomputes a neighbour of the changed buckets. `written` is the change, unless that was a removal.
    fn refresh(&mut self, neighbour: Bucket, written: Option<Written>) {
        let is_open = self.rule.open.is_some_and(|open| open.start == neighbour.start);
        match (self.is_complete(neighbour), is_open) {
            (true, true) => self.reopen(neighbour),
            (true, false) => self.derived.extend(self.closed_sample(neighbour).map(Derived::PutIfPresent)),
            (false, true) => {}
            (false, false) => self.derived.extend(written.map(|written| Derived::Amend {
                start: neighbour.start,
                amendment: self.replacement(neighbour, written),
                if_absent: None,
            })),
        }
    }

    /// Returns the amendment for an incomplete bucket whose aggregate may have come from the stored samples alone.
    fn replacement(&self, bucket: Bucket, written: Written) -> Amendment {
        let stored = Recount::of_stored(self.source, self.rule.aggregator);
        let aggregates = stored.without(written).closed(bucket).zip(stored.closed(bucket));
        aggregates.map_or(Amendment::Keep, |(old, new)| Amendment::Replace { old: old.value, new: new.value })
    }

    fn update_closed(&mut self, bucket: Bucket, written: Written) {
        if self.is_complete(bucket) {
            return self.replace(bucket);
        }
        let aggregator = self.rule.aggregator;
        let [added, removed] = [Some(written.sample.value), written.replaced]
            .map(|value| value.filter(|it| aggregator.counts(*it)));
        let remaining = self.closed_sample(bucket).map(|sample| sample.value);
        let amendment = match (aggregator, added, remaining) {
            _ if self.may_be_counted_already(written.sample) => self.replacement(bucket, written),
            (Aggregator::Sum, ..) if added != removed => {
                Amendment::Add(added.unwrap_or(0.0) - removed.unwrap_or(0.0))
            }
            (Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll, ..) => {
                Amendment::Add(f64::from(added.is_some()) - f64::from(removed.is_some()))
            }
            (Aggregator::Min, Some(added), _) => Amendment::AtMost(added),
            (Aggregator::Max, Some(added), _) => Amendment::AtLeast(added),
            // Retention drops the oldest samples, so it has left the last one.
            (Aggregator::Last, _, Some(last)) => Amendment::Set(last),
            _ => Amendment::Keep,
        };
        self.derived.push(Derived::Amend { start: bucket.start, amendment, if_absent: remaining });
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

    /// Returns whether `sample` may repeat one that retention has dropped, as in a backfill after the retention was raised.
    const fn may_be_counted_already(&self, sample: Sample) -> bool {
        sample.time < self.source.trimmed_before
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
    first.start >= source.settings.oldest_kept(last_time)
        && [first, last].into_iter().all(|bucket| bucket.start >= source.trimmed_before || is_covered(bucket))
}
