//! Tests of the retention, each in a directory and in a bucket.

use super::retention::{ABANDONED_AFTER_MS, Series, is_reserved_name};
use super::{is_data_lost, reason_to_keep_all, remaining};
use crate::admin::recovery::backup::bucket::Prefix;
use crate::admin::recovery::backup::fixtures::{GROUP, backup, backup_with, put};
use crate::admin::recovery::backup::folder::Folder;
use crate::admin::recovery::backup::in_use::InUse;
use crate::admin::recovery::backup::stored;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::Version;
use capstan_proto::rpc::v1;
use capstan_proto::settings::UNFINISHED_RESTORE;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Row, Topology};
use std::ops::RangeInclusive;
use std::time::Duration;

fn daily(destination: Folder) -> Series {
    Series { destination, group: GROUP.to_owned(), interval_seconds: 86_400 }
}

async fn in_both(test: impl AsyncFn(Series)) {
    let dir = tempfile::tempdir().expect("a directory");
    for destination in [Folder::Directory(dir.path().to_owned()), Folder::Bucket(Prefix::in_memory())] {
        test(daily(destination)).await;
    }
}

async fn take(series: &Series, times: &[u64]) {
    take_slots(series, times, 0..=16_383).await;
}

/// Takes a backup of `slots` at each of `times`. The index of its version equals its time.
async fn take_slots(series: &Series, times: &[u64], slots: RangeInclusive<u16>) {
    let [first, last] = [slots.start(), slots.end()].map(|number| Slot::new(*number).expect("a slot"));
    for time in times {
        backup_with(&series.folder(UnixMs(*time)), &series.group, &[], |manifest| {
            manifest.shards[0].slots = vec![SlotRange { first, last }];
            manifest.version = version(*time).to_string();
        })
        .await;
    }
}

const fn version(index: u64) -> Version {
    Version { generation: 1, index }
}

async fn files(folder: &Folder) -> Vec<String> {
    folder.entries().await.unwrap_or_default().files.into_keys().collect()
}

/// Applies the retention as the run of time `own`, and returns which of the times 0 to 9 still have files.
async fn left_after(series: &Series, own: u64, keep: u32) -> Vec<u64> {
    left_after_loss(series, own, keep, None).await
}

/// Like [`left_after`], with a loss of data in the history at the version with the index `loss`.
async fn left_after_loss(series: &Series, own: u64, keep: u32, loss: Option<u64>) -> Vec<u64> {
    series.apply_retention(UnixMs(own), keep, loss.map(version)).await.expect("the retention");
    let mut left = Vec::new();
    for time in 0..10 {
        left.extend((!files(&series.folder(UnixMs(time))).await.is_empty()).then_some(time));
    }
    left
}

#[tokio::test]
async fn retention_keeps_the_newest_backups() {
    in_both(async |series| {
        take(&series, &[1, 2, 3, 4]).await;
        assert_eq!(left_after(&series, 4, 9).await, [1, 2, 3, 4]);
        assert_eq!(left_after(&series, 4, 2).await, [3, 4]);
        assert_eq!(left_after(&series, 4, 0).await, [4]);
        assert_eq!(series.destination.entries().await.unwrap().folders.len(), 1);
    })
    .await;
}

#[tokio::test]
async fn damaged_backups_do_not_count_and_never_push_out_the_last_good_one() {
    in_both(async |series| {
        take(&series, &[1, 2, 3, 4]).await;
        for time in [1, 3, 4] {
            series.folder(UnixMs(time)).remove("shard-1").await.unwrap();
        }
        assert_eq!(series.newest().await, Some(UnixMs(2)));
        assert_eq!(left_after(&series, 4, 1).await, [2, 3, 4]);
        take(&series, &[5]).await;
        assert_eq!(left_after(&series, 5, 2).await, [2, 3, 4, 5]);
        assert_eq!(left_after(&series, 5, 1).await, [5]);
    })
    .await;
}

#[tokio::test]
async fn backups_that_lack_slots_replace_only_those_with_no_other_slots() {
    in_both(async |series| {
        take(&series, &[0, 1]).await;
        take_slots(&series, &[2, 3, 4], 0..=8191).await;
        assert_eq!(left_after(&series, 4, 2).await, [0, 1, 3, 4]);
        take_slots(&series, &[5, 6], 1..=16_383).await;
        assert_eq!(left_after(&series, 6, 1).await, [1, 4, 6]);
        take(&series, &[7]).await;
        assert_eq!(left_after(&series, 7, 1).await, [7]);
    })
    .await;
}

