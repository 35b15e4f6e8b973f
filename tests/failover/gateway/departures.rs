//! What a gateway does while its own node starts, stops or hangs, and for a client that has left.

use super::{WITH_REPLICAS, connect, expect, expect_error, start};
use crate::cluster::ClusterAdmin;
use crate::standby::pair::{GATEWAY_OFFSET, Side};
use crate::talk::ask;
use capstan_tests::fleet::node_name;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;
use rustix::process::Signal;

fn stop_gracefully(cluster: &mut Side, node: u16) {
    cluster.fleet.running.remove(&node_name(node)).expect("the node runs").stop(Signal::TERM);
}

#[test]
#[ignore = "slow"]
fn gateway_is_off_until_its_node_has_registered_and_stays_on_without_the_meta_group() {
    let mut cluster = start(WITH_REPLICAS, &[]);
    cluster.long_lease();
    let (shard, restarted) = (cluster.shard(1), cluster.shard(2).replicas[0]);
    stop_gracefully(&mut cluster, restarted);
    cluster.fleet.kill_meta(1);
    cluster.start_node(restarted);
    until("the gateway port is open", || Wire::connect(local(restarted + GATEWAY_OFFSET)).is_ok());
    expect_error(&mut connect(restarted), "SET b stale", &["-CLUSTERDOWN ", "meta group"]);
    assert_eq!(ask(shard.primary, "EXISTS b"), ":0");
    expect(&mut connect(shard.replicas[0]), &[("SET b 1", "+OK")]);
}
