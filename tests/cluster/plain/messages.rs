//! A subscriber on a replica can read the writes that a message announces.

use super::fixture::PlainGroup;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::until;
use capstan_tests::wire::encode;

const ROUNDS: usize = 40;
/// Publishes with the command in `ARGV[1]`, and writes a while later.
const PUBLISH_FIRST: &str = "redis.call(ARGV[1], KEYS[1], ARGV[2]) for _ = 1, 200000 do end \
                             redis.call('SET', KEYS[1], ARGV[2])";

/// Returns the ways in which a client can write `value` and announce it with the command `publish`.
fn announced_writes<'a>(publish: &'a str, value: &'a str) -> [Vec<Vec<&'a str>>; 4] {
    let (set, message) = (vec!["SET", "price", value], vec![publish, "price", value]);
    [
        vec![set.clone(), message.clone()],
        vec![vec!["MULTI"], set.clone(), message.clone(), vec!["EXEC"]],
        vec![vec!["MULTI"], message, set, vec!["EXEC"]],
        vec![vec!["EVAL", PUBLISH_FIRST, "1", "price", publish, value]],
    ]
}

/// Checks that the replica has each write when its message arrives, and that messages keep their order.
fn assert_messages_follow_writes(
    primary: u16,
    mut reader: Talk,
    replica: u16,
    [subscribe, publish]: [&str; 2],
) {
    let (mut writer, mut subscriber) = (Talk::to(primary), Talk::to(replica));
    assert!(subscriber.ask(&format!("{subscribe} price")).ends_with("subscribe price :1"));
    let trailer = vec![publish, "price", "trailer"];
    for (round, way) in (0..ROUNDS).flat_map(|round| (0..4).map(move |way| (round, way))) {
        let value = format!("{publish}-{round}-{way}");
        let commands = &announced_writes(publish, &value)[way];
        let pipeline = Vec::from_iter(commands.iter().chain([&trailer]).flat_map(|command| encode(command)));
        writer.0.send(&pipeline).expect("it is connected");
        let message = subscriber.hear();
        assert!(message.ends_with(&value), "{message} in place of {value}");
        assert_eq!(reader.ask("GET price"), value);
        assert!(subscriber.hear().ends_with("trailer"));
        (0..=commands.len()).for_each(|_| assert!(!writer.hear().starts_with('-')));
    }
}

#[test]
#[ignore = "slow"]
fn messages_follow_writes_in_a_plain_group_also_after_a_failover() {
    let group = PlainGroup::start(2, &[]);
    let check = |commands| {
        let replica = group.replicas()[0];
        until("the replica serves", || ask(replica, "INFO replication").contains("master_link_status:up"));
        assert_messages_follow_writes(group.primary(), Talk::to(replica), replica, commands);
    };
    check(["SUBSCRIBE", "PUBLISH"]);
    check(["SSUBSCRIBE", "SPUBLISH"]);
    group.fail_over();
    group.await_health();
    check(["SUBSCRIBE", "PUBLISH"]);
}

#[test]
#[ignore = "slow"]
fn shard_messages_follow_writes_in_a_cluster() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 1 }, &[]).expect("it starts");
    let mut ports = Vec::from_iter(dev.nodes().iter().map(|node| node.port()));
    ports.sort_by_key(|port| ask(*port, "ROLE").contains("slave"));
    until("the replica serves", || ask(ports[1], "INFO replication").contains("master_link_status:up"));
    let mut reader = Talk::to(ports[1]);
    assert_eq!(reader.ask("READONLY"), "+OK");
    assert_messages_follow_writes(ports[0], reader, ports[1], ["SSUBSCRIBE", "SPUBLISH"]);
}
