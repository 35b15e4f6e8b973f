//! The control path of a data node in a cluster, from opening its data directory to shutdown.
//!
//! 1. `persistence/identity.rs` locks the data directory and reads the node's identity.
//! 2. `register.rs` registers this incarnation. Nothing is served before that, whatever the directory
//!    contains. Registration runs while the data loads, because it may be the proof of death that a failover
//!    waits for. The node takes no role until the data is loaded.
//! 3. `watch.rs` keeps a copy of the cluster state. `install.rs` applies each version (rule
//!    `check-under-lane-lock`), and `topology_cache.rs` saves it to disk. `view/role/` defines the safe
//!    order of steps for a role change, and `handover/mod.rs` hands the shard over in a planned failover
//!    (rule `commit-ends-attempt`).
//! 4. `heartbeat.rs` requests the lease, and `view/lease/mod.rs` decides whether a grant is valid (rules
//!    `leader-counts-longer` and `grant-waits-for-version`). `isolation.rs` triggers extra heartbeats while
//!    replicas are unreachable. `witness/` asks for promises, which extend the lease, and gives them to other
//!    primaries.
//!
//! This module also decides which errors stop the node: an unusable data directory or meta group, or a newer
//! incarnation that has replaced this one. Losing contact with the meta group does not stop it. A primary
//! serves on promises until the group returns or another group adopts the node (`adoption.rs`).

pub mod admin;
pub mod adoption;
mod announcements;
mod backoff;
pub mod client;
pub(crate) mod contact;
mod disconnected;
pub mod ending;
mod error;
mod floor;
pub(crate) mod graceful_shutdown;
pub mod handover;
pub(crate) mod heartbeat;
mod in_sync;
pub(crate) mod incarnation;
pub(crate) mod inspection;
pub(crate) mod install;
pub(crate) mod isolation;
mod leader_search;
mod libraries;
mod locating;
mod meeting;
mod on_disk;
mod outage;
pub(crate) mod propose;
mod refusals;
pub(crate) mod register;
mod settings;
#[doc(hidden)]
pub mod simulated;
pub(crate) mod stall;
pub(crate) mod standby;
pub mod supervised;
pub(crate) mod topology_cache;
pub(crate) mod unexplained;
mod usage;
mod users;
pub(crate) mod wanted;
pub mod watch;
pub(crate) mod watch_lag;
mod witness;

pub use error::ControlError;

use crate::clients::Clients;
use crate::clients::blocking::Blocking;
use crate::metrics::busy::Busy;
use crate::metrics::usage::UsageLog;
use adoption::AdoptionHandler;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::group_binding::Adoption;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::persistence::identity::{DataDir, DataDirError, Identity};
use capstan_node_engine::replication::sync_at_start;
use capstan_node_engine::services::Services;
use capstan_node_engine::view::notices::Board;
use capstan_node_engine::view::{View, ViewSource};
use capstan_proto::auth::Secret;
use capstan_proto::ids::{GroupId, Incarnation, NodeId, SpawnToken, Version};
use capstan_proto::lineage::StateId;
use capstan_proto::topology::{NodeRow, ProcessPlace, Row, Topology};
use client::MetaGroup;
use incarnation::IncarnationContext;
use propose::Proposer;
use register::{RegisterError, Registration};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use supervised::{Supervised, WorkerMessage};
use tokio::sync::oneshot;

/// What the control path needs beside the node's settings.
#[derive(Debug, Clone, Default)]
pub struct ControlConfig {
    /// The cluster secret.
    pub secret: Secret,
    /// The supervisor that started this process, if any. It has generated the random token that identifies
    /// this incarnation.
    pub supervisor: Option<Arc<Supervised>>,
    /// The control path stores the locked data directory here. The caller must drop it last, because
    /// releasing the lock signals that nothing runs in the directory any more (rule `death-needs-proof`).
    pub dir: Arc<OnceLock<DataDir>>,
}

