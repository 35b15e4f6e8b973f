//! The control path of a data node in a cluster, from its folder to its end.
//!
//! 1. `persistence/identity.rs` locks the folder and says who the node was.
//! 2. `register.rs` makes this life known; until then nothing is served, whatever the folder remembers. Its data is loaded
//!    meanwhile: the registration may be the proof of death that a failover waits for. It takes no role before that is done.
//! 3. `watch.rs` keeps a copy of the cluster state; `install.rs` puts each version into effect (rule `check-under-lane-lock`), `topology_cache.rs` on disk.
//!    `view/role.rs` says in which order a change of roles is safe; `handover.rs` hands a shard over (rule `commit-ends-attempt`).
//! 4. `heartbeat.rs` asks for the lease, `view/lease.rs` says what an answer is worth (rules `leader-counts-longer`, `grant-waits-for-version`). `silence.rs` has it ask more often.
//!
//! It decides what ends the node: a folder or a group that cannot be used, or another life that has taken its place.
//! Losing the meta group is none of these: the lease runs out, and comes back by itself, or from another group (`adoption.rs`).

pub mod admin;
pub mod adoption;
mod backoff;
pub mod client;
mod disconnected;
pub(crate) mod graceful_shutdown;
pub mod handover;
pub(crate) mod heartbeat;
mod in_sync;
pub(crate) mod install;
pub(crate) mod lag;
mod libraries;
pub(crate) mod life;
mod locating;
mod meeting;
mod on_disk;
mod outage;
pub(crate) mod propose;
pub(crate) mod register;
mod settings;
pub(crate) mod silence;
pub(crate) mod stall;
pub mod supervised;
pub(crate) mod topology_cache;
pub(crate) mod unexplained;
mod users;
pub mod watch;

use super::view::{View, ViewSource};
use crate::clients::Clients;
use crate::clients::blocking::Blocking;
use crate::config::Key;
use crate::engine::allegiance::Adoption;
use crate::engine::offload::Offload;
use crate::metrics::busy::Busy;
use crate::persistence::identity::{Folder, FolderError, Identity};
use crate::services::Services;
use crate::view::notices::Board;
use adoption::Ties;
use capstan_proto::auth::Secret;
use capstan_proto::ids::{GroupId, Incarnation, NodeId, SpawnToken};
use capstan_proto::topology::{NodeRow, ProcessPlace, Row, Topology};
use client::{BadList, MetaGroup};
use life::Life;
use propose::Proposer;
use register::{Applicant, RegisterError};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use supervised::{Supervised, Word};

/// What the control path needs beside the node's settings.
#[derive(Debug, Clone, Default)]
pub struct ControlConfig {
    /// The cluster secret.
    pub secret: Secret,
    /// The supervisor that started this process, if one did: it has drawn the token of this life.
    pub supervisor: Option<Arc<Supervised>>,
    /// Where the control path leaves its folder, locked: whoever made this lets it go last, since the lock says that nothing
    /// runs here any more (rule `death-needs-proof`).
    pub folder: Arc<OnceLock<Folder>>,
}

