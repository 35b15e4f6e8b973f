//! The division of time into buckets.

use crate::samples::TIME_MAX;
use std::ops::RangeInclusive;

/// The bucket that contains time 0 starts there, so it may be shorter than the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) start: u64,
    /// The start of the next bucket, which may be above [`TIME_MAX`].
    pub(crate) end: u64,
}

impl Bucket {
    pub(crate) fn times(self) -> RangeInclusive<u64> {
        self.start..=(self.end - 1).min(TIME_MAX)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grid {
    duration_ms: u64,
    alignment: u64,
}

impl Grid {
    /// Creates a grid in which a bucket starts at `alignment`. Returns `None` if the duration is 0, or a number is above
    /// [`TIME_MAX`].
    pub(crate) fn new(duration_ms: u64, alignment: u64) -> Option<Self> {
        let is_valid = (1..=TIME_MAX).contains(&duration_ms) && alignment <= TIME_MAX;
        is_valid.then_some(Self { duration_ms, alignment })
    }

    pub(crate) const fn duration_ms(self) -> u64 {
        self.duration_ms
    }

    pub(crate) const fn alignment(self) -> u64 {
        self.alignment
    }

    /// Returns the bucket that contains `time`.
    pub(crate) fn bucket(self, time: u64) -> Bucket {
        let time = time.min(TIME_MAX);
        let elapsed = (time + self.duration_ms - self.alignment % self.duration_ms) % self.duration_ms;
        Bucket { start: time.saturating_sub(elapsed), end: time + (self.duration_ms - elapsed) }
    }

    pub(crate) const fn after(self, bucket: Bucket) -> Bucket {
        Bucket { start: bucket.end, end: bucket.end.saturating_add(self.duration_ms) }
    }
}
