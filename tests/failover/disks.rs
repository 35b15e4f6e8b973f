//! Tests of hung disks under real processes that store no keys on them. No client waits for the disks, and
//! `capstan status` names the affected servers.

use crate::cluster::{ClusterAdmin, SHORT_LEASE_MS, now};
use crate::load::Load;
use crate::wired::{Disks, Links, Wired};
use capstan_tests::process::capstan_node;
use capstan_tests::wire::Wire;
use std::ops::Range;
use std::time::Duration;

/// How long a disk hangs, in nanoseconds: three leases.
const HANGS_FOR: u64 = 3 * SHORT_LEASE_MS * 1_000_000;
/// Number of writing clients.
const CLIENTS: u64 = 6;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// Other commands that must not wait for the disk.
const PROBE_COMMANDS: [&[&str]; 5] =
    [&["PING"], &["GET", "key"], &["INFO"], &["CLUSTER", "SLOTS"], &["CONFIG", "GET", "*"]];

/// Asks every data node until an instant, and says how long the slowest answer took, in milliseconds.
fn slowest_answer(cluster: &Wired, until: u64) -> u64 {
    let mut nodes: Vec<Wire> =
        cluster.clients().into_iter().map(|node| Wire::connect(node).expect("it listens")).collect();
    let mut slowest = 0;
    while now() < until {
        for node in &mut nodes {
            for question in PROBE_COMMANDS {
                let asked = now();
                node.ask(question).expect("an answer");
                slowest = slowest.max(now() - asked);
            }
        }
        std::thread::park_timeout(WRITE_INTERVAL);
    }
    slowest / 1_000_000
}

/// Has the disk under a server hang. When that was, and how long the slowest answer took to what is no write.
fn hangs(cluster: &Wired, load: &Load, server: &str, named: &str, setting: &str) -> (Range<u64>, u64) {
    let file = cluster.hangs_while(server);
    let begun = now();
    std::fs::write(&file, "").expect("room for a file");
    // Something has to be written there, or nobody finds out.
    cluster.done(&["settings", "set", "cluster-require-full-coverage", setting]);
    let slowest = slowest_answer(cluster, begun + HANGS_FOR);
    // A client that waited for the disk would wait for ever.
    cluster.wait("every counter goes on while the disk hangs", || load.has_gone_on(begun + HANGS_FOR / 2));
    let said = cluster.printed(&["status"]);
    let ended = now();
    std::fs::remove_file(&file).expect("it was there");
    let names = |line: &str| line.contains(named) && line.contains("stalled") && line.contains("disk");
    assert!(said.lines().any(names), "{named} is the sick one:\n{said}");
    cluster.wait("all is well again", || cluster.succeeds(&["status", "--check"]));
    (begun..ended, slowest)
}

#[test]
#[ignore = "slow, and needs fault injection"]
fn no_client_waits_for_a_disk_that_hangs_and_status_names_whose_it_is() {
    let cluster = Wired::on(Disks::Hanging, 2, 1, Links::Direct);
    cluster.short_lease();
    let serving = || Some(cluster.shards()).filter(|all| all.len() == 2 && all.iter().all(|it| it.serving));
    let (shards, leader) = (cluster.wait_for("both shards serve", serving), cluster.meta_leader());
    let primary = cluster.shard(1).primary;
    if !cluster.log(primary).contains("hangs while this file is there") {
        capstan_tests::needs::missing("a debug build, whose disk can be made to hang");
    }
    // What the machine does to everybody, it does to the same clients of a server that is alone.
    let alone = capstan_node(&[]).expect("a server");
    let load = Load::patient_and_paced(&cluster.clients(), CLIENTS, WRITE_INTERVAL);
    let beside = Load::patient_and_paced(&[alone.address()], CLIENTS, WRITE_INTERVAL);
    let (meta, node) = (format!("meta server {leader} at "), format!("node 127.0.0.1:{primary}:"));
    let hung = [
        ("meta-leader", hangs(&cluster, &load, &format!("meta-{leader}"), &meta, "no")),
        ("primary", hangs(&cluster, &load, &format!("node-{primary}"), &node, "yes")),
    ];
    let (outcome, beside) = (load.finish(), beside.finish());
    for (whose, (time, answer)) in hung {
        let (write, usual) = (outcome.slowest_within(time.clone()), beside.slowest_within(time));
        println!(
            "disk of the {whose} hangs: the slowest write took {write} ms, any other answer {answer} ms, and a write to a \
             server that is alone {usual} ms"
        );
        outcome.say_worst(&format!("hung-disk-of-{whose}:later"), write.max(answer).saturating_sub(usual));
    }
    assert_eq!((outcome.lost(), outcome.unknown, outcome.refusals), (0, 0, 0), "{outcome:?}");
    assert_eq!(cluster.shards(), shards, "a disk that hangs is no reason for a failover");
    cluster.nobody_served_twice();
}