/// Why the control path has ended, and with it the node.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The data folder.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The data in it.
    #[error(transparent)]
    Disk(#[from] crate::log::wal::error::DiskError),
    /// The list of meta servers.
    #[error(transparent)]
    Meta(#[from] BadList),
    /// The registration.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// Another process took over this node id.
    #[error(
        "node {node} has registered again as incarnation {theirs}: this process (incarnation {ours}) stops serving and exits"
    )]
    Replaced {
        /// The node.
        node: NodeId,
        /// This life.
        ours: Incarnation,
        /// The present one.
        theirs: Incarnation,
    },
    /// This life was declared lost while nobody heard of it.
    #[error("node {node} was declared lost in incarnation {ours}: it exits, and restarts as a replica")]
    DeclaredLost {
        /// The node.
        node: NodeId,
        /// This life.
        ours: Incarnation,
    },
    /// The lost group had registered this life, and told nobody.
    #[error(
        "the meta group that adopted this node does not know its incarnation {0}: it exits, and registers again after the restart"
    )]
    Unknown(Incarnation),
    /// A part of it stopped, which none may.
    #[error("an internal task of the control path has stopped: {0}")]
    Lost(&'static str),
    /// Its thread or runtime could not be made.
    #[error("the control path cannot start: {0}")]
    Start(#[from] io::Error),
}

/// Runs the control path on a thread of its own, so that no command, script or disk delays a heartbeat. The future
/// ends when the node stops, or with the reason why it must.
pub async fn run_on_own_thread(core: Arc<Control>, config: ControlConfig) -> Result<(), ControlError> {
    let (ended, end) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("capstan-control".to_owned()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = match runtime {
            Ok(runtime) => {
                let result = runtime.block_on(run(core, config));
                // An install may still wait for a lane: the process does not wait for it.
                runtime.shutdown_background();
                result
            }
            Err(error) => Err(ControlError::Start(error)),
        };
        // Whoever waited for the end may be gone.
        let _ = ended.send(result);
    })?;
    end.await.unwrap_or(Err(ControlError::Lost("thread")))
}

/// The control path itself, in the runtime of the caller. Ends when the node stops.
pub async fn run(core: Arc<Control>, config: ControlConfig) -> Result<(), ControlError> {
    let list = core.engine.config.text(Key::Meta);
    let group = |list: &str| MetaGroup::new(&core.engine.env, &config.secret, list).map(Arc::new);
    let groups = [group(&list)?, group(&list)?, group(&list)?];
    let ((folder, identity, known, place), adopted) = open(&core).await?;
    // One control path a folder: nobody was before.
    let _ = config.folder.set(folder.clone());
    // Set once: a second control path on one core would be a second node in one process.
    let node = core.engine.set_id(identity.node);
    if node != identity.node {
        return Err(ControlError::Lost("identity"));
    }
    let last_incarnation = identity.last.map(|last| last.counter);
    tracing::info!(id = %node, group = identity.group.map(tracing::field::display), last_incarnation, "opened the data directory");
    let supervisor = config.supervisor.as_deref();
    let ties = Ties { core: &core, folder: folder.clone(), groups: groups.clone(), supervisor };
    adopted.iter().try_for_each(|adoption| ties.turn(adoption))?;
    tokio::select! {
        biased;
        () = ties.run() => Err(ControlError::Lost("adoptions")),
        ended = load(&core) => ended,
        ended = live(Arc::clone(&core), &config, groups, (folder, identity, known, place)) => ended,
    }
}

/// Loads the data. Ends only if that fails, or if the node is to stop before it has anything to hand over.
async fn load(core: &Arc<Control>) -> Result<(), ControlError> {
    /// Time for an election, a registration and a heartbeat that says why: `capstan status` shows it.
    const LAST_WORDS: std::time::Duration = std::time::Duration::from_secs(2);
    let started = tokio::select! {
        biased;
        started = crate::persistence::start(&core.services.disk) => started,
        () = core.engine.stopping.wanted() => return Ok(()),
    };
    let Err(error) = started else { return std::future::pending().await };
    tracing::error!(%error, "this node cannot start");
    core.services.disk.unreadable.get_or_init(|| error.to_string());
    let _ = tokio::time::timeout(LAST_WORDS, core.engine.stopping.wanted()).await;
    Err(error.into())
}

type Opened = (Folder, Identity, Topology, ProcessPlace);

