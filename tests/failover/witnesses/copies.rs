//! Tests of clusters that come back from copies of their directories, after an orderly stop or a crash.

use super::{connect, declare_lost, history_cites, settle, start, topology, wait_for_source};
use crate::cluster::ClusterAdmin;
use crate::wired::{Links, METAS, Wired};
use capstan_proto::witness::{FenceStage, WitnessStatus};
use capstan_testkit::process::utility;
use capstan_tests::proxy::Link;

fn ports(cluster: &Wired) -> Vec<u16> {
    cluster.clients().iter().map(|node| node.port()).collect()
}

/// Replaces the directory of a stopped node with a copy of it.
fn replace_with_copy(cluster: &Wired, port: u16) {
    let (dir, original) = (cluster.dir(port), cluster.dir(port).with_extension("original"));
    std::fs::rename(&dir, &original).expect("the directory exists");
    assert!(utility("cp").arg("-a").args([&original, &dir]).status().expect("cp runs").success());
}

/// Kills every server, and starts them all again, the nodes from copies.
fn crash_and_start_copies(cluster: &mut Wired) {
    let ports = ports(cluster);
    cluster.kill_at_once(&ports, &Vec::from_iter(1..=METAS));
    ports.iter().for_each(|port| replace_with_copy(cluster, *port));
    cluster.start_metas();
    ports.iter().for_each(|port| cluster.start_again(*port));
}

fn output_of(cluster: &Wired, words: &[&str]) -> String {
    let output = cluster.verb(words);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn wait_until_fenced(cluster: &Wired) {
    cluster.wait("every shard is fenced", || {
        topology(cluster)
            .is_some_and(|it| it.shards.values().all(|it| it.witness_set.stage == FenceStage::Fenced))
    });
}

#[test]
#[ignore = "slow"]
fn cluster_that_was_stopped_in_order_starts_from_copies_without_an_operator() {
    let (mut cluster, shards) = start(&[0, 0], Links::Direct);
    let clients = connect(&shards);
    cluster.kill_metas();
    let ports = ports(&cluster);
    for port in &ports {
        cluster.interrupt(*port);
        replace_with_copy(&cluster, *port);
    }
    cluster.start_metas();
    ports.iter().for_each(|port| cluster.start_again(*port));
    for client in &clients {
        client.assert_nothing_lost_at(cluster.wait_for_another_epoch(&client.shard).primary);
    }
    assert!(history_cites(&cluster, "that it stopped in order"), "{:#?}", cluster.history());
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn copies_of_a_crashed_shard_serve_after_the_advised_statement_and_lose_nothing() {
    let (mut cluster, shards) = start(&[1], Links::Direct);
    let (clients, primary) = (connect(&shards), shards[0].primary);
    crash_and_start_copies(&mut cluster);
    wait_until_fenced(&cluster);
    for subcommand in ["check", "status"] {
        let report = output_of(&cluster, &[subcommand]);
        assert!(report.contains("from a copy") && report.contains("`capstan confirm-stopped 1`"), "{report}");
        assert!(!report.contains("capstan lost"), "{report}");
    }
    cluster.wait("the log has the advice", || cluster.log(primary).contains("capstan confirm-stopped 1"));
    let refusal = declare_lost(&cluster, primary, &["--powered-off"]).expect_err("its disk is back");
    assert!(refusal.contains("capstan confirm-stopped 1"), "{refusal}");

    cluster.done(&["confirm-stopped", "1"]);
    clients[0].assert_nothing_lost_at(cluster.wait_for_another_epoch(&shards[0]).primary);
    settle(&cluster);
    assert!(topology(&cluster).is_some_and(|topology| topology.drained.is_empty()));
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn statement_about_a_shard_says_nothing_about_the_shard_of_its_borrowed_witness() {
    let (mut cluster, shards) = start(&[0, 0], Links::Direct);
    let clients = connect(&shards);
    crash_and_start_copies(&mut cluster);
    wait_until_fenced(&cluster);
    cluster.done(&["confirm-stopped", "1"]);
    cluster.wait_for_another_epoch(&shards[0]);
    let topology = cluster.wait_for("there is a meta leader", || topology(&cluster));
    let other = &topology.shards.values().find(|shard| shard.number == 2).expect("two shards").witness_set;
    assert_eq!((other.stage, other.listed()[0].status), (FenceStage::Fenced, WitnessStatus::Running));

    cluster.done(&["confirm-stopped", "2"]);
    for client in &clients {
        client.assert_nothing_lost_at(cluster.wait_for_another_epoch(&client.shard).primary);
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn statement_is_refused_while_a_listed_process_answers() {
    let (cluster, shards) = start(&[1], Links::Relayed);
    let clients = connect(&shards);
    cluster.cuts.cut_only(&[Link::Meta(shards[0].primary), Link::Meta(shards[0].replicas[0])]);
    wait_for_source(&cluster, &shards, "promises");
    let refusal = output_of(&cluster, &["confirm-stopped", "1"]);
    assert!(refusal.contains("it still answers"), "{refusal}");
    super::assert_undisturbed(&clients);
    super::assert_no_failover(&cluster, &shards);
}
