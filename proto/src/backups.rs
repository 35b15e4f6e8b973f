//! The cluster state's record of backups: when the last one was taken, and how often one is expected.
//!
//! It is stored in internal settings, from feature level 8 on. Each value is in milliseconds, and 0 means
//! none.

use crate::env::UnixMs;
use crate::topology::Topology;

/// The time of the newest backup with keys.
pub const LAST_BACKUP: &str = "last-backup";
/// The interval of `capstan backup schedule`.
pub const BACKUP_INTERVAL: &str = "backup-interval";
/// The time at which the schedule began. The meta group sets it.
pub const BACKUP_SCHEDULE_START: &str = "backup-scheduled";
/// The internal settings of the record.
pub const BACKUP_SETTINGS: [&str; 3] = [LAST_BACKUP, BACKUP_INTERVAL, BACKUP_SCHEDULE_START];

/// What the cluster state knows of backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backups {
    /// The time of the newest backup with keys.
    pub last: Option<UnixMs>,
    /// `None` if no backups are scheduled.
    pub interval_ms: Option<u64>,
    /// The time after which a scheduled backup is overdue: one and a half intervals after the last backup,
    /// or after the schedule began if that is later.
    pub deadline: Option<UnixMs>,
}

impl Topology {
    /// Returns the record of backups.
    #[must_use]
    pub fn backups(&self) -> Backups {
        let [last, interval_ms, scheduled] =
            BACKUP_SETTINGS.map(|name| Some(self.setting_number(name)).filter(|ms| *ms > 0));
        let since = last.max(scheduled).unwrap_or(0);
        let deadline = interval_ms.map(|ms| UnixMs(since.saturating_add(ms).saturating_add(ms / 2)));
        Backups { last: last.map(UnixMs), interval_ms, deadline }
    }
}