/// One life, from its registration on.
async fn live(
    core: Arc<Control>,
    config: &ControlConfig,
    [leader, any, admin]: [Arc<MetaGroup>; 3],
    (folder, mut identity, known, place): Opened,
) -> Result<(), ControlError> {
    let node = identity.node;
    let supervisor = config.supervisor.as_deref();
    let token = supervisor.map_or_else(|| draw(&core), Supervised::token);
    let tell = |word| supervisor.into_iter().for_each(|supervisor| supervisor.say(word));
    // Before the first request: what ends from here on may be registered, or become so.
    tell(Word::Node(node));
    let offload = Offload::of(&core.engine.env);
    let applicant = Applicant { core: &core, group: &leader, folder: &folder, place, token, offload };
    let incarnation = match applicant.register(&mut identity).await {
        Err(RegisterError::Stopped) => return Ok(()),
        registered => registered?,
    };
    let Some(obeyed) = identity.group else { return Err(ControlError::Lost("group")) };
    tracing::info!(incarnation = incarnation.counter, group = %obeyed, "registered with the meta group");

    let mut life = Life::new(Arc::clone(&core), (node, incarnation), (leader, any), folder);
    life.program_began = supervisor.and_then(Supervised::began).unwrap_or(core.engine.started());
    life.secret = config.secret.clone();
    let life = Arc::new(life);
    // A node that runs twice in one process keeps its first way to the group; both lead to the same one.
    let _ = core.admin.set(Arc::new(Proposer::new(&life, admin)));
    let (states, installed) = tokio::sync::watch::channel(Arc::new(Topology::default()));
    let (seen, kept) = (states.subscribe(), states.subscribe());
    let mut tasks = Tasks::default();
    tasks.start("users", users::run(Arc::clone(&life), states.subscribe()));
    tasks.start("watch or heartbeats", adoption::attend(Arc::clone(&life), obeyed, known, states));
    core.services.disk.until_open().await;
    // Only now: a start that is refused for what is on its disk would be refused again.
    tell(Word::Registered);
    tasks.start("log on disk", on_disk::run(Arc::clone(&life)));
    tasks.start("install", install::run(Arc::clone(&life), installed));
    tasks.start("lanes", install::settle(Arc::clone(&life)));
    tasks.start("disk", topology_cache::run(Arc::clone(&life), kept));
    tasks.start("hand-overs", handover::run(Arc::clone(&life)));
    tasks.start("imports", install::import_slots(Arc::clone(&life)));
    tasks.start("imported libraries", libraries::run(Arc::clone(&life)));
    tasks.start("unexplained keys", unexplained::run(Arc::clone(&life)));
    let in_force = || life.in_force.subscribe();
    tasks.start("stamps", crate::backup::stamps::run(core.engine.clone(), in_force(), life.duty.subscribe()));
    let retention =
        crate::persistence::retention::run(core.services.disk.clone(), in_force(), (node, incarnation));
    tasks.start("kept log", retention);
    tasks.start("in-sync set", in_sync::run(Arc::clone(&life)));
    tasks.start("silence", silence::run(Arc::clone(&life)));
    let result = tokio::select! {
        biased;
        () = core.engine.stopping.begun() => Ok(()),
        () = graceful_shutdown::when_wanted(&life) => {
            core.engine.stopping.begin();
            Ok(())
        }
        over = over(&life, obeyed, seen) => Err(over),
        lost = tasks.first_end() => Err(ControlError::Lost(lost)),
    };
    tasks.stop();
    if result.is_err() || core.engine.stopping.is_orphaned() {
        // Nothing more is served under this life. A node that stops by itself keeps what it has until it is gone.
        life.with_lease(|lease, _| lease.give_up());
    }
    result
}

