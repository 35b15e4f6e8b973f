//! Collects the times at which the commands of a replication stream may have changed a series. Does no I/O.

use crate::resp::number;
use std::ops::RangeInclusive;

/// Times that are at most this far apart are read as one range.
const GAP_MS_MAX: i64 = 60_000;
/// Maximum number of ranges for one series. More are merged into one.
const RANGES_MAX: usize = 64;

/// A range of timestamps, in milliseconds.
pub(super) type Times = RangeInclusive<i64>;

/// The samples of one series that a command may have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::import) enum Touch {
    Written(i64),
    Deleted(Times),
    /// The last sample or a new one. Redis replicates TS.INCRBY without the time that it has chosen.
    End,
}

impl Touch {
    /// Returns the series that a command changes, or `None` unless it changes only samples. `name` is in upper case.
    pub(in crate::import) fn of<'a>(name: &[u8], args: &[&'a [u8]]) -> Option<Vec<(&'a [u8], Self)>> {
        let written = |time| number(time).map_or(Self::End, Self::Written);
        let bound = |text: &[u8]| match text {
            b"-" => Some(0),
            b"+" => Some(i64::MAX),
            _ => number(text),
        };
        Some(match (name, args) {
            (b"TS.ADD", [key, time, ..]) => vec![(*key, written(time))],
            (b"TS.MADD", _) => {
                args.as_chunks::<3>().0.iter().map(|[key, time, _]| (*key, written(time))).collect()
            }
            (b"TS.INCRBY" | b"TS.DECRBY", [key, options @ ..]) => {
                // The word may also be the name of a label, so the end counts in any case.
                let times =
                    options.array_windows().filter(|[word, _]| word.eq_ignore_ascii_case(b"TIMESTAMP"));
                times.map(|[_, time]| written(time)).chain([Self::End]).map(|touch| (*key, touch)).collect()
            }
            (b"TS.DEL", [key, from, to]) => vec![(*key, Self::Deleted(bound(from)?..=bound(to)?))],
            _ => return None,
        })
    }
}

/// The samples of one series that may differ between the source and the target.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::import) struct Touched {
    /// Ascending and disjoint.
    pub(super) ranges: Vec<Times>,
    /// Whether the samples from the target's last one onwards may differ too.
    pub(super) has_end: bool,
    has_deletion: bool,
}

impl Touched {
    /// Adds `touch`, and returns by how many bytes the ranges have grown.
    pub(in crate::import) fn add(&mut self, touch: Touch) -> usize {
        let before = self.ranges.len();
        match touch {
            Touch::Written(time) => self.cover(time..=time),
            Touch::Deleted(times) => {
                self.has_deletion = true;
                self.cover(times);
            }
            // After a deletion, the source's end may be anywhere before the target's.
            Touch::End if self.has_deletion => self.cover(0..=i64::MAX),
            Touch::End => self.has_end = true,
        }
        self.ranges.len().saturating_sub(before) * size_of::<Times>()
    }

    pub(super) fn cover(&mut self, times: Times) {
        let (mut from, mut to) = (*times.start().max(&0), *times.end());
        if from > to {
            return;
        }
        let merges_all = self.ranges.len() >= RANGES_MAX;
        self.ranges.retain(|range| {
            let is_apart = range.end().saturating_add(GAP_MS_MAX) < from
                || to.saturating_add(GAP_MS_MAX) < *range.start();
            if merges_all || !is_apart {
                (from, to) = (from.min(*range.start()), to.max(*range.end()));
            }
            is_apart && !merges_all
        });
        let at = self.ranges.partition_point(|range| *range.start() < from);
        self.ranges.insert(at, from..=to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn touched(lines: &[&str]) -> Touched {
        let mut touched = Touched::default();
        for line in lines {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            for (_, touch) in
                Touch::of(words[0], &words[1..]).unwrap().into_iter().filter(|(key, _)| *key == b"k")
            {
                touched.add(touch);
            }
        }
        touched
    }

    #[test]
    fn a_late_sample_does_not_widen_the_range_of_the_recent_ones() {
        let found = touched(&["TS.ADD k 900000 1", "TS.MADD k 5 1 other 400000 1 k 900100 2"]);
        assert_eq!((found.ranges, found.has_end), (vec![5..=5, 900_000..=900_100], false));
    }

    #[test]
    fn a_write_without_a_time_touches_the_end_or_after_a_deletion_everything() {
        assert!(touched(&["TS.INCRBY k 1"]).has_end && touched(&["TS.ADD k * 1"]).has_end);
        assert_eq!(touched(&["TS.DECRBY k 1 timestamp 7"]).ranges, [Times::new(7, 7)]);
        assert_eq!(touched(&["TS.DEL k 500 +", "TS.INCRBY k 1"]).ranges, [Times::new(0, i64::MAX)]);
    }

    #[test]
    fn scattered_times_take_a_bounded_number_of_ranges() {
        let (mut touched, times) = (Touched::default(), (0..1000).map(|n| n * 7 % 1000 * 1_000_000));
        times.clone().for_each(|time| _ = touched.add(Touch::Written(time)));
        assert!(touched.ranges.len() <= RANGES_MAX);
        assert!(times.clone().all(|time| touched.ranges.iter().any(|range| range.contains(&time))));
    }
}
