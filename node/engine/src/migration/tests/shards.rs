//! The test fixture: two shards, a stand-in for the meta group, and clients that keep writing.

use super::super::{Imports, release};
use crate::engine::{run_batcher, slot_handoff};
use crate::replication::Receiver;
use crate::replication::tests::pair::{
    CuttableNet, Dice, GROUP, config, first_difference, incarnation, node, until,
};
use crate::services::{Services, peer_port};
use crate::view::role::{ShardRole, Source};
use crate::view::{View, ViewSource};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::object::{End, hash, list};
use capstan_node_store::test_harness::{Contents, contents_of};
use capstan_node_store::{Access, Change, Effect, Lanes};
use capstan_proto::auth::Secret;
use capstan_proto::env::{BootInstant, Env, UnixMs};
use capstan_proto::ids::{AttemptId, ConfigEpoch, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::{
    Addresses, EndpointType, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, Topology,
};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;

pub(super) const FROM: ShardId = ShardId([0xa1; 20]);
pub(super) const TO: ShardId = ShardId([0xb2; 20]);

/// The first shard starts with `OWNED` slots, of which `MOVING` are migrated.
const OWNED: u16 = SLOTS / 2;
const MOVING: u16 = OWNED / 2;

pub(super) fn range(first: u16, end: u16) -> SlotRange {
    let slot = |n| Slot::new(n).expect("a slot");
    SlotRange { first: slot(first), last: slot(end - 1) }
}

pub(super) struct Node {
    pub(super) core: Arc<Services>,
    duty: ShardRole,
    pub(super) receiver: Option<Receiver>,
    imports: Imports,
    tasks: JoinSet<()>,
}

/// The clients' view of the nodes, and a model of what they have written.
pub(super) struct World {
    /// Writers hold this shared. Taking it exclusively pauses all of them.
    gate: RwLock<()>,
    cores: Mutex<BTreeMap<u8, Arc<Services>>>,
    model: Lanes,
    pub(super) written: AtomicU64,
    over: AtomicBool,
}

pub(super) struct Shards {
    pub(super) nodes: BTreeMap<u8, Node>,
    pub(super) net: Arc<CuttableNet>,
    pub(super) topology: Topology,
    pub(super) world: Arc<World>,
    pub(super) undone: u32,
    /// How long clients may be paused before the first attempt is aborted.
    pub(super) hold_limit: Duration,
}

impl Shards {
    /// Nodes 1 and 2 lead the two shards; 3 and 4 are their replicas, if there are any.
    pub(super) async fn start(replicas: bool) -> Self {
        let net = CuttableNet::new();
        let env = Env { net: net.clone(), ..Env::real() };
        let mut topology = Topology::default();
        topology.level = Level::FOURTH;
        topology.set(Row::Cluster { group: GROUP, config_epoch: ConfigEpoch(1) });
        for (first, end, owner) in [(0, OWNED, FROM), (OWNED, SLOTS, TO)] {
            let SlotRange { first, last } = range(first, end);
            topology.set(Row::Slots(SlotRun { first, last, owner: Some(owner) }));
        }
        let world = World {
            gate: RwLock::default(),
            cores: Mutex::default(),
            model: Lanes::new(64, 1, 77),
            written: AtomicU64::new(0),
            over: AtomicBool::new(false),
        };
        let mut shards = Self {
            nodes: BTreeMap::new(),
            net,
            topology,
            world: Arc::new(world),
            undone: 0,
            hold_limit: Duration::from_millis(700),
        };
        for (byte, shard) in [(1, FROM), (2, TO), (3, FROM), (4, TO)] {
            if byte <= 2 || replicas {
                shards.add(&env, byte, shard).await;
            }
        }
        for (shard, primary, replica) in [(FROM, 1, 3), (TO, 2, 4)] {
            let replicas = if replicas { vec![node(replica)] } else { Vec::new() };
            shards.topology.set(Row::Shard(ShardRow {
                id: shard,
                number: u32::from(primary),
                primary: node(primary),
                incarnation: incarnation(primary),
                epoch: ShardEpoch(1),
                config_epoch: ConfigEpoch(1),
                replicas,
                phase: ShardPhase::Steady,
                last_attempt: AttemptId(0),
                floor: None,
                safety: Default::default(),
                witness_set: Default::default(),
            }));
        }
        shards.install_on_all().await;
        shards
    }

    async fn add(&mut self, env: &Env, byte: u8, shard: ShardId) {
        let core = Services::bare(env.clone(), config(64 << 20));
        assert_eq!(core.engine.set_id(node(byte)), node(byte), "set once");
        core.replication.prepare(Secret::NONE);
        core.engine.lanes.open_batch().raise_level(Level::FOURTH);
        let mut tasks = JoinSet::new();
        for listener in peer_port::bind(&core, &Secret::NONE).await.expect("a free port") {
            tasks.spawn(peer_port::run(core.clone(), listener, Secret::NONE));
        }
        tasks.spawn(run_batcher(core.engine.clone()));
        let addresses = Addresses {
            ip: "127.0.0.1".into(),
            port: 7000 + u16::from(byte),
            peer_port: core.engine.peer_port().expect("bound"),
            hostname: String::new(),
            preferred: EndpointType::Ip,
            tls_port: 0,
            ..Addresses::default()
        };
        self.topology.set(Row::Node(NodeRow {
            id: node(byte),
            incarnation: incarnation(byte),
            place: ProcessPlace::default(),
            addresses,
            shard: Some(shard),
            dead: false,
            whole: true,
            software: String::new(),
            holding: Default::default(),
            reach: Default::default(),
        }));
        self.world.cores.lock().insert(byte, core.clone());
        let (duty, receiver, imports) = (ShardRole::Nothing, None, Imports::default());
        self.nodes.insert(byte, Node { core, duty, receiver, imports, tasks });
    }

    pub(super) fn core(&self, byte: u8) -> &Arc<Services> {
        &self.nodes[&byte].core
    }

    /// The node that leads a shard.
    pub(super) fn primary(&self, shard: ShardId) -> u8 {
        self.topology.shards[&shard].primary.0[0]
    }

    pub(super) async fn install_on_all(&mut self) {
        let all: Vec<u8> = self.nodes.keys().copied().collect();
        for byte in all {
            self.install_on(byte).await;
        }
    }

    /// Installs the newest cluster state on a node, as `control/install.rs` does.
    pub(super) async fn install_on(&mut self, byte: u8) {
        let topology = Arc::new(self.topology.clone());
        let each = self.nodes.get_mut(&byte).expect("the node is running");
        let duty = ShardRole::of(&topology, node(byte), incarnation(byte));
        let before = std::mem::replace(&mut each.duty, duty);
        let follows = |duty: &ShardRole| match duty {
            ShardRole::Replica(source) => Some(*source),
            ShardRole::Nothing | ShardRole::Primary { .. } => None,
        };
        if follows(&before) != follows(&duty)
            && let Some(receiver) = each.receiver.take()
        {
            receiver.stop_and_join().await;
        }
        let (core, of) = (each.core.clone(), topology.clone());
        let installed = tokio::task::spawn_blocking(move || {
            let view = View::new(of, node(byte), Some(incarnation(byte)), ViewSource::Live, UnixMs(0));
            match duty {
                ShardRole::Primary { primary_role, wanted, .. }
                    if before.primary_role() != Some(primary_role) =>
                {
                    core.engine.log.open_epoch(primary_role.epoch);
                    core.engine.log.begin(wanted);
                    core.engine.install(view);
                    core.engine.serving.set_lease(
                        primary_role.epoch,
                        BootInstant(u64::MAX - 1),
                        core.engine.now(),
                    );
                    core.engine.serving.set_grant(Some(BootInstant(u64::MAX - 1)), core.engine.now());
                }
                ShardRole::Primary { wanted, .. } => {
                    core.engine.install(view);
                    if !matches!(before, ShardRole::Primary { wanted: was, .. } if was == wanted) {
                        core.engine.log.set_wanted(wanted);
                    }
                }
                ShardRole::Nothing | ShardRole::Replica(_) => core.engine.install(view),
            }
            core.engine.lanes.settle_access();
        });
        installed.await.expect("no panic");
        slot_handoff::end(&each.core.engine, &topology);
        if let Some(Source { shard, primary, epoch }) = follows(&duty)
            && follows(&before) != follows(&duty)
        {
            each.receiver = Some(Receiver::start(&each.core.replication, shard, primary, epoch));
        }
        each.imports.follow(&each.core.migrations, duty.primary_role());
    }

    /// Starts migrating half of the first shard's slots.
    pub(super) async fn begin(&mut self) -> MigrationId {
        let row = self.topology.shards[&FROM].clone();
        let attempt = row.last_attempt.next();
        let id = MigrationId { source: FROM, attempt };
        self.topology.set(Row::Shard(ShardRow { last_attempt: attempt, ..row }));
        let slots = vec![range(0, MOVING)];
        self.topology.set(Row::Migration(Migration {
            id,
            target: Some(TO),
            slots,
            way: MigrationKind::Copied,
            forbids_eviction: false,
        }));
        self.install_on_all().await;
        id
    }

    pub(super) fn has_let_go(&self, id: MigrationId) -> bool {
        let source = &self.nodes[&self.primary(FROM)];
        source
            .core
            .engine
            .report
            .stopped_serving(source.duty.primary_role())
            .iter()
            .any(|(let_go, _)| *let_go == id)
    }

    /// Returns whether the target's primary reports that it has all the data.
    pub(super) fn is_import_complete(&self, id: MigrationId) -> bool {
        let target = &self.nodes[&self.primary(TO)];
        let epoch = self.topology.shards[&FROM].epoch;
        let taken = target.core.engine.report.imports(target.duty.primary_role());
        taken.iter().any(|(it, taken)| *it == id && taken.source == epoch && taken.complete_at.is_some())
    }

    /// Acts as the planner until the slots have moved. `rng` picks which node sees each change first.
    pub(super) async fn finish(&mut self, mut id: MigrationId, rng: &mut Dice) {
        let clock = Env::real().clock;
        let (began, mut let_go) = (clock.boot(), None);
        loop {
            assert!(clock.boot().since(began) < Duration::from_secs(300), "the migration does not end");
            if self.has_let_go(id) && self.is_import_complete(id) {
                return self.commit(id, rng).await;
            }
            let_go = self.has_let_go(id).then(|| let_go.unwrap_or(clock.boot()));
            if let_go.is_some_and(|since| clock.boot().since(since) > self.patience()) {
                self.topology.set(Row::MigrationGone(id));
                self.install_on_all().await;
                self.undone += 1;
                (id, let_go) = (self.begin().await, None);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns how long clients may be paused before the attempt is aborted. It grows with each abort, for
    /// slow machines.
    fn patience(&self) -> Duration {
        self.hold_limit.saturating_mul(1 << self.undone.min(6))
    }

    async fn commit(&mut self, id: MigrationId, rng: &mut Dice) {
        let SlotRange { first, last } = range(0, MOVING);
        self.topology.set(Row::MigrationGone(id));
        self.topology.set(Row::Slots(SlotRun { first, last, owner: Some(TO) }));
        let mut all: Vec<u8> = self.nodes.keys().copied().collect();
        while !all.is_empty() {
            let next = all.swap_remove(rng.below(all.len() as u64) as usize);
            self.install_on(next).await;
            tokio::time::sleep(Duration::from_millis(rng.below(5))).await;
        }
    }

    /// Kills a primary while all writers are paused and its replica has everything, and promotes the replica.
    pub(super) async fn kill(&mut self, shard: ShardId) {
        let world = self.world.clone();
        let old = self.primary(shard);
        let successor = old + 2;
        let mut dead = self.nodes.remove(&old).expect("the node is running");
        let core = dead.core.clone();
        let settling = tokio::task::spawn_blocking(move || {
            let gate = world.gate.write();
            let began = core.engine.now();
            let last = core.engine.log.seal().batch.0;
            while core.engine.log.count_acked(last) == 0 {
                let waited = core.engine.now().since(began);
                assert!(waited < Duration::from_secs(30), "the replica has not got it");
                std::thread::park_timeout(Duration::from_millis(1));
            }
            world.cores.lock().remove(&old);
            drop(gate);
        });
        settling.await.expect("no panic");
        dead.imports = Imports::default();
        dead.tasks.shutdown().await;
        let row = self.topology.shards[&shard].clone();
        let gone = self.topology.nodes[&node(old)].clone();
        self.topology.set(Row::Node(NodeRow { dead: true, ..gone }));
        self.topology.set(Row::Shard(ShardRow {
            primary: node(successor),
            incarnation: incarnation(successor),
            epoch: row.epoch.next(),
            replicas: vec![node(old)],
            ..row
        }));
        self.install_on_all().await;
    }

    /// Frees the keys that a finished migration has left behind.
    pub(super) async fn free(&self) {
        for shard in [FROM, TO] {
            let Node { core, duty, .. } = &self.nodes[&self.primary(shard)];
            let over: BTreeSet<Slot> = range(0, MOVING).slots().collect();
            let primary_role = duty.primary_role().expect("it leads");
            release::free(core.engine.clone(), primary_role, over).await.expect("it has a lease");
        }
    }

    /// Checks that each key has its last written value, exists only at its slot's owner, and is the same on
    /// the replicas.
    pub(super) async fn check(&self) {
        let model = contents_of(&self.world.model);
        assert!(model.len() > 100, "{} keys: this tests nothing", model.len());
        for shard in [FROM, TO] {
            let primary = self.core(self.primary(shard));
            let owned = |(_, key): &(u8, Vec<u8>)| self.topology.owner(Slot::of_key(key)) == Some(shard);
            let wanted: Contents =
                model.iter().filter(|(key, _)| owned(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
            let found = contents_of(&primary.engine.lanes);
            if let Some(difference) = first_difference(&wanted, &found) {
                panic!("{} keys written, {} there: {difference}", wanted.len(), found.len());
            }
            let counted: u64 = primary.engine.lanes.by_lane(0).map(|count| count.keys).sum();
            assert_eq!(counted, found.len() as u64);
            let last = tokio::task::block_in_place(|| primary.engine.log.seal());
            for replica in
                self.topology.shards[&shard].replicas.iter().filter_map(|id| self.nodes.get(&id.0[0]))
            {
                until("the replica is level", || {
                    primary.engine.log.count_acked(last.batch.0) > 0 && replica.core.engine.log.last() >= last
                })
                .await;
                assert_eq!(first_difference(&found, &contents_of(&replica.core.engine.lanes)), None);
            }
        }
    }

    pub(super) async fn stop(mut self) {
        for each in self.nodes.values_mut() {
            each.imports = Imports::default();
            if let Some(receiver) = each.receiver.take() {
                receiver.stop_and_join().await;
            }
            each.tasks.shutdown().await;
        }
    }
}

impl World {
    /// Writes as a client would, waiting until some node serves the slot.
    pub(super) fn write(&self, key: &[u8], change: Change<'_>) {
        let slot = Slot::of_key(key);
        let effect = Effect { slot, db: 0, key, change };
        while !self.over.load(Relaxed) {
            {
                let _open = self.gate.read();
                let cores: Vec<_> = self.cores.lock().values().cloned().collect();
                for core in cores {
                    let mut lane = core.engine.lanes.lock(core.engine.lanes.of(slot));
                    let serves = lane.slot(slot).access() == Access::Mine
                        && core.engine.serving.covers(core.engine.now())
                        && !lane.is_stale();
                    if serves {
                        lane.apply(&effect);
                        self.model.lock(self.model.of(slot)).apply(&effect);
                        self.written.fetch_add(1, Relaxed);
                        return;
                    }
                }
            }
            std::thread::park_timeout(Duration::from_micros(200));
        }
    }

    /// Starts a client that writes its own keys until [`Self::end`] is called.
    pub(super) fn client(self: &Arc<Self>, number: u64, mut rng: Dice) -> std::thread::JoinHandle<()> {
        let world = Arc::clone(self);
        std::thread::spawn(move || {
            while !world.over.load(Relaxed) {
                world.write_something(number, &mut rng);
                if rng.below(20) == 0 {
                    std::thread::park_timeout(Duration::from_micros(300));
                }
            }
        })
    }

    fn write_something(&self, number: u64, rng: &mut Dice) {
        let tag = rng.below(150);
        let key = |which| format!("{{{number}.{tag}}}{which}");
        let (name, other) = (key(rng.below(3)), key(rng.below(3)));
        let value = vec![rng.below(256) as u8; rng.below(90) as usize];
        let large = vec![7; if rng.below(300) == 0 { 300_000 } else { 300 }];
        let change = match rng.below(12) {
            0 | 1 => Change::DELETE,
            2 => Change::expire(Some(UnixMs(u64::MAX - rng.below(99)))),
            3 => Change::write(rng.below(200) as u32, &value),
            4 => Change::Key(KeyChange::Rename { to: other.as_bytes() }),
            5 | 6 => Change::Hash(hash::Change::Set { field: &value[..value.len() / 2], value: &value }),
            7 | 8 => Change::List(list::Change::Push { end: End::Left, value: &value }),
            9 => Change::set(&large, None),
            _ => Change::set(&value, None),
        };
        self.write(name.as_bytes(), change);
    }

    pub(super) fn end(&self) {
        self.over.store(true, Relaxed);
    }
}
