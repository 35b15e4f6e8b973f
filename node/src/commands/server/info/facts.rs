//! A snapshot of all values that INFO reports.

use crate::commands::framework::lookup::{Command, CommandTable};
use crate::core::NodeCore;
use crate::metrics::gauges::Rates;
use crate::metrics::process::Process;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::replication::facts::ReplicationFacts;
use capstan_node_engine::view::render::lease::LeaseFacts;
use capstan_node_engine::view::role::Role;
use capstan_node_store::lane::{DatabaseCount, LaneStats};
use capstan_proto::pairing::PairRole;
use capstan_proto::refusal::Refusals;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The counters of one command, for the Commandstats section.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandFacts {
    /// The full name, such as `client|list`.
    pub name: String,
    /// The number of calls. A blocked command counts when it starts to wait, even if it is rejected later.
    pub calls: u64,
    /// The estimated total execution time.
    pub time: Duration,
    /// The number of calls that were refused before execution.
    pub rejected: u64,
    /// The number of calls that ran and returned an error.
    pub failed: u64,
}

/// Statistics over all client connections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientFacts {
    /// The number of connected clients.
    pub count: u64,
    /// The `maxclients` setting.
    pub max_clients: u64,
    /// The number of clients in a blocking command or suspended by CLIENT PAUSE.
    pub blocked: u64,
    /// Statistics of the clients in a blocking command: how many have a timeout, and how many keys they wait
    /// for.
    pub waits: crate::clients::blocking::counts::Counts,
    /// The total size of all client buffers, in bytes.
    pub buffers: u64,
    /// The peak sizes in bytes of a single client's request buffer and reply buffer.
    pub largest: (u64, u64),
}

/// Memory usage, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemoryFacts {
    /// Memory of the entries and their hash tables.
    pub data: u64,
    /// The part of `data` that does not count against `maxmemory`: keys in slots that this node neither
    /// serves, replicates nor stages, and may drop at any moment.
    pub transient: u64,
    /// Memory of deleted values that has not been freed yet.
    pub freeing: u64,
    /// The fixed size of the empty store.
    pub startup: u64,
    /// The sum of `startup`, `data`, `freeing` and the client buffers.
    pub used: u64,
    /// The highest observed value of `used`.
    pub peak: u64,
    /// The `maxmemory` setting.
    pub limit: u64,
    /// The replication backlog, which is not included in `used`.
    pub backlog: u64,
    /// Bytes of the log, beyond `backlog`, that are kept for lagging replicas.
    pub replica_buffers: u64,
}

/// An allowance, in bytes, for what an idle node allocates besides its data: stacks, buffers and the
/// allocator's first pages. It is not reported as fragmentation.
const IDLE_HEAP: u64 = 16 << 20;

impl MemoryFacts {
    /// Compares the resident size with the expected size. Returns their ratio, and their difference in bytes.
    pub(crate) fn fragmentation(&self, process: &Process) -> (f64, i64) {
        // The backlog, the program's code and what an idle process allocates are resident too, and are not
        // fragmentation.
        let other = self.backlog + process.code + IDLE_HEAP;
        let expected = self.used + other.min(process.resident.saturating_sub(self.used));
        (process.resident as f64 / expected.max(1) as f64, process.resident as i64 - expected as i64)
    }
}

/// Totals since the start or since CONFIG RESETSTAT.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TotalFacts {
    pub connections: u64,
    pub connections_rejected: u64,
    pub commands: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub errors: u64,
    pub logins_refused: u64,
    /// The number of ACL denials by cause: command, key, channel.
    pub denied: [u64; 3],
    pub query_limit_disconnects: u64,
    pub output_limit_disconnects: u64,
    pub evicted_clients: u64,
    /// Time spent above `maxmemory`: in the current episode, and in total.
    pub exceeded: (Duration, Duration),
}

/// The state of a node whose cluster is paired.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StandbyFacts {
    pub role: PairRole,
    pub generation: u64,
    /// The lag behind the source, or `None` if it is unknown or the cluster is not a standby.
    pub lag: Option<Duration>,
}

