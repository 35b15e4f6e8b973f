//! Fixtures for replication tests: the nodes, the network between them, and the comparison of their data.

use super::super::receiver::Receiver;
use crate::config::Config;
use crate::config::load::load;
use crate::engine::run_batcher;
use crate::log::LogWanted;
use crate::services::{Services, peer_port};
use crate::view::{View, ViewSource};
use capstan_node_store::object::{End, hash, list};
use capstan_node_store::test_harness::{Contents, contents_of};
use capstan_node_store::{Change, Effect, NodeWide};
use capstan_proto::auth::Secret;
use capstan_proto::env::{BoxFuture, Env, Listener, Net, RealNet, Stream, UnixMs};
use capstan_proto::ids::{
    AttemptId, ConfigEpoch, GroupId, Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::rules::Rules;
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::{
    Addresses, EndpointType, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, Topology,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) const SHARD: ShardId = ShardId([0xa1; 20]);
pub(crate) const GROUP: GroupId = GroupId([7; 16]);

pub(crate) fn node(byte: u8) -> NodeId {
    NodeId([byte; 20])
}

pub(crate) fn incarnation(byte: u8) -> Incarnation {
    Incarnation { counter: 1, token: SpawnToken([byte; 16]) }
}

/// The real network, except that the test can cut every connection made through it.
pub(crate) struct CuttableNet {
    cuts: watch::Sender<u64>,
    pub(crate) made: AtomicU64,
}

impl CuttableNet {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { cuts: watch::Sender::new(0), made: AtomicU64::new(0) })
    }

    /// Breaks every connection, and drops the data in flight.
    pub(crate) fn cut(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }
}

impl Net for CuttableNet {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let mut far = RealNet.connect(to).await?;
            let (near, mut middle) = tokio::io::duplex(64 * 1024);
            let mut cuts = self.cuts.subscribe();
            self.made.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = cuts.changed() => {}
                    _ = tokio::io::copy_bidirectional(&mut far, &mut middle) => {}
                }
            });
            Ok(Box::new(near) as Stream)
        })
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

/// A node and its tasks.
pub(crate) struct Node {
    pub(crate) core: Arc<Services>,
    pub(crate) receiver: Option<Receiver>,
    tasks: JoinSet<()>,
}

/// A shard with a primary (node 1) and some replicas (2, 3, …), whose connections can be cut.
pub(crate) struct Shard {
    pub(crate) nodes: Vec<Node>,
    pub(crate) net: Arc<CuttableNet>,
    pub(crate) topology: Topology,
}

pub(super) fn row(byte: u8, peer_port: u16) -> Row {
    let addresses = Addresses {
        ip: "127.0.0.1".into(),
        port: 7000 + u16::from(byte),
        peer_port,
        hostname: String::new(),
        preferred: EndpointType::Ip,
        tls_port: 0,
        ..Addresses::default()
    };
    Row::Node(NodeRow {
        id: node(byte),
        incarnation: incarnation(byte),
        place: ProcessPlace::default(),
        addresses,
        shard: Some(SHARD),
        dead: false,
        whole: true,
        software: String::new(),
        holding: Default::default(),
        reach: Default::default(),
    })
}

/// Returns the row of a shard with `all` nodes, of which node `byte` is the primary in `epoch`.
pub(super) fn led_by(byte: u8, epoch: u64, all: u8) -> Row {
    Row::Shard(ShardRow {
        id: SHARD,
        number: 1,
        primary: node(byte),
        incarnation: incarnation(byte),
        epoch: ShardEpoch(epoch),
        config_epoch: ConfigEpoch(epoch),
        replicas: (1..=all).filter(|other| *other != byte).map(node).collect(),
        phase: ShardPhase::Steady,
        last_attempt: AttemptId(0),
        floor: None,
        safety: Default::default(),
        witness_set: Default::default(),
    })
}

pub(crate) fn config(backlog: u64) -> Config {
    let text =
        format!("meta = \"127.0.0.1:1\"\nbind = \"127.0.0.1\"\nport = 0\nrepl-backlog-size = {backlog}\n");
    load(Some(&text), |_| None, Vec::new()).expect("settings")
}

