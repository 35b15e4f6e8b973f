//! The databases 1 to 15 of a sharded cluster, each of which lives whole in one slot.

use super::{
    WITH_REPLICAS, WITHOUT_REPLICAS, connect, connect_to_database, expect, expect_error, fail_over, home,
    move_slot, retry_patiently, start,
};
use crate::cluster::ClusterAdmin;
use crate::standby::pair::{Pair, Side, Size};
use crate::talk::{Talk, ask};
use crate::wired::Links;
use capstan_tests::fleet::node_name;
use capstan_tests::process::capstan_node_in;
use capstan_tests::wait::until;
use rustix::process::Signal;

const DATABASES: [u8; 4] = [0, 1, 2, 15];

/// Gives the same keys a value that names `stage` and the database, in each of [`DATABASES`].
fn fill(node: u16, stage: &str) {
    for db in DATABASES {
        let line = format!("MSET a {stage}{db} b {stage}{db} c {stage}{db}");
        expect(&mut connect_to_database(node, db), &[(&line, "+OK")]);
    }
}

/// Asserts that the databases have exactly the keys that [`fill`] has written at `stage`.
#[track_caller]
fn assert_filled(node: u16, stage: &str) {
    for db in DATABASES {
        let values = format!("*3 {stage}{db} {stage}{db} {stage}{db}");
        expect(&mut connect_to_database(node, db), &[("MGET a b c", &values), ("DBSIZE", ":3")]);
    }
}

pub(super) fn assert_databases_are_isolated(node: u16) {
    fill(node, "own");
    assert_filled(node, "own");
    expect(&mut connect_to_database(node, 1), &[("FLUSHDB", "+OK"), ("DBSIZE", ":0")]);
    // Database 3 has its home in the same shard as database 1.
    for db in [0, 3, 2] {
        let mut client = connect_to_database(node, db);
        expect(&mut client, &[("SET a kept", "+OK")]);
        expect(&mut connect_to_database(node, 1), &[("EXISTS a", ":0"), ("FLUSHDB", "+OK")]);
        expect(&mut client, &[("GET a", "kept")]);
    }
    expect_error(&mut connect(node), "SELECT 16", &["out of range"]);
    expect_error(&mut connect(node), "MOVE a 1", &["sharded cluster"]);
}

pub(super) fn assert_any_keys_work_together(node: u16) {
    let exchanges = [
        ("WATCH a b", "+OK"),
        ("MULTI", "+OK"),
        ("RPUSH a 1 2 3", "+QUEUED"),
        ("RENAME a b", "+QUEUED"),
        ("MSETNX weight_1 30 weight_2 10 weight_3 20", "+QUEUED"),
        ("EXEC", "*3 :3 +OK :1"),
        ("SORT b BY weight_*", "*3 2 3 1"),
        ("EVAL return(redis.call('rpoplpush','b','c')) 0", "3"),
        ("EVAL return(redis.call('dbsize')) 0", ":5"),
        ("BLPOP a c b 0", "*2 c 3"),
    ];
    expect(&mut connect_to_database(node, 4), &exchanges);
}

/// Stops all data nodes, replicas first, and starts them again.
fn restart(cluster: &mut Side) {
    let shards = cluster.shards();
    let replicas = shards.iter().flat_map(|shard| shard.replicas.iter().copied());
    for port in replicas.chain(shards.iter().map(|shard| shard.primary)) {
        cluster.fleet.take_node(port).stop(Signal::INT);
    }
    cluster.ports.clone().into_iter().for_each(|port| cluster.start_node(port));
    cluster.wait_until_ready();
}

