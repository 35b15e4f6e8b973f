//! Backups of a plain group.

use super::fixture::PlainGroup;
use super::model::{Model, read_lists};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::talk::Talk;
use capstan_tests::wait::{eventually, until, wait_until};
use std::time::Duration;

/// An idle primary writes a timestamp every second.
const NEXT_TIMESTAMP_WAIT: Duration = Duration::from_secs(3);

/// Returns a time up to which `backup` can be restored with every write so far.
fn restorable_time(group: &PlainGroup, backup: &str) -> String {
    let now = || {
        let dir = tempfile::tempdir().expect("a directory");
        let taken = group.run(&format!("backup create {} --topology-only", dir.path().display()));
        taken["backup"]["taken"].as_str().expect("a time").to_owned()
    };
    let written = now();
    eventually("the log has a timestamp after the last write", || {
        let time = now();
        let dry_run = format!("backup restore {backup} --replace --dry-run --until {time}");
        // A time before the first timestamp after the backup, or within a stall, never becomes restorable.
        if !wait_until(NEXT_TIMESTAMP_WAIT, || group.attempt(&dry_run).0 == 0) {
            println!("trying a later time than {time}: {}", group.attempt(&dry_run).1);
            return None;
        }
        (group.run(&dry_run)["backup"]["until"]["complete"].as_str() > Some(&written)).then_some(time)
    })
}

#[test]
#[ignore = "slow"]
fn backup_under_flushdb_swapdb_and_move_restores_to_a_point_in_time() {
    let (group, mut model) = (PlainGroup::start(2, &["--log-retention=3600"]), Model::new());
    let (mut primary, backup) = (Talk::to(group.primary()), group.fleet.path("backup").display().to_string());
    model.write(&mut primary, 300);
    let mut states_during_backup = vec![model.lists.clone()];
    std::thread::scope(|scope| {
        let taking = scope.spawn(|| group.run(&format!("backup create {backup} --timeout 60")));
        // Each FLUSHDB and SWAPDB adds a record for every slot, so the backup needs the pauses to catch up.
        until("the backup is complete", || {
            model.write(&mut primary, 1);
            states_during_backup.push(model.lists.clone());
            taking.is_finished()
        });
    });
    model.write(&mut primary, 300);
    let (time, state_at_time) = (restorable_time(&group, &backup), model.lists.clone());
    model.write(&mut primary, 100);

    group.run(&format!("backup restore {backup} --replace --yes --until {time}"));
    assert_eq!(read_lists(group.primary()), state_at_time);
    group.run(&format!("backup restore {backup} --replace --yes"));
    assert!(states_during_backup.contains(&read_lists(group.primary())));
    group.await_health();

    let cluster = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("it starts");
    let (code, _, error) = cluster.admin.run(&["backup", "restore", &backup, "--yes"]);
    assert!(code == 1 && error.contains("restore it into a plain group"), "{code}: {error}");
    assert!(error.contains("nothing was changed"), "{error}");
}

#[test]
#[ignore = "slow"]
fn restore_into_a_cluster_names_a_compaction_rule_that_spans_slots() {
    let group = PlainGroup::start(2, &[]);
    let (mut primary, backup) = (Talk::to(group.primary()), group.fleet.path("backup").display().to_string());
    for line in ["TS.CREATE raw", "TS.CREATE sums", "TS.CREATERULE raw sums AGGREGATION sum 10"] {
        assert_eq!(primary.ask(line), "+OK");
    }
    group.run(&format!("backup create {backup}"));

    let cluster = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("it starts");
    for (flag, expected) in
        [("--dry-run", "whether the keys of a compaction rule"), ("--yes", "spans two slots")]
    {
        let (code, output, error) =
            cluster.admin.run(&["backup", "restore", &backup, "--keep-settings", flag]);
        assert!(code == 0 && format!("{output}{error}").contains(expected), "{code}: {output}{error}");
    }
}

#[test]
#[ignore = "slow"]
fn dump_of_a_replica_has_a_renamed_key_exactly_once() {
    let group = PlainGroup::start(2, &[]);
    let (mut primary, mut replica) = (Talk::to(group.primary()), Talk::to(group.replicas()[0]));
    assert_eq!(primary.ask("SET first unique-value"), "+OK");
    assert_eq!(primary.ask("WAIT 1 0"), ":1");
    let dump =
        std::path::Path::new(replica.ask("CONFIG GET dir").trim_start_matches("*2 dir ")).join("dump.rdb");
    std::thread::scope(|scope| {
        let saving = scope.spawn(|| {
            for _ in 0..10 {
                assert_eq!(replica.ask("SAVE"), "+OK");
                let file = std::fs::read(&dump).expect("a dump");
                assert_eq!(String::from_utf8_lossy(&file).matches("unique-value").count(), 1);
            }
        });
        while !saving.is_finished() {
            assert_eq!(primary.ask("RENAME first second"), "+OK");
            assert_eq!(primary.ask("RENAME second first"), "+OK");
        }
    });
}
