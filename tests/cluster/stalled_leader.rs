//! Tests of a meta leader whose controller hangs while Raft goes on.

use crate::operator::Operator;
use capstan_testkit::metrics::await_readiness;
use capstan_tests::fleet::{Fleet, meta_name, node_name};
use capstan_tests::ports::free_port;
use capstan_tests::process::{process_tree, signal};
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::tell;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::path::PathBuf;

const FAILURE_TIMEOUT_MS: u64 = 5000;

/// Returns a fleet in which the controller of a meta server hangs once its [`switch`] exists.
fn fleet() -> Fleet {
    let mut fleet = Fleet::default();
    let root = fleet.root().display().to_string().leak();
    fleet.env.push(("CAPSTAN_CONTROLLER_HANGS_IF", root));
    fleet
}

fn switch(fleet: &Fleet, meta: u64) -> PathBuf {
    fleet.path(&meta.to_string())
}

/// Forms one shard of `count` nodes, and waits until it is healthy.
fn form_shard(fleet: &mut Fleet, count: usize) -> Vec<SocketAddr> {
    let nodes = Vec::from_iter((0..count).map(|_| capstan_tests::ports::local(free_port().expect("a port"))));
    let timeout = format!("--cluster-node-timeout={FAILURE_TIMEOUT_MS}");
    nodes.iter().for_each(|node| fleet.start_cluster_node(node.port(), &["--plain", &timeout]));
    let addresses = Vec::from_iter(nodes.iter().map(ToString::to_string));
    let mut create = vec!["create", "--plain", "--yes", "--timeout", "60"];
    create.extend(addresses.iter().map(String::as_str));
    fleet.meta_admin().json(&create);
    await_health(fleet);
    nodes
}

#[track_caller]
fn await_health(fleet: &Fleet) {
    until("the cluster is healthy", || fleet.meta_admin().run(&["check"]).0 == 0);
}

fn takes_writes(node: SocketAddr) -> bool {
    tell(node, "SET key value").is_ok_and(|reply| reply == "+OK")
}

/// Returns the stall after which a meta server first acted, by its own count, which leaves out the time in
/// which a busy machine did not run it.
fn first_stall_ms(fleet: &Fleet, meta: u64) -> Option<u64> {
    let log = fleet.log(&meta_name(meta));
    log.split_once("stall_ms=")?.1.split_whitespace().next()?.parse().ok()
}

#[test]
#[ignore = "slow"]
fn stalled_leader_hands_over_within_the_failure_timeout_and_failovers_work_again() {
    let mut fleet = fleet();
    fleet.start_meta_group(&[(); 3].map(|()| free_port().expect("a free port")));
    let nodes = form_shard(&mut fleet, 2);
    let operator = Operator::of(&fleet);
    let stall_ms = eventually("a leader hands over because it has stalled", || {
        let stalled = operator.leader().id;
        std::fs::write(switch(&fleet, stalled), "").expect("a file");
        until("another server leads", || operator.leader().id != stalled);
        // On a busy machine, an ordinary election can come first.
        std::fs::remove_file(switch(&fleet, stalled)).expect("the file");
        first_stall_ms(&fleet, stalled)
    });
    assert!(stall_ms < FAILURE_TIMEOUT_MS, "the leader acted after {stall_ms} ms");

    await_health(&fleet);
    let primary = eventually("a primary serves", || nodes.iter().copied().find(|node| takes_writes(*node)));
    let processes = process_tree(fleet.running[&node_name(primary.port())].pid());
    signal(*processes.last().expect("a worker"), Signal::KILL);
    until("the replica takes over", || nodes.iter().any(|node| *node != primary && takes_writes(*node)));
}

#[test]
#[ignore = "slow"]
fn stalled_single_server_is_unready_and_named_by_check_until_a_restart_of_its_controller_helps() {
    let (mut fleet, metrics_port) = (fleet(), free_port().expect("a free port"));
    let flags = ["--id", "1", "--metrics-port", &metrics_port.to_string()];
    fleet.start_meta(1, free_port().expect("a free port"), &flags);
    let nodes = form_shard(&mut fleet, 1);
    await_readiness(metrics_port, "ok");

    std::fs::write(switch(&fleet, 1), "").expect("a file");
    await_readiness(metrics_port, "controller-stalled");
    let finding = eventually("check names the leader", || {
        let report = fleet.meta_admin().run(&["check", "--json"]).1;
        let report: serde_json::Value = serde_json::from_str(&report).ok()?;
        report["wrong"].as_array()?.iter().find(|found| found["kind"] == "meta-stalled").cloned()
    });
    assert_eq!(finding["about"], fleet.meta_address(1).to_string());

    std::fs::remove_file(switch(&fleet, 1)).expect("the file");
    await_readiness(metrics_port, "ok");
    await_health(&fleet);
    until("the primary serves", || takes_writes(nodes[0]));
}