impl Shard {
    pub(crate) async fn start(replicas: u8, backlog: u64, rules: Rules) -> Self {
        let net = CuttableNet::new();
        let env = Env { net: net.clone(), rules, ..Env::real() };
        let mut topology = Topology::default();
        topology.set(Row::Cluster { group: GROUP, config_epoch: ConfigEpoch(1) });
        let slot = |n| Slot::new(n).expect("below SLOTS");
        topology.set(Row::Slots(SlotRun { first: slot(0), last: slot(SLOTS - 1), owner: Some(SHARD) }));
        let mut nodes = Vec::new();
        for byte in 1..=replicas + 1 {
            let core = Services::bare(env.clone(), config(backlog));
            assert_eq!(core.engine.set_id(node(byte)), node(byte), "set once");
            core.replication.prepare(Secret::NONE);
            let mut tasks = JoinSet::new();
            for listener in peer_port::bind(&core, &Secret::NONE).await.expect("a free port") {
                tasks.spawn(peer_port::run(core.clone(), listener, Secret::NONE));
            }
            tasks.spawn(run_batcher(core.engine.clone()));
            let peer_port = core.engine.peer_port().expect("bound");
            topology.set(row(byte, peer_port));
            nodes.push(Node { core, receiver: None, tasks });
        }
        let mut shard = Self { nodes, net, topology };
        shard.promote(1, 1).await;
        shard
    }

    pub(crate) fn core(&self, byte: u8) -> &Arc<Services> {
        &self.nodes[usize::from(byte) - 1].core
    }

    /// Makes node `byte` the primary of `epoch`, in the order of steps of `view/role/`. All other nodes
    /// follow it.
    pub(crate) async fn promote(&mut self, byte: u8, epoch: u64) {
        self.decide(byte, epoch);
        let all = 1..=self.nodes.len() as u8;
        for other in all.clone() {
            self.install(other, byte, epoch).await;
        }
        for other in all.filter(|other| *other != byte) {
            self.follow(other, byte, epoch);
        }
    }

    /// Records in the topology that node `byte` is the primary of `epoch`, without informing any node.
    pub(crate) fn decide(&mut self, byte: u8, epoch: u64) {
        let all = self.nodes.len() as u8;
        self.topology.set(led_by(byte, epoch, all));
    }

    /// Installs the decided topology on node `other`.
    pub(crate) async fn install(&mut self, other: u8, byte: u8, epoch: u64) {
        let topology = Arc::new(self.topology.clone());
        let each = &mut self.nodes[usize::from(other) - 1];
        let receiver = each.receiver.take();
        let followed = receiver.is_some();
        if let Some(receiver) = receiver {
            receiver.stop_and_join().await;
        }
        let core = each.core.clone();
        let installed = tokio::task::spawn_blocking(move || {
            if other == byte {
                if !followed {
                    // The node may have been the primary before.
                    core.engine.log.step_down();
                }
                core.engine.log.open_epoch(ShardEpoch(epoch));
                core.engine.log.begin(LogWanted::Yes);
            } else {
                core.engine.log.step_down();
            }
            core.engine.install(View::new(
                topology,
                node(other),
                Some(incarnation(other)),
                ViewSource::Live,
                UnixMs(0),
            ));
        });
        installed.await.expect("no panic");
    }

    /// Makes node `other` follow node `byte`, the primary of `epoch`.
    pub(crate) fn follow(&mut self, other: u8, byte: u8, epoch: u64) {
        let each = &mut self.nodes[usize::from(other) - 1];
        each.receiver = Some(Receiver::start(&each.core.replication, SHARD, node(byte), ShardEpoch(epoch)));
    }

    /// Stops the receiver of node `byte`, which must be following a primary.
    pub(crate) async fn stop_following(&mut self, byte: u8) {
        self.nodes[usize::from(byte) - 1].receiver.take().expect("it follows").stop_and_join().await;
    }

    /// Waits until `replica` has applied everything that `primary` has.
    pub(crate) async fn until_synced(&self, primary: u8, replica: u8) {
        let (primary, who, replica) = (self.core(primary), node(replica), self.core(replica));
        let epoch = primary.engine.log.last().epoch;
        // A replica logs a batch just before it applies it, and acknowledges it afterwards, so wait for the
        // acknowledgement.
        let acked = || primary.engine.log.followers().iter().find(|it| it.node == who).map(|it| it.acked);
        until("the replica is level", || {
            let whole =
                replica.engine.report.snapshot().synced_with.is_some_and(|whole| whole.epoch == epoch);
            // The order matters: effects that are drained after the first check are seen by the next one.
            let drained = is_drained(primary);
            let last = primary.engine.log.last();
            whole && drained && replica.engine.log.last() == last && acked() == Some(last.batch.0)
        })
        .await;
    }

