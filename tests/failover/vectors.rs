//! Tests that HNSW indexes keep their recall wherever the keys are.

use crate::cluster::{Cluster, ClusterAdmin};
use crate::talk::{Talk, ask, key_in};
use capstan_node_store::usage::SplitMix64;
use capstan_tests::dev::Shape;
use capstan_tests::process::{Server, capstan_node_in, signal};
use capstan_tests::wait::until;
use capstan_tests::wire::{Value, encode};
use rustix::process::Signal;

const CREATE: &str = "FT.CREATE index SCHEMA number NUMERIC v VECTOR HNSW 8 TYPE UINT8 DIM 8 DISTANCE_METRIC L2 EF_CONSTRUCTION 50";
const KEYS: u16 = 2000;
const SLOTS: u16 = 10;
const QUERIES: u16 = 30;

fn vector(round: u64, number: u16) -> [u8; 8] {
    SplitMix64(round << 16 | u64::from(number)).next_u64().to_le_bytes()
}

fn write_all(port: u16, round: u64) {
    let (Talk(mut wire), tags) = (Talk::to(port), Vec::from_iter((0..SLOTS).map(key_in)));
    for number in 0..KEYS {
        let key = format!("{}{number}", tags[usize::from(number % SLOTS)]);
        let write = [
            b"HSET",
            key.as_bytes(),
            b"v",
            &vector(round, number),
            b"number",
            &number.to_string().into_bytes(),
        ];
        wire.send(&encode(&write)).expect("a connection");
    }
    (0..KEYS).for_each(|_| assert_eq!(wire.value().expect("a reply").error(), None));
}

/// Compares the ten nearest keys with those of an exact search, under filters that pass all, half, 1% and one key.
fn check_recall(port: u16) {
    let Talk(mut wire) = Talk::to(port);
    for matches in [KEYS, KEYS / 2, KEYS / 100, 1] {
        let (mut found, expected) = (0, usize::from(matches.min(10)));
        for number in 0..QUERIES {
            let [approximate, exact] = ["EF_RUNTIME 12", "HYBRID_POLICY ADHOC_BF"].map(|option| {
                let line = format!("FT.SEARCH,index,@number:[0 ({matches}]=>[KNN 10 @v $v {option}],NOCONTENT,TIMEOUT,0,DIALECT,2,PARAMS,2,v");
                let reply = wire.call(&Vec::from_iter(line.split(',').map(Vec::from).chain([vector(0, number).into()]))).expect("a reply");
                assert_eq!(reply.items().map(<[Value]>::len), Some(1 + expected), "{reply:?}");
                reply.items().unwrap_or_default()[1..].to_vec()
            });
            found += exact.iter().filter(|key| approximate.contains(key)).count();
        }
        assert!(found * 10 >= usize::from(QUERIES) * expected * 9, "found {found} among {matches} matches");
    }
}

fn has_complete_graphs(port: u16) -> bool {
    let info = Talk::to(port).0.call(&["FT.INFO", "index"]).expect("a reply");
    info.items().unwrap_or_default().chunks(2).any(|pair| {
        pair[0].bytes().is_some_and(|name| **name == *b"pending_vectors") && pair[1] == Value::Integer(0)
    })
}

#[test]
#[ignore = "slow"]
fn graphs_keep_their_recall_through_updates_a_failover_and_a_migration() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    let [first, second] = [1, 2].map(|number| cluster.shard(number).primary);
    assert_eq!(ask(first, CREATE), "+OK");
    let check = || {
        check_recall(second);
        cluster.wait("all vectors are linked", || has_complete_graphs(second));
        check_recall(second);
    };
    for round in 1..=2 {
        write_all(first, round);
        check();
    }
    for command in [&["failover", "1"][..], &["move-slots", "1", "2", "0-4"]] {
        cluster.done(command);
        check();
    }
}

#[test]
#[ignore = "slow"]
fn restart_uses_the_stored_graph_and_rebuilds_a_damaged_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = || capstan_node_in(dir.path(), &["--appendonly", "yes"]).expect("the node starts");
    let check_and_stop = |mut node: Server| {
        let port = node.address().port();
        check_recall(port);
        until("all vectors are linked", || has_complete_graphs(port));
        check_recall(port);
        signal(node.pid(), Signal::TERM);
        assert!(node.ends_well());
        node.output()
    };
    let node = start();
    assert_eq!(ask(node.address().port(), CREATE), "+OK");
    write_all(node.address().port(), 1);
    check_and_stop(node);

    let log = check_and_stop(start());
    let linked = log.split_once("linked=").and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    assert!(linked > Some(KEYS * 4 / 5), "{log}");

    let file = dir
        .path()
        .join("vector-graphs")
        .read_dir()
        .expect("the directory")
        .flatten()
        .next()
        .expect("a graph")
        .path();
    let mut bytes = std::fs::read(&file).expect("the graph");
    bytes[1000] ^= 1;
    std::fs::write(&file, bytes).expect("the file is written");
    assert!(check_and_stop(start()).contains("cannot read a vector graph"));
    assert!(check_and_stop(start()).contains("vector graph restored"));
}
