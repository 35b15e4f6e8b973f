//! Tests of pub/sub across a cluster: ordering, routing, moving slots, and nodes that fail over, restart,
//! hang or leave.

use crate::cluster::{Cluster, ClusterAdmin, signal};
use capstan_tests::dev::Shape;
use capstan_tests::talk::{Talk, ask, key_in};
use rustix::process::Signal;

/// Two shards with a replica each. Returns the ports as primary and replica of the first shard, then of the
/// second.
fn start() -> (Cluster, [u16; 4]) {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    cluster.wait_until_whole();
    let [first, second] = [1, 2].map(|number| cluster.shard(number));
    let ports = [first.primary, first.replicas[0], second.primary, second.replicas[0]];
    let knows_all = |port: &u16| ask(*port, "CLUSTER INFO").contains("cluster_known_nodes:4");
    cluster.wait("every node knows the others", || ports.iter().all(knows_all));
    (cluster, ports)
}

fn subscriber(port: u16, line: &str) -> Talk {
    let mut talk = Talk::to(port);
    let confirmation = talk.ask(line);
    assert!(confirmation.contains("subscribe") && confirmation.ends_with(":1"), "{line}: {confirmation}");
    talk
}

fn count(port: u16, what: &str) -> u64 {
    let (info, field) = (ask(port, "INFO stats"), format!("pubsub_peer_messages_{what}:"));
    info.split(' ').find_map(|word| word.strip_prefix(&field)?.parse().ok()).expect("a counter")
}

/// Subscribes on one node to a new channel, publishes on another at once, and expects the message.
fn reaches(from: u16, to: u16, channel: &str) {
    let (mut publisher, mut talk) = (Talk::to(from), subscriber(to, &format!("SUBSCRIBE {channel}")));
    assert_eq!(publisher.ask(&format!("PUBLISH {channel} x")), ":0");
    assert_eq!(talk.hear(), format!("*3 message {channel} x"));
}

#[test]
#[ignore = "slow"]
fn messages_reach_every_subscriber_in_each_publishers_order_and_no_other_node() {
    const EACH: usize = 1500;
    let (_cluster, ports) = start();
    let lines = ["SUBSCRIBE news", "PSUBSCRIBE n?w*", "SUBSCRIBE news"];
    let mut subscribers: Vec<Talk> =
        ports.iter().zip(lines).map(|(port, line)| subscriber(*port, line)).collect();
    let _other = subscriber(ports[3], "SUBSCRIBE weather");
    let long = "x".repeat(300_000);
    std::thread::scope(|scope| {
        for (who, port) in ports.into_iter().enumerate() {
            let long = &long;
            scope.spawn(move || {
                let mut talk = Talk::to(port);
                for number in 0..EACH {
                    talk.say(&format!(
                        "PUBLISH news {}/{who}/{number}",
                        if number == 700 { long.as_str() } else { "" }
                    ));
                }
                (0..EACH).for_each(|_| assert_eq!(talk.hear(), if who < 3 { ":1" } else { ":0" }));
            });
        }
    });
    for talk in &mut subscribers {
        let mut next = [0; 4];
        for _ in 0..4 * EACH {
            let heard = talk.hear();
            let numbers: Vec<usize> = heard.split('/').filter_map(|word| word.parse().ok()).collect();
            assert_eq!((numbers[1], heard.contains(&long)), (next[numbers[0]], numbers[1] == 700));
            next[numbers[0]] += 1;
        }
    }
    assert_eq!(ports.map(|port| count(port, "received") as usize), [3 * EACH, 3 * EACH, 3 * EACH, 0]);
    for round in 0..120 {
        reaches(ports[round % 4], ports[(round + 1 + round / 4 % 3) % 4], &format!("c{round}"));
    }
    // The end of an interest travels before the next one, whose message comes behind the unwanted one.
    subscribers[2].ask("UNSUBSCRIBE");
    let (mut last, before) = (subscriber(ports[2], "SUBSCRIBE last"), count(ports[2], "received"));
    ask(ports[0], "PUBLISH news unwanted");
    ask(ports[0], "PUBLISH last x");
    assert_eq!(last.hear(), "*3 message last x");
    assert_eq!((count(ports[2], "received") - before, ports.map(|port| count(port, "dropped"))), (1, [0; 4]));
}

