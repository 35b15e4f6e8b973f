//! Tests of a single node that restarts from its disk: a replica, a primary that is ahead of its replica, a
//! replaced primary, and a forgotten node.

use crate::cluster::{ClusterAdmin, Shard};
use crate::pauses::{address, key_of};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_tests::proxy::Link;
use capstan_tests::wire::{Wire, encode};

const OLD_KEYS: usize = 20_000;
const MISSED_KEYS: usize = 200;
const VALUE: usize = 100;

/// Writes keys of a name into some slots of a shard, and has them synced.
pub(crate) fn fill(shard: &Shard, name: &str, keys: usize) {
    let mut client = Wire::connect(address(shard.primary)).expect("it listens");
    let value = "v".repeat(VALUE);
    for first in (0..keys).step_by(MISSED_KEYS) {
        let tag = key_of(shard, &first.to_string());
        let sets =
            (0..MISSED_KEYS).flat_map(|key| encode(&["SET", &format!("{{{tag}}}{name}{key}"), &value]));
        client.send(&sets.collect::<Vec<u8>>()).expect("sent");
        (0..MISSED_KEYS).for_each(|_| assert_eq!(client.reply().expect("a reply"), b"+OK\r\n"));
    }
    assert!(client.ask(&["WAITAOF", "1", "0", "0"]).expect("an answer").starts_with(b"*2\r\n:1"));
}

/// One shard whose two nodes have the old keys on their disks.
fn filled() -> (Wired, Shard) {
    let cluster = Wired::start(1, 1, Links::Relayed);
    let shard = cluster.shard(1);
    fill(&shard, "old", OLD_KEYS);
    let mut client = Talk::to(shard.primary);
    // A replica tells what it has synced from the fifth level on, which all of this needs.
    cluster.wait("the replica has synced them", || {
        ["SET last one", "DEL last", "WAITAOF 0 1 3000"].map(|line| client.ask(line))[2].ends_with(":1")
    });
    (cluster, shard)
}

/// Starts a node, and waits until it holds so many keys; it must have fetched far less than all.
fn returns(cluster: &mut Wired, port: u16, keys: usize) {
    let before = cluster.cuts.carried();
    cluster.restart(port);
    cluster.wait_until_whole();
    assert_eq!(ask(port, "DBSIZE"), format!(":{keys}"));
    let bytes = cluster.cuts.carried() - before;
    println!("{bytes} bytes between the nodes for {MISSED_KEYS} of {keys} keys");
    assert!(bytes < OLD_KEYS * VALUE / 10, "it was copied whole");
}

#[test]
#[ignore = "slow"]
fn replica_fetches_only_missed_writes_and_drops_all_once_forgotten() {
    let (mut cluster, shard) = filled();
    let replica = shard.replicas[0];
    cluster.kill_at_once(&[replica], &[]);
    fill(&shard, "missed", MISSED_KEYS);
    returns(&mut cluster, replica, OLD_KEYS + MISSED_KEYS);

    let node = cluster.node(replica);
    cluster.kill_at_once(&[replica], &[]);
    assert_eq!(ask(shard.primary, &format!("CLUSTER FORGET {}", node.id)), "+OK");
    cluster.start_again(replica);
    cluster.wait_for_restart(replica, node.incarnation);
    cluster.wait("it holds nothing", || ask(replica, "DBSIZE") == ":0");
}

#[test]
#[ignore = "slow"]
fn a_primary_whose_replica_lags_is_waited_for_and_one_that_stays_away_is_rewound() {
    assert!(
        (0..5).any(|_| lagging_replica_without_election()),
        "a meta election disturbed all five attempts"
    );
}

/// Returns false if a meta election has made the outcome open, so that the scenario must be repeated.
fn lagging_replica_without_election() -> bool {
    let (mut cluster, shard) = filled();
    cluster.done(&["settings", "set", "restart-wait", "60000"]);
    assert_eq!(ask(shard.primary, "CONFIG SET failover-max-loss 0"), "+OK");
    // Only the meta leader that has heard the primary knows of so short a lag.
    let term = |cluster: &Wired| cluster.json(&["meta", "members"]).map(|members| members["term"].clone());
    let first = term(&cluster);
    let runs_ahead_and_dies = |cluster: &mut Wired, name, keys: usize| {
        cluster.cuts.cut(Link::Peers(shard.primary));
        fill(&shard, name, MISSED_KEYS);
        // A heartbeat counts keys before their batch is sealed. One that counts a later key has the position
        // of those.
        assert_eq!(ask(shard.primary, "SET later one"), "+OK");
        let heard = |nodes: serde_json::Value| (0..2).any(|at| nodes[at]["keys"] == keys + 1);
        cluster.wait("the meta leader has heard of it", || cluster.json(&["nodes"]).is_some_and(heard));
        assert_eq!(ask(shard.primary, "DEL later"), ":1");
        cluster.kill_at_once(&[shard.primary], &[]);
    };
    runs_ahead_and_dies(&mut cluster, "kept", OLD_KEYS + MISSED_KEYS);
    cluster.start_again(shard.primary);
    let again = cluster.wait_for_another_epoch(&shard);
    if term(&cluster) != first {
        return false;
    }
    assert_eq!(again.primary, shard.primary, "{:#?}", cluster.history());
    cluster.cuts.mend();
    cluster.wait_until_whole();

    cluster.done(&["settings", "set", "restart-wait", "100"]);
    runs_ahead_and_dies(&mut cluster, "lost", OLD_KEYS + 2 * MISSED_KEYS);
    cluster.wait_for_another_primary(&again);
    let history = cluster.history();
    assert!(
        history.iter().any(|event| event.evidence.contains("possible loss of writes after"))
            || term(&cluster) != first,
        "{history:#?}"
    );
    cluster.cuts.mend();
    returns(&mut cluster, shard.primary, OLD_KEYS + MISSED_KEYS);
    true
}

#[test]
#[ignore = "slow"]
fn a_restarted_replica_leads_once_its_primary_is_declared_lost() {
    let (mut cluster, shard) = filled();
    let (primary, replica) = (cluster.node(shard.primary).id, shard.replicas[0]);
    cluster.done(&["settings", "set", "restart-wait", "3600000"]);
    cluster.kill_at_once(&[replica], &[]);
    let mut last_client = Talk::to(shard.primary);
    last_client.say("SHUTDOWN NOW");
    cluster.wait("its end is on record", || cluster.node(shard.primary).dead);
    cluster.start_again(replica);
    cluster
        .wait("status says what to do", || cluster.printed(&["status"]).contains("disk may have newer data"));
    cluster.done(&["lost", &primary]);
    cluster.wait_for_another_primary(&shard);
    assert_eq!(ask(replica, "DBSIZE"), format!(":{OLD_KEYS}"));
}