#[test]
#[ignore = "slow"]
fn pinned_databases_stay_whole_through_migration_failover_restart_and_restore() {
    let mut cluster = start(WITH_REPLICAS, &[]);
    let node = cluster.ports[0];
    fill(node, "first");
    let line = format!("CLUSTER SETSLOT {} MIGRATING {}", home(1), ask(node, "CLUSTER MYID"));
    expect_error(&mut Talk::to(cluster.shard(2).primary), &line, &["database 1", "move-slots"]);

    move_slot(&cluster, home(1));
    assert_filled(node, "first");
    fail_over(&cluster, 1);
    assert_filled(node, "first");
    fill(node, "second");
    restart(&mut cluster);
    assert_filled(node, "second");

    let backup = cluster.fleet.path("backup").display().to_string();
    cluster.retry(&format!("backup create {backup}"));
    fill(node, "third");
    expect(&mut connect_to_database(node, 2), &[("SET later 1", "+OK")]);
    move_slot(&cluster, home(2));
    cluster.run(&format!("backup restore {backup} --replace --yes"));
    cluster.wait_until_ready();
    assert_filled(node, "second");
}

#[test]
#[ignore = "slow"]
fn standby_serves_pinned_databases_and_refuses_writes_until_a_switchover() {
    let mut pair = Pair::start(WITHOUT_REPLICAS, Size::without_replicas(1), Links::Direct, &[]);
    [&pair.source, &pair.standby].into_iter().for_each(retry_patiently);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    fill(source, "copied");
    pair.follow();
    assert_filled(standby, "copied");
    expect_error(&mut connect_to_database(standby, 1), "SET a refused", &["READONLY"]);

    move_slot(&pair.source, home(1));
    fill(source, "followed");
    pair.catch_up();
    assert_filled(standby, "followed");

    pair.switch_over();
    fill(standby, "reversed");
    pair.catch_up();
    assert_filled(source, "reversed");
}

#[test]
#[ignore = "slow"]
fn pinned_databases_stay_whole_while_autopilot_shrinks_and_grows_the_cluster() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let mut clients = Vec::from_iter((1..=15).map(|db| (db, connect_to_database(cluster.ports[0], db))));
    for (db, client) in &mut clients {
        expect(client, &[(&format!("MSET a {db} b {db}"), "+OK")]);
    }
    for shards in [1, 2] {
        cluster.retry(&format!("autopilot set --shards {shards} --replicas 0 --yes --wait 90"));
        let mut with_homes = cluster.shards();
        with_homes.retain(|shard| (1..=15).any(|db| shard.owns(home(db).number())));
        assert_eq!(with_homes.len(), shards);
        for (db, client) in &mut clients {
            let (values, count) = (format!("*2 {db} {db}"), format!(":{shards}"));
            expect(client, &[("MGET a b", &values), ("INCR resizes", &count), ("DBSIZE", ":3")]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn only_copy_of_a_pinned_database_is_rescued_through_a_standalone_node() {
    let mut cluster = start(WITHOUT_REPLICAS, &[]);
    let node = cluster.ports[1];
    expect(&mut connect(node), &[("SET a spread", "+OK")]);
    expect(&mut connect_to_database(node, 1), &[("SET b pinned", "+OK"), ("RENAME b c", "+OK")]);
    cluster.fleet.take_node(node).stop(Signal::INT);
    let directory = cluster.fleet.path(&node_name(node));
    std::fs::remove_file(directory.join("identity")).expect("the node has an identity");

    let rescuer = capstan_node_in(&directory, &["--appendonly", "yes", "--databases", "1"]).expect("a node");
    let port = rescuer.address().port();
    until("the node has loaded its WAL", || ask(port, "GET a") == "spread");
    assert!(ask(port, "COPY a a DB 1").contains("out of range"));
    assert_eq!(ask(port, "SAVE"), "+OK");
    let other_directory = tempfile::tempdir().expect("a directory");
    std::fs::copy(directory.join("dump.rdb"), other_directory.path().join("dump.rdb")).expect("a dump");
    let loader = capstan_node_in(other_directory.path(), &[]).expect("a node");
    let port = loader.address().port();
    until("the node has loaded the dump", || ask(port, "GET a") == "spread");
    expect(&mut Talk::to(port), &[("SELECT 1", "+OK"), ("GET c", "pinned")]);
}
