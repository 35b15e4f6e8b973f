//! Queries by labels through a gateway.

use super::{WITH_REPLICAS, connect, connect_to_database, expect, expect_error, home, move_slot, start};
use crate::cluster::ClusterAdmin;
use crate::standby::pair::Size;
use crate::talk::{Talk, ask};
use capstan_tests::wait::until;

#[test]
#[ignore = "slow"]
fn label_queries_cover_all_shards_one_database_and_only_readable_keys() {
    let cluster = start(WITH_REPLICAS, &[]);
    let shard = cluster.shard(1);
    let mut client = connect(shard.replicas[0]);
    let exchanges = [
        ("TS.ADD a 1 1 LABELS kind gauge secret yes", ":1"),
        ("TS.ADD b 1 2 LABELS kind gauge", ":1"),
        ("TS.MRANGE - + FILTER kind=gauge GROUPBY kind REDUCE sum", "*1 *3 kind=gauge *0 *1 *2 :1 +3"),
        ("ACL SETUSER tenant on >password +@all ~b", "+OK"),
    ];
    expect(&mut client, &exchanges);
    for port in &cluster.ports {
        assert_eq!(ask(*port, "TS.QUERYINDEX kind=gauge"), "*2 a b");
    }
    expect_error(&mut client, "EVAL return(redis.call('TS.QUERYINDEX','kind=gauge')) 0", &["all shards"]);
    let mut direct = Talk::to(shard.primary);
    expect(&mut direct, &[("MULTI", "+OK"), ("TS.QUERYINDEX kind=gauge", "+QUEUED")]);
    assert!(direct.ask("EXEC").contains("inside a transaction"));

    for mut tenant in [connect(shard.primary), direct] {
        until("the user can log in", || tenant.ask("AUTH tenant password") == "+OK");
        until("the user sees its key", || tenant.ask("TS.QUERYINDEX kind=gauge") == "*1 b");
        until("the user sees its labels", || tenant.ask("TS.QUERYLABELS LABELS") == "*1 kind");
    }

    let mut pinned = connect_to_database(shard.primary, 1);
    let exchanges = [
        ("TS.ADD c 1 3 LABELS kind gauge", ":1"),
        ("TS.QUERYINDEX kind=gauge", "*1 c"),
        ("MULTI", "+OK"),
        ("TS.ADD d 1 4 LABELS kind gauge", "+QUEUED"),
        ("TS.QUERYINDEX kind=gauge", "+QUEUED"),
        ("EXEC", "*2 :1 *2 c d"),
        ("EVAL return(redis.call('TS.QUERYINDEX','kind=gauge')) 0", "*2 c d"),
    ];
    expect(&mut pinned, &exchanges);
    move_slot(&cluster, home(1));
    expect(&mut pinned, &[("TS.QUERYINDEX kind=gauge", "*2 c d")]);
    expect(&mut client, &[("TS.QUERYINDEX kind=gauge", "*2 a b")]);
}

#[test]
#[ignore = "slow"]
fn plain_group_answers_label_queries_through_the_gateway_and_on_its_replica() {
    let group = start(Size { shards: 1, replicas: 1 }, &["--plain"]);
    let replica = group.shard(1).replicas[0];
    let exchanges = [
        ("TS.ADD a 1 1 LABELS kind gauge", ":1"),
        ("TS.ADD b 1 2 LABELS kind gauge", ":1"),
        ("MOVE b 1", ":1"),
        ("SWAPDB 0 1", "+OK"),
        ("TS.QUERYINDEX kind=gauge", "*1 b"),
        ("MULTI", "+OK"),
        ("SELECT 1", "+QUEUED"),
        ("TS.QUERYINDEX kind=gauge", "+QUEUED"),
        ("EXEC", "*2 +OK *1 a"),
    ];
    expect(&mut connect(replica), &exchanges);
    until("the replica has the swap", || ask(replica, "TS.QUERYINDEX kind=gauge") == "*1 b");
}
