//! Compaction rules of time series, whose keys are in different lanes or move to another shard.

use crate::model::{Command, command};
use crate::site::{Site, send};
use capstan_proto::slot::Slot;
use capstan_tests::ports::local;
use capstan_tests::talk::Talk;
use capstan_tests::wait::until;
use capstan_tests::wire::{Value, Wire, tell};

fn words(line: &str) -> Command {
    command(&Vec::from_iter(line.split(' ')))
}

/// Sends the commands that semicolons separate in `lines`, none of which may fail. Returns the last reply.
fn run(port: u16, lines: &str) -> Value {
    send(port, 0, &Vec::from_iter(lines.split("; ").map(words))).pop().expect("a reply")
}

fn error_of(port: u16, line: &str) -> String {
    let reply = Wire::connect(local(port)).and_then(|mut wire| wire.call(&words(line))).expect("a reply");
    reply.error().unwrap_or_else(|| panic!("{line} has succeeded: {reply:?}"))
}

/// Returns the values in a reply with samples.
fn values(reply: &Value) -> Vec<String> {
    let samples = reply.items().unwrap_or_else(|| panic!("no samples: {reply:?}"));
    samples.iter().filter_map(|sample| sample.items()?[1].text()).collect()
}

/// Returns the buckets of the destination `key`, including the open one.
fn buckets(port: u16, key: &str) -> Vec<String> {
    values(&run(port, &format!("TS.RANGE {key} - + LATEST")))
}

fn create_rule(port: u16, source: &str, destination: &str) {
    let rule = format!("TS.CREATERULE {source} {destination} AGGREGATION sum 10");
    run(port, &format!("TS.CREATE {source}; TS.CREATE {destination}; {rule}"));
}

#[test]
fn rule_reaches_another_lane_from_commands_transactions_and_scripts_and_after_renames() {
    let mut site = Site::standalone("noeviction", "yes");
    let port = site.primary(0);
    create_rule(port, "raw", "sums");
    run(port, "TS.ADD raw 1 1; TS.ADD raw 11 2; MULTI; TS.ADD raw 21 3; EXEC");
    run(port, "EVAL return(redis.call('TS.ADD','raw',31,4)) 0");
    run(port, "RENAME raw input; TS.ADD input 41 5; MULTI; RENAME sums output; TS.MADD input 51 6; EXEC");
    run(port, "SELECT 1; MULTI; SELECT 0; TS.ADD input 2 10; EXEC");
    assert_eq!(buckets(port, "output"), ["11", "2", "3", "4", "5", "6"]);

    site.stop_node(port);
    site.start_node(port);
    site.await_health();
    run(port, "TS.ADD input 52 1; COPY input copy; TS.ADD copy 61 100");
    assert_eq!(buckets(port, "output"), ["11", "2", "3", "4", "5", "7"]);
    let refusal = error_of(port, &format!("MIGRATE 127.0.0.1 {port} input 1 1000"));
    assert!(refusal.contains("'input' belongs to a compaction rule"), "{refusal}");
    run(port, "COPY copy input REPLACE; TS.ADD input 71 1");
    assert_eq!(buckets(port, "output"), ["11", "2", "3", "4", "5"]);
}

#[test]
fn removing_a_source_invalidates_the_cached_open_bucket() {
    let site = Site::standalone("noeviction", "no");
    let port = site.primary(0);
    for (number, removal) in ["DEL raw", "SET raw text"].into_iter().enumerate() {
        let destination = format!("sums{number}");
        create_rule(port, "raw", &destination);
        run(port, "TS.ADD raw 1 1");
        let mut reader = Talk::to(port);
        for line in ["HELLO 3", "CLIENT TRACKING ON", &format!("TS.GET {destination} LATEST")] {
            assert!(!reader.ask(line).starts_with('-'), "{line}");
        }
        run(port, removal);
        assert_eq!(reader.hear(), format!(">2 invalidate *1 {destination}"));
    }
}

