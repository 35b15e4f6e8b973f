//! Tests which replies wait in strict mode, and which must not, on paths other than that of an ordinary keyed
//! command (I8).

use crate::cluster::ClusterAdmin;
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_tests::proxy::Link;

/// A primary that is cut off from its only replica, with the write of `k` that it has executed and cannot
/// acknowledge.
fn with_a_waiting_write(prepare: impl Fn(&Wired)) -> (Wired, u16, Talk) {
    let cluster = Wired::start(1, 1, Links::Relayed);
    prepare(&cluster);
    cluster.done(&["settings", "set", "stalled-member-timeout", "3600000"]);
    cluster.done(&["settings", "set", "write-safety", "strict"]);
    let port = cluster.shard(1).primary;
    cluster
        .wait("the replica is in the set", || ask(port, "INFO replication").contains("in_sync_replicas:1"));
    cluster.cuts.cut(Link::Peers(port));
    let mut writer = Talk::to(port);
    writer.say("SET k 1");
    cluster.wait("INFO answers, and counts the write", || ask(port, "INFO keyspace").contains("keys=1"));
    (cluster, port, writer)
}

#[test]
#[ignore = "slow"]
fn lost_lease_reveals_no_waiting_write_to_keyless_commands_or_migrate() {
    let (cluster, port, mut writer) = with_a_waiting_write(Wired::short_lease);
    let mut mover = Talk::to(port);
    // The replica refuses the key, which would reveal that the key exists.
    mover.say(&format!("MIGRATE 127.0.0.1 {} k 0 60000 COPY", cluster.shard(1).replicas[0]));
    cluster.wait("MIGRATE has run", || ask(port, "INFO commandstats").contains("cmdstat_migrate"));
    cluster.cuts.cut(Link::Meta(port));
    assert!(writer.0.reply().is_err(), "the write's connection is closed when the lease stays away");
    let moved = mover.0.reply().map(|reply| String::from_utf8_lossy(&reply).into_owned());
    assert!(moved.is_err(), "MIGRATE was answered: {moved:?}");
    for line in ["KEYS *", "SCAN 0", "DBSIZE", "RANDOMKEY", "EVAL return(redis.call('keys','*')) 0"] {
        let reply = ask(port, line);
        assert!(reply.contains("CLUSTERDOWN"), "{line}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn a_strict_hand_over_that_lasts_too_long_says_tryagain() {
    let (cluster, port, _writer) = with_a_waiting_write(Wired::long_lease);
    assert_eq!(ask(cluster.shard(1).replicas[0], "CLUSTER FAILOVER"), "+OK");
    cluster.wait("the primary holds its clients", || cluster.log(port).contains("clients are paused"));
    // It never hears that the attempt has ended.
    cluster.cuts.cut(Link::Meta(port));
    let reply = ask(port, "GET k");
    assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
}