#[tokio::test]
async fn backups_that_lack_unexplained_keys_replace_no_complete_one() {
    in_both(async |series| {
        for time in 1..=3 {
            let folder = series.folder(UnixMs(time));
            backup_with(&folder, GROUP, &[], |manifest| manifest.lacks_unexplained_keys = time > 1).await;
        }
        assert_eq!(left_after(&series, 3, 1).await, [1, 3]);
    })
    .await;
}

#[tokio::test]
async fn last_backup_before_a_loss_stays_until_the_next_loss_even_if_the_history_forgets() {
    in_both(async |series| {
        take(&series, &[0, 1, 2, 4]).await;
        series.folder(UnixMs(2)).remove("shard-1").await.unwrap();
        assert_eq!(left_after_loss(&series, 4, 1, Some(3)).await, [1, 4]);
        take(&series, &[5]).await;
        assert_eq!(left_after(&series, 5, 1).await, [1, 5]);
        take_slots(&series, &[6], 0..=99).await;
        take(&series, &[7]).await;
        assert_eq!(left_after_loss(&series, 7, 1, Some(7)).await, [5, 6, 7]);
    })
    .await;
}

#[tokio::test]
async fn second_loss_does_not_remove_the_only_backup_with_keys() {
    in_both(async |series| {
        backup_with(&series.folder(UnixMs(0)), &series.group, &[], |manifest| {
            manifest.shards[0].data.as_mut().expect("a file").keys = 500;
            manifest.version = version(0).to_string();
        })
        .await;
        for (time, left) in [(2, &[0, 2][..]), (4, &[0, 2, 4]), (6, &[0, 4, 6])] {
            take(&series, &[time]).await;
            assert_eq!(left_after_loss(&series, time, 1, Some(time - 1)).await, left);
        }
    })
    .await;
}

#[test]
fn empty_promotion_and_slots_of_a_dead_shard_are_losses_of_data() {
    let moved = "ended migration 1 of shard 3: slots 0-5 to shard 1";
    let promoted = "promoted node 12ab to primary of shard 3 in epoch 17";
    let events = [
        (format!("{promoted}, empty: data lost"), "", true),
        (moved.to_owned(), "every node of the source shard is dead: data lost", true),
        (format!("{promoted}, possible loss"), "", false),
        (promoted.to_owned(), "", false),
    ];
    for (what, evidence, is_lost) in events {
        let event = v1::HistoryEvent { what, evidence: evidence.to_owned(), ..v1::HistoryEvent::default() };
        assert_eq!(is_data_lost(&event), is_lost, "{}", event.what);
    }
}

#[test]
fn standby_loses_data_when_it_accepts_a_loss_or_rejoins() {
    use capstan_proto::event::{Facts, Kind};
    for (kind, is_lost) in
        [(Kind::SourceLossAccepted, true), (Kind::FollowingBegun, true), (Kind::StandbyCopied, false)]
    {
        let event =
            v1::HistoryEvent { facts: Some((&Facts::from(kind)).into()), ..v1::HistoryEvent::default() };
        assert_eq!(is_data_lost(&event), is_lost, "{kind:?}");
    }
}

#[tokio::test]
async fn run_removes_no_backup_that_began_after_its_own() {
    in_both(async |series| {
        take(&series, &[1, 2, 3]).await;
        assert_eq!(left_after(&series, 2, 1).await, [2, 3]);
        assert_eq!(left_after(&series, 3, 1).await, [3]);
        assert_eq!(left_after(&series, 2, 1).await, [3]);
    })
    .await;
}

#[tokio::test]
async fn retention_leaves_everything_that_the_schedule_did_not_write() {
    in_both(async |series| {
        take(&series, &[1, 9]).await;
        let at = |time| series.folder(UnixMs(time));
        let other = Series { group: "f".repeat(32), ..daily(series.destination.clone()) };
        let weekly = Series { interval_seconds: 7 * 86_400, ..daily(series.destination.clone()) };
        let copy = series.destination.join(&format!("{}.keep", at(1).name()));
        let foreign = [
            (series.destination.join("monday"), GROUP),
            (copy, GROUP),
            (at(1).join("until-1970-01-01T000000.002Z"), GROUP),
            (other.folder(UnixMs(1)), other.group.as_str()),
            (weekly.folder(UnixMs(1)), GROUP),
            // A cluster whose id starts like ours.
            (at(2), "0123456789abcdef0123456789abffff"),
        ];
        for (folder, group) in &foreign {
            backup(folder, group, &[]).await;
        }
        for (time, name) in [(1, "notes"), (1, "shard-99"), (3, "manifest"), (3, "shard-1"), (4, "shard-1")] {
            put(&at(time), name, "not ours").await;
        }
        assert_eq!(left_after(&series, 9, 1).await, [1, 2, 3, 4, 9]);
        assert_eq!(files(&at(1)).await, ["notes", "shard-99"]);
        assert_eq!(files(&at(3)).await, ["manifest", "shard-1"]);
        for (folder, _) in &foreign {
            assert!(stored::manifest(folder).await.is_ok(), "{folder}");
        }
    })
    .await;
}

