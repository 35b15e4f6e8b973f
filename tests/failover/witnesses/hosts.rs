//! Tests of a lost host and of short stalls. A lost host drops packets: its data nodes are cut off, and its
//! meta server is paused.

use super::client::Client;
use super::{
    assert_no_failover, assert_undisturbed, assert_undisturbed_beyond_the_failure_timeout, connect,
    history_cites, lease_source, settle, start, wait_for_source,
};
use crate::cluster::{ClusterAdmin, Shard, now, pass_time, pause, signal};
use crate::talk::ask;
use crate::wired::{Links, Wired};
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use capstan_tests::proxy::Link;
use capstan_tests::timing;
use rustix::process::Signal;
use std::time::Duration;

/// Cuts the nodes with these ports off from all servers, at one instant.
fn isolate(cluster: &Wired, ports: impl Iterator<Item = u16>) {
    cluster.cuts.cut_only(&Vec::from_iter(ports.flat_map(|port| [Link::Meta(port), Link::Peers(port)])));
}

/// Loses a host that has the primaries of `shards` and, if given, the meta server with the process `meta`.
/// Reports the time until the replicas serve as `figure`, and brings the host back.
fn lose_the_primaries(cluster: &Wired, shards: &[Shard], meta: Option<u32>, figure: &str) {
    let clients = connect(shards);
    let lost = now();
    isolate(cluster, shards.iter().map(|shard| shard.primary));
    meta.into_iter().for_each(pause);
    for client in &clients {
        client.count_at(client.shard.replicas[0]);
        assert_eq!(lease_source(client.shard.primary), "none", "I4");
    }
    timing::report(figure, Duration::from_nanos(now() - lost));
    meta.into_iter().for_each(|pid| signal(pid, Signal::CONT));
    cluster.cuts.mend();
    for client in &clients {
        client.assert_write_safety_held_at(cluster.wait_for_another_primary(&client.shard).primary);
    }
}

#[test]
#[ignore = "slow"]
fn a_lost_host_is_replaced_on_the_word_of_a_witness_also_with_the_meta_leader_on_it() {
    let (cluster, shards) = start(&[1, 1], Links::Relayed);
    lose_the_primaries(&cluster, &shards, None, "lost-host");
    let shards = settle(&cluster);
    lose_the_primaries(
        &cluster,
        &shards,
        Some(cluster.meta_pid(cluster.meta_leader())),
        "lost-host-of-leader",
    );

    assert!(history_cites(&cluster, "has seen the fence"), "{:#?}", cluster.history());
    let fences =
        Vec::from_iter(cluster.history().into_iter().filter(|it| it.what.starts_with("told the witnesses")));
    let is_prompt = fences.iter().all(|fence| fence.evidence.contains("has not heard from the primary"));
    assert!(fences.len() >= 4 && is_prompt, "a fence waited for the failure timeout: {fences:#?}");
    cluster.nobody_served_twice();
}

/// Pauses the processes that `choose` returns for 500 ms. Returns whether that went unnoticed.
fn stall_goes_unnoticed(cluster: &Wired, choose: impl Fn(&Shard) -> u32) -> bool {
    let shards = settle(cluster);
    let (clients, pids) = (connect(&shards), Vec::from_iter(shards.iter().map(choose)));
    let paused = now();
    pids.iter().for_each(|pid| pause(*pid));
    pass_time(paused, 500);
    pids.iter().for_each(|pid| signal(*pid, Signal::CONT));
    pass_time(paused, 2 * LEASE_TTL_FLOOR_MS);
    let since = now();
    let is_undisturbed = |client: &Client| client.wait_for_reply_after(since).failure.is_none();
    clients.iter().all(is_undisturbed) && settle(cluster) == shards
}

#[test]
#[ignore = "slow"]
fn a_stall_of_half_a_second_of_a_primary_a_witness_or_the_meta_leader_changes_nothing() {
    let (cluster, _) = start(&[1, 1], Links::Direct);
    type ChooseProcess<'a> = &'a dyn Fn(&Shard) -> u32;
    let stalled: [(&str, ChooseProcess<'_>); 3] = [
        ("primaries", &|shard| cluster.worker(shard.primary)),
        ("witnesses", &|shard| cluster.worker(shard.replicas[0])),
        ("meta leader", &|_| cluster.meta_pid(cluster.meta_leader())),
    ];
    for (name, choose) in stalled {
        // A busy machine may prolong a stall beyond the lease. A fault shows every time.
        let is_unnoticed = (0..3).any(|_| stall_goes_unnoticed(&cluster, choose));
        assert!(is_unnoticed, "a stall of the {name}: {:#?}", cluster.history());
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn clients_wait_without_an_error_when_the_witness_and_the_meta_leader_are_lost_together() {
    let (cluster, shards) = start(&[1, 1], Links::Relayed);
    // The strict primary must drop its lost replica.
    assert_eq!(ask(shards[1].primary, "CONFIG SET stalled-member-timeout 1000"), "+OK");
    let clients = connect(&shards);
    let [leader, follower] =
        [cluster.meta_leader(), cluster.meta_followers()[0]].map(|id| cluster.meta_pid(id));
    let lost = now();
    isolate(&cluster, shards.iter().map(|shard| shard.replicas[0]));
    // A follower is paused too, so that no election ends before both kinds of lease have expired.
    [leader, follower].into_iter().for_each(pause);
    wait_for_source(&cluster, &shards, "none");
    signal(follower, Signal::CONT);
    assert_undisturbed(&clients);
    assert_undisturbed_beyond_the_failure_timeout(&clients, lost);

    signal(leader, Signal::CONT);
    cluster.cuts.mend();
    settle(&cluster);
    assert_undisturbed(&clients);
    assert_no_failover(&cluster, &shards);
    cluster.nobody_served_twice();
}
