//! Tests of `capstan dev` and the admin subcommands, with real processes and files.

use capstan_testkit::admin::run;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{alive, capstan, signal};
use capstan_testkit::wait::until;
use rustix::process::Signal;
use serde_json::Value;

fn start() -> DevCluster {
    DevCluster::start(Shape { shards: 3, replicas: 0, meta: 3 }, &[]).expect("a cluster")
}

fn text(value: &Value, field: &str) -> String {
    value[field].as_str().unwrap_or_else(|| panic!("{field} in {value}")).to_owned()
}

#[test]
#[ignore = "slow"]
fn every_subcommand_answers_with_its_exit_code() {
    let dev = start();
    let status = dev.admin.json(&["status", "--check"]);
    assert_eq!((text(&status, "state"), status["slots"]["served"].as_u64()), ("ok".into(), Some(16384)));
    assert_eq!(status["problems"].as_array().map(Vec::len), Some(0), "{status}");

    let nodes = dev.admin.json(&["nodes"]);
    let nodes = nodes.as_array().expect("a list");
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert_eq!(text(node, "role"), "primary");
        assert_eq!(text(node, "id").len(), 40);
        assert!(node["lease_left_ms"].as_u64().is_some_and(|ms| ms > 0), "{node}");
    }
    let shards = dev.admin.json(&["shards"]);
    let numbers: Vec<_> = shards.as_array().expect("a list").iter().map(|s| s["number"].as_u64()).collect();
    assert_eq!(numbers, [Some(1), Some(2), Some(3)]);
    let slots = dev.admin.json(&["slots"]);
    assert_eq!(slots.as_array().map(Vec::len), Some(3), "{slots}");
    assert_eq!(dev.admin.json(&["slots", "--key", "foo"])[0]["first"].as_u64(), Some(12182));
    assert!(dev.admin.json(&["history"]).as_array().is_some_and(|events| events.len() >= 6));
    let members = dev.admin.json(&["meta", "members"]);
    assert_eq!(members["members"].as_array().map(Vec::len), Some(3), "{members}");
    assert_eq!(members["quorum"], true);
    for verb in [
        &["status"][..],
        &["nodes"],
        &["shards"],
        &["slots"],
        &["history"],
        &["settings"],
        &["meta", "members"],
    ] {
        let (code, out, err) = dev.admin.run(verb);
        assert_eq!(code, 0, "{verb:?}: {err}");
        assert!(!out.is_empty() && err.is_empty(), "{verb:?}: {out} {err}");
    }
}

#[test]
#[ignore = "slow"]
fn a_change_is_done_once_refused_or_unknown_and_says_which() {
    let dev = start();
    let id = "0123456789abcdef0123456789abcdef";
    let set = ["settings", "set", "cluster-node-timeout", "4000", "--request-id", id];
    assert_eq!(dev.admin.json(&set)["repeated"], false);
    assert_eq!(dev.admin.json(&set)["repeated"], true);
    assert_eq!(dev.admin.run(&["settings", "get", "cluster-node-timeout"]).1.trim(), "4000");
    assert_eq!(dev.admin.json(&["outcome", id])["done"], true);
    let (_, raised, _) = dev.admin.run(&["settings", "set", "cluster-node-timeout", "6"]);
    assert!(raised.contains("cluster-node-timeout = 1s"), "{raised}");
    dev.admin.json(&["settings", "set", "cluster-node-timeout", "4000"]);

    let (code, _, err) = dev.admin.run(&["outcome", "ffffffffffffffffffffffffffffffff"]);
    assert_eq!(code, 3, "{err}");
    assert!(err.contains("not committed yet"), "{err}");
    for refused in [
        &["settings", "set", "no-such-setting", "1"][..],
        &["settings", "set", "cluster-node-timeout", "soon"],
        &["add-slots", "1", "0"],
        &["add-slots", "9", "0"],
        &["join", "abcdef", "--new-shard"],
        &["join", "abcdef", "--shard", "1"],
        &["meta", "members", "remove", "77"],
    ] {
        let (code, out, err) = dev.admin.run(refused);
        assert_eq!(code, 1, "{refused:?}: {out}{err}");
        assert!(!err.is_empty(), "{refused:?}");
    }
    let nodes = dev.admin.json(&["nodes"]);
    let leads = |node: &&Value| node["shard"].as_u64() == Some(1);
    let primary = text(nodes.as_array().and_then(|all| all.iter().find(leads)).expect("a primary"), "id");
    let (code, _, err) = dev.admin.run(&["failover", "1", "--to", &primary]);
    assert!(code == 1 && err.contains("is the primary of shard 1 already"), "{code}: {err}");
    let owner = dev.admin.json(&["slots", "0"]);
    assert_eq!(owner[0]["shard"].as_u64(), Some(1));
}

