//! Client-side caches and keyspace events in a cluster: on replicas, and through slot moves, failovers and a
//! lost lease.

use crate::cluster::{Cluster, ClusterAdmin, signal};
use capstan_tests::dev::Shape;
use capstan_tests::talk::{Talk, ask, key_in};
use rustix::process::Signal;

const EVERYTHING: &str = ">2 invalidate _";

/// A RESP3 connection that tracks with these options and has read these keys.
fn cache(port: u16, options: &str, keys: &[&str]) -> Talk {
    let mut talk = Talk::to(port);
    talk.ask("HELLO 3");
    assert_eq!([talk.ask("READONLY"), talk.ask(&format!("CLIENT TRACKING ON{options}"))], ["+OK", "+OK"]);
    for key in keys {
        let reply = talk.ask(&format!("GET {key}"));
        assert!(!reply.starts_with(['-', '>']), "GET {key}: {reply}");
    }
    talk
}

fn invalidation(key: &str) -> String {
    format!(">2 invalidate *1 {key}")
}

#[test]
#[ignore = "slow"]
fn a_replica_invalidates_and_raises_events_and_a_failover_empties_the_caches() {
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    cluster.wait_until_whole();
    let before = cluster.shard(1);
    let (primary, replica) = (before.primary, before.replicas[0]);
    let mut events = Talk::to(replica);
    assert_eq!(events.ask("CONFIG SET notify-keyspace-events KA"), "+OK");
    events.ask("SUBSCRIBE __keyspace@0__:{t}to");
    // A value of this size is renamed by one effect that names both keys.
    assert_eq!(ask(primary, "SETRANGE {t}from 20000 x"), ":20001");
    cluster.wait("the replica has the key", || ask(replica, "DBSIZE") == ":1");
    let mut on_replica = cache(replica, "", &["{t}to", "kept"]);
    let mut writer = Talk::to(primary);
    for line in ["RENAME {t}from {t}to", "SET {t}to 1", "INCR {t}to", "PEXPIRE {t}to 1"] {
        assert!(!writer.ask(line).starts_with('-'));
    }
    assert_eq!(on_replica.hear(), invalidation("{t}to"));
    let mut heard: Vec<String> =
        (0..5).map(|_| events.hear().replace("*3 message __keyspace@0__:{t}to ", "")).collect();
    // Below the second feature level a renamed value is sent whole.
    assert!(["rename_to", "set"].contains(&heard.remove(0).as_str()));
    assert_eq!(heard, ["set", "set", "expire", "del"]);

    let (mut reads, mut broadcast) = (cache(primary, "", &["a"]), cache(primary, " BCAST", &[]));
    cluster.done(&["failover", "1"]);
    cluster.wait_for_another_primary(&before);
    assert!([invalidation("a").as_str(), EVERYTHING].contains(&reads.hear().as_str()));
    assert_eq!(broadcast.hear(), EVERYTHING);
    cluster.wait("the new primary serves", || ask(replica, "SET kept 1") == "+OK");
    assert_eq!(on_replica.hear(), invalidation("kept"));
}

#[test]
#[ignore = "slow"]
fn the_keys_of_a_slot_that_moves_are_invalidated_on_its_primary_and_replica() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    cluster.wait_until_whole();
    let shard = cluster.shard(1);
    let (moving, staying) = (key_in(0), key_in(64));
    let mut caches = [shard.primary, shard.replicas[0]].map(|port| cache(port, "", &[&moving, &staying]));
    let mut broadcast = cache(shard.primary, " BCAST PREFIX other", &[]);
    cluster.done(&["move-slots", "1", "2", "0"]);
    assert_eq!(broadcast.hear(), EVERYTHING);
    for talk in &mut caches {
        assert_eq!(talk.hear(), invalidation(&moving));
        assert_eq!(talk.ask("PING"), "+PONG");
    }
    assert_eq!(ask(shard.primary, &format!("SET {staying} 1")), "+OK");
    caches.iter_mut().for_each(|talk| assert_eq!(talk.hear(), invalidation(&staying)));
}

#[test]
#[ignore = "slow"]
fn a_primary_whose_lease_ends_empties_the_caches_without_hearing_of_a_successor() {
    let cluster = Cluster::with_short_lease(Shape { shards: 1, replicas: 0, meta: 1 });
    cluster.grants_only();
    let primary = cluster.shard(1).primary;
    let mut talk = Talk::to(primary);
    cluster.wait("the client has read under a lease", || {
        talk = cache(primary, "", &[]);
        talk.ask("GET a") == "_"
    });
    let meta = cluster.worker(cluster.meta_leader());
    signal(meta, Signal::STOP);
    let heard = talk.hear();
    signal(meta, Signal::CONT);
    assert_eq!(heard, EVERYTHING);
}