#[test]
#[ignore = "slow"]
fn shard_channels_survive_a_failover_and_end_when_the_slot_moves() {
    let (cluster, [primary, replica, other, other_replica]) = start();
    let [first, last] = cluster.shard(1).slots[0];
    let channels = [first, last].map(key_in);
    let [a, b] = &channels;
    for line in [format!("SSUBSCRIBE {a}"), format!("SPUBLISH {a} x"), format!("SUNSUBSCRIBE {a}")] {
        assert_eq!(ask(other_replica, &line), format!("-MOVED {first} 127.0.0.1:{primary}"));
    }
    assert!(ask(primary, &format!("SSUBSCRIBE {a} {b}")).starts_with("-CROSSSLOT"));
    let both = |port| channels.each_ref().map(|channel| subscriber(port, &format!("SSUBSCRIBE {channel}")));
    let mut subscribers = [primary, replica].map(both);
    let exchange = |subscribers: &mut [[Talk; 2]; 2], at: usize| {
        for port in [primary, replica] {
            assert_eq!(ask(port, &format!("SPUBLISH {} {port}", channels[at])), ":1");
            for talks in &mut *subscribers {
                assert_eq!(talks[at].hear(), format!("*3 smessage {} {port}", channels[at]));
            }
        }
    };
    exchange(&mut subscribers, 0);
    let before = cluster.shard(1);
    cluster.wait_for_checkpoint(replica);
    cluster.done(&["failover", "1"]);
    cluster.wait_for_another_primary(&before);
    exchange(&mut subscribers, 0);
    assert_eq!([other, other_replica].map(|port| count(port, "received")), [0, 0]);

    cluster.wait_until_whole();
    cluster.wait_for("a slot moves", || cluster.json(&["move-slots", "1", "2", "--count", "1"]));
    let moved = usize::from(cluster.shard(2).owns(last));
    let channel = &channels[moved];
    for talks in &mut subscribers {
        assert_eq!(talks[moved].hear(), format!("*3 sunsubscribe {channel} :0"));
        assert_eq!(talks[moved].ask("PING"), "+PONG");
        assert!(talks[moved].ask(&format!("SSUBSCRIBE {channel}")).ends_with(&format!(":{other}")));
    }
    exchange(&mut subscribers, 1 - moved);
    let mut follower = subscriber(other, &format!("SSUBSCRIBE {channel}"));
    cluster
        .wait("the replica knows the slot", || ask(other_replica, &format!("SPUBLISH {channel} x")) == ":0");
    assert_eq!(follower.hear(), format!("*3 smessage {channel} x"));

    let mut global = subscriber(primary, "SUBSCRIBE news");
    cluster.done(&["remove-node", &format!("127.0.0.1:{primary}"), "--yes"]);
    assert_eq!(subscribers[0][1 - moved].hear(), format!("*3 sunsubscribe {} :0", channels[1 - moved]));
    ask(other, "PUBLISH news x");
    assert_eq!(global.hear(), "*3 message news x");
}

#[test]
#[ignore = "slow"]
fn a_node_that_hangs_or_restarts_delays_nobody_and_takes_part_again() {
    let (cluster, [primary, _, other, replica]) = start();
    let mut frozen = subscriber(replica, "SUBSCRIBE news");
    reaches(replica, primary, "a");
    reaches(primary, replica, "b");
    let worker = cluster.worker(replica);
    signal(worker, Signal::STOP);
    // It holds a lease on the interests of this node, and cannot acknowledge the new one.
    let mut late = subscriber(primary, "SUBSCRIBE late");
    let (mut publisher, mut awake) = (Talk::to(primary), subscriber(other, "SUBSCRIBE news"));
    for number in 0..100 {
        assert_eq!(publisher.ask(&format!("PUBLISH news {number}")), ":0");
        assert_eq!(awake.hear(), format!("*3 message news {number}"));
    }
    signal(worker, Signal::CONT);
    assert_eq!(ask(replica, "PUBLISH late x"), ":0");
    assert_eq!(late.hear(), "*3 message late x");
    (0..100).for_each(|number| assert_eq!(frozen.hear(), format!("*3 message news {number}")));

    let incarnation = cluster.node(replica).incarnation;
    signal(worker, Signal::KILL);
    assert_eq!(publisher.ask("PUBLISH b lost"), ":0");
    cluster.wait_for_restart(replica, incarnation);
    cluster.wait_until_whole();
    reaches(primary, replica, "c");
    assert_eq!(ask(replica, "PUBLISH late y"), ":0");
    assert_eq!(late.hear(), "*3 message late y");
}