/// The folder, who the node was, the last state it saw, and where it runs now. That state is shown to clients that
/// ask about the cluster; there is no lease, so nothing is served on the strength of it.
async fn open(core: &Arc<Control>) -> Result<(Opened, Option<Adoption>), ControlError> {
    let (of_disk, dir) = (Arc::clone(core), core.engine.config.text(Key::Dir));
    let opened = Offload::of(&core.engine.env).run(move || {
        let folder = Folder::open(&of_disk.engine.env, &dir)?;
        let (identity, adopted) = (folder.identity()?, folder.adoption()?);
        // It is only remembered: what cannot be read is fetched anew.
        let saved = folder.cluster_state().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the cached cluster state: fetching it from the meta group");
            None
        });
        let saved = saved.filter(|saved| saved.topology.group == identity.group || adopted.is_some());
        let (known, complete) = saved.map(|saved| (saved.topology, saved.complete)).unwrap_or_default();
        let checked = of_disk.acl.check_kept(&known.users, identity.group.is_none() && adopted.is_none());
        checked.map_err(|error| FolderError::Io { path: dir.as_str().into(), error })?;
        let place = folder.place();
        let now = of_disk.engine.wall_time();
        let shown = with_own_row(known.clone(), &of_disk, identity.node);
        of_disk.engine.libraries.follow(&known, identity.node);
        install::show(&of_disk, View::new(Arc::new(shown), identity.node, None, ViewSource::Saved, now));
        // What another release wrote is shown, and read anew.
        let known = if complete { known } else { Topology::default() };
        Ok::<_, FolderError>(((folder, identity, known, place), adopted))
    });
    Ok(opened.await.ok_or(ControlError::Lost("disk"))??)
}

/// Tools expect a line for the node itself in CLUSTER NODES as soon as it answers, which is before it has registered.
fn with_own_row(mut known: Topology, core: &Control, id: NodeId) -> Topology {
    if !known.nodes.contains_key(&id) {
        known.set(Row::Node(NodeRow {
            id,
            incarnation: Incarnation { counter: 0, token: SpawnToken([0; 16]) },
            place: ProcessPlace::default(),
            addresses: crate::engine::addresses::announced(&core.engine),
            shard: None,
            dead: false,
            whole: false,
            software: crate::CAPSTAN_VERSION.to_owned(),
            holding: Default::default(),
            reach: Default::default(),
        }));
    }
    known
}

fn draw(core: &Control) -> SpawnToken {
    let mut token = [0; 16];
    core.engine.env.random.fill(&mut token);
    SpawnToken(token)
}

/// Returns when the cluster state says that this life is over: it names a later one, or has this one on record as ended. Nothing
/// brings it back: only the next life can register.
async fn over(
    life: &Life,
    registrar: GroupId,
    mut states: tokio::sync::watch::Receiver<Arc<Topology>>,
) -> ControlError {
    let (node, ours) = (life.node, life.incarnation);
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let is_adopters = state.group.is_some_and(|group| group != registrar)
            && state.group == life.core.engine.allegiance.adopter();
        let present = state.nodes.get(&node).map(|row| (row.incarnation, row.dead));
        match present {
            Some((theirs, _)) if theirs.counter > ours.counter => {
                return ControlError::Replaced { node, ours, theirs };
            }
            Some((theirs, true)) if theirs == ours => return ControlError::DeclaredLost { node, ours },
            Some((theirs, _)) if is_adopters && theirs != ours => return ControlError::Unknown(ours),
            Some(_) | None => {}
        }
        if states.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// The tasks of one life; none of them may end before it.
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

/// What the control path starts, stops and reports on.
#[allow(missing_debug_implementations)]
pub struct Control {
    /// The data, the log and the view.
    pub engine: Arc<crate::engine::Engine>,
    /// The layers below.
    pub services: Arc<Services>,
    /// The way to the meta group for clients' commands, set once the node has registered.
    pub admin: OnceLock<Arc<Proposer>>,
    /// Maintenance notifications, for the clients that have asked for them.
    pub(crate) notices: tokio::sync::watch::Sender<Board>,
    /// Long commands that run now.
    pub busy: Busy,
    /// A promotion is being installed, which needs every lane.
    pub(crate) promoting: AtomicBool,
    pub(crate) clients: Arc<Clients>,
    pub(crate) blocking: Arc<Blocking>,
    pub(crate) acl: Arc<crate::acl::Acl>,
}
