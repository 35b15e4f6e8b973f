//! Tests that streams, their groups and pending lists survive every operation that copies data, and tests of
//! blocked consumers.

use crate::cluster::{Cluster, ClusterAdmin, pause, signal};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;
use rustix::process::Signal;

/// A key in slot 0, like `EMPTY`. Its stream is large enough to be copied in several pieces.
const LARGE: &str = "{afps}large";
const EMPTY: &str = "{afps}empty";

/// Adds entries, and delivers, acknowledges, releases and deletes some.
fn work(port: u16, from: usize, count: usize) {
    let (mut node, value) = (Talk::to(port), "v".repeat(200));
    let mut lines: Vec<String> =
        (from..from + count).map(|n| format!("XADD {LARGE} {n}-1 f {value}")).collect();
    lines.extend([
        format!("XREADGROUP GROUP g c{from} COUNT {} STREAMS {LARGE} >", count + 5),
        format!("XACK {LARGE} g {from}-1"),
        format!("XNACK {LARGE} g FAIL IDS 2 {}-1 {}-1", from + 2, from + 1),
        format!("XDEL {LARGE} {}-1", from + 3),
        format!("XIDMPRECORD {LARGE} producer token{from} {from}-1"),
    ]);
    lines.iter().for_each(|line| node.say(line));
    lines.iter().for_each(|line| assert!(!node.hear().starts_with('-'), "{line}"));
}

/// All that the streams hold, but for the number of nodes, which a copy may pack otherwise.
fn content(port: u16) -> String {
    let mut node = Talk::to(port);
    node.ask("READONLY");
    let shown = [LARGE, EMPTY].map(|key| node.ask(&format!("XINFO STREAM {key} FULL COUNT 0")));
    shown
        .map(|all| all.split_once("last-generated-id").map(|(_, rest)| rest.to_owned()).unwrap_or_default())
        .concat()
}

/// A client that waits in this command.
fn blocked(cluster: &Cluster, port: u16, line: &str) -> Talk {
    let is_so = |count: u8| ask(port, "INFO clients").contains(&format!("blocked_clients:{count}"));
    cluster.wait("nobody else waits", || is_so(0));
    let mut client = Talk::to(port);
    client.ask("READONLY");
    client.say(line);
    cluster.wait("the client waits", || is_so(1));
    client
}

fn started(shape: Shape) -> Cluster {
    let cluster = Cluster::with_long_lease(shape);
    cluster.long_hold_limit();
    let primary = cluster.shard(1).primary;
    cluster.wait("streams are allowed", || {
        ask(primary, &format!("XGROUP CREATE {EMPTY} g 7-7 MKSTREAM")) == "+OK"
    });
    assert_eq!(ask(primary, &format!("XGROUP CREATE {LARGE} g 0 MKSTREAM")), "+OK");
    work(primary, 1, 1500);
    cluster
}

#[test]
fn a_stream_and_its_groups_survive_a_full_sync_a_failover_and_a_restart() {
    let mut cluster = started(Shape { shards: 1, replicas: 1, meta: 1 });
    let before = cluster.shard(1);
    let (primary, replica) = (before.primary, before.replicas[0]);
    let (incarnation, worker) = (cluster.node(replica).incarnation, cluster.worker(replica));
    pause(worker);
    std::fs::remove_dir_all(cluster.0.dir().join(format!("node-{replica}/data"))).expect("its data");
    signal(worker, Signal::KILL);
    cluster.wait_for_restart(replica, incarnation);
    work(primary, 2000, 10);
    cluster.wait_until_whole();
    cluster.wait("the replica has all of it", || content(replica) == content(primary));
    cluster.wait_for_checkpoint(replica);

    let mut reader = blocked(&cluster, replica, &format!("XREAD COUNT 1 BLOCK 0 STREAMS {LARGE} $"));
    work(primary, 3000, 10);
    assert!(reader.hear().contains("3000-1"), "a replica serves those who wait");

    let mut consumer = blocked(&cluster, primary, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {EMPTY} >"));
    let wanted = content(primary);
    assert!(wanted.contains("nacked-count") && wanted.len() > 300_000);
    cluster.done(&["failover", "1"]);
    cluster.wait_for_another_primary(&before);
    let told = consumer.hear();
    assert!(told.starts_with("-UNBLOCKED") || told.starts_with("-MOVED"), "{told}");
    cluster.wait("the new primary has all of it", || content(replica) == wanted);

    work(replica, 4000, 10);
    let wanted = content(replica);
    cluster.0.stop().expect("it stops");
    cluster.0.restart().expect("it starts");
    cluster.wait_until_whole();
    cluster.wait("both have it from checkpoint and log", || {
        [primary, replica].iter().all(|it| content(*it) == wanted)
    });
}

#[test]
fn a_stream_and_its_groups_survive_a_slot_move_and_a_restore() {
    let cluster = started(Shape { shards: 2, replicas: 0, meta: 1 });
    let (source, target) = (cluster.shard(1).primary, cluster.shard(2).primary);
    let mut consumer = blocked(&cluster, source, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {EMPTY} >"));
    let wanted = content(source);
    cluster.done(&["move-slots", "1", "2", "0"]);
    assert!(consumer.hear().starts_with("-MOVED 0"));
    cluster.wait("the target has all of it", || content(target) == wanted);

    let backup = cluster.0.dir().join("backup").display().to_string();
    cluster.wait("a backup is made", || cluster.succeeds(&["backup", "create", &backup]));
    work(target, 2000, 10);
    assert_eq!(ask(target, &format!("DEL {EMPTY}")), ":1");
    cluster.done(&["backup", "restore", &backup, "--replace", "--yes"]);
    assert!(content(target) == wanted);

    // Nothing but time makes this entry claimable.
    assert_eq!(ask(target, &format!("XADD {EMPTY} 8-1 f v")), "8-1");
    assert!(ask(target, &format!("XREADGROUP GROUP g c STREAMS {EMPTY} >")).contains("8-1"));
    assert!(
        ask(target, &format!("XREADGROUP GROUP g d CLAIM 200 BLOCK 0 STREAMS {EMPTY} >")).contains("8-1")
    );
}

#[test]
#[ignore = "slow"]
fn a_blocked_consumer_claims_nothing_while_writes_are_refused() {
    let cluster = started(Shape { shards: 1, replicas: 0, meta: 1 });
    let node = cluster.shard(1).primary;
    assert_eq!(ask(node, &format!("XADD {EMPTY} 8-1 f v")), "8-1");
    assert!(ask(node, &format!("XREADGROUP GROUP g first STREAMS {EMPTY} >")).contains("8-1"));
    let mut consumer = Talk::to(node);
    consumer.say(&format!("XREADGROUP GROUP g second CLAIM 1000 BLOCK 0 STREAMS {EMPTY} >"));
    assert_eq!(ask(node, "CONFIG SET min-replicas-to-write 1"), "+OK");
    cluster.wait("writes are refused", || ask(node, "SET {afps}probe 1").starts_with("-NOREPLICAS"));
    let owners = || ask(node, &format!("XPENDING {EMPTY} g"));
    let before = owners();
    cluster.wait("the entry could long have been claimed", || {
        ask(node, &format!("XPENDING {EMPTY} g IDLE 1500 - + 1")).contains("8-1")
    });
    assert_eq!(owners(), before);
    assert_eq!(ask(node, "CONFIG SET min-replicas-to-write 0"), "+OK");
    let told = consumer.hear();
    assert!(told.contains("8-1") || told.starts_with("-NOREPLICAS"), "{told}");
}