/// All values that INFO reports.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    pub unix_micros: u64,
    pub uptime: Duration,
    pub redis_version: String,
    pub zone: String,
    /// In a plain group: the shard epoch, which CLUSTER INFO cannot show there.
    pub plain_group_epoch: Option<u64>,
    pub run_id: String,
    pub port: u16,
    /// Unlike `port`, this is the client port for a client of the gateway too.
    pub client_port: u16,
    pub config_file: String,
    pub clustered: bool,
    pub is_plain: bool,
    /// Whether the client has asked through the gateway.
    pub is_behind_gateway: bool,
    /// `None` on a standalone node.
    pub gateway: Option<crate::gateway::GatewayFacts>,
    /// `None` on a standalone node.
    pub lease: Option<LeaseFacts>,
    pub refusals: Refusals,
    pub feature_level: u32,
    pub worker_threads: u64,
    pub process: Process,
    pub clients: ClientFacts,
    pub memory: MemoryFacts,
    pub policy: String,
    pub totals: TotalFacts,
    pub rates: Rates,
    pub replication: ReplicationFacts,
    pub standby: Option<StandbyFacts>,
    pub lanes: LaneStats,
    pub protected_keys: u64,
    /// The number of deleted values that are waiting to be freed in the background.
    pub objects_pending: u64,
    /// The number of deleted values that have been freed in the background.
    pub objects_freed: u64,
    pub search: crate::distributed_search::scheduler::Load,
    pub compression: capstan_node_store::compression::Stats,
    /// The bytes by which compressed data is tolerated above `maxmemory`.
    pub tolerated_excess: u64,
    /// The share of a worker thread that the running compaction may use, or 0.
    pub compaction_percent: u64,
    pub compaction: Vec<(&'static str, u64)>,
    pub disk: Vec<(&'static str, String)>,
    pub dumps: Vec<(&'static str, String)>,
    pub pubsub: crate::pubsub::Counts,
    pub tracking: crate::commands::server::client::tracking::TrackingFacts,
    pub migrate_cached_sockets: u64,
    pub databases: Vec<DatabaseCount>,
    pub commands: Vec<CommandFacts>,
    /// The fields of `INFO latencystats`. [`Facts::collect`] leaves this empty, because computing it reads
    /// every command's histogram.
    pub latencies: Vec<(String, String)>,
    pub errors: Vec<(String, u64)>,
    pub scripts: crate::commands::server::script::info::ScriptFacts,
    pub pause: Option<(crate::clients::pause::Mode, Duration)>,
}

impl Facts {
    /// Collects the values that INFO reports. The caller supplies `lanes` and `databases`, which are totals
    /// over all lanes.
    #[must_use]
    pub(crate) fn collect(
        core: &NodeCore,
        table: &CommandTable,
        lanes: LaneStats,
        databases: Vec<DatabaseCount>,
    ) -> Self {
        let (clients, memory) = clients_and_memory(core);
        Self {
            unix_micros: core.engine.wall_time().0 * 1000,
            uptime: core.now().since(core.engine.started()),
            redis_version: core.config().shown(Key::AnnouncedRedisVersion),
            zone: core.config().shown(Key::Zone),
            run_id: core.engine.run_id().to_owned(),
            port: core.engine.port().unwrap_or(0),
            client_port: core.engine.port().unwrap_or(0),
            config_file: core.config().file().map(|path| path.display().to_string()).unwrap_or_default(),
            clustered: core.engine.mode == Mode::Cluster,
            plain_group_epoch: core
                .engine
                .is_in_plain_group()
                .then(|| core.engine.view().shard().map_or(0, |shard| shard.epoch.0)),
            is_plain: core.config().is_plain(),
            is_behind_gateway: false,
            gateway: (core.engine.mode == Mode::Cluster).then(|| core.gateway.facts(&core.clients)),
            lease: (core.engine.mode == Mode::Cluster).then(|| {
                let engine = &core.engine;
                LeaseFacts::collect(&engine.serving, engine.log.replica_lag(), &engine.view(), core.now())
            }),
            refusals: core.control.refusals(),
            feature_level: core.lanes().open_batch().level().0,
            worker_threads: capstan_node_engine::persistence::watchdog::workers() as u64,
            process: Process::now(),
            clients,
            memory,
            policy: core.config().shown(Key::MaxmemoryPolicy),
            totals: totals(core),
            rates: core.gauges.rates(),
            replication: ReplicationFacts::collect(&core.replication),
            standby: core.engine.topology().pairing.as_ref().map(|pairing| StandbyFacts {
                role: core.engine.view().pair_role().unwrap_or(pairing.role),
                generation: pairing.generation.number,
                lag: core.control.services.standby.lag().filter(|_| pairing.role == PairRole::Standby),
            }),
            lanes,
            protected_keys: core.lanes().protected_keys(),
            objects_pending: core.lanes().objects_pending(),
            objects_freed: core.lanes().objects_freed(),
            search: core.search.scheduler.load(),
            compression: core.lanes().compression().stats(),
            tolerated_excess: core.engine.memory.tolerated_excess() as u64,
            compaction_percent: core.gauges.compaction.cpu_percent.load(Relaxed),
            compaction: core.gauges.compaction.info_fields(),
            disk: capstan_node_engine::persistence::info_fields(&core.disk),
            dumps: capstan_node_engine::persistence::saving::info_fields(&core.disk),
            pubsub: core.pubsub.counts(),
            tracking: crate::commands::server::client::tracking::TrackingFacts::collect(core),
            migrate_cached_sockets: core.targets.count() as u64,
            databases,
            commands: commands(core, table),
            latencies: Vec::new(),
            errors: core.gauges.errors(),
            scripts: crate::commands::server::script::info::ScriptFacts::collect(core),
            pause: core.pause.current(core.now()),
        }
    }

    /// Describes a standalone primary without replicas, for a client of the gateway.
    pub(crate) fn pose_as_standalone(&mut self, gateway_port: Option<u16>) {
        (self.is_behind_gateway, self.is_plain, self.port) = (true, true, gateway_port.unwrap_or(self.port));
        (self.replication.role, self.replication.followers) = (Role::Primary, Vec::new());
    }
}

fn clients_and_memory(core: &NodeCore) -> (ClientFacts, MemoryFacts) {
    let mut buffers = 0;
    let mut largest = (0, 0);
    for client in core.clients.list() {
        let (input, output) = (client.query_size() as u64, client.waiting() as u64);
        buffers += client.buffer_bytes() as u64;
        largest = (input.max(largest.0), output.max(largest.1));
    }
    let clients = ClientFacts {
        count: core.clients.count().into(),
        max_clients: core.config().size(Key::Maxclients),
        blocked: core.blocking.count() as u64 + core.pause.waiting(),
        buffers,
        waits: core.blocking.counts(),
        largest: core.gauges.client_buffers(largest.0, largest.1),
    };
    let limit = core.config().size(Key::Maxmemory);
    core.lanes().settle_memory(limit);
    let (data, freeing) = (core.lanes().memory() as u64, core.lanes().memory_pending() as u64);
    let startup = core.engine.memory.startup_bytes() as u64;
    let used = startup + data + freeing + buffers;
    let replica_buffers = core.engine.log.held_bytes() as u64;
    let backlog = (core.engine.log.backlog().1 as u64).saturating_sub(replica_buffers);
    let (transient, peak) = (data.min(core.engine.memory.transient() as u64), core.gauges.memory_peak(used));
    (clients, MemoryFacts { data, transient, freeing, startup, used, peak, limit, backlog, replica_buffers })
}

fn totals(core: &NodeCore) -> TotalFacts {
    let (stats, gauges) = (&core.engine.stats, &core.gauges);
    TotalFacts {
        connections: stats.connections.load(Relaxed),
        connections_rejected: stats.connections_rejected.load(Relaxed),
        commands: stats.calls(),
        bytes_in: stats.bytes_in.load(Relaxed),
        bytes_out: stats.bytes_out.load(Relaxed),
        errors: stats.errors.load(Relaxed),
        logins_refused: gauges.logins_refused.load(Relaxed),
        denied: gauges.denied.each_ref().map(|count| count.load(Relaxed)),
        query_limit_disconnects: gauges.query_limit_disconnects.load(Relaxed),
        evicted_clients: core.eviction.clients.load(Relaxed),
        exceeded: core.eviction.time_exceeded(core.now()),
        output_limit_disconnects: gauges.output_limit_disconnects.load(Relaxed),
    }
}

fn commands(core: &NodeCore, table: &CommandTable) -> Vec<CommandFacts> {
    let of = |command: &Command| {
        let stats = core.engine.stats.command(command.id);
        CommandFacts {
            name: command.spec.full_name(),
            calls: stats.calls.load(Relaxed),
            time: Duration::from_nanos(stats.nanos.load(Relaxed)),
            rejected: stats.rejected.load(Relaxed),
            failed: stats.failed.load(Relaxed),
        }
    };
    let all = table.all().iter().map(of);
    all.filter(|facts| facts.calls + facts.rejected + facts.failed > 0).collect()
}
