//! Takes a replica through the states of its copy, and checks what clients, probes and subcommands make of each.

use crate::cluster::{ClusterAdmin, Shard, signal};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_testkit::metrics::{await_readiness, get};
use capstan_tests::ports::free_port;
use capstan_tests::proxy::Link;
use rustix::process::Signal;
use std::time::Duration;

/// Restarts a replica with `flags`, and returns the port of its probes.
fn restart_with(cluster: &mut Wired, replica: u16, flags: &[&str]) -> u16 {
    let (probes, incarnation) = (free_port().expect("a free port"), cluster.node(replica).incarnation);
    cluster.stop(replica);
    cluster.start_with(replica, &[flags, &["--metrics-port", &probes.to_string()]].concat());
    cluster.wait_for_restart(replica, incarnation);
    probes
}

fn wait_for_state(cluster: &Wired, state: &str) {
    cluster.wait(&format!("the replica is in the state {state}"), || {
        cluster.rows("nodes").iter().any(|row| row["role"] == "replica" && row["copy_state"] == state)
    });
}

/// Writes `megabytes` in 20 keys each.
fn fill(port: u16, megabytes: usize) {
    let (mut client, value) = (Talk::to(port), "v".repeat(50_000));
    (0..20 * megabytes).for_each(|key| assert_eq!(client.ask(&format!("SET {key} {value}")), "+OK"));
}

/// Limits what a node sends to about 600 KB/s on each connection.
fn slow_down(cluster: &Wired, port: u16) {
    cluster.cuts.set_delay(Some((port, Duration::from_millis(100))));
}

#[track_caller]
fn assert_is_passed_over(cluster: &Wired, shard: &Shard) {
    assert!(!cluster.printed(&["nodes"]).contains("in sync"));
    for subcommand in [&["check"][..], &["failover", "1", "--dry-run"], &["failover", "1"]] {
        assert!(!cluster.succeeds(subcommand), "{subcommand:?}");
    }
    assert!(!cluster.log(shard.primary).contains("clients are paused"));
}

#[test]
#[ignore = "slow"]
fn replica_that_was_cut_off_is_not_used_until_it_has_caught_up() {
    let mut cluster = Wired::start(1, 1, Links::Relayed);
    let shard = cluster.shard(1);
    let (primary, replica) = (shard.primary, shard.replicas[0]);
    let probes = restart_with(&mut cluster, replica, &["--replica-serve-stale-data", "no"]);
    await_readiness(probes, "ok");
    let is_offered = || ask(primary, "CLUSTER SLOTS").contains(&format!(":{replica} "));
    cluster.wait("clients are told of the replica", is_offered);

    cluster.cuts.cut(Link::Peers(primary));
    wait_for_state(&cluster, "link-down");
    await_readiness(probes, "link-down");
    assert_is_passed_over(&cluster, &shard);

    fill(primary, 40);
    wait_for_state(&cluster, "disconnected");
    cluster.wait("clients are no longer told of the replica", || !is_offered());
    assert_is_passed_over(&cluster, &shard);

    slow_down(&cluster, primary);
    cluster.cuts.mend();
    wait_for_state(&cluster, "catching-up");
    await_readiness(probes, "not-promotable");
    assert_is_passed_over(&cluster, &shard);
    assert!(
        ask(replica, "DBSIZE").starts_with("-MASTERDOWN") && !is_offered() && !cluster.node(replica).whole
    );
    assert!(ask(replica, "INFO replication").contains("master_link_status:down"));

    signal(cluster.worker(primary), Signal::TERM);
    cluster.wait("the primary waits", || cluster.log(primary).contains("the handover is delayed"));
    assert_is_passed_over(&cluster, &shard);
    assert_eq!(ask(primary, "SET last one"), "+OK");
    cluster.cuts.set_delay(None);
    cluster.wait_for_another_primary(&shard);
    assert_eq!(ask(replica, "DBSIZE"), ":801");
}

#[test]
#[ignore = "slow"]
fn sentinel_neither_offers_nor_promotes_a_replica_that_has_missed_writes() {
    let mut group = Wired::plain(Links::Relayed);
    let (shard, sentinel) = (group.shard(1), free_port().expect("a free port"));
    let probes = restart_with(&mut group, shard.replicas[0], &["--sentinel-port", &sentinel.to_string()]);
    await_readiness(probes, "ok");
    let replicas = || ask(sentinel, "SENTINEL REPLICAS mymaster");
    group.wait("the replica is offered", || replicas().contains("master-link-status ok"));

    group.cuts.cut(Link::Peers(shard.primary));
    fill(shard.primary, 40);
    wait_for_state(&group, "disconnected");
    group.wait("the replica is flagged", || replicas().contains("s_down"));

    slow_down(&group, shard.primary);
    group.cuts.mend();
    wait_for_state(&group, "catching-up");
    assert!(replicas().contains("s_down"), "{}", replicas());
    let reply = ask(sentinel, "SENTINEL FAILOVER mymaster");
    assert!(reply.starts_with('-'), "{reply}");
    assert_is_passed_over(&group, &shard);

    group.cuts.set_delay(None);
    wait_for_state(&group, "ready");
    group.wait("the replica is offered again", || replicas().contains("master-link-status ok"));
    assert_eq!(ask(sentinel, "SENTINEL FAILOVER mymaster"), "+OK");
    assert_eq!(ask(group.wait_for_another_primary(&shard).primary, "DBSIZE"), ":800");
}