#[tokio::test]
async fn unfinished_backup_is_removed_only_once_no_run_can_be_writing_it() {
    in_both(async |series| {
        for (time, name) in [(1, "unfinished"), (1, "shard-1"), (1, "shard-1.txt"), (2, "unfinished")] {
            put(&series.folder(UnixMs(time)), name, "x").await;
        }
        take(&series, &[2 + ABANDONED_AFTER_MS]).await;
        assert_eq!(left_after(&series, 2 + ABANDONED_AFTER_MS, 1).await, [1, 2]);
        assert_eq!(files(&series.folder(UnixMs(1))).await, ["shard-1.txt"]);
    })
    .await;
}

#[tokio::test]
async fn backup_stays_while_a_restore_reads_it_or_until_the_marker_of_a_killed_one_expires() {
    in_both(async |series| {
        take(&series, &[1, 2, 3]).await;
        let reading = InUse::mark(&series.folder(UnixMs(1)), UnixMs(4)).await;
        std::mem::forget(InUse::mark(&series.folder(UnixMs(2)), UnixMs(4)).await);
        take(&series, &[5]).await;
        assert_eq!(left_after(&series, 5, 1).await, [1, 2, 5]);
        assert!(stored::manifest(&series.folder(UnixMs(1))).await.is_ok());
        drop(reading);
        crate::admin::cleanup::finish().await;
        assert_eq!(left_after(&series, 5, 1).await, [2, 5]);
        take(&series, &[5 + ABANDONED_AFTER_MS]).await;
        assert!(left_after(&series, 5 + ABANDONED_AFTER_MS, 1).await.is_empty());
    })
    .await;
}

#[tokio::test]
async fn retention_does_not_follow_a_link() {
    let dir = tempfile::tempdir().expect("a directory");
    let series = daily(Folder::Directory(dir.path().to_owned()));
    backup(&series.destination.join("archived"), GROUP, &[]).await;
    std::os::unix::fs::symlink("archived", series.folder(UnixMs(1)).to_string()).unwrap();
    take(&series, &[2]).await;
    assert_eq!(left_after(&series, 2, 1).await, [1, 2]);
}

#[tokio::test]
async fn backup_during_an_unfinished_restore_replaces_no_other() {
    let series = daily(Folder::Bucket(Prefix::in_memory()));
    let mut manifest = backup(&series.destination, GROUP, &[]).await;
    assert_eq!(reason_to_keep_all(&manifest, &series), None);
    let mut state = Topology::default();
    state.set(Row::Setting { name: UNFINISHED_RESTORE.to_owned(), value: "1".to_owned() });
    let saved = capstan_node::view::saved::write(&state);
    manifest.state = saved.iter().flatten().map(|byte| format!("{byte:02x}")).collect();
    assert!(reason_to_keep_all(&manifest, &series).is_some_and(|why| why.contains("restore")));
}

#[test]
fn only_exact_names_of_scheduled_backups_are_reserved() {
    assert!(is_reserved_name("scheduled-0123456789ab-86400s-2026-11-24T140259.000Z"));
    for name in [
        "scheduled-monday",
        "scheduled-0123456789ab-86400s-2026-11-24T140259Z",
        "scheduled--86400s-2026-11-24T140259.000Z",
    ] {
        assert!(!is_reserved_name(name), "{name}");
    }
}

#[test]
fn restarted_schedule_waits_for_the_rest_of_the_interval() {
    let wait = |newest: Option<u64>| {
        remaining(newest.map(UnixMs), Duration::from_secs(10), UnixMs(20_000)).as_secs()
    };
    assert_eq!([None, Some(0), Some(17_000), Some(99_000)].map(wait), [0, 0, 7, 10]);
}
