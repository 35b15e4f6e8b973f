//! Tests that the expiry times of hash fields survive every operation that copies data.

use crate::cluster::{Cluster, ClusterAdmin, pause, signal};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;
use rustix::process::Signal;
use std::ops::Range;

/// A key in slot 0. Its value is large enough to be copied in several pieces.
const KEY: &str = "{afps}fields";
const FAR: usize = 4_000_000_000_000;
const FIELDS: usize = 1600;

/// Adds fields, of which two in three get a deadline of their own.
fn fill(port: u16, fields: Range<usize>) {
    let (mut node, value) = (Talk::to(port), "v".repeat(200));
    for n in fields.clone() {
        let expiry = if n.is_multiple_of(3) { "KEEPTTL".to_owned() } else { format!("PXAT {}", FAR + n) };
        node.say(&format!("HSETEX {KEY} {expiry} FIELDS 1 f{n} {value}"));
    }
    fields.for_each(|_| assert_eq!(node.hear(), ":1"));
    assert!(node.ask(&format!("HPERSIST {KEY} FIELDS 1 f1")).contains('1'));
    assert!(node.ask(&format!("HPEXPIREAT {KEY} {FAR} FIELDS 1 f0")).contains('1'));
}

fn deadlines(port: u16) -> String {
    let (mut node, names) = (Talk::to(port), (0..FIELDS).map(|n| format!("f{n}")).collect::<Vec<_>>());
    node.ask("READONLY");
    node.ask(&format!("HPEXPIRETIME {KEY} FIELDS {FIELDS} {}", names.join(" ")))
}

fn started(shape: Shape) -> Cluster {
    let cluster = Cluster::with_long_lease(shape);
    cluster.long_hold_limit();
    let primary = cluster.shard(1).primary;
    cluster.wait("deadlines are allowed", || {
        ask(primary, &format!("HSETEX {KEY} EX 900 FIELDS 1 f0 v")) == ":1"
    });
    fill(primary, 0..1500);
    assert!(deadlines(primary).contains(&(FAR + 1499).to_string()));
    cluster
}

/// A field that nobody reads is removed by the primary, and so from every copy.
fn expires_unread(cluster: &Cluster, primary: u16, copies: &[u16]) {
    let count = |port: u16| {
        let mut node = Talk::to(port);
        node.ask("READONLY");
        node.ask(&format!("HLEN {KEY}"))
    };
    let before = count(primary);
    assert_eq!(ask(primary, &format!("HSETEX {KEY} PX 50 FIELDS 1 brief v")), ":1");
    cluster.wait("the field is removed", || ask(primary, "INFO stats").contains("expired_subkeys:1"));
    cluster.wait("all copies follow", || copies.iter().all(|port| count(*port) == before));
}

#[test]
#[ignore = "slow"]
fn deadlines_survive_a_full_sync_a_failover_and_a_restart() {
    let mut cluster = started(Shape { shards: 1, replicas: 1, meta: 1 });
    let before = cluster.shard(1);
    let (primary, replica) = (before.primary, before.replicas[0]);
    let (incarnation, worker) = (cluster.node(replica).incarnation, cluster.worker(replica));
    pause(worker);
    std::fs::remove_dir_all(cluster.0.dir().join(format!("node-{replica}/data"))).expect("its data");
    signal(worker, Signal::KILL);
    cluster.wait_for_restart(replica, incarnation);
    fill(primary, 1500..1550);
    cluster.wait_until_whole();
    let wanted = deadlines(primary);
    cluster.wait("the replica has all of them", || deadlines(replica) == wanted);
    cluster.wait_for_checkpoint(replica);

    cluster.done(&["failover", "1"]);
    cluster.wait_for_another_primary(&before);
    cluster.wait("the new primary has all of them", || deadlines(replica) == wanted);
    fill(replica, 1550..FIELDS);
    expires_unread(&cluster, replica, &[replica, primary]);

    let wanted = deadlines(replica);
    cluster.0.stop().expect("it stops");
    cluster.0.restart().expect("it starts");
    cluster.wait_until_whole();
    cluster.wait("both have them from checkpoint and log", || {
        [primary, replica].iter().all(|port| deadlines(*port) == wanted)
    });
}

#[test]
#[ignore = "slow"]
fn deadlines_survive_a_slot_move_and_a_restore() {
    let cluster = started(Shape { shards: 2, replicas: 0, meta: 1 });
    let (source, target) = (cluster.shard(1).primary, cluster.shard(2).primary);
    let wanted = deadlines(source);
    cluster.done(&["move-slots", "1", "2", "0"]);
    cluster.wait("the target has all of them", || deadlines(target) == wanted);

    let backup = cluster.0.dir().join("backup").display().to_string();
    cluster.wait("a backup is made", || cluster.succeeds(&["backup", "create", &backup]));
    assert_eq!(ask(target, &format!("DEL {KEY}")), ":1");
    cluster.done(&["backup", "restore", &backup, "--replace", "--yes"]);
    assert!(deadlines(target) == wanted);
    expires_unread(&cluster, target, &[target]);
}