#[test]
#[ignore = "slow"]
fn no_client_is_paused_for_a_connected_replica_that_is_far_behind() {
    let cluster = Wired::start(1, 1, Links::Relayed);
    let shard = cluster.shard(1);
    slow_down(&cluster, shard.primary);
    fill(shard.primary, 30);
    wait_for_state(&cluster, "catching-up");
    assert_is_passed_over(&cluster, &shard);
    cluster.cuts.set_delay(None);
    wait_for_state(&cluster, "ready");
    cluster.done(&["failover", "1"]);
}

#[test]
#[ignore = "slow"]
fn broken_sync_at_start_begins_again() {
    let mut cluster = Wired::start(1, 1, Links::Relayed);
    let shard = cluster.shard(1);
    let (primary, replica) = (shard.primary, shard.replicas[0]);
    fill(primary, 10);
    let mut client = Talk::to(primary);
    assert_eq!([client.ask("SET key stop-here"), client.ask("WAIT 1 0")], ["+OK", ":1"]);
    assert_eq!(client.ask("CONFIG SET repl-wal-size 0 repl-backlog-size 1mb"), "+OK");
    // On a busy machine, the node may give up waiting for its primary and load its files.
    let was_repeated = (0..5).any(|_| {
        cluster.kill_node(replica);
        fill(primary, 10);
        cluster.cuts.stop_before(b"stop-here");
        let logged_before = cluster.log(replica).matches("this replica is in sync").count();
        cluster.start_with(replica, &["--repl-backlog-size", "1mb"]);
        cluster.wait("the sync has stalled", || cluster.cuts.has_stopped());
        let syncs = || {
            ask(primary, "INFO stats")
                .split_whitespace()
                .find(|field| field.starts_with("sync_full"))
                .map(str::to_owned)
        };
        let syncs_before = syncs();
        cluster.wait("another sync begins", || syncs() != syncs_before);
        cluster.cuts.mend();
        cluster.wait("it ends", || {
            cluster.log(replica).matches("this replica is in sync").count() > logged_before
        });
        wait_for_state(&cluster, "ready");
        cluster.log(replica).contains("the stored copy is not loaded")
    });
    assert!(was_repeated, "{}", cluster.log(replica));
    assert_eq!(ask(replica, "DBSIZE"), ":201");
}

#[test]
#[ignore = "slow"]
fn planned_work_waits_for_the_indexes_of_a_restarted_replica() {
    let mut cluster = Wired::start(1, 1, Links::Direct);
    let shard = cluster.shard(1);
    let mut client = Talk::to(shard.primary);
    for key in 0..1500 {
        let words =
            Vec::from_iter((0..200).map(|position| format!("w{}", (key * 7919 + position * 131) % 30_000)));
        assert_eq!(client.ask(&format!("HSET {key} text {}", words.join(","))), ":1");
    }
    let probes = restart_with(&mut cluster, shard.replicas[0], &[]);
    await_readiness(probes, "ok");
    let is_built = |port| ask(port, "FT.INFO texts").contains("indexing :0");

    // Indexing the field many times makes the build last for seconds.
    let fields: String = (0..12).map(|number| format!(" text AS copy{number} TEXT")).collect();
    assert_eq!(client.ask(&format!("FT.CREATE texts SCHEMA{fields}")), "+OK");
    cluster.wait("the new index is built", || {
        assert!(!get(probes, "/readyz").expect("an answer").1.contains("indexes"));
        is_built(shard.primary)
    });

    let probes = restart_with(&mut cluster, shard.replicas[0], &[]);
    await_readiness(probes, "building-indexes");
    assert_eq!([(); 2].map(|()| ask(shard.replicas[0], "CLUSTER FAILOVER")), ["+OK"; 2]);
    let primary = cluster.wait_for_another_primary(&shard).primary;
    assert!(is_built(primary), "after CLUSTER FAILOVER");
    assert!(cluster.log(primary).contains("waits until the search indexes are built"));

    let shard = cluster.shard(1);
    let probes = restart_with(&mut cluster, shard.replicas[0], &[]);
    await_readiness(probes, "building-indexes");
    signal(cluster.worker(shard.primary), Signal::TERM);
    assert!(is_built(cluster.wait_for_another_primary(&shard).primary), "after SIGTERM");

    cluster.done(&["rolling-restart", "--yes"]);
    assert!(is_built(cluster.shard(1).primary), "after a rolling restart");
    assert!(!cluster.printed(&["check"]).contains("index"));
}
