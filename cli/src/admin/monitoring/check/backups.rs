//! The age of the last backup, and the warning that a scheduled one is overdue.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::output;
use capstan_proto::backups::Backups;
use capstan_proto::env::UnixMs;
use serde::Serialize;

/// What `status`, `check` and the console say about backups.
#[derive(Serialize)]
pub(in crate::admin) struct BackupReport {
    last: Option<String>,
    age_ms: Option<u64>,
    /// `None` if no backups are scheduled.
    interval_ms: Option<u64>,
    /// Whether a scheduled backup is late by half its interval.
    pub(in crate::admin) overdue: bool,
}

impl BackupReport {
    pub(in crate::admin) fn of(backups: Backups, now: UnixMs) -> Self {
        Self {
            last: backups.last.map(|last| output::time(last.0)),
            age_ms: backups.last.map(|last| now.0.saturating_sub(last.0)),
            interval_ms: backups.interval_ms,
            overdue: backups.deadline.is_some_and(|deadline| now > deadline),
        }
    }

    /// Formats the age of the last backup in whole units, as in `3 h ago`.
    pub(in crate::admin) fn age(&self) -> String {
        match self.age_ms.map(|ms| ms / 1000) {
            None => "none recorded".to_owned(),
            Some(seconds @ 0..120) => format!("{seconds} s ago"),
            Some(seconds @ 120..7200) => format!("{} min ago", seconds / 60),
            Some(seconds @ 7200..172_800) => format!("{} h ago", seconds / 3600),
            Some(seconds) => format!("{} days ago", seconds / 86_400),
        }
    }

    /// Describes the schedule, or returns `None` if there is none.
    pub(in crate::admin) fn schedule(&self) -> Option<String> {
        let prefix = if self.overdue { "overdue: " } else { "" };
        Some(format!("{prefix}expected every {}", output::duration(self.interval_ms?)))
    }

    /// Returns the age and the schedule as one line.
    pub(in crate::admin) fn summary(&self) -> String {
        self.schedule().map_or_else(|| self.age(), |schedule| format!("{}, {schedule}", self.age()))
    }

    /// Describes the schedule and the last backup, or returns `None` if there is no schedule.
    pub(super) fn line(&self) -> Option<String> {
        let last = match self.age_ms {
            Some(age_ms) => format!("the last good one is {} old", output::duration(age_ms)),
            None => "none has succeeded yet".to_owned(),
        };
        Some(format!("a backup is expected every {}, and {last}", output::duration(self.interval_ms?)))
    }
}

pub(super) fn overdue(backups: Backups, now: UnixMs) -> Option<Finding> {
    let report = BackupReport::of(backups, now);
    let what = report.line().filter(|_| report.overdue)?;
    Some(Finding::new(Kind::BackupOverdue, Subject::Cluster, what).advise(
        "see the log of `capstan backup schedule`; if the schedule has ended, run `capstan backup unschedule`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::backups::BACKUP_SETTINGS;
    use capstan_proto::topology::{Row, Topology};

    /// `record` has the time of the last backup, the interval and the start of the schedule.
    fn warning(record: [u64; 3], now: u64) -> Option<String> {
        let mut topology = Topology::default();
        for (name, value) in BACKUP_SETTINGS.into_iter().zip(record) {
            topology.set(Row::Setting { name: name.to_owned(), value: value.to_string() });
        }
        overdue(topology.backups(), UnixMs(now)).map(|found| found.what)
    }

    #[test]
    fn summary_has_the_age_in_whole_units_and_says_when_a_backup_is_overdue() {
        let summary = |last: Option<u64>, interval_ms: Option<u64>, now| {
            let backups = Backups { last: last.map(UnixMs), interval_ms, deadline: interval_ms.map(UnixMs) };
            BackupReport::of(backups, UnixMs(now)).summary()
        };
        assert_eq!(summary(None, None, 9), "none recorded");
        assert_eq!(
            [119_999, 120_000, 7_200_000, 172_800_000].map(|now| summary(Some(0), None, now)),
            ["119 s ago", "2 min ago", "2 h ago", "2 days ago"]
        );
        assert_eq!(summary(Some(0), Some(5000), 5000), "5 s ago, expected every 5.0 s");
        assert_eq!(summary(None, Some(5000), 5001), "none recorded, overdue: expected every 5.0 s");
    }

    #[test]
    fn backup_is_overdue_half_an_interval_late_and_only_with_a_schedule() {
        assert_eq!(warning([1000, 0, 0], u64::MAX), None);
        assert_eq!(warning([1000, 200, 500], 1300), None);
        assert!(warning([1000, 200, 500], 1301).is_some_and(|what| what.ends_with("is 301 ms old")));
        assert_eq!(warning([1000, 200, 5000], 5300), None, "a new schedule gets time for its first backup");
        assert!(warning([0, 200, 500], 801).is_some_and(|what| what.ends_with("none has succeeded yet")));
    }
}
