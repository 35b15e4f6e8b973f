//! The lifecycle of a data node: opens the data directory and sockets, serves clients, and stops without
//! losing an executed command.
//!
//! [`Server::bind`] fails with a message that tells the operator what to do. [`Server::serve`] runs until its
//! caller (on a signal) or SHUTDOWN stops it. It then accepts no more connections. Each connection finishes
//! the commands that it has started, sends their replies and closes. Connections that have not finished
//! within [`SHUTDOWN_GRACE`] are killed.

mod build;
mod finish;
mod housekeeping;
mod inspection;
mod listen;
mod monitor;
mod readiness;
mod resident;
mod sentinel;
mod stand_in;
mod unix_socket;
mod usage;

pub use readiness::ServiceState;

use crate::commands::server::script::long;
use crate::connection::accept;
use crate::control::supervised::{Supervised, WorkerMessage};
use crate::control::{self, ControlConfig, ControlError, graceful_shutdown};
use crate::core::NodeCore;
use crate::metrics::trace::ServingTrace;
use capstan_io::metrics::{Endpoint, EndpointError};
use capstan_io::tls::{Tls, TlsError, TlsNet};
use capstan_node_engine::config::{Config, Key, Mode};
use capstan_node_engine::engine::run_batcher;
use capstan_node_engine::engine::stopping::SHUTDOWN_GRACE;
use capstan_node_engine::persistence::identity::{DataDir, DataDirError};
use capstan_node_engine::services::peer_port;
use capstan_proto::auth::Secret;
use capstan_proto::env::{Env, Listener, RealNet};
use capstan_proto::ids::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, UnixListener};