#[test]
fn dump_keeps_the_exact_open_bucket_and_which_buckets_have_lost_samples() {
    let mut site = Site::standalone("noeviction", "no");
    let port = site.primary(0);
    run(port, "TS.CREATE big RETENTION 1; TS.CREATE spread; TS.CREATERULE big spread AGGREGATION var.s 100");
    run(port, "TS.MADD big 10 1800000001 big 20 1800000002 big 30 1800000003");
    create_rule(port, "raw", "sums");
    run(port, "TS.ALTER raw RETENTION 5; TS.MADD raw 9 1 raw 13 1");

    site.stop_node(port);
    site.start_node(port);
    site.await_health();
    assert_eq!(buckets(port, "spread"), ["1"]);
    run(port, "TS.ADD raw 8 1");
    assert_eq!(buckets(port, "sums"), ["2", "1"]);
}

#[test]
fn writers_whose_rules_cross_the_same_lanes_lose_no_sample() {
    let site = Site::standalone_with("noeviction", "no", &["--worker-threads", "2"]);
    let port = site.primary(0);
    let pairs = [["{a}raw", "{b}sums"], ["{b}raw", "{a}sums"]];
    std::thread::scope(|scope| {
        for [source, destination] in pairs {
            create_rule(port, source, destination);
            let additions = Vec::from_iter((0..1000).map(|time| words(&format!("TS.ADD {source} {time} 1"))));
            scope.spawn(move || send(port, 0, &additions));
        }
    });
    for [_, destination] in pairs {
        assert_eq!(buckets(port, destination), ["10"; 100]);
    }
}

#[test]
#[ignore = "slow"]
fn migrate_moves_the_keys_of_a_rule_together_or_not_at_all() {
    let site = Site::cluster("noeviction", "async");
    let slot = Slot::of_key(b"tag");
    let owner = site.owners[slot.index()];
    let [source, target] = [owner, 1 - owner].map(|shard| site.primary(shard));
    let id = |port| tell(local(port), "CLUSTER MYID").expect("the node answers");
    create_rule(source, "{tag}raw", "{tag}sums");
    run(source, "TS.CREATE {tag}counts; TS.CREATERULE {tag}raw {tag}counts AGGREGATION count 10");
    run(source, "TS.ADD {tag}raw 1 1; TS.ADD {tag}raw 11 2");
    run(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(source)));
    run(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(target)));
    let migrate = format!("MIGRATE 127.0.0.1 {target} {{tag}}sums 0 10000");

    run(target, "ASKING; SET {tag}counts obstacle");
    assert!(error_of(source, &migrate).contains("BUSYKEY"));
    run(source, "TS.ADD {tag}raw 12 3");
    assert_eq!(buckets(source, "{tag}sums"), ["1", "5"]);

    run(source, &format!("{migrate} REPLACE"));
    assert_eq!(run(source, &format!("CLUSTER COUNTKEYSINSLOT {slot}")).integer(), Some(0));
    run(target, "ASKING; TS.ADD {tag}raw 21 4");
    assert_eq!(values(&run(target, "ASKING; TS.RANGE {tag}sums - +")), ["1", "5"]);
    assert_eq!(values(&run(target, "ASKING; TS.RANGE {tag}counts - +")), ["1", "2"]);
}

#[test]
#[ignore = "slow"]
fn owner_keeps_a_rule_whose_other_key_may_still_arrive_from_another_shard() {
    let site = Site::cluster("noeviction", "async");
    let slot = Slot::of_key(b"tag");
    let shard = site.owners[slot.index()];
    let [owner, other] = [shard, 1 - shard].map(|shard| site.primary(shard));
    create_rule(owner, "{tag}raw", "{tag}sums");
    let owner_id = tell(local(owner), "CLUSTER MYID").expect("the node answers");
    run(other, &format!("CLUSTER SETSLOT {slot} IMPORTING {owner_id}"));
    run(owner, "DEL {tag}sums");
    let mut client = Talk::to(owner);
    until("the owner sees the open slot", || client.ask("TS.DEL {tag}raw 0 0").starts_with("-TRYAGAIN"));
    assert!(client.ask("TS.ADD {tag}raw 1 1").starts_with("-TRYAGAIN"));
    run(other, &format!("CLUSTER SETSLOT {slot} STABLE"));
    until("the owner drops the dead link", || client.ask("TS.ADD {tag}raw 1 1") == ":1");
}
