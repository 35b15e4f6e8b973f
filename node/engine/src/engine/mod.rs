//! The engine combines the data, its replication log and this node's view of the cluster, and decides when a
//! reply may be sent.
//!
//! Each subsystem above the engine has its own handle, which holds the subsystem's state and the [`Engine`].

pub mod addresses;
pub mod announcements;
pub mod awake;
pub mod flush;
pub mod gathering;
pub mod group_binding;
pub mod lane_lock;
pub mod memory;
pub mod offload;
pub mod outbox;
pub mod output;
pub mod readers;
pub(crate) mod release;
pub mod slot_handoff;
mod state;
pub mod stats;
pub mod stopping;
pub mod workers;

pub use release::run_batcher;

use crate::config::{Config, Key, Mode};
use crate::engine::group_binding::GroupBinding;
use crate::log::Log;
use crate::scripting::{LibraryStore, ScriptCache};
use crate::view::View;
use crate::view::moves::Moves;
use crate::view::report::Report;
use crate::view::role::Role;
use crate::view::serving::Serving;
use crate::view::slot_pause::SlotPauses;
use announcements::Announcements;
use arc_swap::ArcSwap;
use capstan_node_live_indexes::Indexes;
use capstan_node_store::{Access, Lanes};
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::topology::{Addresses, Topology};
use gathering::Gatherings;
use memory::MemoryBudget;
use parking_lot::Mutex;
use release::ReleaseQueue;
use slot_handoff::SlotHandoff;
use stats::Stats;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use stopping::Stopping;

/// The node's data, log, lease and view of the cluster. It does not depend on the layers for files, peers,
/// the meta group or commands.
#[allow(missing_debug_implementations)]
pub struct Engine {
    /// Clock, randomness, disk and network.
    pub env: Env,
    /// Standalone or cluster.
    pub mode: Mode,
    /// Whether the rules of Redis Cluster apply to clients: one database, one slot for each command, and
    /// redirections. They apply neither to a standalone node nor to a plain group.
    pub is_sharded: bool,
    pub config: Arc<Config>,
    pub lanes: Arc<Lanes>,
    /// Accounts for memory against `maxmemory`, and admits incoming data.
    pub memory: Arc<MemoryBudget>,
    /// The loaded function libraries.
    pub libraries: LibraryStore,
    pub indexes: Arc<Indexes>,
    /// The script cache for EVALSHA.
    pub scripts: ScriptCache,
    /// The replication log: changes to the data, as numbered batches.
    pub log: Arc<Log>,
    /// The clients' outboxes whose replies may not be sent until their batch has been replicated or logged.
    pub releases: ReleaseQueue,
    /// The clients with push messages, such as pub/sub messages, that a background task is to write.
    pub fan_out: outbox::FanOut,
    /// The lease under which this node may serve as a primary.
    pub serving: Serving,
    /// The newest cluster state that this node knows.
    topology: ArcSwap<Topology>,
    /// This node's view of the cluster, including prepared replies to CLUSTER commands. `install` replaces
    /// it.
    view: ArcSwap<View>,
    /// [`View::is_following`] of `view`, which every command tests.
    is_following: AtomicBool,
    /// Wakes one task after the view has been replaced.
    view_changed: tokio::sync::Notify,
    /// The clients that are paused for a planned failover or a migration.
    pub pauses: SlotPauses,
    /// Keeps a replica's readers from seeing half of a batch.
    pub readers: readers::Readers,
    /// The size of all temporary files for clients of SYNC and PSYNC.
    pub(crate) spilled_bytes: Arc<std::sync::atomic::AtomicU64>,
    /// Slots that this node is handing to another shard.
    pub slot_handoff: SlotHandoff,
    /// Migrations that the meta leader has announced to this node, and not yet committed.
    pub announcements: Announcements,
    /// Slots whose keys an external tool is consolidating on one node.
    pub gatherings: Gatherings,
    /// The record of the slot migrations to and from this node's shard.
    moves: Mutex<Moves>,
    /// The meta group that this node belongs to.
    pub group_binding: GroupBinding,
    /// The state that heartbeats report to the meta group.
    pub report: Arc<Report>,
    pub stats: Stats,
    /// Whether the worker threads keep up with their tasks.
    pub workers: workers::Workers,
    /// The shutdown state.
    pub stopping: Stopping,
    /// When this incarnation started.
    started: BootInstant,
    /// INFO's `run_id`, random for each incarnation.
    run_id: String,
    /// The node's id, once it is known.
    id: OnceLock<NodeId>,
    /// The client port, once it is bound.
    port: OnceLock<u16>,
    /// The peer port, once it is bound.
    peer_port: OnceLock<u16>,
    /// A cluster node's own IP addresses: those that it listens on, and the one from which it connects to the
    /// meta group.
    pub local: addresses::LocalAddresses,
    runtime: OnceLock<tokio::runtime::Handle>,
    log_shard: Mutex<Option<ShardId>>,
}

