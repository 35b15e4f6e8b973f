//! Tests of full syncs that are interrupted, and of a cluster that is stopped as a whole.

use crate::cluster::{Cluster, ClusterAdmin, Shard, pause, signal};
use crate::load::{KEYS_EACH, Load, counter};
use crate::pauses::{address, key_of};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;
use capstan_tests::wire::{Wire, encode};
use rustix::process::Signal;

/// Enough keys that a full sync lasts long enough to be interrupted.
const KEYS: usize = 200_000;
/// Number of clients that write during the sync.
const CLIENTS: u64 = 4;
const PIPELINE_DEPTH: usize = 1000;

/// Writes keys to the primary of the only shard.
fn fill(primary: u16) {
    let mut client = Wire::connect(address(primary)).expect("it listens");
    let value = "v".repeat(200);
    for first in (0..KEYS).step_by(PIPELINE_DEPTH) {
        let keys = (first..first + PIPELINE_DEPTH).map(|key| format!("key-{key}"));
        let batch: Vec<u8> = keys.flat_map(|key| encode(&["SET", &key, &value])).collect();
        client.send(&batch).expect("sent");
        for _ in 0..PIPELINE_DEPTH {
            assert_eq!(client.reply().expect("a reply"), b"+OK\r\n");
        }
    }
}

/// What each counter of the load is, as this primary has it.
fn counters(port: u16) -> Vec<String> {
    let names = (0..CLIENTS).flat_map(|client| (0..KEYS_EACH).map(move |key| counter(client, key)));
    names.map(|name| ask(port, &format!("GET {name}"))).collect()
}

fn keys(port: u16) -> i64 {
    ask(port, "DBSIZE")[1..].parse().expect("a number")
}

/// Kills a worker and deletes its data, so that its next incarnation starts empty.
fn kill_with_its_data(cluster: &Cluster, port: u16) {
    let worker = cluster.worker(port);
    pause(worker);
    // A worker that has just started may not have created the directory yet.
    let _ = std::fs::remove_dir_all(cluster.0.dir().join(format!("node-{port}/data")));
    signal(worker, Signal::KILL);
}

#[test]
#[ignore = "slow"]
fn replica_killed_during_a_full_sync_ends_up_in_sync() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 3 });
    let shard = cluster.shard(1);
    fill(shard.primary);
    let load = Load::patient(&cluster.0.nodes(), CLIENTS);
    let replica = shard.replicas[0];
    for _ in 0..5 {
        let (incarnation, worker) = (cluster.node(replica).incarnation, cluster.worker(replica));
        kill_with_its_data(&cluster, replica);
        cluster.wait_for_restart(replica, incarnation);
        // Its copy has begun, or is about to.
        cluster.wait("the next process is listed", || cluster.worker(replica) != worker);
    }
    cluster.wait_until_whole();
    assert_eq!(cluster.shard(1), shard, "a replica's death changed the shard");
    let outcome = load.finish();
    assert_eq!((outcome.lost(), outcome.unknown), (0, 0), "{outcome:?}");
    let (wanted, values) = (keys(shard.primary), counters(shard.primary));
    // The replica may have every key and still lack increments. The primary's next incarnation would then
    // have more data, and be promoted again.
    let mut last = Talk::to(shard.primary);
    assert_eq!(last.ask("SET key-0 last"), "+OK");
    cluster.wait("the replica has every write", || last.ask("WAIT 1 1000") == ":1");
    signal(cluster.worker(shard.primary), Signal::KILL);
    let after = cluster.wait_for_another_primary(&shard);
    assert_eq!((after.primary, keys(replica)), (replica, wanted));
    assert_eq!(counters(replica), values, "what was written during the copies");
}

#[test]
#[ignore = "slow"]
fn primary_stopped_during_the_full_sync_of_its_only_replica_loses_nothing() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 3 });
    let shard = cluster.shard(1);
    fill(shard.primary);
    let (replica, wanted) = (shard.replicas[0], keys(shard.primary));
    let incarnation = cluster.node(replica).incarnation;
    kill_with_its_data(&cluster, replica);
    cluster.wait_for_restart(replica, incarnation);
    // Once this is answered, the primary also knows the replica's new incarnation. It would not wait for a
    // dead replica.
    assert_eq!(ask(shard.primary, "CONFIG SET hold-limit 5000"), "+OK");
    signal(cluster.worker(shard.primary), Signal::TERM);
    let after = cluster.wait_for_another_primary(&shard);
    assert_eq!((after.primary, keys(replica)), (replica, wanted), "{:#?}", cluster.history());
}

#[test]
#[ignore = "slow"]
fn restarted_cluster_keeps_its_topology_and_reports_lost_data() {
    let mut cluster = Cluster::start(crate::cluster::DEFAULT);
    let before = cluster.shards();
    let key = key_of(&before[0], "kept");
    assert_eq!(ask(before[0].primary, &format!("SET {key} value")), "+OK");
    let nodes: Vec<_> = cluster.nodes().into_iter().map(|node| (node.id, node.port)).collect();
    let is_raised = |event: &crate::cluster::Event| event.what.contains("raised the feature level");
    cluster.wait("the history can tell a stop from a crash", || cluster.history().iter().any(is_raised));
    cluster.0.stop().expect("it stops");
    for port in [before[1].primary, before[1].replicas[0]] {
        std::fs::remove_dir_all(cluster.0.dir().join(format!("node-{port}/data"))).expect("it kept a log");
    }
    cluster.0.restart().expect("it starts again");
    let same = |shards: &[Shard]| -> Vec<_> {
        shards
            .iter()
            .map(|shard| (shard.id.clone(), shard.primary, shard.replicas.clone(), shard.slots.clone()))
            .collect()
    };
    let after = cluster.shards();
    assert_eq!(same(&after), same(&before), "ids and owners stay");
    let now: Vec<_> = cluster.nodes().into_iter().map(|node| (node.id, node.port)).collect();
    assert_eq!(now, nodes);
    for (after, before) in after.iter().zip(&before) {
        assert!(after.epoch > before.epoch, "I3: {} after {}", after.epoch, before.epoch);
    }
    let history = cluster.history();
    assert!(
        !history.iter().any(|event| event.what.contains(" died in life ")),
        "a stop is no death: {history:#?}"
    );
    let lost = history.iter().filter(|event| event.what.contains("data lost")).count();
    assert_eq!(lost, 1, "one shard has lost its disks: {history:#?}");
    assert_eq!(ask(before[0].primary, &format!("GET {key}")), "value");
    assert!(cluster.0.output().contains("data lost"), "{}", cluster.0.output());
}
