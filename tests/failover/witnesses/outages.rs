//! Tests in which all meta servers are down. Healthy shards serve on, and nothing else does.
//!
//! `CAPSTAN_OUTAGE_SECONDS` sets the length of the outages that clients must not notice.

use super::client::Client;
use super::{
    FAILURE_TIMEOUT_MS, LOGIN, assert_no_failover, assert_undisturbed,
    assert_undisturbed_beyond_the_failure_timeout, connect, create_user, is_strict, settle, start,
    wait_for_source,
};
use crate::cluster::{ClusterAdmin, Shard, info, now, pass_time, pause, signal};
use crate::cuts::answer;
use crate::matrix::END;
use crate::pauses::key_of;
use crate::talk::{Talk, ask, key_in};
use crate::wired::{Links, Wired};
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use capstan_tests::proxy::Link;
use rustix::process::Signal;

/// Kills all meta servers under clients that have logged in as an ACL user. Returns those clients at the end
/// of the outage, of which they have noticed nothing.
fn survive_an_outage(cluster: &mut Wired, shards: &[Shard]) -> Vec<Client> {
    let seconds = std::env::var("CAPSTAN_OUTAGE_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    create_user(cluster, shards[0].primary);
    let log_in = || Vec::from_iter(shards.iter().map(|shard| Client::start(shard, Some(LOGIN))));
    let clients = log_in();
    let killed = cluster.kill_metas();
    assert_undisturbed_beyond_the_failure_timeout(&clients, killed);
    for second in 0..=seconds {
        pass_time(killed, second * 1000);
        assert_undisturbed(&clients);
    }
    wait_for_source(cluster, shards, "promises");
    for shard in shards {
        assert_ne!(info(shard.primary, "capstan_on_promises_ms"), "0");
        assert!(cluster.serves(shard.primary), "clients would take the cluster for down");
        assert!(ask(shard.primary, "AUTH app wrong").starts_with("-WRONGPASS"));
    }
    assert_undisturbed(&log_in());
    clients
}

#[test]
#[ignore = "slow"]
fn no_client_notices_an_outage_of_the_meta_group_and_a_failover_works_afterwards() {
    let (mut cluster, shards) = start(&[0, 0, 1, 1, 2, 2], Links::Relayed);
    let clients = survive_an_outage(&mut cluster, &shards);

    // The new leader hears the replicas two seconds before the primaries.
    cluster.cuts.cut_only(&Vec::from_iter(shards.iter().map(|shard| Link::Meta(shard.primary))));
    cluster.start_metas();
    cluster.wait("the leader hears a replica", || {
        cluster.leader_state().is_some_and(|state| state.reports.iter().any(|report| report.last.is_some()))
    });
    pass_time(now(), 2000);
    cluster.cuts.mend();
    wait_for_source(&cluster, &shards, "grant");
    assert_undisturbed(&clients);
    assert_no_failover(&cluster, &shards);

    let (spared, struck) = clients.split_at(4);
    let ports = Vec::from_iter(struck.iter().map(|client| client.shard.primary));
    cluster.kill_at_once(&ports, &[]);
    for client in struck {
        client.assert_write_safety_held_at(cluster.wait_for_another_primary(&client.shard).primary);
    }
    assert_undisturbed(spared);
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn no_client_of_the_only_node_notices_an_outage_of_the_meta_group() {
    let (mut cluster, shards) = start(&[0], Links::Direct);
    let clients = survive_an_outage(&mut cluster, &shards);
    cluster.start_metas();
    wait_for_source(&cluster, &shards, "grant");
    assert_undisturbed(&clients);
    assert_no_failover(&cluster, &shards);
    cluster.nobody_served_twice();
}

/// Kills the worker of a node, and waits until its supervisor has started the next one.
fn restart_worker(cluster: &Wired, port: u16) {
    let worker = cluster.worker(port);
    signal(worker, Signal::KILL);
    cluster.wait_for_worker_other_than(port, worker);
}

#[test]
#[ignore = "slow"]
fn during_an_outage_a_paused_witness_holds_clients_and_a_restarted_one_stops_the_shard() {
    let (mut cluster, shards) = start(&[1, 1], Links::Direct);
    let clients = connect(&shards);
    cluster.kill_metas();
    wait_for_source(&cluster, &shards, "promises");

    let witnesses = Vec::from_iter(shards.iter().map(|shard| cluster.worker(shard.replicas[0])));
    let paused = now();
    witnesses.iter().for_each(|pid| pause(*pid));
    wait_for_source(&cluster, &shards, "none");
    let gap = now();
    pass_time(paused, 3000);
    assert!(clients.iter().all(|client| client.progress().served_sent_at < gap), "served without a lease");
    witnesses.iter().for_each(|pid| signal(*pid, Signal::CONT));
    assert_undisturbed(&clients);

    // Only the listed incarnation of a witness counts (rule `promises-from-all`).
    shards.iter().for_each(|shard| restart_worker(&cluster, shard.replicas[0]));
    for client in &clients {
        client.wait_until_turned_away();
        let reply = answer(client.shard.primary, &key_of(&client.shard, "stopped"));
        assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    }
    cluster.start_metas();
    for (client, shard) in clients.iter().zip(settle(&cluster)) {
        client.assert_nothing_lost_at(shard.primary);
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn during_an_outage_a_restarted_primary_stops_only_its_shard_and_loses_nothing() {
    let (mut cluster, shards) = start(&[1, 1, 1], Links::Direct);
    let clients = connect(&shards);
    cluster.kill_metas();
    wait_for_source(&cluster, &shards, "promises");
    assert_undisturbed(&clients);

    let (struck, spared) = clients.split_at(2);
    let mut replicated = Vec::new();
    for client in struck {
        let shard = &client.shard;
        let (count, mut marker) = (client.progress().count, Talk::to(shard.primary));
        marker.ask(&format!("INCR {}", key_of(shard, "marker")));
        assert_eq!(marker.ask("WAIT 1 0"), ":1");
        replicated.push(count);
        restart_worker(&cluster, shard.primary);
    }
    assert_undisturbed_beyond_the_failure_timeout(spared, now());
    for Client { shard, .. } in struck {
        for port in [shard.primary, shard.replicas[0]] {
            let reply = answer(port, &key_of(shard, "stopped"));
            assert!(reply.starts_with('-'), "shard {} serves without the meta group: {reply}", shard.number);
        }
    }

    cluster.start_metas();
    for (client, replicated) in struck.iter().zip(replicated) {
        let primary = cluster.wait_for_another_epoch(&client.shard).primary;
        client.assert_write_safety_held_at(primary);
        assert!(client.count_at(primary) >= replicated, "a write that both nodes had is lost");
    }
    assert_undisturbed(spared);
    cluster.nobody_served_twice();
}

/// The `hold-limit` of the tests that kill the meta group during a pause. It must not run out before the
/// kill.
const HOLD_LIMIT_MS: u64 = FAILURE_TIMEOUT_MS;

/// Asserts that the node with this port refuses a write of `key`, at once or after it has held the command.
#[track_caller]
fn assert_refused(port: u16, key: &str) {
    let reply = answer(port, key);
    assert!(["-TRYAGAIN", "-CLUSTERDOWN", "-MOVED"].iter().any(|it| reply.starts_with(it)), "{reply}");
}

#[test]
#[ignore = "slow"]
fn promises_do_not_release_the_clients_of_a_handover_when_the_meta_group_dies() {
    let (mut cluster, shards) = start(&[1, 1], Links::Relayed);
    cluster.done(&["settings", "set", "hold-limit", &HOLD_LIMIT_MS.to_string()]);
    // The candidates cannot catch up, but they still give promises, which have their own connections.
    cluster.cuts.stop_before(b"never-arrives");
    let mut writers = Vec::new();
    for shard in &shards {
        let mut writer = Talk::to(shard.primary);
        writer.say(&format!("SET {} never-arrives", key_of(shard, "late")));
        cluster.wait("the write has run", || ask(shard.primary, "INFO keyspace").contains("keys=1"));
        assert!(is_strict(shard) || writer.hear() == "+OK");
        writers.push(writer);
    }
    shards.iter().for_each(|shard| assert_eq!(ask(shard.replicas[0], "CLUSTER FAILOVER"), "+OK"));
    for shard in &shards {
        cluster.wait("the clients are paused", || cluster.log(shard.primary).contains("clients are paused"));
    }
    let killed = cluster.kill_metas();
    cluster.cuts.mend();
    pass_time(killed, 2 * LEASE_TTL_FLOOR_MS);
    for shard in &shards {
        [shard.primary, shard.replicas[0]]
            .into_iter()
            .for_each(|port| assert_refused(port, &key_of(shard, "held")));
    }

    cluster.start_metas();
    for shard in &shards {
        let written = || Some(answer(cluster.shard(shard.number).primary, &key_of(shard, "held")));
        let first = cluster.wait_for("the shard serves again", || written().filter(|it| it.starts_with(':')));
        assert_eq!(first, ":1", "a refused write was executed");
        let primary = cluster.shard(shard.number).primary;
        assert_eq!(ask(primary, &format!("GET {}", key_of(shard, "late"))), "never-arrives");
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn promises_do_not_release_the_clients_of_a_paused_slot_when_the_meta_group_dies() {
    let (mut cluster, shards) = start(&[0, 0, 0, 0], Links::Relayed);
    cluster.done(&["settings", "set", "hold-limit", &HOLD_LIMIT_MS.to_string()]);
    // One slot leaves an asynchronous shard, and one a strict shard.
    let moves = [(&shards[0], &shards[2]), (&shards[1], &shards[3])];
    let key = |source: &Shard| key_in(source.slots[0][0]);
    cluster.cuts.stop_before(END);
    for (source, target) in moves {
        assert_eq!(answer(source.primary, &key(source)), ":1");
        let [from, to, slot] =
            [source.number, target.number, source.slots[0][0].into()].map(|it| it.to_string());
        cluster.wait("the move begins", || cluster.succeeds(&["move-slots", &from, &to, &slot, "--no-wait"]));
    }
    cluster.wait("both slots are paused", || {
        cluster.rows("migrations").iter().filter(|it| it["phase"] == "changes hands").count() == 2
    });
    cluster.kill_metas();
    cluster.cuts.mend();
    wait_for_source(&cluster, &shards, "promises");
    for (source, target) in moves {
        [source.primary, target.primary].into_iter().for_each(|port| assert_refused(port, &key(source)));
        assert_eq!(answer(source.primary, &key_in(source.slots[0][1])), ":1", "its other slots are served");
    }

    cluster.start_metas();
    for (source, target) in moves {
        let write = |shard: &Shard| answer(shard.primary, &key(source));
        let served = || [source, target].into_iter().map(write).find(|reply| reply.starts_with(':'));
        assert_eq!(cluster.wait_for("the slot is served again", served), ":2");
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_migration_that_catches_up_during_an_outage_pauses_no_slot() {
    let (mut cluster, shards) = start(&[1, 1], Links::Relayed);
    let (source, target) = (&shards[0], &shards[1]);
    let (slot, key) = (source.slots[0][0].to_string(), key_in(source.slots[0][0]));
    cluster.cuts.cut(Link::OneWay { from: source.primary, to: target.primary });
    cluster.wait("the move begins", || cluster.succeeds(&["move-slots", "1", "2", &slot, "--no-wait"]));
    cluster.kill_metas();
    wait_for_source(&cluster, &shards, "promises");
    cluster.cuts.mend();
    let mut count = 0;
    let mut increment = || {
        count += 1;
        assert_eq!(answer(source.primary, &key), format!(":{count}"));
    };
    increment();
    cluster.wait("the target has a copy", || {
        ask(target.primary, &format!("CLUSTER COUNTKEYSINSLOT {slot}")) == ":1"
    });
    for _ in 0..10 {
        pass_time(now(), 100);
        increment();
    }

    cluster.start_metas();
    let write = |shard: &Shard| answer(shard.primary, &key);
    let served = || [source, target].into_iter().map(write).find(|reply| reply.starts_with(':'));
    assert_eq!(cluster.wait_for("the slot is served", served), ":12");
    cluster.nobody_served_twice();
}
