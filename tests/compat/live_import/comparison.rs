//! `capstan compare` finds every kind of difference, and ignores encodings.

use super::{Job, redis, run};
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, redis_server};
use serde_json::Value;
use std::collections::BTreeMap;

fn kinds(report: &Value) -> BTreeMap<&str, &str> {
    let differences = report["differences"].as_array().expect("a list").iter();
    differences.map(|it| (it["key"].as_str().expect("a key"), it["kind"].as_str().expect("a kind"))).collect()
}

#[test]
#[ignore = "needs Redis"]
fn compare_names_each_difference_and_nothing_else() {
    let large = [
        "--hash-max-listpack-entries",
        "0",
        "--zset-max-listpack-entries",
        "0",
        "--set-max-intset-entries",
        "0",
    ];
    let source = redis(&[&large[..], &["--hll-sparse-max-bytes", "0"]].concat());
    let target = capstan_node(&[]).expect("a node");
    for server in [&source, &target] {
        run(
            server,
            "SET text a; HSET hash a 1 b 2; SADD set 1 2; ZADD zset 1 a 2 b; RPUSH list a b; PFADD hll a b c",
        );
        run(server, "SET ttl a; SET near a; SET type a; SET forever a EX 9000; SELECT 3; SET other a");
        for key in ["entries", "groups", "pending"] {
            run(
                server,
                &format!("XADD {key} 1-1 f v; XGROUP CREATE {key} g 0; XREADGROUP GROUP g c STREAMS {key} >"),
            );
        }
    }
    run(&source, "PEXPIREAT near 9000000000000; PFCOUNT hll");
    run(&target, "PEXPIREAT near 9000000000900");
    let job = Job::new(source.address(), target.address());
    let report = job.compare(&["--ttl-tolerance", "60000"], 0);
    assert_eq!((&report["source_keys"], &report["target_keys"]), (&14.into(), &14.into()));

    run(&source, "SET missing a; EXPIRE ttl 5000");
    run(
        &target,
        "SET text b; HSET hash c 3; SADD set 3; ZADD zset 1.5 a; LMOVE list list LEFT RIGHT; PFADD hll d",
    );
    run(
        &target,
        "SET extra a; EXPIRE ttl 9000; DEL type; SADD type a; PERSIST forever; XADD entries 2-1 f v",
    );
    run(&target, "XGROUP SETID groups g 0; XACK pending g 1-1; SELECT 3; SET other b");
    let values = ["text", "hash", "set", "zset", "list", "hll", "entries", "other"].map(|key| (key, "value"));
    let mut wanted = BTreeMap::from(values);
    wanted.extend([
        ("missing", "missing"),
        ("extra", "extra"),
        ("ttl", "ttl"),
        ("forever", "ttl"),
        ("type", "type"),
    ]);
    wanted.extend([("groups", "groups"), ("pending", "groups")]);
    assert_eq!(kinds(&job.compare(&["--recheck", "0"], 1)), wanted);
    let report = job.compare(&["--recheck", "0", "--match", "near", "--ttl-tolerance", "899"], 1);
    assert_eq!(kinds(&report), [("near", "ttl")].into());
    drop(target);
    job.spawn(&mut job.command("compare", &[])).exits_with(3);
}

#[test]
#[ignore = "needs Valkey"]
fn compare_checks_the_expiry_times_of_fields() {
    let program = Newer::Valkey.program("server");
    let (source, target) = (redis_server(&program, &[]).expect("Valkey"), capstan_node(&[]).expect("a node"));
    for server in [&source, &target] {
        run(
            server,
            "HSET same f 1 g 2; HPEXPIREAT same 9000000000000 FIELDS 1 f; COPY same later; COPY same never",
        );
    }
    run(&target, "HPEXPIREAT later 9000000005000 FIELDS 1 f; HPERSIST never FIELDS 1 f");
    let report = Job::new(source.address(), target.address()).compare(&["--recheck", "0"], 1);
    assert_eq!(kinds(&report), [("later", "field_ttl"), ("never", "field_ttl")].into());
}

#[test]
#[ignore = "needs Redis"]
fn compare_accepts_a_key_that_arrives_while_it_rechecks() {
    let source = redis(&[]);
    let target = redis(&[]);
    run(&source, "SET late a");
    let job = Job::new(source.address(), target.address());
    let mut running = job.spawn(&mut job.command("compare", &["--recheck", "8000"]));
    capstan_tests::source::await_reply(target.address(), "INFO commandstats", "cmdstat_dump")
        .expect("it was read");
    run(&target, "SET late a");
    running.exits_with(0);
}
