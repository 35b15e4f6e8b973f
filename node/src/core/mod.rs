//! The whole node, as commands and connections see it. `server/build.rs` builds it; no lower layer knows it.

pub(crate) mod eviction;

use crate::clients::Clients;
use crate::clients::blocking::Blocking;
use crate::clients::monitors::Monitors;
use crate::clients::outgoing::Targets;
use crate::clients::pause::Pause;
use crate::clients::scripts::RunningScripts;
use crate::config::Config;
use crate::control::Control;
use crate::engine::Engine;
use crate::metrics::gauges::Gauges;
use crate::metrics::histogram::Histograms;
use crate::metrics::sampled::SampledTimes;
use crate::metrics::slow::SlowCommands;
use crate::metrics::trace::ServingTrace;
use crate::migration::Migrations;
use crate::persistence::Persistence;
use crate::replication::Replication;
use crate::resp::Error;
use crate::store::Lanes;
use capstan_proto::env::Boot;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Semaphore;

/// A handle of each layer, and the state of the commands.
#[allow(missing_debug_implementations)]
pub struct NodeCore {
    /// Itself, for what goes on when the command that began it has let go of everything.
    pub me: Weak<Self>,
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    /// WAL, checkpoints and dumps.
    pub disk: Arc<Persistence>,
    /// The link to its primary, or to its replicas.
    pub replication: Arc<Replication>,
    /// Slots that move.
    pub migrations: Arc<Migrations>,
    /// Its side of the meta group.
    pub control: Arc<Control>,
    /// Who is connected.
    pub clients: Arc<Clients>,
    /// Who may do what.
    pub acl: Arc<crate::acl::Acl>,
    /// Held by a CONFIG SET from loading certificates until its settings are in force.
    pub(crate) changing_tls: parking_lot::Mutex<()>,
    /// Who caches keys.
    pub trackers: Arc<crate::clients::tracking::Trackers>,
    /// Who waits for elements.
    pub blocking: Arc<Blocking>,
    /// CLIENT PAUSE.
    pub pause: Pause,
    /// The clients that have sent MONITOR.
    pub monitors: Arc<Monitors>,
    /// Who subscribes to what.
    pub pubsub: Arc<crate::pubsub::PubSub>,
    /// Keyspace events that wait for the in-sync set.
    pub(crate) held_events: crate::pubsub::held::HeldEvents,
    /// Connections to servers that keys were moved to.
    pub(crate) targets: Targets,
    /// Scripts that run for long.
    pub(crate) running_scripts: RunningScripts,
    /// Room for commands that run off the I/O workers; the others wait in the order in which they came.
    pub long_room: Semaphore,
    /// The same for those that need several lanes, one after the other or all at once: what waits for a lane that is held leaves
    /// the others their room.
    pub whole_room: Semaphore,
    /// The state of eviction.
    pub(crate) eviction: eviction::Eviction,
    /// Rates, peaks, errors.
    pub gauges: Gauges,
    /// The keys that cost most, while HOTKEYS tracks them.
    pub(crate) hotkeys: crate::metrics::hotkeys::HotKeys,
    /// Commands that took long.
    pub slow: SlowCommands,
    /// How long commands took, while `latency-tracking` is on.
    pub latencies: Histograms,
    /// The same by samples, while there is a metrics port.
    pub sampled_times: SampledTimes,
    /// Where it is written down what was served when, if anybody wants to know.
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
    pub fn now(&self) -> Boot {
        self.engine.now()
    }

    /// Counts an error reply.
    pub fn note_error(&self, error: &Error) {
        self.engine.stats.errors.fetch_add(1, Ordering::Relaxed);
        self.gauges.note_error(error);
    }

    /// Whether clients must say a password.
    #[must_use]
    pub fn needs_password(&self) -> bool {
        !self.acl.table().default.accepts(None)
    }
}
