//! Tests of Redis-style slot changes that are interleaved with a failover or a write.

use crate::cluster::{Cluster, ClusterAdmin, pause, signal};
use crate::talk::{Talk, ask, key_in};
use capstan_tests::dev::Shape;
use rustix::process::Signal;

#[test]
#[ignore = "slow"]
fn open_slot_survives_failovers_of_both_shards() {
    let cluster = Cluster::start(Shape { shards: 2, replicas: 1, meta: 1 });
    let shards = [1, 2].map(|number| cluster.shard(number));
    let [from, to] = shards.each_ref().map(|shard| shard.primary);
    let [gone, left] = ["gone", "left"].map(|name| key_in(7) + name);
    let set = |port, how: &str, other| {
        ask(port, &format!("CLUSTER SETSLOT 7 {how} {}", ask(other, "CLUSTER MYID")))
    };
    let migrate = |from, to: u16, key: &str| ask(from, &format!("MIGRATE 127.0.0.1 {to} {key} 0 15000"));
    assert_eq!(ask(from, &format!("MSET {gone} 1 {left} 2")), "+OK");
    cluster.wait("the slot is open", || set(to, "IMPORTING", from) == "+OK");
    assert_eq!([set(from, "MIGRATING", to), migrate(from, to, &gone)], ["+OK"; 2]);
    for (port, slot) in [(from, 0), (to, 16383)] {
        let mut talk = Talk::to(port);
        assert_eq!([talk.ask(&format!("SET {} last", key_in(slot))), talk.ask("WAIT 1 0")], ["+OK", ":1"]);
    }

    let [from, to] = shards.map(|shard| {
        signal(cluster.worker(shard.primary), Signal::KILL);
        cluster.wait_for_another_primary(&shard).primary
    });
    cluster.wait("clients are sent on", || {
        ask(from, &format!("GET {gone}")) == format!("-ASK 7 127.0.0.1:{to}")
    });
    let mut sent_on = Talk::to(to);
    cluster
        .wait("and served", || [sent_on.ask("ASKING"), sent_on.ask(&format!("GET {gone}"))] == ["+OK", "1"]);
    let both = format!("MGET {gone} {left}");
    assert!(ask(from, &both).starts_with("-TRYAGAIN"));
    assert_eq!([migrate(from, to, &left), set(to, "NODE", to), set(from, "NODE", to)], ["+OK"; 3]);
    assert_eq!(ask(to, &both), "*2 1 2");
}

#[test]
#[ignore = "slow"]
fn migrate_keeps_a_key_until_the_replica_of_its_target_has_it() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    let (from, target) = (cluster.shard(1).primary, cluster.shard(2));
    let (to, replica) = (target.primary, cluster.worker(target.replicas[0]));
    let set = |port, how: &str, other| {
        ask(port, &format!("CLUSTER SETSLOT 7 {how} {}", ask(other, "CLUSTER MYID")))
    };
    let migrate = |host: &str, key: &str, timeout_ms: u64, login: &str| {
        ask(from, &format!("MIGRATE {host} {to} {key} 0 {timeout_ms} REPLACE{login}"))
    };
    // Each MIGRATE needs a key of its own, because a failed one holds its keys until the replica answers.
    let keys = ["1", "2", "3"].map(|suffix| key_in(7) + suffix);
    keys.iter().for_each(|key| assert_eq!(ask(from, &format!("SET {key} value")), "+OK"));
    cluster.wait("a user that may not ask for the target's id", || {
        ask(from, "ACL SETUSER mover on >secret ~* +@all -cluster") == "+OK"
    });
    cluster.wait_until_whole();
    cluster.wait("the slot is open", || set(to, "IMPORTING", from) == "+OK");
    assert_eq!(set(from, "MIGRATING", to), "+OK");

    pause(replica);
    let ways = [("127.0.0.1", ""), ("localhost", ""), ("localhost", " AUTH2 mover secret")];
    for ((host, login), key) in ways.into_iter().zip(&keys) {
        let reply = migrate(host, key, 3000, login);
        assert!(reply.contains("the target has not replicated the keys"), "{host}{login}: {reply}");
    }
    signal(replica, Signal::CONT);
    assert_eq!(ask(from, &format!("GET {}", keys[0])), "value");
    assert_eq!(migrate("localhost", &keys[0], 15_000, ""), "+OK");
}

#[test]
#[ignore = "slow"]
fn write_after_the_check_of_reset_or_flushslots_keeps_its_slot() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 0, meta: 1 });
    let port = cluster.shard(1).primary;
    let meta = cluster.0.pid_at(cluster.meta_leader()).expect("it runs");
    cluster.wait("the feature level is reached", || ask(port, "CLUSTER BUMPEPOCH").starts_with('+'));
    for (verb, refusal) in [
        ("CLUSTER FLUSHSLOTS", "-ERR DB must be empty to perform CLUSTER FLUSHSLOTS."),
        ("CLUSTER RESET", "-ERR CLUSTER RESET can't be called with master nodes containing keys"),
    ] {
        let mut operator = Talk::to(port);
        pause(meta);
        operator.say(verb);
        cluster.wait("it has found no key", || ask(port, "CLIENT LIST").contains("flags=b"));
        let written = ask(port, "SET key value");
        signal(meta, Signal::CONT);
        assert_eq!([written, operator.hear(), ask(port, "GETDEL key")], ["+OK", refusal, "value"]);
    }
    assert_eq!(ask(port, "CLUSTER RESET"), "+OK");
    assert!(ask(port, "CLUSTER INFO").contains("cluster_slots_assigned:0"));
}