#[test]
fn a_new_cluster_accepts_a_stream_as_soon_as_it_is_ready() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let reply = capstan_testkit::talk::ask(dev.nodes()[0].port(), "XADD s 1-1 a b");
    assert!(reply.contains("1-1"), "{reply}");
}

#[test]
#[ignore = "slow"]
fn a_second_start_on_the_same_dir_is_the_same_cluster() {
    let mut dev = start();
    let pick = |list: Value, fields: &[&str]| -> Vec<Vec<Value>> {
        let rows = list.as_array().expect("a list").clone();
        rows.iter().map(|row| fields.iter().map(|field| row[*field].clone()).collect()).collect()
    };
    let same = |dev: &DevCluster| {
        let nodes = pick(dev.admin.json(&["nodes"]), &["id", "address", "shard"]);
        let shards = pick(dev.admin.json(&["shards"]), &["id", "number", "primary", "slots"]);
        (nodes, shards, dev.admin.json(&["status"])["group"].clone())
    };
    let epochs = |dev: &DevCluster| -> Vec<u64> {
        let shards = dev.admin.json(&["shards"]);
        let shards = shards.as_array().expect("a list").clone();
        shards.iter().filter_map(|shard| shard["config_epoch"].as_u64()).collect()
    };
    let (before, epochs_before) = (same(&dev), epochs(&dev));
    let (code, _, said) = run(capstan(&["dev", "--dir"]).arg(dev.dir()));
    assert!(code == 1 && said.contains("another `capstan dev` runs in this directory"), "{said}");

    let children = dev.serving();
    assert_eq!(children.len(), 6, "three data nodes and three meta servers");
    assert_eq!(dev.process.stop(Signal::TERM).code(), Some(0));
    assert!(children.values().all(|pid| !alive(*pid)), "a child outlived its cluster");
    dev.restart_with(&[]).expect("it gets ready again");
    assert_eq!(same(&dev), before);
    assert!(epochs(&dev).iter().zip(&epochs_before).all(|(now, was)| now >= was), "config epochs fell");
    assert_eq!(dev.admin.json(&["status", "--check"])["state"], "ok");
}

#[test]
#[ignore = "slow"]
fn meta_server_that_refuses_its_store_is_reported_and_the_cluster_runs_without_it() {
    let mut dev = start();
    assert_eq!(dev.process.stop(Signal::TERM).code(), Some(0));
    std::fs::remove_dir_all(dev.dir().join("meta-1/store")).expect("the store is there");
    dev.restart_with(&[]).expect("it gets ready again");
    until("the reason is printed", || dev.output().contains("its store is missing or empty"));
    assert_eq!(dev.output().matches("meta-1 does not start").count(), 1, "{}", dev.output());
    assert_eq!(dev.admin.json(&["status"])["slots"]["served"], 16384);
}

#[test]
#[ignore = "slow"]
fn start_fails_if_a_majority_of_the_meta_servers_refuse_their_stores() {
    let mut dev = start();
    assert_eq!(dev.process.stop(Signal::TERM).code(), Some(0));
    for store in ["meta-1/store", "meta-3/store"] {
        std::fs::remove_dir_all(dev.dir().join(store)).expect("the store is there");
    }
    dev.restart_with(&[]).expect_err("it exits");
    assert!(dev.output().contains("exited 5 times while starting"), "{}", dev.output());
}

#[test]
#[ignore = "slow"]
fn killed_node_restarts_and_no_process_outlives_a_killed_cluster() {
    let dev = start();
    let before = dev.serving();
    let (port, pid) = before.iter().next().map(|(port, pid)| (*port, *pid)).expect("a data node");
    signal(pid, Signal::KILL);
    until("another process on that port", || dev.serving().get(&port).is_some_and(|now| *now != pid));
    until("all slots served again", || dev.admin.json(&["status"])["state"] == "ok");

    let children = dev.serving();
    signal(dev.process.pid(), Signal::KILL);
    until("the children are gone", || children.values().all(|pid| !alive(*pid)));
}