/// Runs the control path on its own thread, so that no command, script or disk I/O delays a heartbeat.
/// Returns when the node stops, or with the error that forces it to stop.
pub async fn run_on_own_thread(core: Arc<Control>, config: ControlConfig) -> Result<(), ControlError> {
    let (ended, end) = oneshot::channel();
    std::thread::Builder::new().name("capstan-control".to_owned()).spawn(move || {
        // Witness links are accepted by the worker threads, but must not depend on them afterwards.
        capstan_proto::env::take_over_sockets();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = match runtime {
            Ok(runtime) => {
                let result = runtime.block_on(run(core, config));
                // A blocking task that applies a cluster state may still be waiting for a lane. Do not let it
                // delay the exit.
                runtime.shutdown_background();
                result
            }
            Err(error) => Err(ControlError::Start(error)),
        };
        // The receiver may have been dropped.
        let _ = ended.send(result);
    })?;
    end.await.unwrap_or(Err(ControlError::TaskStopped("thread")))
}

/// Runs the control path on the caller's runtime until the node stops.
pub async fn run(core: Arc<Control>, config: ControlConfig) -> Result<(), ControlError> {
    let list = core.engine.config.text(Key::Meta);
    let group = MetaGroup::new(&core.engine.env, &config.secret, &list)?;
    let groups = [group.sibling(), group.sibling(), group].map(Arc::new);
    let (opened, adopted) = open(&core).await?;
    let Opened { dir, identity, .. } = &opened;
    // Setting this cannot fail, because a data directory has only one control path.
    let _ = config.dir.set(dir.clone());
    // The engine keeps the first node id that it is given. A different id means that a second control path is
    // trying to run another node on the same engine.
    let node = core.engine.set_id(identity.node);
    if node != identity.node {
        return Err(ControlError::TaskStopped("identity"));
    }
    let last_incarnation = identity.last.map(|last| last.counter);
    tracing::info!(id = %node, group = identity.group.map(tracing::field::display), last_incarnation, "opened the data directory");
    let supervisor = config.supervisor.as_deref();
    let ties = AdoptionHandler { core: &core, dir: dir.clone(), groups: groups.clone(), supervisor };
    adopted.iter().try_for_each(|adoption| ties.apply(adoption))?;
    let (on_registered, registered) = oneshot::channel();
    tokio::select! {
        biased;
        () = ties.run() => Err(ControlError::TaskStopped("adoptions")),
        ended = load(&core, registered) => ended,
        ended = run_incarnation(Arc::clone(&core), &config, groups, opened, on_registered) => ended,
    }
}

/// Loads the data. Returns only if loading fails, or if shutdown is requested before it completes.
async fn load(core: &Arc<Control>, registered: oneshot::Receiver<Registered>) -> Result<(), ControlError> {
    /// How long to keep running after loading fails. This allows for an election, the registration, and a
    /// heartbeat that reports the error for `capstan status`.
    const ERROR_REPORT_GRACE: std::time::Duration = std::time::Duration::from_secs(2);
    let first_state = async {
        let (ours, mut states) = registered.await.ok()?;
        let node = core.engine.id()?;
        let listed =
            states.wait_for(|state| state.nodes.get(node).is_some_and(|row| row.incarnation == ours));
        listed.await.ok().map(|state| (ours, Arc::clone(&state)))
    };
    let starting = async {
        let replacement = if wanted::must_fetch_appendonly(core) {
            if let Some(((_, state), node)) = first_state.await.zip(core.engine.id()) {
                wanted::apply_appendonly(core, &state, *node);
            }
            None
        } else {
            sync_at_start::fetch(&core.services.replication, first_state).await
        };
        capstan_node_engine::persistence::start_with(&core.services.disk, replacement).await
    };
    let started = tokio::select! {
        biased;
        started = starting => started,
        () = core.engine.stopping.requested() => return Ok(()),
    };
    let Err(error) = started else { return std::future::pending().await };
    tracing::error!(%error, "this node cannot start");
    core.services.disk.unreadable.get_or_init(|| error.to_string());
    let _ = tokio::time::timeout(ERROR_REPORT_GRACE, core.engine.stopping.requested()).await;
    Err(error.into())
}

/// The opened data directory, and what was read from it.
struct Opened {
    dir: DataDir,
    identity: Identity,
    /// The cached cluster state.
    known: Topology,
    /// The meta group and the id of the cached cluster state, even if `known` is empty because that state must be
    /// fetched again.
    saved_state: Option<(GroupId, StateId)>,
    place: ProcessPlace,
}

