//! Imports from a Redis Cluster that is written to, while its topology and that of the target change.
//!
//! `CAPSTAN_IMPORT_KEYS` and `CAPSTAN_IMPORT_RATE` set the size of the first test, and `CAPSTAN_SEED` its
//! writes.

use super::{CUTOVER, Job, ask};
use capstan_proto::env::{Random, RealRandom};
use capstan_proto::slot::Slot;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::newer::Newer;
use capstan_tests::process::signal;
use capstan_tests::source::{RedisCluster, Writers, await_reply, fill};
use capstan_tests::wait::{LIMIT, until, wait_until};
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::Duration;

fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty());
    text.map_or(default, |text| text.parse().expect("a number"))
}

fn await_writes(writers: &Writers) {
    let before = writers.acknowledged();
    until("the writers make progress", || writers.acknowledged() > before + 200);
}

#[test]
#[ignore = "needs Redis"]
fn a_live_import_survives_a_failover_of_the_source_and_a_kill_of_the_importer() {
    let program = Newer::Redis.program("server");
    let (keys, rate) = (setting("CAPSTAN_IMPORT_KEYS", 5000), setting("CAPSTAN_IMPORT_RATE", 500));
    let seed = setting("CAPSTAN_SEED", RealRandom.u64());
    println!("CAPSTAN_SEED={seed}");
    let settings = ["--repl-backlog-size", "64mb", "--cluster-node-timeout", "60000"];
    let source = RedisCluster::start(&program, 3, true, &settings).expect("a Redis Cluster");
    fill(&source.addresses(), keys).expect("keys");
    let target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let writers = Writers::start(&source.addresses(), keys, rate.try_into().expect("a rate"), seed);
    let mut job = Job::new(source.addresses()[0], target.nodes()[0]);
    job.limit = LIMIT + Duration::from_millis(keys / 4);

    let mut import = job.start(&[]);
    until("the first keys arrive", || ask(target.nodes()[0], "DBSIZE") != ":0");
    import.0.stop(Signal::KILL);
    let mut import = job.start(&[]);
    import.event("in_sync", "");

    // A primary crashes. Its replica is told to take over, which saves waiting for the node timeout.
    let successor = source.replicas[1].address();
    signal(source.primaries[1].pid(), Signal::KILL);
    assert_eq!(ask(successor, "CLUSTER FAILOVER TAKEOVER"), "+OK");
    import.event("notice", &successor.to_string());
    await_writes(&writers);
    let successor = source.replicas[2].address();
    // Redis gives a planned failover up after 5 s.
    until("a planned failover", || {
        ask(successor, "CLUSTER FAILOVER");
        wait_until(Duration::from_secs(6), || ask(successor, "INFO replication").contains("role:master"))
    });
    import.event("notice", &successor.to_string());
    await_writes(&writers);
    import.0.stop(Signal::KILL);
    await_writes(&writers);

    let mut import = job.start(&CUTOVER);
    println!("{}", import.exits_with(0));
    let report = job.compare(&[], 0);
    println!("{} writes; {report}", writers.acknowledged());
    assert!(report["target_keys"].as_u64() > Some(keys * 8 / 10));
}

/// Moves a slot key by key, as `redis-cli --cluster reshard` does. Writes go on between the steps.
fn move_slot(slot: u16, [from, to]: [SocketAddr; 2], writers: &Writers) {
    let [from_id, to_id] = [from, to].map(|node| ask(node, "CLUSTER MYID"));
    assert_eq!(ask(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")), "+OK");
    assert_eq!(ask(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")), "+OK");
    for key in ask(from, &format!("CLUSTER GETKEYSINSLOT {slot} 100")).lines().skip(2).step_by(2) {
        assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.port())), "+OK");
    }
    await_writes(writers);
    for node in [to, from] {
        assert_eq!(ask(node, &format!("CLUSTER SETSLOT {slot} NODE {to_id}")), "+OK");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_live_import_survives_resharding_on_both_sides() {
    let program = Newer::Redis.program("server");
    let source = RedisCluster::start(&program, 2, false, &[]).expect("a Redis Cluster");
    let [first, second] = source.addresses()[..] else { panic!("two primaries") };
    fill(&[first, second], 300).expect("keys");
    let target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let writers = Writers::start(&[first, second], 300, 1000, 1);
    let job = Job::new(first, target.nodes()[0]);
    let mut import = job.start(&[]);
    import.event("in_sync", "");

    let slot = Slot::of_key(b"large:list").number();
    move_slot(slot, if slot < 8192 { [first, second] } else { [second, first] }, &writers);
    let range = if slot < 2000 { "2000 4000" } else { "0 1999" };
    let started = ask(second, &format!("CLUSTER MIGRATION IMPORT {range}"));
    assert!(!started.starts_with('-'), "{started}");
    await_reply(second, "CLUSTER MIGRATION STATUS ALL", "completed").expect("an atomic migration");
    let (code, _, errors) = target.admin.run(&["move-slots", "1", "2", "0-4000"]);
    assert_eq!(code, 0, "{errors}");
    await_writes(&writers);
    drop(writers);
    job.compare_until_equal();
    assert!(!import.0.has_ended(), "{}", import.0.output());
}

impl Job {
    /// The import still runs, and may be behind.
    fn compare_until_equal(&self) {
        let compare = || self.spawn(&mut self.command("compare", &["--recheck", "0"])).0.wait().success();
        if !wait_until(LIMIT, compare) {
            self.compare(&[], 0);
        }
    }
}
