//! Tests that kill the worker, its supervisor, or both, and that other processes are not mistaken for their
//! successors.

use crate::cluster::{Cluster, ClusterAdmin, DEFAULT, Event, alive, now, signal};
use crate::load::Load;
use capstan_tests::process::{Process, free_port, wait_until};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

#[test]
fn a_primary_killed_under_load_is_replaced_at_once_on_its_exit_report() {
    let cluster = Cluster::with_long_lease(DEFAULT);
    let load = Load::start(&cluster.0.nodes(), 20);
    let before = cluster.shard(1);
    let (node, worker) = (cluster.node(before.primary), cluster.worker(before.primary));
    let killed = now();
    signal(worker, Signal::KILL);
    // The worker's next incarnation is promoted if it has loaded more than the replica has, by the time the
    // replica answers.
    let after = cluster.wait_for_another_epoch(&before);
    cluster.wait("the next worker", || cluster.worker(before.primary) != worker);
    cluster.wait_until_whole();
    load.wait_for(1000);
    let outcome = load.finish();
    outcome.say_silence("worker-killed", &before, killed);
    outcome.lost_only_in(&before);
    let history = cluster.history();
    let died = format!("node {} died in life {}", node.id, node.incarnation);
    let death = history.iter().find(|event| event.what.starts_with(&died));
    assert!(
        death.is_some_and(|death| death.evidence.contains("supervisor")),
        "nobody told of the death: {history:#?}"
    );
    assert!(after.replicas == [before.primary] || after.replicas == before.replicas, "both stay: {after:?}");
    assert!(cluster.nobody_served_twice() > 1000);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_loses_its_supervisor_hands_over_without_loss_and_ends() {
    let cluster = Cluster::with_long_lease(DEFAULT);
    cluster.long_hold_limit();
    let load = Load::start(&cluster.0.nodes(), 20);
    let before = cluster.shard(1);
    let (worker, supervisor) = (cluster.worker(before.primary), cluster.supervisor(before.primary));
    let killed = now();
    signal(supervisor, Signal::KILL);
    cluster.wait_for_another_primary(&before);
    cluster.wait("the worker ends by itself", || !alive(worker));
    cluster.wait("another supervisor", || cluster.supervisor(before.primary) != supervisor);
    cluster.wait_until_whole();
    load.wait_for(1000);
    let outcome = load.finish();
    outcome.say_silence("supervisor-killed", &before, killed);
    assert_eq!(outcome.lost(), 0, "I10: {:?}", outcome.lost);
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_primary_killed_with_its_supervisor_is_proved_dead_by_its_restart() {
    let cluster = Cluster::with_long_lease(DEFAULT);
    let load = Load::start(&cluster.0.nodes(), 20);
    let before = cluster.shard(1);
    let (worker, supervisor) = (cluster.worker(before.primary), cluster.supervisor(before.primary));
    let killed = now();
    signal(supervisor, Signal::KILL);
    signal(worker, Signal::KILL);
    cluster.wait_for_another_epoch(&before);
    cluster.wait_until_whole();
    load.wait_for(1000);
    let outcome = load.finish();
    outcome.say_silence("both-killed", &before, killed);
    let proved = |event: &Event| event.evidence.contains("holds the directory lock");
    assert!(cluster.history().iter().any(proved), "death-needs-proof by the directory lock");
    cluster.nobody_served_twice();
}

/// A data node that the test starts itself, as a second process of some node.
fn second(cluster: &Cluster, dir: &Path) -> Process {
    let port = free_port().expect("a free port").to_string();
    let mut command = cluster.0.admin.command(&["node", "--bind", "127.0.0.1", "--port", &port]);
    Process::logged(command.arg("--dir").arg(dir), cluster.0.dir().join("second.log")).expect("it starts")
}

#[test]
#[ignore = "slow"]
fn a_second_process_on_a_dir_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(DEFAULT);
    let shard = cluster.shard(1);
    // The leader may raise a new cluster's feature level in the meantime.
    let decided = || cluster.history().iter().filter(|event| !event.what.starts_with("raised the")).count();
    let (events, worker) = (decided(), cluster.worker(shard.primary));
    let dir = cluster.0.dir().join(format!("node-{}", shard.primary));
    let mut second = second(&cluster, &dir);
    let (code, said) = (second.wait().code(), second.output());
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("is in use by another process"), "{said}");
    assert_eq!((decided(), cluster.worker(shard.primary)), (events, worker));
    assert_eq!(cluster.shard(1), shard);
}

#[test]
#[ignore = "slow"]
fn copied_dir_started_elsewhere_is_no_proof_of_death() {
    let cluster = Cluster::with_short_lease(DEFAULT);
    let load = Load::patient(&cluster.0.nodes(), 4);
    let shard = cluster.shard(1);
    let node = cluster.node(shard.primary);
    let copy = cluster.0.dir().join("copy");
    std::fs::create_dir(&copy).expect("room");
    for file in ["identity", "cluster-state"] {
        let from = cluster.0.dir().join(format!("node-{}", shard.primary)).join(file);
        std::fs::copy(from, copy.join(file)).expect("room");
    }
    let mut copied = second(&cluster, &copy);
    cluster.wait("the copy asks to be registered", || {
        copied.output().contains("cannot register with the meta group yet")
    });
    // Two leases and more: enough for whatever waits for the end of one.
    let moved = || cluster.node(shard.primary) != node || cluster.shard(1).epoch != shard.epoch;
    assert!(!wait_until(Duration::from_secs(7), moved), "the copy took over\n{}", copied.output());
    assert!(copied.child.try_wait().expect("a child of ours").is_none_or(|status| !status.success()));
    drop(copied);
    load.wait_for(1000);
    let outcome = load.finish();
    assert_eq!((outcome.lost(), outcome.unknown), (0, 0), "{outcome:?}");
    let died = |event: &Event| event.what.contains(" died in life ");
    assert!(!cluster.history().iter().any(died), "a death was proved by a copy");
    cluster.nobody_served_twice();
}
