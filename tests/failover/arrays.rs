//! Tests that a large array and its cursor survive every operation that copies data.

use crate::cluster::{Cluster, ClusterAdmin, pause, signal};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;
use rustix::process::Signal;

/// A key in slot 0. Its value is large enough to be copied in several pieces.
const KEY: &str = "{afps}array";

/// Inserts so many elements, and overwrites and deletes some.
fn work(port: u16, count: usize) {
    let values: String = (0..count).map(|n| format!(" {n:0200}")).collect();
    let mut node = Talk::to(port);
    for line in [
        format!("ARINSERT {KEY}{values}"),
        format!("ARMSET {KEY} {count} changed 90000000000000{count} far"),
        format!("ARDELRANGE {KEY} {} {}", count / 2, count / 2 + 3),
    ] {
        assert!(!node.ask(&line).starts_with('-'));
    }
}

fn content(port: u16) -> String {
    let mut node = Talk::to(port);
    node.ask("READONLY");
    node.ask(&format!("ARSCAN {KEY} 0 18446744073709551614")) + &node.ask(&format!("ARNEXT {KEY}"))
}

#[test]
fn an_array_survives_a_slot_move_a_full_sync_a_failover_a_restart_and_a_restore() {
    let mut cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    let (source, before) = (cluster.shard(1).primary, cluster.shard(2));
    let (primary, replica) = (before.primary, before.replicas[0]);
    cluster.wait("arrays are allowed", || !ask(source, &format!("ARSET {KEY} 0 x")).starts_with('-'));
    work(source, 1500);
    let wanted = content(source);
    assert!(wanted.len() > 290_000);
    cluster.done(&["move-slots", "1", "2", "0"]);
    cluster.wait("the target has all of it", || [primary, replica].iter().all(|it| content(*it) == wanted));

    let (incarnation, worker) = (cluster.node(replica).incarnation, cluster.worker(replica));
    pause(worker);
    std::fs::remove_dir_all(cluster.0.dir().join(format!("node-{replica}/data"))).expect("its data");
    signal(worker, Signal::KILL);
    cluster.wait_for_restart(replica, incarnation);
    work(primary, 10);
    cluster.wait_until_whole();
    cluster.wait("the replica has all of it", || content(replica) == content(primary));
    cluster.wait_for_checkpoint(replica);

    let before = cluster.shard(2);
    cluster.done(&["failover", "2"]);
    cluster.wait_for_another_primary(&before);
    cluster.wait("the new primary takes writes", || ask(replica, &format!("ARSEEK {KEY} 5000")) == ":1");
    work(replica, 20);
    let wanted = content(replica);
    cluster.0.stop().expect("it stops");
    cluster.0.restart().expect("it starts");
    cluster.wait_until_whole();
    cluster.wait("both have it from checkpoint and log", || {
        [primary, replica].iter().all(|it| content(*it) == wanted)
    });

    let (backup, primary) = (cluster.0.dir().join("backup").display().to_string(), cluster.shard(2).primary);
    cluster.wait("a backup is made", || cluster.succeeds(&["backup", "create", &backup]));
    work(primary, 30);
    cluster.done(&["backup", "restore", &backup, "--replace", "--yes"]);
    assert!(content(primary) == wanted);
}
