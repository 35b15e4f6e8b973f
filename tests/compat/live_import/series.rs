//! Imports time series with compaction rules from another Capstan.

use super::{CUTOVER, Job, ask, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::wait::until;
use rustix::process::Signal;

const RULES: &str = "TS.CREATE s DUPLICATE_POLICY LAST IGNORE 1 0.5; TS.CREATE sum; TS.CREATE avg; \
                     TS.CREATERULE s sum AGGREGATION sum 100; TS.CREATERULE s avg AGGREGATION avg 100 7";
const SAMPLES: &str = "TS.MADD s 10 1 s 20 2 s 110 4 s 120 8";
/// A rule whose open bucket has a sample that retention has removed from the series.
const OUTLIVED: &str = "TS.CREATE s RETENTION 5; TS.CREATE sum; TS.CREATERULE s sum AGGREGATION sum 1000000; TS.ADD s 1 1; TS.ADD s 50 2";

/// Returns a source on which `script` has run, an empty target, and their job.
fn prepare(script: &str) -> (Server, Server, Job) {
    let [source, target] = [(); 2].map(|()| capstan_node(&[]).expect("a node"));
    run(&source, script);
    let job = Job::new(source.address(), target.address());
    (source, target, job)
}

/// Waits until both servers have the same samples and open buckets for `keys`.
#[track_caller]
fn await_same(source: &Server, target: &Server, keys: &[&str]) {
    for line in keys.iter().map(|key| format!("TS.RANGE {key} - + LATEST")) {
        let wanted = run(source, &line);
        until(&format!("{line} gives {wanted}"), || ask(target.address(), &line) == wanted);
    }
}

#[test]
fn rules_and_open_buckets_arrive_by_snapshot_and_by_scan() {
    for method in ["psync", "scan"] {
        let unopened = "TS.CREATE max; TS.CREATERULE s max AGGREGATION max 100";
        let (source, target, job) = prepare(&format!("{RULES}; {SAMPLES}; {unopened}"));
        let output = job.start(&["--once", "--method", method]).exits_with(0);
        assert!(!output.contains("open bucket"), "{output}");
        job.compare(&[], 0);
        for server in [&source, &target] {
            run(server, "TS.ADD s 121 8.25; TS.ADD s 130 16; TS.ADD s 500 1");
        }
        await_same(&source, &target, &["s", "sum", "avg", "max"]);
    }
}

#[test]
fn samples_and_expiry_times_arrive_without_another_copy_of_their_series() {
    let (source, target, job) = prepare(&format!("{RULES}; {SAMPLES}"));
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    let many = String::from_iter((100..3000).map(|n| format!(" s {} {n}.1", n * 10)));
    for script in
        [&format!("TS.MADD{many}"), "TS.ADD s 15 32; TS.INCRBY s 5 TIMESTAMP 40000", "TS.DEL s 110 20000"]
    {
        run(&source, &format!("{script}; PEXPIREAT s 99999999999999"));
        await_same(&source, &target, &["s", "sum", "avg"]);
    }
    job.compare(&[], 0);
    assert!(run(&target, "INFO commandstats").contains("cmdstat_restore:calls=3,"));
    import.0.signal(Signal::INT);
    import.exits_with(130);
}

#[test]
fn rules_follow_renames_and_deletions_and_survive_a_kill() {
    let (source, target, job) = prepare(&format!("{RULES}; {SAMPLES}"));
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&source, "RENAME sum total; TS.ADD s 130 16; RENAME s t; TS.ALTER avg LABELS a b; TS.ADD t 250 1");
    await_same(&source, &target, &["t", "total", "avg"]);
    run(&source, "TS.ADD t 350 3; TS.DELETERULE t avg; TS.ADD t 450 5");
    import.0.stop(Signal::KILL);
    run(&source, "TS.ADD t 30 64; TS.ADD t 460 7");
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    job.compare(&[], 0);
    run(&source, "MULTI; TS.ADD t 900 1; DEL t; EXEC");
    await_same(&source, &target, &["total", "avg"]);
    import.0.signal(Signal::INT);
    import.exits_with(130);
    job.import(&CUTOVER);
    job.compare(&[], 0);
}

#[test]
fn a_destination_gets_its_last_samples_if_its_source_is_deleted_during_the_first_copy() {
    let (source, target, job) = prepare(&format!("{RULES}; {SAMPLES}"));
    run(&target, "CLIENT PAUSE 60000 WRITE");
    let mut import = job.start(&[]);
    until("the snapshot has been sent", || run(&source, "INFO replication").contains("state=online"));
    run(&source, "TS.ADD s 900 1; DEL s");
    run(&target, "CLIENT UNPAUSE");
    import.event("in_sync", "");
    await_same(&source, &target, &["sum", "avg"]);
    import.0.signal(Signal::INT);
    import.exits_with(130);
}

#[test]
fn a_renamed_destination_gets_its_last_samples_if_its_source_is_deleted_during_its_copy() {
    let (source, target, job) = prepare(&format!("{RULES}; {SAMPLES}"));
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&target, "CLIENT PAUSE 60000 WRITE");
    run(&source, "CONFIG RESETSTAT; RENAME sum total");
    until("the new name has been read", || run(&source, "INFO commandstats").contains("cmdstat_dump:"));
    run(&source, "TS.ADD s 900 1; DEL s");
    run(&target, "CLIENT UNPAUSE");
    await_same(&source, &target, &["total", "avg"]);
    import.0.signal(Signal::INT);
    import.exits_with(130);
}

#[test]
fn an_open_bucket_that_outlives_its_samples_is_exact_from_a_snapshot_and_reported_after_a_scan() {
    let (_source, _target, job) = prepare(OUTLIVED);
    job.import(&["--once"]);
    job.compare(&[], 0);
    let (_source, _target, job) = prepare(OUTLIVED);
    let output = job.start(&["--method", "scan"]).exits_with(0);
    assert!(output.contains("the open bucket of the compaction rule"), "{output}");
    assert_eq!(job.compare(&[], 1)["differences"][0]["kind"], "open_bucket");
}

#[test]
fn a_rule_whose_keys_are_not_both_selected_stops_the_import_unless_it_may_be_skipped() {
    for pattern in ["s", "sum"] {
        let (_source, _target, job) = prepare(OUTLIVED);
        job.refused(&["--once", "--match", pattern], "--match selects only one of the two keys");
        let output = job.start(&["--once", "--match", pattern, "--skip-unsupported"]).exits_with(0);
        assert!(output.contains("warning: the target cannot have the compaction rule"), "{output}");
        assert_eq!(job.compare(&["--match", pattern], 1)["differences"][0]["kind"], "rules");
    }
}

#[test]
fn a_rule_that_spans_the_slots_of_a_sharded_target_stops_the_import_until_its_keys_are_renamed() {
    let source = capstan_node(&[]).expect("a node");
    run(&source, "TS.CREATE s; TS.CREATE sum; TS.CREATERULE s sum AGGREGATION sum 100; TS.ADD s 1 1");
    let target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let job = Job::new(source.address(), target.nodes()[0]);
    job.refused(&["--once"], "the keys have different slots");
    run(&source, "RENAME sum {s}sum");
    job.import(&["--once"]);
    job.compare(&[], 0);
}
