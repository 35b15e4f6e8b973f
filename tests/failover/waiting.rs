//! Tests of WAITAOF, a replica's client count, and commands on a slot that migrates key by key, in a real
//! cluster.

use crate::cluster::{Cluster, ClusterAdmin};
use crate::talk::{Talk, ask, key_in};
use capstan_tests::dev::Shape;

/// Starts two shards, and returns their primaries. The first one has slot 7.
fn two_shards() -> (Cluster, [u16; 2]) {
    let cluster = Cluster::start(Shape { shards: 2, replicas: 0, meta: 1 });
    let primaries = [1, 2].map(|number| cluster.shard(number).primary);
    (cluster, primaries)
}

fn set_slot(port: u16, state: &str, other: u16) -> String {
    ask(port, &format!("CLUSTER SETSLOT 7 {state} {}", ask(other, "CLUSTER MYID")))
}

fn open_slot(cluster: &Cluster, [from, to]: [u16; 2]) {
    cluster.wait("the slot is open", || set_slot(to, "IMPORTING", from) == "+OK");
    assert_eq!(set_slot(from, "MIGRATING", to), "+OK");
}

fn migrate([from, to]: [u16; 2], key: &str) {
    assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {key} 0 15000")), "+OK");
}

fn info_number(client: &mut Talk, name: &str) -> u64 {
    let text = client.ask("INFO clients");
    let (_, rest) = text.split_once(&format!("{name}:")).expect("the field");
    rest.split(|it: char| !it.is_ascii_digit()).next().and_then(|it| it.parse().ok()).expect("a number")
}

#[test]
#[ignore = "slow"]
fn waitaof_makes_primary_and_replica_fsync_under_a_policy_that_never_does() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 1 });
    let shard = cluster.shard(1);
    for port in [shard.primary, shard.replicas[0]] {
        assert_eq!(ask(port, "CONFIG SET appendfsync no"), "+OK");
    }
    let mut client = Talk::to(shard.primary);
    for _ in 0..5 {
        assert_eq!(client.ask("SET lock me"), "+OK");
        assert_eq!(client.ask("WAITAOF 1 1 0"), "*2 :1 :1");
    }
}

#[test]
#[ignore = "slow"]
fn a_replica_counts_its_primary_as_a_client() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 1 });
    let shard = cluster.shard(1);
    for (port, count) in [(shard.primary, 1), (shard.replicas[0], 2)] {
        let mut client = Talk::to(port);
        cluster.wait("only this client and the primary count", || {
            info_number(&mut client, "connected_clients") == count
        });
    }
}

#[test]
#[ignore = "slow"]
fn blocked_clients_are_redirected_when_their_slot_migrates_key_by_key() {
    let (cluster, ports @ [from, to]) = two_shards();
    let [moved, left, list] = ["moved", "left", "list"].map(|name| key_in(7) + name);
    for key in [&moved, &left] {
        assert_eq!(ask(from, &format!("XGROUP CREATE {key} g 0 MKSTREAM")), "+OK");
    }
    let series = key_in(7) + "series";
    cluster.wait("time series are allowed", || ask(from, &format!("TS.CREATE {series}")) == "+OK");
    let mut series_reader = Talk::to(from);
    series_reader.say(&format!("TS.READ {series} $ BLOCK 0 1"));
    let mut clients = [
        format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {moved} >"),
        format!("XREADGROUP GROUP g c BLOCK 0 CLAIM 10 STREAMS {moved} >"),
        format!("XREAD BLOCK 0 STREAMS {moved} $"),
        format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {moved} {left} > >"),
        format!("XREAD BLOCK 0 STREAMS {moved} {left} $ $"),
        format!("BLPOP {list} 0"),
        format!("BLMOVE {list} {list}2 LEFT LEFT 0"),
        format!("BZPOPMIN {list} 0"),
    ]
    .map(|command| {
        let mut client = Talk::to(from);
        client.say(&command);
        client
    });
    let mut admin = Talk::to(from);
    cluster.wait("all are blocked", || info_number(&mut admin, "blocked_clients") == 9);
    open_slot(&cluster, ports);

    migrate(ports, &moved);
    let asked = format!("-ASK 7 127.0.0.1:{to}");
    clients[..3].iter_mut().for_each(|client| assert_eq!(client.hear(), asked));
    assert!(clients[3].hear().starts_with("-TRYAGAIN"));
    assert_eq!(clients[0].ask(&format!("XLEN {left}")), ":0");
    migrate(ports, &left);
    assert_eq!(clients[4].hear(), asked);
    migrate(ports, &series);
    assert_eq!(series_reader.hear(), asked);

    assert_eq!([set_slot(to, "NODE", to), set_slot(from, "NODE", to)], ["+OK"; 2]);
    clients[5..].iter_mut().for_each(|client| assert_eq!(client.hear(), format!("-MOVED 7 127.0.0.1:{to}")));
}

#[test]
#[ignore = "slow"]
fn sort_patterns_stay_in_the_slot_and_do_not_miss_migrated_keys() {
    let (cluster, ports @ [from, _]) = two_shards();
    let tag = key_in(7);
    assert_eq!(ask(from, &format!("RPUSH {tag}ids 1 2")), ":2");
    assert_eq!(ask(from, &format!("MSET {tag}w1 9 {tag}w2 3")), "+OK");
    let sort = format!("SORT {tag}ids BY {tag}w* GET # GET {tag}w*");
    assert_eq!(ask(from, &sort), "*4 2 3 1 9");
    for (option, pattern) in [("BY", "w*".to_owned()), ("GET", key_in(8) + "*")] {
        let reply = ask(from, &format!("SORT {tag}ids {option} {pattern}"));
        assert!(
            reply.starts_with(&format!("-ERR {option} option of SORT denied in Cluster mode")),
            "{reply}"
        );
    }
    open_slot(&cluster, ports);
    assert_eq!(ask(from, &sort), "*4 2 3 1 9");
    migrate(ports, &format!("{tag}w1"));
    assert!(ask(from, &sort).starts_with("-TRYAGAIN"));
}