    pub(crate) async fn stop(mut self) {
        for each in &mut self.nodes {
            if let Some(receiver) = each.receiver.take() {
                receiver.stop_and_join().await;
            }
            each.tasks.shutdown().await;
        }
    }
}

/// Returns whether all recorded effects are in the log.
fn is_drained(core: &Services) -> bool {
    let tagging = core.engine.lanes.open_batch();
    !tagging.has_dirty_lanes() && core.engine.log.last().batch.0 + 1 == tagging.open()
}

/// Waits for `condition`, and fails after a minute.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let limit = tokio::time::timeout(Duration::from_secs(60), async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(limit.await.is_ok(), "not within a minute: {what}");
}

/// Returns every key with its value and expiry.
pub(crate) fn contents(core: &Services) -> Contents {
    contents_of(&core.engine.lanes)
}

/// Compares all keys, and reports only the first difference.
pub(crate) fn assert_equal(primary: &Services, replica: &Services) {
    let (ours, theirs) = (contents(primary), contents(replica));
    if let Some(difference) = first_difference(&ours, &theirs) {
        panic!("primary {} keys, replica {}: {difference}", ours.len(), theirs.len());
    }
}

pub(crate) fn first_difference(ours: &Contents, theirs: &Contents) -> Option<String> {
    let say = |key: &[u8], what: &str| Some(format!("{}: {what}", key.escape_ascii()));
    for ((db, key), value) in ours {
        match theirs.get(&(*db, key.clone())) {
            None => return say(key, "missing at the replica"),
            Some(theirs) if theirs != value => return say(key, "another value at the replica"),
            Some(_) => {}
        }
    }
    theirs.keys().find(|key| !ours.contains_key(*key)).and_then(|(_, key)| say(key, "only at the replica"))
}

pub(crate) fn apply(core: &Services, key: &[u8], change: Change<'_>) {
    let slot = Slot::of_key(key);
    core.engine.lanes.lock(core.engine.lanes.of(slot)).apply(&Effect { slot, db: 0, key, change });
}

pub(crate) fn set(core: &Services, key: &str, value: &[u8]) {
    apply(core, key.as_bytes(), Change::set(value, None));
}

/// A seeded random number generator (SplitMix64). To repeat a failed run, use the seed that it printed.
pub(crate) struct Dice(u64);

impl Dice {
    /// Creates a generator with the seed from the environment, or a new seed, and prints the seed.
    pub(crate) fn cast() -> Self {
        let given = std::env::var("SEED").ok().and_then(|text| text.parse().ok());
        let seed = given.unwrap_or_else(|| Env::real().random.u64());
        println!("SEED={seed}");
        Self(seed)
    }

    /// Creates a generator with the given seed.
    pub(crate) const fn of(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
}

/// Makes a random change to one of `keys` keys, or occasionally a node-wide change.
pub(crate) fn change(core: &Services, rng: &mut Dice, keys: u64) {
    let key = format!("key{}", rng.below(keys));
    let value = vec![rng.below(256) as u8; rng.below(120) as usize];
    match rng.below(4000) {
        0 => core.engine.lanes.apply_node_wide(NodeWide::FlushAll),
        n if n % 8 == 1 => apply(core, key.as_bytes(), Change::DELETE),
        n if n % 8 == 2 => {
            apply(core, key.as_bytes(), Change::expire(Some(UnixMs(u64::MAX - rng.below(99)))))
        }
        n if n % 8 == 3 => {
            let offset = rng.below(200) as u32;
            apply(core, key.as_bytes(), Change::write(offset, &value));
        }
        n if n % 8 == 5 => apply(
            core,
            key.as_bytes(),
            Change::Hash(hash::Change::Set { field: &value[..value.len() / 2], value: &value }),
        ),
        n if n % 8 == 6 => {
            apply(core, key.as_bytes(), Change::List(list::Change::Push { end: End::Left, value: &value }))
        }
        n if n % 512 == 4 => {
            let large = vec![1; 200_000 + rng.below(400_000) as usize];
            apply(core, key.as_bytes(), Change::set(&large, None));
        }
        _ => apply(core, key.as_bytes(), Change::set(&value, None)),
    }
}
