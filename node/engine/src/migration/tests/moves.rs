//! Migrations under concurrent writes: no failure in any phase loses, duplicates or resurrects a key.

use super::shards::{FROM, Shards, TO};
use crate::replication::Receiver;
use crate::replication::tests::dumps::dumped_keys;
use crate::replication::tests::pair::{Dice, node, until};
use crate::view::lease::PrimaryRole;
use capstan_node_store::object::hash;
use capstan_node_store::{Access, Change};
use capstan_proto::ids::{ShardEpoch, ShardId};
use capstan_proto::slot::Slot;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Clients that write from before the move until after it.
struct Clients(Vec<std::thread::JoinHandle<()>>);

impl Clients {
    async fn start(shards: &Shards, rng: &mut Dice) -> Self {
        let client = |number| shards.world.client(number, Dice::of(rng.below(u64::MAX)));
        let clients = Self((0..3).map(client).collect());
        until("there is something to move", || shards.world.written.load(Relaxed) > 3000).await;
        clients
    }

    async fn stop(self, shards: &Shards) {
        let seen = shards.world.written.load(Relaxed);
        until("the slots are served again", || shards.world.written.load(Relaxed) > seen + 500).await;
        shards.world.end();
        for client in self.0 {
            tokio::task::spawn_blocking(move || client.join()).await.expect("no panic").expect("no panic");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_under_writes_leaves_every_key_with_the_owner_of_its_slot() {
    for replicas in [false, true] {
        let (mut shards, mut rng) = (Shards::start(replicas).await, Dice::cast());
        shards.hold_limit = Duration::from_secs(30);
        let clients = Clients::start(&shards, &mut rng).await;
        let id = shards.begin().await;
        shards.finish(id, &mut rng).await;
        clients.stop(&shards).await;
        assert_eq!(shards.undone, 0);
        shards.free().await;
        shards.check().await;
        shards.stop().await;
    }
}

/// The phase of the migration in which a failure is injected.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Copying,
    SourceStopped,
    TargetComplete,
}

async fn reach(shards: &Shards, id: capstan_proto::migration::MigrationId, phase: Phase) {
    match phase {
        Phase::Copying => tokio::time::sleep(Duration::from_millis(3)).await,
        Phase::SourceStopped => until("the slots are let go", || shards.has_let_go(id)).await,
        Phase::TargetComplete => {
            until("the target is whole", || shards.has_let_go(id) && shards.is_import_complete(id)).await
        }
    }
}

async fn a_primary_dies(shard: ShardId) {
    for phase in [Phase::Copying, Phase::SourceStopped, Phase::TargetComplete] {
        let (mut shards, mut rng) = (Shards::start(true).await, Dice::cast());
        println!("{phase:?}");
        let clients = Clients::start(&shards, &mut rng).await;
        let id = shards.begin().await;
        reach(&shards, id, phase).await;
        shards.kill(shard).await;
        shards.finish(id, &mut rng).await;
        clients.stop(&shards).await;
        shards.free().await;
        shards.check().await;
        shards.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn source_crash_in_any_phase_loses_no_data() {
    a_primary_dies(FROM).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn target_crash_in_any_phase_loses_no_data() {
    a_primary_dies(TO).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn broken_connection_in_any_phase_loses_no_data() {
    for phase in [Phase::Copying, Phase::SourceStopped, Phase::TargetComplete] {
        let (mut shards, mut rng) = (Shards::start(true).await, Dice::cast());
        println!("{phase:?}");
        let clients = Clients::start(&shards, &mut rng).await;
        let id = shards.begin().await;
        reach(&shards, id, phase).await;
        let source = shards.core(1).clone();
        let is_told =
            || source.engine.report.is_broken(id, Some(PrimaryRole { shard: FROM, epoch: ShardEpoch(1) }));
        assert!(!is_told(), "a target that has everything stays on the line");
        shards.net.cut();
        if !matches!(phase, Phase::Copying) {
            until("the meta group is told, so that nobody waits in vain", is_told).await;
        }
        shards.finish(id, &mut rng).await;
        clients.stop(&shards).await;
        shards.free().await;
        shards.check().await;
        shards.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_large_collection_and_a_large_string_arrive_whole_while_they_are_written_to() {
    let (mut shards, mut rng) = (Shards::start(true).await, Dice::cast());
    // On a busy machine, each abort would begin the long copy again.
    shards.hold_limit = Duration::from_secs(30);
    let moving = |name: &str| {
        let named = (0..).map(|n| format!("{name}{n}"));
        let mut low = named.filter(|key| Slot::of_key(key.as_bytes()).number() < 4096);
        low.next().expect("some slot is low")
    };
    let (table, text) = (moving("hash"), moving("text"));
    for n in 0..500_000u32 {
        let change = hash::Change::Set { field: &n.to_le_bytes(), value: b"value" };
        shards.world.write(table.as_bytes(), Change::Hash(change));
    }
    shards.world.write(text.as_bytes(), Change::set(&vec![1; 64 << 20], None));
    let clients = Clients::start(&shards, &mut rng).await;
    let id = shards.begin().await;
    let world = shards.world.clone();
    let writing = std::thread::spawn(move || {
        for n in 0..3000u32 {
            let change = hash::Change::Set { field: &(n * 160).to_le_bytes(), value: b"another" };
            world.write(table.as_bytes(), Change::Hash(change));
            world.write(text.as_bytes(), Change::write(n * 20_000, b"another"));
        }
    });
    shards.finish(id, &mut rng).await;
    tokio::task::spawn_blocking(move || writing.join()).await.expect("no panic").expect("no panic");
    clients.stop(&shards).await;
    shards.free().await;
    shards.check().await;
    shards.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrating_keys_are_counted_and_dumped_only_by_their_owner() {
    let (mut shards, mut rng) = (Shards::start(true).await, Dice::cast());
    for n in 0..20_000u32 {
        shards.world.write(format!("key{n}").as_bytes(), Change::set(b"v", None));
    }
    let counted = |shards: &Shards| {
        [1, 2, 3, 4]
            .map(|byte| -> u64 { shards.core(byte).engine.lanes.by_lane(0).map(|count| count.keys).sum() })
    };
    until("the replicas have everything", || {
        let [one, two, three, four] = counted(&shards);
        one == three && two == four
    })
    .await;
    let before = counted(&shards);
    assert_eq!(before[0] + before[1], 20_000);
    let id = shards.begin().await;
    until("everything is there", || shards.is_import_complete(id)).await;
    assert_eq!(counted(&shards), before);
    let slot = Slot::new(5).expect("a slot");
    for byte in [2, 4] {
        let lanes = &shards.core(byte).engine.lanes;
        let lane = lanes.lock(lanes.of(slot));
        assert_eq!((lane.slot(slot).access(), lane.slot(slot).is_empty()), (Access::Staged, false));
    }
    for (byte, keys) in (1..=4).zip(before) {
        assert_eq!(dumped_keys(shards.core(byte)).await.expect("a file"), keys, "node {byte}");
    }
    shards.finish(id, &mut rng).await;
    shards.free().await;
    let after = counted(&shards);
    assert_eq!(after[0] + after[1], 20_000);
    assert!(after[1] > before[1]);
    shards.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unresponsive_target_replica_releases_permits_and_is_reported() {
    let (mut shards, mut rng) = (Shards::start(true).await, Dice::cast());
    let silent = shards.nodes.get_mut(&4).and_then(|node| node.receiver.take());
    silent.expect("it follows").stop_and_join().await;
    let id = shards.begin().await;
    let migration = shards.topology.migrations[&id].clone();
    let [source, target] = [1, 2].map(|byte| shards.core(byte).clone());
    let told = || target.engine.report.imports(Some(PrimaryRole { shard: TO, epoch: ShardEpoch(1) }));
    until("it says why", || told().iter().any(|(_, taken)| taken.trouble.contains("replica"))).await;
    assert!(
        source.migrations.limits.outgoing.try_acquire(1).is_some()
            && target.migrations.limits.incoming.try_acquire(1).is_some()
    );
    let again = Receiver::start(&shards.core(4).replication, TO, node(2), ShardEpoch(1));
    shards.finish(id, &mut rng).await;
    target.engine.expect_arrival_of(&migration);
    assert_eq!(target.engine.pauses.migrations(), [], "an end mark that comes late holds nobody");
    again.stop_and_join().await;
    shards.stop().await;
}
