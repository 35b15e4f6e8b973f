//! A short run of the checker against a real cluster. `.ci/checker` has the long runs, with every fault.

use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{Process, signal};
use capstan_testkit::talk::ask;
use capstan_testkit::wait::until;
use rustix::process::Signal;
use std::process::Command;

/// The number of keys that the checker's clients create before the primary is killed.
const KEYS_BEFORE_KILL: u64 = 4;

fn is_primary(port: u16) -> bool {
    ask(port, "INFO replication").contains("role:master")
}

fn key_count(port: u16) -> u64 {
    ask(port, "DBSIZE").trim_start_matches(':').parse().expect("DBSIZE returns a number")
}

#[test]
fn strict_cluster_is_linearizable_through_a_killed_primary() {
    let cluster = DevCluster::start(Shape { shards: 1, replicas: 2, meta: 1 }, &[]).expect("a cluster");
    // With this lease, a stall of the test machine causes no other failover.
    cluster.admin.json(&["settings", "set", "cluster-node-timeout", "600000"]);
    cluster.admin.json(&["settings", "set", "write-safety", "strict"]);
    until("the cluster is healthy", || cluster.admin.run(&["status", "--check"]).0 == 0);
    let (primaries, replicas): (Vec<u16>, Vec<u16>) =
        cluster.nodes().iter().map(|node| node.port()).partition(|&port| is_primary(port));

    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_capstan-jepsen"));
    command.args(["run", "--nodes", &cluster.nodes()[0].to_string(), "--promise", "linearizable"]);
    command.args(["--seconds", "8", "--rate", "200", "--out"]).arg(dir.path().join("run"));
    let mut checker = Process::logged(&mut command, dir.path().join("log")).expect("the checker starts");

    until("the checker's clients write", || key_count(primaries[0]) >= KEYS_BEFORE_KILL);
    signal(cluster.pid_at(primaries[0]).expect("the primary runs"), Signal::KILL);
    until("a replica takes over", || replicas.iter().any(|&port| is_primary(port)));

    // At its end, the checker reads every key from the new primary.
    let status = checker.wait();
    assert!(status.success() && checker.output().contains("no anomaly was found"), "{}", checker.output());
}
