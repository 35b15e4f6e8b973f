//! The whole node, as commands and connections see it. `server/build.rs` builds it, and no lower layer
//! depends on it.

pub(crate) mod eviction;
pub(crate) mod renames;

use crate::clients::Clients;
use crate::clients::blocking::Blocking;
use crate::clients::monitors::Monitors;
use crate::clients::outgoing::Targets;
use crate::clients::pause::Pause;
use crate::clients::scripts::RunningScripts;
use crate::control::Control;
use crate::metrics::gauges::Gauges;
use crate::metrics::histogram::Histograms;
use crate::metrics::sampled::SampledTimes;
use crate::metrics::slow::SlowCommands;
use crate::metrics::trace::ServingTrace;
use capstan_node_engine::config::Config;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::key_moves::KeyMoves;
use capstan_node_engine::migration::Migrations;
use capstan_node_engine::persistence::Persistence;
use capstan_node_engine::replication::Replication;
use capstan_node_resp::Error;
use capstan_node_store::Lanes;
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Semaphore;

/// The state of a whole data node: handles to its storage, replication and control path, and the state that
/// commands share.
#[allow(missing_debug_implementations)]
pub struct NodeCore {
    /// A reference to this struct, for work that continues after the command that started it has returned.
    pub me: Weak<Self>,
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    /// WAL, checkpoints and dumps.
    pub disk: Arc<Persistence>,
    /// Replication: this node's link to its primary, or its sessions with its replicas.
    pub replication: Arc<Replication>,
    /// Slot migrations.
    pub migrations: Arc<Migrations>,
    /// The moves of single keys to and from other shards.
    pub(crate) key_moves: Arc<KeyMoves>,
    /// The node's interaction with the meta group.
    pub control: Arc<Control>,
    /// The connected clients.
    pub clients: Arc<Clients>,
    /// The ACL users and their permissions.
    pub acl: Arc<crate::acl::Acl>,
    /// The commands that `rename-command` has renamed or removed.
    pub(crate) renames: renames::Renames,
    /// Held by a CONFIG SET from loading certificates until its settings are in force.
    pub(crate) changing_tls: parking_lot::Mutex<()>,
    /// The clients that use client-side caching.
    pub trackers: Arc<crate::clients::tracking::Trackers>,
    /// The clients blocked in commands such as BLPOP.
    pub blocking: Arc<Blocking>,
    /// The state of CLIENT PAUSE.
    pub pause: Arc<Pause>,
    /// Runs searches across the shards.
    pub(crate) search: Arc<crate::distributed_search::Search>,
    /// The clients that have sent MONITOR.
    pub monitors: Arc<Monitors>,
    /// Pub/sub subscriptions.
    pub pubsub: Arc<crate::pubsub::PubSub>,
    /// The subscriptions on the Sentinel port, which has its own channels.
    pub(crate) sentinel_channels: crate::pubsub::PubSub,
    /// The subscriptions of gateways' links, which get only keyspace events and the messages of shard channels.
    pub(crate) link_channels: crate::pubsub::PubSub,
    pub(crate) gateway: Arc<crate::gateway::Gateway>,
    /// In strict mode, the keyspace events that are held back until the in-sync set has acknowledged their
    /// writes.
    pub(crate) held_events: crate::pubsub::held::HeldEvents,
    /// MIGRATE's cached connections to target servers.
    pub(crate) targets: Targets,
    /// The long-running scripts.
    pub(crate) running_scripts: RunningScripts,
    /// Permits for long commands, which run on blocking threads. Commands wait for a permit in arrival order.
    pub long_permits: Semaphore,
    /// Separate permits for long commands that need several lanes, in turn or all at once, so that commands
    /// waiting for a held lane do not use up `long_permits`.
    pub multi_lane_permits: Semaphore,
    pub(crate) eviction: eviction::Eviction,
    /// Statistics for INFO: rates, peaks, and counts of errors and disconnections.
    pub gauges: Gauges,
    /// The most expensive keys, while HOTKEYS tracks them.
    pub(crate) hotkeys: crate::metrics::hotkeys::HotKeys,
    /// The log of slow commands.
    pub slow: SlowCommands,
    /// Command latency histograms, recorded while `latency-tracking` is on.
    pub latencies: Histograms,
    /// Sampled command latencies, recorded while there is a metrics port.
    pub sampled_times: SampledTimes,
    pub slot_loads: crate::metrics::slot_load::SlotLoads,
    /// The file of `--trace-serving`, if enabled, which records when this node executed commands in which
    /// lanes.
    pub trace: OnceLock<ServingTrace>,
}

impl NodeCore {
    /// Returns the lanes, which hold the keys.
    #[inline]
    #[must_use]
    pub fn lanes(&self) -> &Arc<Lanes> {
        &self.engine.lanes
    }

    /// Returns the settings.
    #[inline]
    #[must_use]
    pub fn config(&self) -> &Arc<Config> {
        &self.engine.config
    }

    /// Reads the monotonic clock.
    #[inline]
    #[must_use]
    pub fn now(&self) -> BootInstant {
        self.engine.now()
    }

    pub(crate) fn relay(&self) -> crate::gateway::relay::Relay {
        crate::gateway::relay::Relay { gateway: Arc::clone(&self.gateway), pubsub: Arc::clone(&self.pubsub) }
    }

    /// Counts an error reply.
    pub fn note_error(&self, error: &Error) {
        self.engine.stats.errors.fetch_add(1, Ordering::Relaxed);
        self.gauges.note_error(error);
    }
}
