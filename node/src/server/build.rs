//! Builds the layers of a node from the bottom up, and wires them.

use crate::commands::Flags;
use crate::commands::framework::missing;
use crate::control::Control;
use crate::core::NodeCore;
use crate::core::renames::{Listed, Renames};
use crate::metrics::cgroup;
use crate::metrics::histogram::Histograms;
use crate::metrics::sampled::SampledTimes;
use capstan_node_engine::config::{Config, Key};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::stats::Stats;
use capstan_node_engine::persistence::Frontend;
use capstan_node_engine::persistence::import::ImportError;
use capstan_node_engine::persistence::import::sources::Source;
use capstan_node_engine::services::Services;
use capstan_proto::env::Env;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Semaphore;

/// Maximum number of long commands that run, or wait for their lane, at once. Each takes one of the 512
/// blocking threads, which the node's own work also needs.
const LONG_COMMANDS_MAX: usize = 64;
/// Maximum number of long commands that need several lanes and run at once. They do not count towards
/// `LONG_COMMANDS_MAX`.
const MULTI_LANE_COMMANDS_MAX: usize = 8;

impl NodeCore {
    /// Creates a node without data. Starts no task and opens no data file.
    #[must_use]
    pub fn new(env: Env, config: Config) -> Arc<Self> {
        config.set_available_memory(cgroup::available_memory().unwrap_or_else(cgroup::physical_memory));
        let table = crate::commands::table();
        let stats = Stats::new(table.all().iter().map(|command| command.spec.flags.contains(Flags::WRITE)));
        let (renames, outcome) = renames(&config);
        outcome.unwrap_or_else(|why| tracing::error!("{why}: the entry is ignored"));
        let engine = Engine::new(env, config, stats);
        crate::eviction::follow_settings(&engine);
        crate::notifications::follow_settings(&engine);
        Arc::new_cyclic(|me: &Weak<Self>| {
            engine.lanes.observers().listen(me.clone());
            let services = Services::new(engine.clone(), me.clone());
            services.link_acceptor.get_or_init(|| me.clone());
            let (admin, notices, busy, promoting, clients, blocking, pause) = Default::default();
            let (pubsub, catalog) =
                (crate::pubsub::PubSub::new(services.clone()), crate::commands::server::acl::catalog(table));
            let acl =
                Arc::new(crate::acl::Acl::new(engine.clone(), Arc::clone(&clients), pubsub.clone(), catalog));
            let control = Arc::new(Control {
                engine: engine.clone(),
                services,
                admin,
                notices,
                busy,
                promoting,
                contact: Default::default(),
                ending: Default::default(),
                usage: Default::default(),
                questions: Default::default(),
                wanted: wanted_settings(me.clone(), &renames),
                standby: Default::default(),
                clients,
                blocking,
                acl,
            });
            Self {
                me: me.clone(),
                pubsub,
                link_channels: crate::pubsub::PubSub::unlinked(control.services.clone()),
                gateway: crate::gateway::Gateway::new(control.services.clone()),
                sentinel_channels: crate::pubsub::PubSub::unlinked(control.services.clone()),
                search: crate::distributed_search::Search::new(control.services.clone(), Arc::clone(&pause)),
                acl: control.acl.clone(),
                engine,
                disk: control.services.disk.clone(),
                replication: control.services.replication.clone(),
                migrations: control.services.migrations.clone(),
                key_moves: control.services.key_moves.clone(),
                clients: control.clients.clone(),
                blocking: control.blocking.clone(),
                control,
                renames,
                changing_tls: Default::default(),
                trackers: Arc::default(),
                held_events: Default::default(),
                pause,
                monitors: Default::default(),
                hotkeys: Default::default(),
                targets: Default::default(),
                running_scripts: Default::default(),
                long_permits: Semaphore::new(LONG_COMMANDS_MAX),
                multi_lane_permits: Semaphore::new(MULTI_LANE_COMMANDS_MAX),
                eviction: Default::default(),
                gauges: Default::default(),
                slow: Default::default(),
                latencies: Histograms::new(table.all().len()),
                sampled_times: SampledTimes::new(table.all().len()),
                slot_loads: crate::metrics::slot_load::SlotLoads::new(table.all().len()),
                trace: OnceLock::new(),
            }
        })
    }
}

fn wanted_settings(node: Weak<NodeCore>, renames: &Renames) -> crate::control::wanted::WantedFollower {
    crate::control::wanted::WantedFollower::new(renames.is_available("config"), move |row, value, risk| {
        super::inspection::settings::set(&*node.upgrade().ok_or("it is stopping")?, row, value, risk)
    })
}

/// Parses the setting `rename-command`.
pub(super) fn renames(config: &Config) -> (Renames, Result<(), String>) {
    let look_up = |name: &[u8]| match crate::commands::table().command(name) {
        Some(command) => Listed::Command(command.spec.name),
        None => missing::reason(name).map_or(Listed::Nothing, |_| Listed::OnlyInRedis),
    };
    Renames::parse(look_up, &config.text(Key::RenameCommand))
}

impl Frontend for NodeCore {
    fn import(&self, source: &Source) -> Result<(), ImportError> {
        crate::commands::import::load(self, source)
    }

    fn has_clients(&self) -> bool {
        self.clients.count() > 0
    }

    fn serve_blocked_clients(&self) {
        crate::clients::blocking::serve_all(&self.engine, &self.blocking);
    }
}
