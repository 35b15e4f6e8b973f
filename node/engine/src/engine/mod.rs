//! The engine joins the data, its log and this node's view of the cluster, and decides when a reply may leave.
//!
//! Each part above it has a handle of its own, which holds that part's state and the [`Engine`].

pub mod addresses;
pub mod allegiance;
pub mod flush;
pub mod gathering;
pub mod memory;
pub mod offload;
pub mod outbox;
pub mod output;
pub(crate) mod release;
pub mod slot_handoff;
mod state;
pub mod stats;
pub mod stopping;

pub use release::run_batcher;

use crate::config::{Config, Key, Mode};
use crate::engine::allegiance::Allegiance;
use crate::log::Log;
use crate::scripting::{LibraryStore, ScriptCache};
use crate::store::{Access, Lanes};
use crate::view::View;
use crate::view::hold::Hold;
use crate::view::moves::Moves;
use crate::view::report::Report;
use crate::view::role::Role;
use crate::view::serving::Serving;
use arc_swap::ArcSwap;
use capstan_proto::env::{Boot, Env};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::topology::{Addresses, Topology};
use gathering::Gatherings;
use memory::MemoryBudget;
use parking_lot::Mutex;
use release::Releases;
use slot_handoff::SlotHandoff;
use stats::Stats;
use std::sync::{Arc, OnceLock};
use stopping::Stopping;

/// Data, log, lease and view. Knows nothing of files, peers, the meta group or commands.
#[allow(missing_debug_implementations)]
pub struct Engine {
    /// Clocks, chance, disk, net.
    pub env: Env,
    /// Alone or in a cluster.
    pub mode: Mode,
    /// The settings.
    pub config: Arc<Config>,
    /// The data.
    pub lanes: Arc<Lanes>,
    /// What of the data counts against `maxmemory`, and what else is admitted.
    pub memory: Arc<MemoryBudget>,
    /// The libraries of functions in force.
    pub libraries: LibraryStore,
    /// The scripts that EVALSHA finds.
    pub scripts: ScriptCache,
    /// What they have changed, as numbered batches.
    pub log: Arc<Log>,
    /// Replies that wait for the log.
    pub releases: Releases,
    /// Clients with pushes to be written.
    pub fan_out: outbox::FanOut,
    /// The lease.
    pub serving: Serving,
    /// The newest cluster state that this node knows.
    topology: ArcSwap<Topology>,
    /// The same as this node sees it, with the answers for clients; replaced by `install`.
    view: ArcSwap<View>,
    /// Wakes one task after the view has been replaced.
    view_changed: tokio::sync::Notify,
    /// Clients that a planned failover holds.
    pub hold: Hold,
    /// Slots that leave it.
    pub slot_handoff: SlotHandoff,
    /// Slots whose keys a tool brings together.
    pub gatherings: Gatherings,
    /// What it has seen move from and to its shard.
    moves: Mutex<Moves>,
    /// Whom it obeys.
    pub allegiance: Allegiance,
    /// What the meta group is told in heartbeats.
    pub report: Arc<Report>,
    /// Counters.
    pub stats: Stats,
    /// Whether the node is on its way out.
    pub stopping: Stopping,
    /// When this life began.
    started: Boot,
    /// Drawn anew for each life: `run_id` of INFO.
    run_id: String,
    /// Who this node is, once that is known.
    id: OnceLock<NodeId>,
    /// The port that clients reach, once it is bound.
    port: OnceLock<u16>,
    /// The port that peers reach, once it is bound.
    peer_port: OnceLock<u16>,
    /// The addresses that a node of a cluster listens on, and the one that it reaches the meta group from.
    pub local: addresses::Local,
    runtime: OnceLock<tokio::runtime::Handle>,
    log_of: Mutex<Option<ShardId>>,
}

impl Engine {
    /// An engine without data. Emulated: it serves every slot for ever; else nothing until access and a lease come.
    #[must_use]
    pub fn new(env: Env, config: Config, stats: Stats) -> Arc<Self> {
        let mode = if config.in_cluster() { Mode::Cluster } else { Mode::Emulated };
        let lanes = usize::try_from(config.size(Key::Lanes)).unwrap_or(usize::MAX);
        let databases = usize::try_from(config.databases()).unwrap_or(usize::MAX);
        let lanes = Arc::new(Lanes::new(lanes, databases, env.random.u64()));
        let budget = usize::try_from(config.size(Key::ReplBacklogSize)).unwrap_or(usize::MAX);
        let log = Arc::new(Log::new(lanes.clone(), env.clock.clone(), env.rules, budget));
        let serving = match mode {
            Mode::Emulated => {
                lanes.set_access(|_| Access::Mine);
                lanes.tagging().raise_level(Level::NEWEST);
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
            memory: Arc::new(MemoryBudget::new(Arc::clone(&config), Arc::clone(&lanes))),
            config,
            lanes,
            log,
            libraries: LibraryStore::default(),
            scripts: ScriptCache::default(),
            releases: Releases::default(),
            fan_out: Default::default(),
            serving,
            topology: ArcSwap::default(),
            view: ArcSwap::from_pointee(view),
            view_changed: Default::default(),
            hold: Hold::default(),
            slot_handoff: SlotHandoff::default(),
            gatherings: Gatherings::default(),
            moves: Mutex::default(),
            allegiance: Allegiance::default(),
            report: Arc::default(),
            stats,
            stopping: Stopping::default(),
            started: env.clock.boot(),
            run_id: id.iter().map(|byte| format!("{byte:02x}")).collect(),
            id: OnceLock::new(),
            port: OnceLock::new(),
            peer_port: OnceLock::new(),
            local: Default::default(),
            runtime: OnceLock::new(),
            log_of: Mutex::default(),
            env,
        })
    }

    /// What this node is, by the newest cluster state it knows. A node without a shard would be a primary.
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

    /// Whether there is any data here.
    pub fn has_keys(&self) -> bool {
        self.lanes.by_database().iter().any(|database| database.keys > 0)
    }

    /// Starts a task on the workers: data is never applied on the control path's own thread.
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

    /// This node's log is that of a shard from now on. Says whether it was another's: then its positions mean nothing.
    pub fn log_is_of(&self, shard: ShardId) -> bool {
        self.log_of.lock().replace(shard).is_some_and(|before| before != shard)
    }

    /// Whose log this node's is, or was last.
    #[must_use]
    pub fn log_of(&self) -> Option<ShardId> {
        *self.log_of.lock()
    }
}

impl Engine {
    /// Replaces what this node knows of its cluster, then what its lanes may serve. When this returns, whoever takes a lane
    /// goes by it; a command that has its lane since before may still be running (rule `check-under-lane-lock`: `Lanes::settle_access`).
    pub fn install(&self, view: View) {
        self.tell_clients(view);
        match self.mode {
            Mode::Emulated => {}
            Mode::Cluster => {
                self.put_access_in_force();
            }
        }
    }

    /// The first half of that: enough for a view by which lanes may serve what they did before.
    pub fn tell_clients(&self, view: View) {
        self.replace_topology(view.topology().clone());
        self.replace_view(Arc::new(view.after(&self.view.load())));
        self.view_changed.notify_one();
    }

    /// The view that clients are answered from. A node without a meta group is as it announces itself at this moment:
    /// its port is known only once it is bound, and its settings can change.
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
