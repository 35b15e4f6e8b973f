//! Tests of failovers with real meta servers and the control path of real nodes. The test stands in for the
//! log and replication: it reports that a copy is complete, a log's position, and that a primary has handed
//! over.

use super::disks::slowest_write;
use super::harness::{Metas, Node, until};
use super::leases::long_lease;
use capstan_node::core::NodeCore;
use capstan_node::engine::run_batcher;
use capstan_node::view::report::{HandedOver, SyncedWith};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use capstan_proto::topology::{ShardPhase, ShardRow};
use capstan_tests::timing;
use std::sync::Arc;
use std::time::Duration;

const SHARD: ShardId = ShardId([7; 20]);
const TTL: Duration = Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS);

struct Pair {
    metas: Metas,
    primary: Node,
    replica: Node,
    _dir: tempfile::TempDir,
}

impl Pair {
    /// A primary of all slots that serves only under grants, and its whole replica.
    async fn start() -> Self {
        let metas = Metas::start(3);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let primary = Node::start(&metas, dir.path().join("a"));
        let replica = Node::start(&metas, dir.path().join("b"));
        primary.registered().await;
        metas.use_grants_only(&primary).await;
        metas.give_all_slots(primary.registered().await).await;
        let node = replica.registered().await;
        let shard = Some(SHARD.0.to_vec().into());
        let join = v1::JoinVerb { node: node.0.to_vec().into(), shard, new_shard: Vec::new().into() };
        metas.propose(Verb::Join(join)).await;
        until("the primary serves", || serves(&primary)).await;
        // No real link ever comes up. With an outage that has not begun yet, heartbeats report a working one.
        replica.core.replication.with_link(|link| link.down_since = Some(BootInstant(u64::MAX)));
        replica.core.engine.log.start_over(at(1, 41), Vec::new());
        replica.core.engine.report.set_synced_with(Some(SyncedWith { shard: SHARD, epoch: ShardEpoch(1) }));
        until("the copy is known to be whole", || {
            primary.core.engine.topology().nodes.get(&node).is_some_and(|row| row.whole)
        })
        .await;
        Self { metas, primary, replica, _dir: dir }
    }

    fn shard(&self) -> ShardRow {
        self.replica.core.engine.topology().shards[&SHARD].clone()
    }

    async fn history(&self) -> String {
        let events = self.metas.history().await;
        events.iter().map(|e| format!("{}; {}; {}\n", e.what, e.why, e.evidence)).collect()
    }