fn new_indexes(lanes: &Arc<Lanes>, env: &Env, config: Arc<Config>) -> Arc<Indexes> {
    Indexes::new(Arc::clone(lanes), Arc::clone(&env.clock), Box::new(move || config.size(Key::Maxmemory)))
}

impl Engine {
    /// Creates an empty engine. A standalone node serves every slot indefinitely. A cluster node serves
    /// nothing until it has slots and a lease.
    #[must_use]
    pub fn new(env: Env, config: Config, stats: Stats) -> Arc<Self> {
        let mode = if config.in_cluster() { Mode::Cluster } else { Mode::Emulated };
        let lanes = usize::try_from(config.size(Key::Lanes)).unwrap_or(usize::MAX);
        let databases = usize::try_from(config.databases()).unwrap_or(usize::MAX);
        let (is_sharded, seed) = (mode == Mode::Cluster && !config.is_plain(), env.random.u64());
        // With one database, both kinds of lanes serve the same keys, and only pinned ones can load the WAL of a shard.
        let lanes = Arc::new(if is_sharded || databases == 1 {
            Lanes::pinned(lanes, seed)
        } else {
            Lanes::new(lanes, databases, seed)
        });
        let budget = usize::try_from(config.size(Key::ReplBacklogSize)).unwrap_or(usize::MAX);
        let log = Arc::new(Log::new(lanes.clone(), env.clock.clone(), env.rules, budget));
        let serving = match mode {
            Mode::Emulated => {
                lanes.set_access(|_| Access::Mine);
                lanes.open_batch().raise_level(Level::NEWEST);
                Serving::forever()
            }
            Mode::Cluster => Serving::without_lease(),
        };
        let mut id = [0; 20];
        env.random.fill(&mut id);
        let view = match mode {
            Mode::Emulated => View::alone(NodeId(id), Addresses::default(), env.clock.wall()),
            Mode::Cluster => View::unknown(NodeId(id), env.clock.wall()),
        };
        let config = Arc::new(config);
        Arc::new(Self {
            mode,
            is_sharded,
            memory: Arc::new(MemoryBudget::new(Arc::clone(&config), Arc::clone(&lanes))),
            indexes: new_indexes(&lanes, &env, Arc::clone(&config)),
            config,
            lanes,
            log,
            libraries: LibraryStore::default(),
            scripts: ScriptCache::default(),
            releases: ReleaseQueue::default(),
            fan_out: Default::default(),
            serving,
            topology: ArcSwap::default(),
            view: ArcSwap::from_pointee(view),
            is_following: AtomicBool::new(false),
            view_changed: Default::default(),
            pauses: SlotPauses::default(),
            readers: readers::Readers::default(),
            spilled_bytes: Arc::default(),
            slot_handoff: SlotHandoff::default(),
            announcements: Announcements::default(),
            gatherings: Gatherings::default(),
            moves: Mutex::default(),
            group_binding: GroupBinding::default(),
            report: Arc::default(),
            stats,
            workers: Default::default(),
            stopping: Stopping::default(),
            started: env.clock.boot(),
            run_id: id.iter().map(|byte| format!("{byte:02x}")).collect(),
            id: OnceLock::new(),
            port: OnceLock::new(),
            peer_port: OnceLock::new(),
            local: Default::default(),
            runtime: OnceLock::new(),
            log_shard: Mutex::default(),
            env,
        })
    }

    /// Returns the number of databases in which this node can create keys.
    #[must_use]
    pub fn databases(&self) -> usize {
        if self.is_sharded { self.lanes.databases() } else { self.config.databases() as usize }
    }

    /// Takes the function libraries and search indexes from the cluster state. A node without a shard gets none.
    pub fn follow_definitions(&self, topology: &Topology, me: NodeId) {
        self.libraries.follow(topology, me);
        let is_member = topology.nodes.get(&me).is_some_and(|node| node.shard.is_some());
        self.indexes.set_catalog(if is_member {
            topology.search_indexes.clone()
        } else {
            Default::default()
        });
    }