/// The reason that a node failed to start or stopped with an error.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// The data directory belongs to a cluster node, but the node was started without `--meta`.
    #[error(
        "the data directory {0} belongs to a node of a cluster: start it with --meta, or choose another --dir for a standalone node"
    )]
    OfACluster(String),
    /// The control path failed.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// An address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] listen::ListenError),
    /// The peer port cannot be listened on.
    #[error(transparent)]
    Peers(#[from] peer_port::BindError),
    /// The metrics port cannot be listened on.
    #[error(transparent)]
    Metrics(#[from] EndpointError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The configured ACL users or renamed commands cannot be used.
    #[error("{0}")]
    Users(String),
    /// A background task failed, or the data could not be saved at shutdown.
    #[error("the node stopped after an error: {0}")]
    Ended(String),
}

/// What a node is started with.
#[derive(Debug, Default)]
pub struct NodeConfig {
    /// The settings, from file, environment and flags.
    pub settings: Config,
    /// The cluster secret, for meta and peer connections.
    pub secret: Secret,
    /// The supervisor that started this process, if one did.
    pub supervisor: Option<Supervised>,
    /// The trace for `--trace-serving`, if it is enabled.
    pub trace: Option<ServingTrace>,
}

/// A node that has bound its ports but does not serve yet.
#[allow(missing_debug_implementations)]
pub struct Server {
    core: Arc<NodeCore>,
    listeners: Vec<TcpListener>,
    /// The listeners of the admin, Sentinel and gateway ports.
    other_listeners: Vec<TcpListener>,
    unix_socket: Option<(UnixListener, unix_socket::SocketFile)>,
    peers: Vec<Box<dyn Listener>>,
    control: ControlConfig,
    /// The data directory of a standalone node, locked until the node has stopped. In a cluster the control
    /// path opens the directory.
    dir: Option<DataDir>,
    observer: fn(ServiceState),
    /// The metrics port, kept open until the node has stopped.
    _metrics: Option<Endpoint>,
}

type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Starts a node and serves until `stop` or SHUTDOWN.
pub async fn run(
    env: Env,
    config: NodeConfig,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    Server::bind(env, config).await?.serve(stop).await
}

impl Server {
    /// Binds the node's ports. On a standalone node, first opens and locks the data directory.
    pub async fn bind(env: Env, config: NodeConfig) -> Result<Self, NodeError> {
        let settings = config.settings;
        check_settings(&settings).map_err(NodeError::Users)?;
        let env = with_tls(env, &settings)?;
        let standalone =
            if settings.in_cluster() { None } else { Some(open_standalone(&env, &settings).await?) };
        settings.fit_maxclients(RealNet::descriptors());
        let core = NodeCore::new(env, settings);
        let acl = core.acl.clone();
        let started = tokio::task::spawn_blocking(move || acl.start()).await;
        started.unwrap_or_else(|error| Err(error.to_string())).map_err(NodeError::Users)?;
        // Listen only after the slow steps: from now on, a client that connects waits for a reply.
        let mut other_listeners = listen::admin(core.config()).await?;
        other_listeners.extend(listen::sentinel(core.config()).await?);
        other_listeners.extend(listen::gateway(core.config()).await?);
        let listeners = listen::all(core.config()).await?;
        let unix_socket = unix_socket::listen(core.config()).await?;
        if let Some(trace) = config.trace {
            let _ = core.trace.set(trace);
        }
        let dir = standalone.map(|(dir, id)| {
            // This cannot fail: no other code can have set the id yet.
            core.engine.set_id(id);
            dir
        });
        for listener in &listeners {
            if let Ok(address) = listener.local_addr() {
                core.engine.set_port(address.port());
                tracing::info!(%address, "listening for clients");
            }
        }
        let secret = config.secret;
        core.replication.prepare(secret.clone());
        let peers = match core.engine.mode {
            Mode::Cluster => {
                let bound = listeners.iter().filter_map(|listener| listener.local_addr().ok());
                let is_first_port = |address: &SocketAddr| core.engine.port() == Some(address.port());
                core.engine
                    .local
                    .bound
                    .get_or_init(|| bound.filter(is_first_port).map(|address| address.ip()).collect());
                peer_port::bind(&core.control.services, &secret).await?
            }
            Mode::Emulated => Vec::new(),
        };
        let supervisor = config.supervisor.map(Arc::new);
        let control = ControlConfig { secret, supervisor, dir: Arc::default() };
        let _metrics = monitor::start(&core).await?;
        Ok(Self {
            core,
            listeners,
            other_listeners,
            unix_socket,
            peers,
            control,
            dir,
            observer: |_| {},
            _metrics,
        })
    }

    /// Sets a function that is called with each change of the node's state. It must not block. A supervisor
    /// is notified of the changes regardless.
    pub fn observe(&mut self, observer: fn(ServiceState)) {
        self.observer = observer;
    }

    /// Returns the node's shared state.
    #[must_use]
    pub const fn core(&self) -> &Arc<NodeCore> {
        &self.core
    }

    /// Returns the addresses on which the node listens for clients.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect()
    }

    /// Serves until `stop` or SHUTDOWN.
    pub async fn serve(self, stop: impl Future<Output = ()> + Send) -> Result<(), NodeError> {
        self.serve_boxed(Box::pin(stop)).await
    }

    /// Boxes the future of `serve_until`. Async code is compiled in the crate that awaits it, but behind this
    /// box the whole server is compiled once, with this crate's optimisation, and not again in every binary
    /// and test.
    #[inline(never)]
    fn serve_boxed(self, stop: Boxed<'_, ()>) -> Boxed<'_, Result<(), NodeError>> {
        Box::pin(self.serve_until(stop))
    }

    async fn serve_until(self, stop: Boxed<'_, ()>) -> Result<(), NodeError> {
        let core = self.core;
        capstan_node_store::prefault::start();
        let stand_in = stand_in::StandIn::start(core.engine.clone())
            .map_err(|error| NodeError::Ended(format!("cannot start a thread: {error}")))?;
        let mut tasks = tokio::task::JoinSet::new();
        for listener in self.listeners.into_iter().chain(self.other_listeners) {
            tasks.spawn(accept_clients(core.clone(), listener));
        }
        if let Some((listener, file)) = self.unix_socket {
            tasks.spawn(accept_unix_clients(core.clone(), listener, file));
        }
        // Replicas are served until the last client has finished, so that they receive every acknowledged
        // write.
        let mut peers = tokio::task::JoinSet::new();
        for listener in self.peers {
            peers.spawn(peer_port::run(core.control.services.clone(), listener, self.control.secret.clone()));
        }
        spawn_background_tasks(&core, &mut tasks);
        // Exempt the batcher from tokio's cooperative budget: it would mistake an exhausted budget for a
        // replica's socket being full.
        let batcher = tokio::spawn(tokio::task::unconstrained(run_batcher(core.engine.clone())));
        let supervisor = self.control.supervisor.clone();
        let cluster_dir = self.control.dir.clone();
        let control = control(core.clone(), self.control);
        tokio::pin!(control);
        let report = |state| report(self.observer, supervisor.as_deref(), state);
        let starting = async {
            readiness::follow(&core, report).await;
            std::future::pending().await
        };
        let ended = tokio::select! {
            () = stop => Ok(()),
            () = wait_for_stop(&core) => Ok(()),
            () = stop_when_orphaned(&core, supervisor.as_deref()) => Ok(()),
            () = starting => Ok(()),
            ended = &mut control => ended.map_err(NodeError::from),
            // These tasks never return, so one that ends has failed.
            ended = tasks.join_next() => Err(task_failed(ended.and_then(Result::err))),
            Some(ended) = peers.join_next() => Err(task_failed(ended.err())),
        };
        core.engine.stopping.begin();
        report(ServiceState::Stopping);
        supervisor.iter().for_each(|supervisor| explain_stop(&core, supervisor));
        tasks.shutdown().await;
        finish::clients(&core).await;
        // Replies wait for the batcher, so it stops after the last client.
        drop(stand_in);
        batcher.abort();
        peers.shutdown().await;
        let closed = capstan_node_engine::persistence::close(&core.disk).await;
        let saved = save_on_shutdown(&core).await;
        // The graphs are only a cache, so neither the data nor a failover waits for them.
        if !end_incarnation(&core, cluster_dir.get(), closed.is_busy).await
            || !capstan_node_engine::persistence::vector_graphs::store_at_shutdown(&core.disk).await
        {
            // A disk operation or a script may still change something, so the directory stays locked until
            // the process exits.
            std::mem::forget((self.dir.clone(), cluster_dir.clone()));
        }
        // Unlock the directory last: a free lock proves that this node executes nothing any more (rule
        // `death-needs-proof`).
        drop((self.dir, cluster_dir));
        tracing::info!("stopped");
        ended.and(saved.and(closed.result()).map_err(NodeError::Ended))
    }
}

/// Starts the tasks that run for as long as the node accepts clients.
fn spawn_background_tasks(core: &Arc<NodeCore>, tasks: &mut tokio::task::JoinSet<()>) {
    tasks.spawn(crate::eviction::run(core.clone()));
    tasks.spawn(crate::compression::run(core.clone()));
    tasks.spawn(housekeeping::run(core.clone()));
    tasks.spawn(inspection::run(core.clone()));
    tasks.spawn(resident::run(core.clone()));
    tasks.spawn(crate::notifications::run(core.clone()));
    tasks.spawn(core.pubsub.clone().follow_cluster());
    tasks.spawn(core.pubsub.clone().deliver_waiting());
    tasks.spawn(crate::expiry::run(core.clone()));
    if core.config().gateway_port().is_some() {
        tasks.spawn(core.relay().run());
    }
    if core.config().sentinel_port().is_some() {
        tasks.spawn(sentinel::run(core.clone()));
    }
}

/// Records the end of a cluster node's incarnation in `dir`, if nothing is left running. Returns `false` if a
/// disk operation or a script is still running.
async fn end_incarnation(core: &NodeCore, dir: Option<&DataDir>, is_disk_busy: bool) -> bool {
    if let Some(script) = long::kill_all(core) {
        tracing::warn!(script, "a script is still running: none of its writes are kept");
        return false;
    }
    if let Some(dir) = dir.filter(|_| !is_disk_busy && core.clients.count() == 0) {
        control::ending::record_end(&core.control, dir).await;
    }
    !is_disk_busy
}

/// Checks the settings that depend on the command table, which `config::load` does not know.
pub fn check_settings(settings: &Config) -> Result<(), String> {
    build::renames(settings).1
}

/// Returns `env` with the node's certificates added, if it uses TLS.
pub fn with_tls(env: Env, settings: &Config) -> Result<Env, TlsError> {
    let Some(files) = settings.tls_settings(&[]) else { return Ok(env) };
    Ok(TlsNet::around(env, Tls::load(files)?, settings.tls_cluster()))
}

async fn accept_clients(core: Arc<NodeCore>, listener: TcpListener) {
    core.disk.until_accepting_clients(core.engine.mode).await;
    let is_tls = listener.local_addr().is_ok_and(|at| core.config().uses_tls_on(at.port()));
    match core.engine.env.net.tls().filter(|_| is_tls).cloned() {
        Some(tls) => accept::tls_clients(core, listener, tls).await,
        None => accept::clients(core, listener).await,
    }
}

async fn accept_unix_clients(core: Arc<NodeCore>, listener: UnixListener, _file: unix_socket::SocketFile) {
    core.disk.until_accepting_clients(core.engine.mode).await;
    accept::unix_clients(core, listener).await;
}

/// Writes the final dump, if one is wanted. Fails if a script that has written does not finish: it cannot be
/// killed, and the dump needs its lanes.
async fn save_on_shutdown(core: &NodeCore) -> Result<(), String> {
    let stuck = async {
        loop {
            tokio::time::sleep(SHUTDOWN_GRACE).await;
            if let Some(script) = long::kill_all(core) {
                return script;
            }
        }
    };
    tokio::select! {
        biased;
        saved = capstan_node_engine::persistence::saving::save_on_shutdown(&core.disk) => saved.map_err(|why| why.to_string()),
        script = stuck => Err(format!(
            "the dump was not saved, because script {script} has written and does not end. The previous dump is unchanged"
        )),
    }
}

fn report(observer: fn(ServiceState), supervisor: Option<&Supervised>, state: ServiceState) {
    observer(state);
    let Some(supervisor) = supervisor else { return };
    match state {
        ServiceState::Loading => supervisor.send(WorkerMessage::Loading),
        ServiceState::Registering => supervisor.send(WorkerMessage::Registering),
        ServiceState::Ready => supervisor.send(WorkerMessage::Ready),
        // `explain_stop` sends the supervisor the details of a stop instead.
        ServiceState::Stopping => {}
    }
}

/// Reports the details that the supervisor needs to decide what to do after this process exits.
fn explain_stop(core: &NodeCore, supervisor: &Supervised) {
    if core.engine.stopping.is_shut_down() {
        supervisor.send(WorkerMessage::ShuttingDown);
    } else if core.engine.stopping.is_restart_requested() {
        supervisor.send(WorkerMessage::Reexec);
    }
    if core.engine.id().is_some_and(|id| core.engine.topology().led_by(*id).is_none()) {
        supervisor.send(WorkerMessage::NotPrimary);
    }
}

fn task_failed(error: Option<tokio::task::JoinError>) -> NodeError {
    NodeError::Ended(error.map_or_else(|| "a background task returned".to_owned(), |error| error.to_string()))
}

/// In a cluster, runs the tasks that talk to the meta group (the `control` module). On a standalone node,
/// loads the data and then waits forever.
async fn control(core: Arc<NodeCore>, config: ControlConfig) -> Result<(), ControlError> {
    match core.engine.mode {
        Mode::Cluster => {
            tokio::select! {
                biased;
                () = core.engine.stopping.requested() => return Ok(()),
                () = capstan_node_engine::persistence::until_owned(&core.disk) => {}
            }
            control::run_on_own_thread(core.control.clone(), config).await
        }
        Mode::Emulated => {
            capstan_node_engine::persistence::start(&core.disk).await?;
            std::future::pending().await
        }
    }
}

/// Waits until a stop is requested. In a cluster, also waits for the hand-over of the node's shard, up to a
/// time limit.
async fn wait_for_stop(core: &NodeCore) {
    core.engine.stopping.requested().await;
    let handed_over = async {
        tokio::select! {
            () = core.engine.stopping.begun() => {}
            () = long::kill_overdue(core) => {}
        }
    };
    if core.engine.mode == Mode::Cluster
        && tokio::time::timeout(graceful_shutdown::SHUTDOWN_TIMEOUT, handed_over).await.is_err()
    {
        tracing::error!("the handover did not finish in time: the node stops without it");
    }
}

/// Starts a graceful shutdown when the supervisor exits, because nothing could then report this worker's exit
/// to the meta group. Returns only if the pipe from the supervisor cannot be monitored.
async fn stop_when_orphaned(core: &NodeCore, supervisor: Option<&Supervised>) {
    let Some(supervisor) = supervisor else { return std::future::pending().await };
    if let Err(error) = supervisor.exited().await {
        tracing::error!(%error, "the control pipe cannot be watched");
        return;
    }
    tracing::warn!("the supervisor has exited: this process hands its shard over if it can, and exits");
    core.engine.stopping.orphan();
    std::future::pending().await
}

/// Opens the data directory of a standalone node, and returns it with the node's id. Without a directory, the
/// id is new at each start.
async fn open_standalone(env: &Env, settings: &Config) -> Result<(DataDir, NodeId), NodeError> {
    let (env, dir) = (env.clone(), settings.text(Key::Dir));
    let opened = tokio::task::spawn_blocking(move || {
        let data_dir = DataDir::open(&env, &dir)?;
        let identity = data_dir.identity()?;
        // A cluster node must not start standalone: it would serve all slots without their data, and give its
        // clients wrong replies. A node that has registered but never seen a shard may become standalone
        // again, because it may hold databases that a cluster cannot load.
        let is_standalone = identity.group.is_none()
            || data_dir.cluster_state()?.is_none_or(|saved| saved.topology.shards.is_empty())
                && capstan_node_engine::persistence::standalone::has_no_shard_wal(
                    &env,
                    std::path::Path::new(&*dir),
                );
        match is_standalone {
            true => Ok((data_dir, identity.node)),
            false => Err(NodeError::OfACluster(dir.as_ref().clone())),
        }
    });
    opened.await.unwrap_or_else(|error| Err(NodeError::Ended(error.to_string())))
}