/// This incarnation, and the cluster states that it receives.
type Registered = (Incarnation, tokio::sync::watch::Receiver<Arc<Topology>>);

/// Registers this incarnation, and runs its tasks until it ends.
async fn run_incarnation(
    core: Arc<Control>,
    config: &ControlConfig,
    [leader, any, admin]: [Arc<MetaGroup>; 3],
    Opened { dir, mut identity, known, saved_state, place }: Opened,
    on_registered: oneshot::Sender<Registered>,
) -> Result<(), ControlError> {
    let node = identity.node;
    let supervisor = config.supervisor.as_deref();
    let token = supervisor.map_or_else(|| random_token(&core), Supervised::token);
    core.ending.begin(token);
    let tell = |word| supervisor.into_iter().for_each(|supervisor| supervisor.send(word));
    // Send the node id to the supervisor before the first registration request. From then on the registration
    // may be committed even if this process exits, and the supervisor must be able to report that exit.
    tell(WorkerMessage::Node(node));
    let offload = Offload::of(&core.engine.env);
    let applicant =
        Registration { core: &core, group: &leader, dir: &dir, saved_state, place, token, offload };
    let (incarnation, listed_in) = match applicant.register(&mut identity).await {
        Err(RegisterError::Stopped) => return Ok(()),
        registered => registered?,
    };
    let Some(obeyed) = identity.group else { return Err(ControlError::TaskStopped("group")) };
    tracing::info!(incarnation = incarnation.counter, group = %obeyed, "registered with the meta group");

    let mut context = IncarnationContext::new(Arc::clone(&core), node, incarnation, leader, any, dir);
    context.program_started = supervisor.and_then(Supervised::started_at).unwrap_or(core.engine.started());
    context.secret = config.secret.clone();
    let context = Arc::new(context);
    // If the node runs twice in one process, the `Proposer` of the first run is kept. That is harmless,
    // because both connect to the same meta group.
    let _ = core.admin.set(Arc::new(Proposer::new(&context, admin)));
    let (states, installed) = tokio::sync::watch::channel(Arc::new(Topology::default()));
    let (seen, kept) = (states.subscribe(), states.subscribe());
    let mut tasks = Tasks::default();
    tasks.start("users", users::run(Arc::clone(&context), states.subscribe()));
    tasks.start("wanted settings", wanted::run_saves(Arc::clone(&context)));
    tasks.start("witness", witness::answer(Arc::clone(&context), states.subscribe()));
    tasks.start("promises", witness::ask(Arc::clone(&context), states.subscribe()));
    tasks.start(
        "watch or heartbeats",
        adoption::run_watch_and_heartbeats(Arc::clone(&context), obeyed, known, states),
    );
    let _ = on_registered.send((incarnation, seen.clone()));
    core.services.disk.until_open().await;
    // Tell the supervisor of the registration only once the data has loaded. It restarts a worker that got
    // this far, and a failure to load would only repeat.
    tell(WorkerMessage::Registered);
    start_serving_tasks(&mut tasks, &context, installed, kept);
    let result = tokio::select! {
        biased;
        () = core.engine.stopping.begun() => Ok(()),
        () = graceful_shutdown::hand_over_on_shutdown(&context) => {
            core.engine.stopping.begin();
            Ok(())
        }
        over = until_incarnation_ends(&context, obeyed, listed_in, seen) => Err(over),
        lost = tasks.first_end() => Err(ControlError::TaskStopped(lost)),
    };
    tasks.stop();
    context.stop();
    if result.is_err() || core.engine.stopping.is_orphaned() {
        // After an error or the supervisor's exit, stop serving at once. In an orderly shutdown, the node
        // keeps its lease until it exits.
        context.with_lease(|lease, _| lease.give_up());
    }
    result
}

