//! Tests of a cluster with witnesses that loses power as a whole, or its meta group for good.

use super::{
    assert_undisturbed_beyond_the_failure_timeout, connect, history_cites, lease_source, settle, start,
};
use crate::cluster::{ClusterAdmin, now};
use crate::device::apart;
use crate::wired::{Links, METAS};
use capstan_tests::ports::local;

/// Kills every server, and starts them all in another boot. No exit is proved then.
fn recovers_from_a_reboot(replicas: &[usize]) {
    apart(|| {
        let (mut cluster, shards) = start(replicas, Links::Direct);
        let clients = connect(&shards);
        let ports = Vec::from_iter(cluster.clients().iter().map(|node| node.port()));
        cluster.kill_at_once(&ports, &Vec::from_iter(1..=METAS));
        cluster.reboot();
        cluster.start_metas();
        ports.iter().for_each(|port| cluster.start_again(*port));
        for client in &clients {
            client.assert_nothing_lost_at(cluster.wait_for_another_epoch(&client.shard).primary);
        }
        assert!(history_cites(&cluster, "have restarted from their directories"), "{:#?}", cluster.history());
        settle(&cluster);
        cluster.nobody_served_twice();
    });
}

#[test]
#[ignore = "needs root"]
fn shards_with_replicas_need_no_operator_after_all_hosts_have_rebooted() {
    recovers_from_a_reboot(&[1, 1]);
}

#[test]
#[ignore = "needs root"]
fn primaries_that_witness_each_other_need_no_operator_after_all_hosts_have_rebooted() {
    recovers_from_a_reboot(&[0, 0]);
}

#[test]
#[ignore = "needs root"]
fn the_only_node_needs_no_operator_after_its_host_has_rebooted() {
    recovers_from_a_reboot(&[0]);
}

/// Loses the meta group of two shards with a replica each, and adopts their nodes while they serve on
/// promises. `without` is the index of a shard whose primary is left out.
fn adopt_serving_shards(without: Option<usize>) {
    let (mut cluster, shards) = start(&[1, 1], Links::Direct);
    let clients = connect(&shards);
    cluster.replace_meta_group();
    assert_undisturbed_beyond_the_failure_timeout(&clients, now());

    let mut line = format!("adopt {} --yes --patience 60", local(shards[0].replicas[0]));
    line.extend(without.map(|index| format!(" --without {}", local(shards[index].primary))));
    cluster.done(&Vec::from_iter(line.split(' ')));
    for (index, client) in clients.iter().enumerate() {
        let primary = cluster.wait_for_another_epoch(&client.shard).primary;
        let acknowledged = client.progress().count;
        assert!(client.count_at(primary) >= acknowledged, "shard {} has lost writes", client.shard.number);
        if without == Some(index) {
            assert_eq!(primary, client.shard.replicas[0]);
            assert_eq!(lease_source(client.shard.primary), "none", "I4");
            client.assert_nothing_lost_at(primary);
        }
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn adopt_takes_over_shards_that_serve_on_promises() {
    adopt_serving_shards(None);
}

#[test]
#[ignore = "slow"]
fn adopt_without_a_living_primary_stops_it_through_its_witness() {
    adopt_serving_shards(Some(0));
}
