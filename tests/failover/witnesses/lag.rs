//! Tests in which waiting for a primary loses less than a failover (rules `record-lag-first` and
//! `dropped-replica-is-outdated`).

use super::client::Client;
use super::{FAILURE_TIMEOUT_MS, assert_no_failover, history_cites, start, topology, wait_for_source};
use crate::cluster::{ClusterAdmin, Shard, info, now, pass_time, pause, signal};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_proto::timing::PROMISE_MS;
use capstan_proto::witness::FenceStage;
use capstan_tests::proxy::Link;
use rustix::process::Signal;
use std::time::Duration;

/// More than the buffers of a socket can hold.
const HUGE_BYTES: usize = 32 << 20;

fn wait_for_lag(cluster: &Wired, shard: &Shard, expected: &str) {
    cluster.wait("the lag is recorded", || info(shard.primary, "capstan_replicas_lag") == expected);
}

fn fence_stage(cluster: &Wired) -> Option<FenceStage> {
    Some(topology(cluster)?.shards.values().next()?.witness_set.stage)
}

/// Lets the primary acknowledge writes that its replica cannot receive, and then stalls the primary. Returns
/// its worker, once the replica runs again and has confirmed the fence.
fn stall_with_unsent_writes(cluster: &Wired, shard: &Shard) -> u32 {
    let (primary, replica) = (cluster.worker(shard.primary), cluster.worker(shard.replicas[0]));
    let mut client = Talk::to(shard.primary);
    pause(replica);
    assert!(client.ask(&large_write(HUGE_BYTES)).starts_with(':'));
    assert_eq!(info(shard.primary, "capstan_replicas_lag"), "1");
    assert_eq!(client.ask("SET order paid"), "+OK");
    pause(primary);
    signal(replica, Signal::CONT);
    cluster.wait("the fence is confirmed", || fence_stage(cluster) == Some(FenceStage::Confirmed));
    primary
}

#[test]
#[ignore = "slow"]
fn stalled_primary_keeps_its_shard_and_its_writes_while_its_replica_lags() {
    let (cluster, shards) = start(&[1], Links::Direct);
    let primary = stall_with_unsent_writes(&cluster, &shards[0]);
    signal(primary, Signal::CONT);
    cluster.wait("the replica has the write", || {
        let mut reader = Talk::to(shards[0].replicas[0]);
        reader.ask("READONLY");
        reader.ask("GET order") == "paid"
    });
    assert_no_failover(&cluster, &shards);
    wait_for_lag(&cluster, &shards[0], "0");
}

#[test]
#[ignore = "slow"]
fn primary_that_stays_silent_is_replaced_by_its_lagging_replica_with_a_warning() {
    let (cluster, shards) = start(&[1], Links::Direct);
    let primary = stall_with_unsent_writes(&cluster, &shards[0]);
    cluster.wait_for_another_primary(&shards[0]);
    signal(primary, Signal::CONT);
    assert!(history_cites(&cluster, "possible loss"), "{:#?}", cluster.history());
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn unsent_write_is_not_acknowledged_until_the_meta_group_records_the_lag() {
    let (mut cluster, shards) = start(&[1], Links::Relayed);
    let shard = &shards[0];
    cluster.long_lease();
    wait_for_lag(&cluster, shard, "0");
    cluster.kill_metas();
    // The replica goes on acknowledging, so the primary is not isolated. It only receives slowly.
    slow_down(&cluster, shard);
    let port = shard.primary;
    let writer = std::thread::spawn(move || {
        (Talk::to(port).ask(&large_write(HUGE_BYTES)), info(port, "capstan_replicas_lag"))
    });
    cluster.wait("the write has run", || ask(port, "INFO keyspace").contains("keys=1"));
    cluster.start_metas();
    let (reply, lag_at_reply) = writer.join().expect("the writer");
    assert!(reply.starts_with(':'), "{reply}");
    assert_eq!(lag_at_reply, "1");
}

#[test]
#[ignore = "slow"]
fn primary_with_a_borrowed_witness_is_not_replaced_by_the_replica_that_it_dropped() {
    let (mut cluster, shards) = start(&[1], Links::Relayed);
    let (shard, spare) = (&shards[0], cluster.start_registered());
    let cut_from_replica = Link::Peers(shard.replicas[0]);
    cluster.cuts.cut(cut_from_replica);
    cluster.wait("the primary has borrowed a witness", || {
        topology(&cluster).is_some_and(|topology| {
            let mut witnesses = topology.shards.values().flat_map(|row| row.witness_set.listed());
            witnesses.any(|witness| topology.nodes[&witness.node].addresses.port == spare)
        })
    });
    // The primary needs the replica's promises until it has seen the new list.
    pass_time(now(), PROMISE_MS);
    cluster.cuts.cut(Link::Meta(shard.primary));
    wait_for_source(&cluster, &shards, "promises");
    let client = Client::start(shard, None);
    pass_time(now(), FAILURE_TIMEOUT_MS + 3 * PROMISE_MS);
    client.assert_served_after(now());
    assert_no_failover(&cluster, &shards);

    cluster.cuts.mend();
    wait_for_source(&cluster, &shards, "grant");
    client.assert_served_after(now());
}

/// Returns a write of `bytes` bytes.
fn large_write(bytes: usize) -> String {
    format!("SETRANGE large 0 {}", "x".repeat(bytes))
}

fn slow_down(cluster: &Wired, shard: &Shard) {
    cluster.cuts.set_delay(Some((shard.primary, Duration::from_millis(100))));
}

#[test]
#[ignore = "slow"]
fn write_in_a_socket_is_not_acknowledged_while_a_lag_cannot_be_recorded() {
    let (mut cluster, shards) = start(&[1], Links::Relayed);
    let (shard, mut reader) = (&shards[0], Talk::to(shards[0].replicas[0]));
    reader.ask("READONLY");
    cluster.long_lease();
    wait_for_lag(&cluster, shard, "0");
    cluster.kill_metas();
    slow_down(&cluster, shard);
    let mut client = Talk::to(shard.primary);
    client.ask(&large_write(2 << 20));
    pass_time(now(), 1000);
    assert_eq!(client.ask("SET order paid"), "+OK");
    assert_eq!(reader.ask("GET order"), "paid");
}

#[test]
#[ignore = "slow"]
fn primary_that_is_told_to_stop_waits_for_its_lagging_replica() {
    let (mut cluster, shards) = start(&[1], Links::Relayed);
    let shard = &shards[0];
    cluster.long_lease();
    slow_down(&cluster, shard);
    let mut client = Talk::to(shard.primary);
    client.ask(&large_write(6 << 20));
    assert_eq!(client.ask("SET order paid"), "+OK");
    drop(client);
    cluster.stop(shard.primary);
    let successor = cluster.wait_for_another_primary(shard).primary;
    assert_eq!(ask(successor, "GET order"), "paid");
}