/// Starts the tasks that need the node's data to be loaded. `installed` and `kept` both deliver each new
/// cluster state: the first for serving, the second for the copy on disk.
fn start_serving_tasks(
    tasks: &mut Tasks,
    context: &Arc<IncarnationContext>,
    installed: tokio::sync::watch::Receiver<Arc<Topology>>,
    kept: tokio::sync::watch::Receiver<Arc<Topology>>,
) {
    let (core, node, incarnation) = (&context.core, context.node, context.id);
    tasks.start("log on disk", on_disk::run(Arc::clone(context)));
    tasks.start("install", install::run(Arc::clone(context), installed));
    tasks.start("lanes", install::settle(Arc::clone(context)));
    tasks.start("announced migrations", announcements::run(Arc::clone(context)));
    tasks.start("disk", topology_cache::run(Arc::clone(context), kept));
    tasks.start("hand-overs", handover::run(Arc::clone(context)));
    tasks.start("imports", install::import_slots(Arc::clone(context)));
    tasks.start("imported libraries", libraries::run(Arc::clone(context)));
    tasks.start("floor", floor::run(Arc::clone(context)));
    tasks.start("unexplained keys", unexplained::run(Arc::clone(context)));
    let in_force = || context.in_force.subscribe();
    tasks.start(
        "stamps",
        capstan_node_engine::backup::stamps::run(core.engine.clone(), in_force(), context.duty.subscribe()),
    );
    let retention = capstan_node_engine::persistence::retention::run(
        core.services.disk.clone(),
        in_force(),
        node,
        incarnation,
    );
    tasks.start("kept log", retention);
    tasks.start("in-sync set", in_sync::run(Arc::clone(context)));
    tasks.start("usage reports", usage::run(Arc::clone(context)));
    tasks.start("questions", inspection::run(Arc::clone(context)));
    tasks.start("silence", isolation::run(Arc::clone(context)));
    tasks.start("calls to the other cluster", standby::coordinator::run(Arc::clone(context)));
    tasks.start("links to the source", standby::links::run(Arc::clone(context)));
}

/// Opens the data directory. Returns it with the node's identity, the cached cluster state and the process's
/// location, and any recorded adoption. The cached state answers clients' cluster queries, but no data is
/// served from it, because there is no lease yet.
async fn open(core: &Arc<Control>) -> Result<(Opened, Option<Adoption>), ControlError> {
    let (of_disk, dir) = (Arc::clone(core), core.engine.config.text(Key::Dir));
    let opened = Offload::of(&core.engine.env).run(move || {
        let data_dir = DataDir::open(&of_disk.engine.env, &dir)?;
        let (identity, adopted) = (data_dir.identity()?, data_dir.adoption()?);
        // This is only a cache. If it is unreadable, the state is fetched again.
        let saved = data_dir.cluster_state().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the cached cluster state: fetching it from the meta group");
            None
        });
        let saved = saved.filter(|saved| saved.topology.group == identity.group || adopted.is_some());
        let (known, complete) = saved.map(|saved| (saved.topology, saved.complete)).unwrap_or_default();
        let checked = of_disk.acl.check_saved(&known.users, identity.group.is_none() && adopted.is_none());
        checked.map_err(|error| DataDirError::Io { path: dir.as_str().into(), error })?;
        wanted::load(&of_disk, &data_dir, &known, identity.node)?;
        let place = data_dir.place();
        let now = of_disk.engine.wall_time();
        let shown = with_own_row(known.clone(), &of_disk, identity.node);
        of_disk.engine.follow_definitions(&known, identity.node);
        install::publish_view(
            &of_disk,
            View::new(Arc::new(shown), identity.node, None, ViewSource::Saved, now),
        );
        let saved_state = known.group.map(|group| (group, known.state_id()));
        // A cached state that this software release could not read completely is shown to clients, but is
        // fetched again in full.
        let known = if complete { known } else { Topology::default() };
        Ok::<_, DataDirError>((Opened { dir: data_dir, identity, known, saved_state, place }, adopted))
    });
    Ok(opened.await.ok_or(ControlError::TaskStopped("disk"))??)
}

/// Adds a row for this node if `known` lacks one. Tools expect CLUSTER NODES to list the node itself as soon
/// as it replies, which is before it has registered.
fn with_own_row(mut known: Topology, core: &Control, id: NodeId) -> Topology {
    if !known.nodes.contains_key(&id) {
        known.set(Row::Node(NodeRow {
            id,
            incarnation: Incarnation { counter: 0, token: SpawnToken([0; 16]) },
            place: ProcessPlace::default(),
            addresses: capstan_node_engine::engine::addresses::announced(&core.engine),
            shard: None,
            dead: false,
            whole: false,
            software: capstan_node_engine::CAPSTAN_VERSION.to_owned(),
            holding: Default::default(),
            reach: Default::default(),
        }));
    }
    known
}