    /// Waits until the history says something.
    async fn told(&self, what: &str) -> String {
        for _ in 0..3000 {
            let history = self.history().await;
            if history.contains(what) {
                return history;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("never told: {what}\n{}", self.history().await);
    }

    async fn fails_over(&self, kind: u32) {
        let shard = SHARD.0.to_vec().into();
        self.metas.propose(Verb::Failover(v1::FailoverVerb { shard, candidate: None, kind })).await;
    }
}

fn at(epoch: u64, batch: u64) -> Position {
    Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
}

fn serves(node: &Node) -> bool {
    node.serves() && node.owns(0)
}

/// A primary that holds its clients when it sees an attempt, hands over, and lets them go when it sees the
/// end.
fn hands_over(core: Arc<NodeCore>) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        let attempt = loop {
            let phase = core.engine.topology().shards.get(&SHARD).map(|shard| shard.phase.clone());
            if let Some(ShardPhase::Planned { attempt, .. }) = phase {
                break attempt;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        core.engine.report.set_handed_over(Some(HandedOver { attempt, position: at(1, 99) }));
        while core.engine.topology().shards[&SHARD].epoch == ShardEpoch(1) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        core.engine.report.set_handed_over(None);
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proof_of_death_promotes_the_synced_replica_at_once_and_is_recorded() {
    let mut pair = Pair::start().await;
    let id = pair.primary.id().await;
    let token = pair.primary.core.engine.topology().nodes[&id].incarnation.token;
    long_lease(&pair.metas, &pair.primary).await;
    pair.primary.end().await;
    let told = pair.replica.now();
    assert!(pair.metas.dead(id, token).await.known);
    until("the replica serves", || serves(&pair.replica)).await;
    timing::report("grant-after-proof", pair.replica.now().since(told));
    pair.replica.core.engine.report.served(pair.replica.now());
    let history = pair.told("served its first command of shard 1 in epoch 2").await;
    for word in [
        "the primary's process has ended",
        "confirmed by: its recorded exit",
        "its supervisor saw the process exit",
        "at 1:41",
        "after the promotion was proposed: committed",
        "granted",
    ] {
        assert!(history.contains(word), "{word}:\n{history}");
    }
    assert_eq!(pair.shard().replicas, [id]);
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn failover_waits_for_the_lease_without_a_proof_of_death() {
    let mut pair = Pair::start().await;
    let lease_ends = pair.primary.core.engine.serving.until();
    pair.primary.end().await;
    let stopped = pair.replica.now();
    until("the replica serves", || serves(&pair.replica)).await;
    let served = pair.replica.now();
    timing::report("grant-without-proof", served.since(stopped));
    assert!(served >= lease_ends, "the replica serves {:?} before the lease ends", lease_ends.since(served));
    pair.told("the primary's lease is over").await;
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn planned_failover_completes_on_hand_over_and_reports_its_pause() {
    let pair = Pair::start().await;
    pair.metas.set("hold-limit", "60000").await;
    let primary = hands_over(pair.primary.core.clone());
    pair.fails_over(0).await;
    until("the replica serves", || serves(&pair.replica)).await;
    primary.await.expect("it does not panic");
    assert_eq!((pair.shard().epoch, pair.shard().phase), (ShardEpoch(2), ShardPhase::Steady));
    // The node's own part in it (`handover.rs`) tells how long.
    let history = pair.told("held the clients of shard 1 for ").await;
    assert!(history.contains(" us in attempt 1"), "{history}");
    assert!(history.contains("planned failover 1") && history.contains("everything up to 1:99"), "{history}");
    until("the old primary has left", || !serves(&pair.primary)).await;
    pair.primary.stop().await;
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_primary_that_does_not_hand_over_keeps_its_shard_when_the_attempt_is_ended() {
    let pair = Pair::start().await;
    pair.fails_over(0).await;
    let history = pair.told("ended planned failover 1 of shard 1 without a promotion").await;
    assert!(history.contains("did not hand over within"), "{history}");
    let core = &pair.primary.core;
    assert!(core.engine.serving.covers(core.engine.env.clock.boot()), "it never lost its lease");
    until("it has seen the end of the attempt", || serves(&pair.primary)).await;
    assert_eq!(pair.shard().primary, pair.primary.id().await);
    pair.primary.stop().await;
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_forced_failover_waits_for_the_lease_of_a_primary_that_does_not_answer() {
    let pair = Pair::start().await;
    let begun = pair.replica.now();
    pair.fails_over(1).await;
    until("the replica serves", || {
        // The successor is asked first: if it serves now, the old one must have stopped before.
        let new = serves(&pair.replica);
        assert!(!(new && serves(&pair.primary)), "two serve at once (I4)");
        new
    })
    .await;
    timing::report("grant-after-force", pair.replica.now().since(begun));
    let history = pair.told("test consented to the loss; ").await;
    assert!(history.contains("ms for the primary to stop serving"), "{history}");
    pair.primary.stop().await;
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn drained_and_stopping_primaries_hand_over_their_shards() {
    let pair = Pair::start().await;
    let hands = hands_over(pair.primary.core.clone());
    let id: NodeId = pair.primary.id().await;
    pair.metas.propose(Verb::Drain(v1::DrainVerb { node: id.0.to_vec().into(), end: false })).await;
    until("the replica serves", || serves(&pair.replica)).await;
    hands.await.expect("it does not panic");
    assert!(pair.told("the primary is drained").await.contains(&format!("node {id} is drained")));
    // The drained one is no candidate, so the other keeps the shard though it wants to stop.
    pair.replica.core.engine.report.set_wants_handover(true);
    until("it is heard", || pair.replica.core.engine.topology().shards[&SHARD].epoch == ShardEpoch(2)).await;
    pair.metas.propose(Verb::Drain(v1::DrainVerb { node: id.0.to_vec().into(), end: true })).await;
    // Nor is it one before it has caught up.
    pair.primary.core.engine.report.set_synced_with(Some(SyncedWith { shard: SHARD, epoch: ShardEpoch(2) }));
    pair.told("the primary is about to stop").await;
    pair.primary.stop().await;
    pair.replica.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn operator_recovers_when_only_the_primary_survives_a_power_loss() {
    let Pair { metas, primary, replica, _dir: dir } = Pair::start().await;
    let lost = replica.id().await.to_string();
    replica.stop().await;
    primary.stop().await;
    let back = Node::start(&metas, dir.path().join("a"));
    until("it has registered, empty", || {
        back.core.engine.topology().nodes.values().any(|row| row.incarnation.counter == 2 && !row.whole)
    })
    .await;
    let verb = |args: &[&str]| tokio::task::block_in_place(|| metas.verb(args));
    let (well, said) = verb(&["status", "--check"]);
    assert!(!well && said.contains("came back empty"), "{said}");
    assert!(!back.serves(), "the other one may have the data");
    let (refused, said) = verb(&["lost", &back.id().await.to_string()]);
    assert!(!refused && said.contains("still sends heartbeats"), "{said}");
    until("the other one is silent, and no lease of it can be out", || verb(&["lost", &lost]).0).await;
    until("it serves, empty", || serves(&back)).await;
    let history = metas.history().await;
    assert!(history.iter().any(|event| event.what.contains("data lost")), "{history:#?}");
    let (_, said) = verb(&["status"]);
    assert!(said.contains("every replica is lost permanently"), "{said}");
    back.stop().await;
}

/// Rule `isolation-withholds-replies` withholds replies to writes that a successor would lack. Here no
/// replica can take over until it has synced from this primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn primary_with_only_dead_replicas_goes_on_writing_while_the_meta_group_elects() {
    let mut pair = Pair::start().await;
    let id = pair.replica.id().await;
    let token = pair.replica.core.engine.topology().nodes[&id].incarnation.token;
    pair.replica.end().await;
    assert!(pair.metas.dead(id, token).await.known);
    let primary = &pair.primary;
    until("the primary knows of it", || primary.core.engine.topology().nodes[&id].dead).await;
    // Its writes are logged, so somebody has to send them on.
    let sending = tokio::spawn(run_batcher(Arc::clone(&primary.core.engine)));
    let mut client = primary.client().await;
    let (_, disk) = pair.metas.disk_of_leader().await;
    disk.stop();
    let hangs = primary.now();
    let of_the_next_leader = hangs.after(TTL + Duration::from_secs(1));
    let writing = slowest_write(primary, &mut client, || {
        assert!(primary.serves(), "no leader was elected in time");
        primary.core.engine.serving.until() > of_the_next_leader
    });
    // Something has to be written there, or the group keeps its leader.
    let (slowest, ()) = tokio::join!(writing, pair.metas.set("cluster-require-full-coverage", "no"));
    disk.go_on();
    timing::report("write-while-meta-elects", slowest);
    // Without any meta server, a reply that waited for one would never come.
    long_lease(&pair.metas, primary).await;
    tokio::task::block_in_place(|| pair.metas.stop_all());
    let alone = primary.now();
    slowest_write(primary, &mut client, || primary.now().since(alone) > TTL).await;
    sending.abort();
    pair.primary.stop().await;
}
