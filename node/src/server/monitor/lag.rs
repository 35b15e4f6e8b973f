//! Converts a replica's position to a lag in seconds, by recording when the log reached each batch number.
//! This module does no I/O.

use capstan_proto::env::BootInstant;
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of samples in a `Timeline`, enough for ten minutes of continuous writes. A longer lag is
/// reported as the age of the oldest sample.
const SAMPLES_MAX: usize = 6000;

/// Batch numbers in ascending order, each with the time at which it was first seen as the newest.
#[derive(Debug, Default)]
pub(super) struct Timeline(VecDeque<(u64, BootInstant)>);

impl Timeline {
    /// Records that `newest` is the log's last batch at `now`.
    pub(super) fn note(&mut self, newest: u64, now: BootInstant) {
        // A rewind or a full sync can shorten the log.
        self.0.truncate(self.0.partition_point(|(batch, _)| *batch <= newest));
        if self.0.back().is_some_and(|(batch, _)| *batch == newest) {
            return;
        }
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((newest, now));
    }

    /// Returns the age of the oldest batch after `acked`, or zero if there is none.
    pub(super) fn lag(&self, acked: u64, now: BootInstant) -> Duration {
        let missing = self.0.get(self.0.partition_point(|(batch, _)| *batch <= acked));
        missing.map_or(Duration::ZERO, |(_, seen)| now.since(*seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_missing_batch() {
        let mut timeline = Timeline::default();
        for (newest, now) in [(0, 0), (5, 10), (5, 20), (9, 30)] {
            timeline.note(newest, BootInstant(now));
        }
        let lags =
            |timeline: &Timeline| [0, 4, 5, 9].map(|acked| timeline.lag(acked, BootInstant(100)).as_nanos());
        assert_eq!(lags(&timeline), [90, 90, 70, 0]);
        timeline.note(3, BootInstant(40));
        assert_eq!(lags(&timeline), [60, 0, 0, 0]);
        (4..10_000).for_each(|newest| timeline.note(newest, BootInstant(50)));
        assert_eq!(timeline.0.len(), SAMPLES_MAX);
    }
}