    /// Returns this node's role in the newest cluster state that it knows. A node without a shard counts as a
    /// primary.
    #[must_use]
    pub fn role(&self) -> Role {
        let topology = self.topology.load();
        let Some(me) = self.id.get() else { return Role::Primary };
        let shard = topology.nodes.get(me).and_then(|node| topology.shards.get(&node.shard?));
        match shard.filter(|shard| shard.primary != *me).and_then(|shard| topology.nodes.get(&shard.primary))
        {
            Some(primary) => {
                Role::Replica { host: primary.addresses.ip.clone(), port: primary.addresses.port }
            }
            None => Role::Primary,
        }
    }

    /// Returns the role that INFO, ROLE and HELLO report. Proxies send writes to any node of a plain group
    /// that says `master`, so there a node that cannot take them calls itself a replica.
    #[must_use]
    pub fn reported_role(&self) -> Role {
        if !self.is_in_plain_group() {
            return self.role();
        }
        let view = self.view();
        if view.is_read_only() && self.role() == Role::Primary {
            // The node that takes this group's writes is in the other cluster.
            return Role::Replica { host: "?".into(), port: 0 };
        }
        if view.shard().is_some_and(|shard| view.leads(shard)) && self.serving.is_held_or_recent(self.now()) {
            return Role::Primary;
        }
        let topology = view.topology();
        match topology.shards.values().next().and_then(|shard| topology.nodes.get(&shard.primary)) {
            Some(primary) => {
                Role::Replica { host: primary.addresses.ip.clone(), port: primary.addresses.port }
            }
            // Sentinel shows an unknown primary like this.
            None => Role::Replica { host: "?".into(), port: 0 },
        }
    }

    /// Returns whether this node belongs to a plain group.
    #[inline]
    #[must_use]
    pub fn is_in_plain_group(&self) -> bool {
        self.mode == Mode::Cluster && !self.is_sharded
    }

    pub fn has_keys(&self) -> bool {
        self.lanes.by_database().iter().any(|database| database.keys > 0)
    }

    /// Spawns a task on the worker threads' runtime, whichever thread calls this. That keeps work on keys off
    /// the control path's thread.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        // Boxed, so that tokio's task code is compiled once for each `T`.
        let task: std::pin::Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
        match self.runtime.get() {
            Some(runtime) => runtime.spawn(task),
            None => tokio::spawn(task),
        }
    }

    /// Records that this node's log now belongs to `shard`. Returns `true` if it belonged to a different
    /// shard before, in which case the log's existing positions mean nothing in `shard`.
    pub fn set_log_shard(&self, shard: ShardId) -> bool {
        self.log_shard.lock().replace(shard).is_some_and(|before| before != shard)
    }

    /// Returns the shard that this node's log belongs to, or last belonged to.
    #[must_use]
    pub fn log_shard(&self) -> Option<ShardId> {
        *self.log_shard.lock()
    }
}

impl Engine {
    /// Replaces the node's view of the cluster, and then updates which slots commands may access. Any command
    /// that locks a lane after this returns is checked against the new view. A command that already held its
    /// lane may still be running; `Lanes::settle_access` waits for those (rule `check-under-lane-lock`).
    pub fn install(&self, view: View) {
        self.publish_view(view);
        self.enforce_view();
    }

    /// Makes the published view decide which slots commands may access.
    pub fn enforce_view(&self) {
        match self.mode {
            Mode::Emulated => {}
            Mode::Cluster => {
                self.update_slot_access();
            }
        }
        if self.view().demotion().is_none() {
            // This comes last, so that the writes that wake up find the new access.
            self.pauses.end_writes();
        }
    }

    /// Replaces the view, but unlike `install` does not update which slots commands may access. Use it when
    /// the new view does not change that.
    pub fn publish_view(&self, view: View) {
        if let Some(attempt) = view.demotion() {
            // This comes first, so that no write is refused that should wait.
            self.pauses.begin_writes(self.now(), slot_handoff::limit(view.topology()), attempt);
        }
        self.replace_topology(view.topology().clone());
        self.replace_view(Arc::new(view.after(&self.view.load())));
        self.view_changed.notify_one();
    }

    /// Returns the view for answering clients. On a standalone node, first refreshes the node's own addresses
    /// in it, because its port is known only once bound and its settings can change.
    #[must_use]
    pub fn view_now(&self) -> Arc<View> {
        let view = self.view.load_full();
        if self.mode == Mode::Cluster {
            return view;
        }
        let me = self.id.get().copied().unwrap_or(view.me());
        let addresses = addresses::announced(self);
        match view.topology().nodes.get(&me) {
            Some(row) if row.addresses == addresses => view,
            Some(_) | None => {
                self.install(View::alone(me, addresses, self.env.clock.wall()));
                self.view.load_full()
            }
        }
    }
}
