//! Tests of eviction in a cluster: replicas apply their primary's evictions, including across a failover and
//! during a slot move.

use crate::cluster::{Cluster, ClusterAdmin};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;

const CACHE: &str = "CONFIG SET maxmemory 256kb maxmemory-policy allkeys-lru";

fn fill(port: u16, prefix: &str, keys: usize) {
    let (mut node, value) = (Talk::to(port), "v".repeat(2000));
    (0..keys).for_each(|n| node.say(&format!("SET {prefix}{n} {value}")));
    (0..keys).for_each(|_| assert_eq!(node.hear(), "+OK"));
}

fn info(port: u16, field: &str) -> u64 {
    let (text, name) = (ask(port, "INFO"), format!("{field}:"));
    let value = text.split_once(&name).map(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()));
    value.and_then(|mut parts| parts.next()?.parse().ok()).unwrap_or_else(|| panic!("no {field} in {text}"))
}

fn fits(port: u16) -> bool {
    info(port, "used_memory_dataset") <= 256 * 1024
}

fn keys(port: u16) -> Vec<String> {
    let mut node = Talk::to(port);
    node.ask("READONLY");
    let mut keys: Vec<String> = node.ask("KEYS *").split(' ').map(str::to_owned).collect();
    keys.sort();
    keys
}

#[test]
#[ignore = "slow"]
fn a_replica_evicts_nothing_until_it_is_promoted() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 1 });
    let before = cluster.shard(1);
    let (primary, replica) = (before.primary, before.replicas[0]);
    assert_eq!(ask(primary, "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lfu"), "+OK");
    assert_eq!(ask(replica, CACHE), "+OK");
    fill(primary, "first", 1000);
    cluster.wait("the replica has the primary's keys", || keys(primary) == keys(replica));
    assert!(info(primary, "evicted_keys") > 0 && !fits(replica));
    assert!(ask(replica, "SET k v").starts_with("-MOVED"), "a full replica redirects");
    assert_eq!(info(replica, "evicted_keys"), 0);

    // The meta group learns of the replica's size from a heartbeat, and then wants the operator to insist.
    cluster.wait("a planned failover is refused", || !cluster.succeeds(&["failover", "1", "--dry-run"]));
    cluster.done(&["failover", "1", "--force"]);
    cluster.wait_for_another_primary(&before);
    cluster.wait("the new primary keeps its own limit", || fits(replica));
    fill(replica, "second", 300);
    cluster.wait("the old primary follows", || keys(primary) == keys(replica));
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn full_cache_evicts_for_an_incoming_slot_but_not_from_it() {
    let cluster = Cluster::start(Shape { shards: 2, replicas: 0, meta: 1 });
    cluster.long_hold_limit();
    let (source, target) = (cluster.shard(1).primary, cluster.shard(2).primary);
    assert_eq!(ask(target, "CONFIG SET maxmemory 256kb maxmemory-policy allkeys-random"), "+OK");
    // The tags are in slots 0 and 15495.
    fill(source, "{afps}", 60);
    fill(target, "{a}", 200);
    assert_eq!(ask(target, "CONFIG SET maxmemory-policy allkeys-lru maxmemory-samples 64"), "+OK");
    cluster.wait("the target's own keys are the older ones", || {
        let oldest = keys(target).into_iter().filter(|key| key.starts_with("{a}"));
        oldest.map(|key| ask(target, &format!("OBJECT IDLETIME {key}"))).all(|idle| idle != ":0")
    });
    cluster.done(&["move-slots", "1", "2", "0"]);
    cluster.wait("the target owns it", || ask(target, "EXISTS {afps}0") == ":1");
    cluster.wait("the target keeps its limit", || fits(target));
    assert_eq!(ask(target, "CLUSTER COUNTKEYSINSLOT 0"), ":60");
}
