//! Tests in which meta servers fail while a primary dies. Nothing is decided without a quorum, and the
//! failover follows once there is one.

use crate::cluster::{Cluster, ClusterAdmin, DEFAULT, Event, now, signal};
use crate::cuts::answer;
use crate::load::Load;
use crate::pauses::key_of;
use crate::wired::{Links, Wired};
use rustix::process::Signal;

#[test]
fn a_primary_that_dies_with_the_meta_leader_is_replaced_by_the_next_leader() {
    let cluster = Cluster::with_long_lease(DEFAULT);
    let load = Load::start(&cluster.0.nodes(), 20);
    let before = cluster.shard(1);
    let (worker, leader) = (cluster.worker(before.primary), cluster.meta_leader());
    let leader = cluster.worker(leader);
    let killed = now();
    signal(leader, Signal::KILL);
    signal(worker, Signal::KILL);
    cluster.wait_for_another_epoch(&before);
    cluster.wait_until_whole();
    load.wait_for(1000);
    let outcome = load.finish();
    outcome.say_silence("meta-leader-and-primary-killed", &before, killed);
    outcome.lost_only_in(&before);
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_primary_that_dies_without_a_quorum_is_replaced_when_the_meta_servers_are_back() {
    let mut cluster = Wired::start(1, 1, Links::Direct);
    cluster.short_lease();
    let load = Load::light(&cluster.clients(), 4);
    let before = cluster.shard(1);
    let down = [cluster.meta_leader(), cluster.meta_followers()[0]];
    down.iter().for_each(|id| cluster.kill_meta(*id));
    // Only the process that serves: its supervisor goes on asking until somebody answers.
    let worker = cluster.worker(before.primary);
    signal(worker, Signal::KILL);
    cluster.wait_for_worker_other_than(before.primary, worker);
    let survivor = before.replicas[0];
    let key = key_of(&before, "down");
    cluster.wait("nobody writes", || {
        [before.primary, survivor].iter().all(|port| answer(*port, &key).starts_with('-'))
    });
    let back = now();
    down.iter().for_each(|id| cluster.start_meta(*id));
    cluster.wait_for_another_epoch(&before);
    cluster.wait_until_whole();
    load.wait_for(500);
    let outcome = load.finish();
    outcome.say_silence("no-quorum-then-back", &before, back);
    // The proof is the supervisor's report or the next incarnation's directory lock, whichever reaches the
    // new leader first.
    let proved = |event: &Event| {
        ["supervisor saw", "holds the directory lock"].iter().any(|proof| event.evidence.contains(proof))
    };
    assert!(cluster.history().iter().any(proved), "nobody went on asking until somebody answered");
    cluster.nobody_served_twice();
}
