//! Tests of what the commands of `redis-cli --cluster reshard` cost, and what they leave behind.

use crate::cluster::{Cluster, ClusterAdmin};
use crate::talk::{ask, key_in};
use capstan_tests::dev::Shape;

fn set_slot(port: u16, slot: u16, state: &str, other: u16) -> String {
    ask(port, &format!("CLUSTER SETSLOT {slot} {state} {}", ask(other, "CLUSTER MYID")))
}

/// Returns the marks of open slots that the node at `port` shows in CLUSTER NODES.
fn marks(port: u16) -> usize {
    ask(port, "CLUSTER NODES").matches('[').count()
}

/// Returns the log index of the newest event in the history.
fn newest_index(cluster: &Cluster) -> u64 {
    let index = || cluster.rows("history").iter().filter_map(|event| event["index"].as_u64()).max();
    cluster.wait_for("the history can be read", index)
}

#[test]
#[ignore = "slow"]
fn slot_moves_key_by_key_in_three_commits_with_or_without_keys() {
    let cluster = Cluster::start(Shape { shards: 3, replicas: 0, meta: 1 });
    let [from, to, third] = [1, 2, 3].map(|number| cluster.shard(number).primary);
    let (mut commits, mut index) = ([Vec::new(), Vec::new()], newest_index(&cluster));
    for slot in 0..22 {
        let (key, has_key) = (key_in(slot), slot % 2 == 1);
        if has_key {
            assert_eq!(ask(from, &format!("SET {key} value")), "+OK");
        }
        assert_eq!(set_slot(to, slot, "IMPORTING", from), "+OK");
        assert_eq!([from, to].map(marks), [0, 1]);
        assert_eq!(set_slot(from, slot, "MIGRATING", to), "+OK");
        assert_eq!([from, to].map(marks), [1, 1]);
        let migrated = ask(from, &format!("MIGRATE 127.0.0.1 {to} {key} 0 15000"));
        assert_eq!(migrated, if has_key { "+OK" } else { "+NOKEY" });
        assert_eq!([to, from, third].map(|port| set_slot(port, slot, "NODE", to)), ["+OK"; 3]);
        assert_eq!(ask(to, &format!("EXISTS {key}")), format!(":{}", u8::from(has_key)));
        for port in [from, third] {
            assert_eq!(ask(port, &format!("GET {key}")), format!("-MOVED {slot} 127.0.0.1:{to}"));
        }
        let before = std::mem::replace(&mut index, newest_index(&cluster));
        commits[usize::from(has_key)].push(index - before);
    }
    // Take the median, because a source that stalls costs a fourth commit, and other changes may come
    // between.
    for mut commits in commits {
        commits.sort_unstable();
        assert_eq!(commits[commits.len() / 2], 3, "{commits:?}");
    }
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn setslot_node_for_an_open_slot_with_a_key_is_refused_and_the_source_serves_again() {
    let cluster = Cluster::start(Shape { shards: 2, replicas: 0, meta: 1 });
    let [from, to] = [1, 2].map(|number| cluster.shard(number).primary);
    let key = key_in(7);
    assert_eq!(ask(from, &format!("SET {key} value")), "+OK");
    assert_eq!([set_slot(to, 7, "IMPORTING", from), set_slot(from, 7, "MIGRATING", to)], ["+OK"; 2]);
    for port in [to, from] {
        let refusal = set_slot(port, 7, "NODE", to);
        assert!(refusal.contains("while I still hold keys"), "{refusal}");
        assert_eq!(ask(from, &format!("GET {key}")), "value");
        assert_eq!([from, to].map(marks), [1, 1]);
    }
}
