//! Tests that a query by labels gives each series once, wherever the keys are.

use crate::cluster::{Cluster, ClusterAdmin, signal};
use crate::talk::{Talk, ask, key_in};
use capstan_tests::dev::Shape;
use capstan_tests::wait::until;
use rustix::process::Signal;
use std::time::Duration;

const SLOTS: u16 = 20;
const KEYS_PER_SLOT: u16 = 3;
const QUERIES: [&str; 4] = [
    "TS.QUERYINDEX kind=gauge",
    "TS.MGET WITHLABELS FILTER number=(0,2)",
    "TS.MRANGE - + FILTER kind=gauge GROUPBY number REDUCE sum",
    "TS.QUERYLABELS VALUES number",
];

fn answers(port: u16) -> [String; 4] {
    let mut client = Talk::to(port);
    QUERIES.map(|query| client.ask(query))
}

fn key(slot: u16, number: u16) -> String {
    format!("{}{number}", key_in(slot))
}

/// Creates the series on `primary`, and returns the answers to [`QUERIES`].
fn fill(primary: u16) -> [String; 4] {
    for (slot, number) in (0..SLOTS).flat_map(|slot| (0..KEYS_PER_SLOT).map(move |number| (slot, number))) {
        let write = format!("TS.ADD {} 1 {slot} LABELS kind gauge number {number}", key(slot, number));
        until("the cluster takes a series", || ask(primary, &write) == ":1");
    }
    let expected = answers(primary);
    for (answer, start) in
        expected.iter().zip(["*60 ", "*40 ", "*3 *3 number=0 *0 *1 *2 :1 +190 ", "*3 0 1 2"])
    {
        assert!(answer.starts_with(start), "{answer}");
    }
    expected
}

/// Moves slot 0 as redis-cli does, and calls `check` in each state. One of them has a key on both nodes.
fn move_key_by_key(source: u16, target: u16, check: &dyn Fn()) {
    let [source_id, target_id] = [source, target].map(|port| ask(port, "CLUSTER MYID"));
    let migrate =
        |number, option| (source, format!("MIGRATE 127.0.0.1 {target} {} 0 15000 {option}", key(0, number)));
    let mut steps = vec![
        (target, format!("CLUSTER SETSLOT 0 IMPORTING {source_id}")),
        (source, format!("CLUSTER SETSLOT 0 MIGRATING {target_id}")),
        migrate(0, "COPY"),
    ];
    steps.extend((0..KEYS_PER_SLOT).map(|number| migrate(number, "REPLACE")));
    steps.extend([target, source].map(|port| (port, format!("CLUSTER SETSLOT 0 NODE {target_id}"))));
    for (port, command) in steps {
        assert_eq!(ask(port, &command), "+OK", "{command}");
        check();
    }
}

#[test]
fn label_queries_give_each_series_once_while_slots_move_and_primaries_change() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    let [first, second] = [1, 2].map(|number| cluster.shard(number));
    let expected = fill(first.primary);
    let ports = [first.primary, second.primary, second.replicas[0]];
    for port in ports {
        until("the node has the feature level", || answers(port) == expected);
    }
    let check = || ports.into_iter().for_each(|port| assert_eq!(answers(port), expected, "port {port}"));
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            move_key_by_key(first.primary, second.primary, &check);
            for command in
                [&["move-slots", "1", "2", "1-12"][..], &["move-slots", "2", "1", "0-6"], &["failover", "1"]]
            {
                cluster.done(command);
            }
        });
        while !changes.is_finished() {
            check();
            std::thread::park_timeout(Duration::from_millis(2));
        }
    });
    check();
}

#[test]
#[ignore = "slow"]
fn label_queries_are_complete_or_fail_while_a_primary_dies() {
    let cluster = Cluster::start(Shape { shards: 2, replicas: 1, meta: 1 });
    let [first, second] = [1, 2].map(|number| cluster.shard(number));
    let expected = fill(first.primary);
    until("the replica has the series", || ask(first.replicas[0], "DBSIZE") == ":60");
    until("the other shard answers", || answers(second.primary) == expected);
    let worker = cluster.worker(first.primary);
    signal(cluster.supervisor(first.primary), Signal::KILL);
    signal(worker, Signal::KILL);
    until("the replica has taken over", || {
        let found = answers(second.primary);
        for (found, expected) in found.iter().zip(&expected) {
            assert!(found == expected || found.starts_with('-'), "{found}");
        }
        found == expected && cluster.shard(1).primary != first.primary
    });
}