fn random_token(core: &Control) -> SpawnToken {
    let mut token = [0; 16];
    core.engine.env.random.fill(&mut token);
    SpawnToken(token)
}

/// Waits until the cluster state shows that this incarnation has ended: it lists a later one, marks this one
/// as dead, no longer lists the node, or comes from an adopting group that does not know it. This is final,
/// and only a new incarnation can register.
async fn until_incarnation_ends(
    incarnation: &IncarnationContext,
    registrar: GroupId,
    listed_in: Version,
    mut states: tokio::sync::watch::Receiver<Arc<Topology>>,
) -> ControlError {
    /// How often a forgotten node looks whether its keys would now survive a restart.
    const KEYS_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
    let (node, ours, engine) = (incarnation.node, incarnation.id, &incarnation.core.engine);
    let mut has_warned = false;
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let is_adopters = state.group.is_some_and(|group| group != registrar)
            && state.group == incarnation.core.engine.group_binding.adopter();
        let present = state.nodes.get(&node).map(|row| (row.incarnation, row.dead));
        match present {
            Some((theirs, _)) if theirs.counter > ours.counter => {
                return ControlError::Replaced { node, ours, theirs };
            }
            Some((theirs, true)) if theirs == ours => return ControlError::DeclaredLost { node, ours },
            Some((theirs, _)) if is_adopters && theirs != ours => return ControlError::Unknown(ours),
            Some(_) => {}
            // The node may have received no state between its registration and its removal.
            None if state.version >= listed_in && state.group == Some(registrar) => {
                if !engine.has_keys() || engine.log.wal().is_on() {
                    return ControlError::Forgotten;
                }
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "the meta group has forgotten this node, which has keys and no WAL: save the keys that you need, and restart it"
                    );
                }
                tokio::time::sleep(KEYS_POLL_INTERVAL).await;
                continue;
            }
            None => {}
        }
        if states.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// The background tasks of one incarnation. None of them may end before the incarnation does.
#[derive(Default)]
struct Tasks {
    set: tokio::task::JoinSet<&'static str>,
}

impl Tasks {
    fn start(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that tokio's task code is compiled once.
        self.start_boxed(name, Box::pin(task));
    }

    fn start_boxed(&mut self, name: &'static str, task: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.set.spawn(async move {
            task.await;
            name
        });
    }

    async fn first_end(&mut self) -> &'static str {
        match self.set.join_next().await {
            Some(Ok(name)) => name,
            Some(Err(_)) => "it panicked",
            None => "tasks",
        }
    }

    fn stop(&mut self) {
        self.set.abort_all();
    }
}

/// The parts of a node that the control path acts on and reports in its heartbeats.
#[allow(missing_debug_implementations)]
pub struct Control {
    /// The data, the log and the view.
    pub engine: Arc<capstan_node_engine::engine::Engine>,
    /// The services below the control path, such as persistence, replication and migrations.
    pub services: Arc<Services>,
    /// Sends clients' requests to the meta group. Set once the node has registered.
    pub admin: OnceLock<Arc<Proposer>>,
    /// Maintenance notifications (pushes about failovers and migrations), for the clients that have asked for
    /// them.
    pub(crate) notices: tokio::sync::watch::Sender<Board>,
    /// The long commands that are currently running.
    pub busy: Busy,
    /// Whether this node's promotion to primary is being applied, which has to lock every lane.
    pub(crate) promoting: AtomicBool,
    pub(crate) contact: contact::Contact,
    pub(crate) ending: ending::Ending,
    /// The figures for the next usage report.
    pub(crate) usage: parking_lot::Mutex<UsageLog>,
    pub(crate) questions: inspection::Questions,
    pub(crate) wanted: wanted::WantedFollower,
    pub(crate) standby: standby::State,
    pub(crate) clients: Arc<Clients>,
    pub(crate) blocking: Arc<Blocking>,
    pub(crate) acl: Arc<crate::acl::Acl>,
}
