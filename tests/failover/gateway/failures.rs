//! What a gateway's clients see when a node is killed, hangs, or does not take writes.

use super::{
    WITH_REPLICAS, WITHOUT_REPLICAS, await_blocked, connect, expect, expect_error, expect_pipelined,
    set_everywhere, start, statistic,
};
use crate::cluster::{ClusterAdmin, pause, signal};
use crate::standby::pair::GATEWAY_OFFSET;
use crate::talk::ask;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;
use std::io::{self, ErrorKind};

#[track_caller]
fn assert_closed(reply: io::Result<Vec<u8>>) {
    let kind = reply.as_ref().err().map(io::Error::kind);
    assert!(matches!(kind, Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)), "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn killed_primary_closes_only_clients_whose_write_has_an_unknown_outcome() {
    let cluster = start(WITH_REPLICAS, &[]);
    let (shard, node) = (cluster.shard(1), cluster.shard(2).replicas[0]);
    let [mut idle, mut popping, mut reading, mut writing] = [node; 4].map(connect);
    expect(&mut idle, &[("SET b 1", "+OK"), ("WAIT 1 0", ":1")]);
    popping.0.send(b"INCR a\r\nBLPOP {b}list 0\r\nINCR a\r\n").expect("connected");
    reading.say("XREAD BLOCK 0 STREAMS {b}stream $");
    await_blocked(shard.primary, 2);
    let (worker, commands) = (cluster.worker(shard.primary), statistic(node, "gateway_commands"));
    pause(worker);
    writing.say("INCR b");
    until("the gateway has read the write", || statistic(node, "gateway_commands") > commands);
    signal(worker, Signal::KILL);

    assert_eq!(popping.hear(), ":1");
    assert_closed(popping.0.reply());
    // The write runs on the new primary only if the gateway had not sent it yet.
    let value = match writing.0.reply() {
        Ok(reply) => {
            assert_eq!(reply, b":2\r\n");
            "2"
        }
        closed => {
            assert_closed(closed);
            "1"
        }
    };
    expect(&mut idle, &[("GET b", value), ("GET a", "1"), ("XADD {b}stream 1-1 age new", "1-1")]);
    assert_eq!(reading.hear(), "*1 *2 {b}stream *1 *2 1-1 *2 age new");
    assert!(statistic(node, "gateway_unknown_outcomes") > 0);
}

#[test]
#[ignore = "slow"]
fn write_that_waits_for_a_retry_runs_only_if_its_client_stays() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (owner, node) = (cluster.ports[0], cluster.ports[1]);
    let [mut leaving, mut staying] = [node; 2].map(connect);
    expect(&mut staying, &[("MSET {b}left 0 {b}stayed 0", "+OK")]);
    assert_eq!(ask(owner, "CLIENT PAUSE 600000 WRITE"), "+OK");
    let retries = statistic(node, "gateway_retries");
    leaving.say("INCR {b}left");
    until("the write is retried", || statistic(node, "gateway_retries") > retries);
    staying.say("INCR {b}stayed");
    drop(leaving);
    until("the gateway has closed the connection", || statistic(node, "gateway_clients") == 1);
    assert_eq!(ask(owner, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(staying.hear(), ":1");
    expect(&mut staying, &[("MGET {b}left {b}stayed", "*2 0 1")]);
}

#[test]
#[ignore = "slow"]
fn timeout_says_whether_a_write_has_had_an_effect() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (owner, mut client) = (cluster.ports[0], connect(cluster.ports[1]));
    expect(&mut client, &[("MSET a 0 b 0", "+OK")]);
    set_everywhere(&cluster, "gateway-timeout", "1000");
    assert_eq!(ask(owner, "CLIENT PAUSE 600000 WRITE"), "+OK");
    expect_error(&mut client, "INCR b", &["-TRYAGAIN ", "paused"]);
    expect_error(&mut client, "MSET a 1 b 1", &["-PARTIAL ", "paused"]);
    assert_eq!(ask(owner, "CLIENT UNPAUSE"), "+OK");
    expect(&mut client, &[("MGET a b", "*2 1 0")]);
}

#[test]
#[ignore = "slow"]
fn wait_counts_the_replicas_of_each_shard_that_the_client_wrote_to() {
    let cluster = start(WITH_REPLICAS, &[]);
    cluster.long_lease();
    let node = cluster.shard(2).primary;
    let (mut both_shards, replica) = (connect(node), cluster.worker(cluster.shard(1).replicas[0]));
    expect_pipelined(&mut both_shards, &[("MSET a 1 b 1", "+OK"), ("WAIT 1 0", ":1")]);
    pause(replica);
    let replies = ["MSET a 2 b 2", "WAIT 1 200"].map(|line| both_shards.ask(line));
    expect(&mut connect(node), &[("SET a 3", "+OK"), ("WAIT 1 0", ":1")]);
    signal(replica, Signal::CONT);
    assert_eq!(replies, ["+OK", ":0"]);
    expect(&mut both_shards, &[("WAIT 1 0", ":1")]);
}

#[test]
#[ignore = "slow"]
fn flush_that_one_shard_refuses_is_partial_and_has_ended_on_the_other() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let mut client = connect(cluster.ports[0]);
    expect(&mut client, &[("MSET a 1 b 1", "+OK")]);
    set_everywhere(&cluster, "gateway-timeout", "1000");
    assert_eq!(ask(cluster.ports[0], "CLIENT PAUSE 600000 WRITE"), "+OK");
    expect_error(&mut client, "FLUSHDB", &["-PARTIAL "]);
    assert_eq!(ask(cluster.ports[0], "CLIENT UNPAUSE"), "+OK");
    expect(&mut client, &[("EXISTS a", ":0"), ("GET b", "1")]);
}

#[test]
#[ignore = "slow"]
fn configured_keyspace_events_reach_all_primaries_and_a_setting_of_one_node_is_refused() {
    let cluster = start(WITH_REPLICAS, &[]);
    let mut client = connect(cluster.shard(1).replicas[0]);
    until("the setting is stored", || client.ask("CONFIG SET notify-keyspace-events Ex") == "+OK");
    for port in &cluster.ports {
        until("a node has the setting", || ask(*port, "CONFIG GET notify-keyspace-events").ends_with(" xE"));
    }
    expect_error(&mut client, "CONFIG SET maxmemory 1gb", &["capstan settings set"]);
}

#[test]
#[ignore = "slow"]
fn removed_node_closes_its_gateway_clients_and_refuses_new_ones() {
    let cluster = start(WITH_REPLICAS, &[]);
    let node = cluster.shard(1).replicas[0];
    let mut subscriber = connect(node);
    expect(&mut subscriber, &[("SSUBSCRIBE b", "*3 ssubscribe b :1")]);
    cluster.retry(&format!("remove-node 127.0.0.1:{node} --yes"));
    assert_closed(subscriber.0.reply());
    until("a new client learns the reason", || {
        tell(local(node + GATEWAY_OFFSET), "PING").is_ok_and(|reply| reply.contains("in no shard"))
    });
}

#[test]
#[ignore = "slow"]
fn question_to_all_nodes_is_answered_without_one_that_fails_meanwhile() {
    let cluster = start(WITH_REPLICAS, &[]);
    let (mut client, replica) = (connect(cluster.ports[0]), cluster.worker(cluster.shard(2).replicas[0]));
    pause(replica);
    let reply = client.ask("PUBSUB NUMSUB news");
    signal(replica, Signal::CONT);
    assert_eq!(reply, "*2 news :0");
}
