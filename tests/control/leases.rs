//! Tests of a node's lease while meta servers stop and start.

use super::harness::{LIMIT, Metas, Node, until};
use capstan_node::control::admin::MetaRequest;
use capstan_proto::env::Env;
use capstan_proto::rules::Rules;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use capstan_tests::timing;
use std::time::Duration;

/// A primary of all slots that serves only under grants.
async fn primary(metas: &Metas, dir: &tempfile::TempDir) -> Node {
    primary_under(Rules::ALL, metas, dir).await
}

/// The same, keeping to these rules.
pub(crate) async fn primary_under(rules: Rules, metas: &Metas, dir: &tempfile::TempDir) -> Node {
    primary_in(Env { rules, ..Env::real() }, metas, dir).await
}

/// The same with this disk, clock and net.
pub(crate) async fn primary_in(env: Env, metas: &Metas, dir: &tempfile::TempDir) -> Node {
    let node = Node::within(env, metas, dir.path().join("node"));
    let id = node.registered().await;
    metas.use_grants_only(&node).await;
    metas.give_all_slots(id).await;
    until("the node serves", || node.serves() && node.owns(0)).await;
    node
}

/// Gives a primary a lease that outlasts the test: whatever happens after this has not waited for its end.
pub(crate) async fn long_lease(metas: &Metas, primary: &Node) {
    metas.set("cluster-node-timeout", &(10 * LIMIT).as_millis().to_string()).await;
    until("the lease is long", || primary.core.engine.serving.until() > primary.now().after(5 * LIMIT)).await;
}

pub(crate) fn dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_its_lease_when_it_has_joined() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = Node::start(&metas, dir.path().join("node"));
    let id = node.registered().await;
    assert!(!node.serves(), "nothing is served before there is a shard");
    metas.give_all_slots(id).await;
    let joined = node.now();
    until("the node serves", || node.serves() && node.owns(0) && node.owns(16383)).await;
    timing::report("first-lease", node.now().since(joined));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn traffic_goes_on_while_the_meta_leader_is_replaced() {
    let (mut metas, dir) = (Metas::start(3), dir());
    let node = primary(&metas, &dir).await;
    let old = metas.stop_leader().await;
    let stopped = node.now();
    let lease_then = node.core.engine.serving.until();
    // Until a lease of the next leader has come, the node must never have been without one.
    let ttl = Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS);
    until("a lease that only the next leader can have granted", || {
        assert!(node.serves(), "no lease {:?} after the leader stopped", node.now().since(stopped));
        node.core.engine.serving.until() > lease_then.after(ttl)
    })
    .await;
    assert_ne!(metas.state().await.leader, old);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_serves_out_its_lease_when_all_metas_stop_and_then_recovers() {
    let (mut metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir).await;
    tokio::task::block_in_place(|| metas.stop_all());
    let granted = node.core.engine.serving.until();
    // A last grant may still be on its way; it counts from a heartbeat that was sent before.
    let latest = node.now().after(Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS));
    until("the end of the lease", || {
        let before = node.now();
        let serves = node.serves();
        let (after, ends) = (node.now(), node.core.engine.serving.until());
        assert!(ends <= latest, "nobody can have extended it");
        assert!(serves || after >= granted, "it stopped {:?} early", granted.since(after));
        assert!(!serves || before < ends, "it went on {:?} too long", before.since(ends));
        !serves
    })
    .await;
    assert!(node.owns(0), "it is still the primary, without a lease");
    metas.start_all();
    until("it serves again", || node.serves()).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_restarted_in_place_serves_a_new_epoch_with_no_lease_wait() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir).await;
    let (id, shard) = (node.registered().await, node.core.engine.topology().shards.clone());
    long_lease(&metas, &node).await;
    node.stop().await;
    let again = Node::start(&metas, dir.path().join("node"));
    let started = again.now();
    until("it serves again", || again.serves() && again.owns(0)).await;
    timing::report("restart-in-place", again.now().since(started));
    assert_eq!(again.id().await, id);
    let topology = again.core.engine.topology_snapshot();
    let (before, after) = (shard.values().next().expect("one"), topology.led_by(id).expect("it leads"));
    assert_eq!(after.epoch, before.epoch.next());
    assert_eq!(after.incarnation.counter, before.incarnation.counter + 1);
    again.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_directory_waits_while_the_original_node_runs() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir).await;
    let copy = dir.path().join("copy");
    std::fs::create_dir(&copy).expect("fresh");
    std::fs::copy(dir.path().join("node/identity"), copy.join("identity")).expect("copied");
    let second = Node::start(&metas, copy);
    let first_lease = node.core.engine.serving.until();
    let ttl = Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS);
    // Long enough that the lease of then would be over: the first node must have gone on getting grants.
    until("a lease later", || {
        assert!(node.serves(), "the living node lost its lease to a copy");
        assert!(!second.serves());
        node.core.engine.serving.until() > first_lease.after(ttl)
    })
    .await;
    assert!(!node.has_ended());
    second.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setting_of_the_cluster_is_in_force_here_when_its_sender_gets_the_answer() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir).await;
    let admin = node.core.control.admin.get().expect("registered").clone();
    let ttl = |value: &str| MetaRequest::SetSetting { name: "cluster-node-timeout", value: value.to_owned() };
    admin.change(ttl("4000")).await.expect("committed");
    assert_eq!(node.core.engine.topology().lease_ttl_ms(), 4000);
    assert!(admin.change(ttl("nonsense")).await.is_err());
    node.stop().await;
}
