//! Changes to the record of backups (`capstan_proto::backups`).

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use capstan_proto::backups::{BACKUP_INTERVAL, BACKUP_SCHEDULE_START, LAST_BACKUP};
use capstan_proto::env::UnixMs;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::topology::Row;

/// Returns the change that sets the internal setting `name` to `value_ms`, or `None` if a client does not
/// write the record through that setting.
pub(super) fn record(state: &State, name: &str, value_ms: u64, now: UnixMs) -> Option<Change> {
    let row = |name: &str, ms: u64| Row::Setting {
        name: name.to_owned(),
        value: if ms == 0 { String::new() } else { ms.to_string() },
    };
    let before_ms = state.topology.setting_number(name);
    let (stored_ms, what) = match name {
        // A late request cannot make the backup look older, nor a client's fast clock hide a missing one.
        LAST_BACKUP => (value_ms.min(now.0).max(before_ms), "recorded a backup".to_owned()),
        BACKUP_INTERVAL if value_ms == 0 => (0, "stopped expecting scheduled backups".to_owned()),
        BACKUP_INTERVAL => (value_ms, format!("began to expect a backup every {} s", value_ms / 1000)),
        _ => return None,
    };
    let done = Done::SettingStored { value: stored_ms.to_string(), clamped_from: None };
    if stored_ms == before_ms {
        return Some(Change::nothing(done));
    }
    let mut rows = vec![row(name, stored_ms)];
    // Changing the interval keeps the start time, or two schedules could keep postponing the deadline.
    if name == BACKUP_INTERVAL && (before_ms == 0 || stored_ms == 0) {
        rows.push(row(BACKUP_SCHEDULE_START, if stored_ms == 0 { 0 } else { now.0 }));
    }
    let kind = if name == LAST_BACKUP { Kind::BackupRecorded } else { Kind::BackupScheduleChanged };
    let event = EventText::plain(kind, what, Subject::default());
    Some(Change::with_event(done, rows, event))
}
