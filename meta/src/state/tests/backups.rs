//! The record of backups.

use super::builders::Fixture;
use crate::state::Operation;
use capstan_proto::backups::{BACKUP_INTERVAL, LAST_BACKUP};
use capstan_proto::env::UnixMs;

fn set(name: &str, value_ms: u64) -> Operation {
    Operation::SetSetting { name: name.to_owned(), value: value_ms.to_string() }
}

fn at_newest_level() -> Fixture {
    let mut cluster = Fixture::cluster();
    cluster.raise_level();
    cluster
}

#[test]
fn backups_are_not_recorded_below_level_8() {
    let mut cluster = Fixture::cluster();
    for name in [LAST_BACKUP, BACKUP_INTERVAL] {
        cluster.refused(set(name, 1));
    }
}

#[test]
fn time_of_the_last_backup_never_goes_back_or_into_the_future() {
    let mut cluster = at_newest_level();
    cluster.done(set(LAST_BACKUP, 2));
    cluster.done(set(LAST_BACKUP, 1));
    assert_eq!(cluster.state.topology().backups().last, Some(UnixMs(2)));
    cluster.done(set(LAST_BACKUP, u64::MAX));
    let now = cluster.state.history().iter().next_back().map(|event| event.time);
    assert_eq!(cluster.state.topology().backups().last, now);
}

#[test]
fn repeating_or_changing_a_schedule_does_not_restart_its_deadline() {
    let mut cluster = at_newest_level();
    cluster.done(set(BACKUP_INTERVAL, 2000));
    let began = cluster.state.history().iter().next_back().expect("an event").time;
    for interval_ms in [2000, 4000, 2000] {
        cluster.done(set(BACKUP_INTERVAL, interval_ms));
    }
    assert_eq!(cluster.state.topology().backups().deadline, Some(UnixMs(began.0 + 3000)));
    cluster.done(set(BACKUP_INTERVAL, 0));
    assert_eq!(cluster.state.topology().backups().deadline, None);
}
