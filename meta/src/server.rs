//! The lifecycle of a meta server, from startup to shutdown.
//!
//! Startup takes these steps in order: lock the data directory, read the store (`directory`), open the port
//! (which can already answer status queries), get a member id ([`crate::bootstrap`]), start Raft, give the
//! group an identity if it has none, and grant leases. The server stops on request, when openraft fails (for
//! example on a storage error), or when it is removed from the group. One that returns after it was replaced
//! starts over as a spare (`members::removal`).

use crate::bootstrap::{self, Admission, Peer};
use crate::controller::{Controller, watchdog};
use crate::directory::{self, Directory, Loaded};
use crate::host::{GroupMember, Host};
use crate::maintenance;
use crate::members;
use crate::members::removal::{self, Removal, Verdict};
use crate::monitor::Monitor;
use crate::raft::wire::MemberIdentity;
use crate::raft::{Links, MetaRaft};
use crate::services::{
    AdminService, Gate, HealthService, InspectionService, NodesService, RaftService, WatchService,
};
use crate::state::{Command, Operation};
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{DirLock, Env, Listener};
use capstan_proto::ids::{GroupId, RequestId};
use capstan_proto::rpc::authenticator::Authenticator;
use capstan_proto::rpc::transport::{MESSAGE_MAX, PING_EVERY, PING_TIMEOUT, incoming, is_loopback};
use capstan_proto::rpc::{DESCRIPTORS, v1};
use capstan_proto::topology::Location;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;

/// Marks the directory of a server that was removed, so that after a restart it does not answer from its old
/// state.
const REMOVED_FILE: &str = "removed";
/// The maximum size in bytes of a gRPC health or reflection request. These requests need no authentication.
const OPEN_MESSAGE_MAX: usize = 4 << 10;
/// How long calls in progress get to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long shutdown waits for the disk to record the store's last generation.
const LAST_GENERATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a new member checks whether it has a vote or an entry.
const FIRST_ENTRY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a leader checks whether it must found the group or finish a membership change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The startup configuration of a meta server.
#[derive(Debug, Clone)]
pub struct MetaConfig {
    /// The server's id among the founding members. If `peers` is empty, the server founds a group of one
    /// under this id.
    pub id: u64,
    /// The address to listen on, as HOST:PORT.
    pub listen: String,
    /// The address at which others reach this server. If `None`, it is derived from `listen` and `peers`.
    pub announce: Option<String>,
    /// The handle through which a metrics port reads this server's state.
    pub monitor: Monitor,
    /// The data directory.
    pub dir: PathBuf,
    /// The founding members of a new group, including this server. Empty for a group of one.
    pub peers: Vec<Peer>,
    /// How many of `peers`, those with the lowest ids, found the group. The others wait as spares. With
    /// `None`, all do.
    pub founders: Option<usize>,
    /// The server's zone and physical host.
    pub location: Location,
    /// Whether to wait to be added to an existing group, instead of founding one.
    pub joins: bool,
    /// The cluster secret. Without one, the server may listen only on loopback.
    pub secret: Secret,
}

/// Why a meta server failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The listen address is not loopback and there is no cluster secret, so any host could control the
    /// cluster.
    #[error(
        "without a cluster secret a meta server listens on loopback only, not on {0}: give it --secret-file"
    )]
    Open(String),
    /// Another process has locked the data directory.
    #[error("another process uses {dir}: stop it first", dir = .0.display())]
    InUse(PathBuf),
    /// The data directory, or the store in it, cannot be used.
    #[error("{dir}: {error}", dir = .dir.display())]
    Dir { dir: PathBuf, error: io::Error },
    /// The listen address cannot be bound.
    #[error("cannot listen on {at}: {error}")]
    Listen {
        /// The listen address.
        at: String,
        error: io::Error,
    },
    /// openraft stopped, for example because its storage failed. Acknowledged entries are still on the other
    /// servers.
    #[error("this meta server cannot continue: {0}")]
    Stopped(String),
    /// An operator asked, through the meta leader, for this server to restart. The process should execute the
    /// binary that is now at its path.
    #[error("this meta server is restarting")]
    Renewed,
    /// This server was removed from the group, according to another member or to the applied membership.
    #[error(
        "this server was removed from the meta group; its directory can be deleted. If another server has replaced it, it becomes a spare at its next start"
    )]
    Removed,
}

/// Runs a meta server until `stop` is ready.
pub async fn run(
    env: Env,
    config: MetaConfig,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), MetaError> {
    run_boxed(env, config, Box::pin(stop)).await
}

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Boxes the server's future. Async code is compiled in the crate that awaits it, so without the box every
/// binary and test would compile the whole server again.
#[inline(never)]
fn run_boxed(env: Env, config: MetaConfig, stop: Boxed<'_, ()>) -> Boxed<'_, Result<(), MetaError>> {
    Box::pin(run_until(env, config, stop))
}

async fn run_until(env: Env, config: MetaConfig, mut stop: Boxed<'_, ()>) -> Result<(), MetaError> {
    let config = checked(config)?;
    let _lock = lock_dir(&env, &config).await?;
    let dir = |error| dir_error(&config, error);
    let marker = config.dir.join(REMOVED_FILE);
    let marked = marker.clone();
    if env.on_disk(move |disk| disk.read(&marked)).await.map_err(dir)?.is_some() {
        return Err(MetaError::Removed);
    }
    loop {
        let directory = Directory::open(&env, &config.dir).await.map_err(dir)?;
        let ended = async {
            let loaded = directory.load().await.map_err(dir)?;
            let listen = |error| MetaError::Listen { at: config.listen.clone(), error };
            let listener = env.net.listen(&config.listen).await.map_err(listen)?;
            serve(&env, &config, directory.clone(), loaded, listener, &mut stop).await
        };
        let ended = ended.await;
        let is_closed = directory.close().await;
        let Some(removal) = ended? else { return Ok(()) };
        let verdict = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            verdict = confirm_removal(&env, &config, &removal) => verdict,
        };
        match verdict {
            Verdict::Replaced(members) if is_closed => {
                let (path, id, store) = (config.dir.clone(), removal.id, removal.store);
                let aside = env.on_disk(move |disk| directory::set_aside(disk, &path, id, store, &members));
                let aside = aside.await.map_err(dir)?;
                tracing::warn!(kept_in = %aside.display(), "this server was replaced, and has set its store aside");
                if removal.was_present {
                    return Err(MetaError::Removed);
                }
            }
            // The next start sets the store aside.
            Verdict::Replaced(_) => return Err(MetaError::Removed),
            Verdict::Removed => {
                if let Err(error) = env.on_disk(move |disk| disk.replace(&marker, b"")).await {
                    tracing::warn!(%error, "cannot record the removal in the directory");
                }
                return Err(MetaError::Removed);
            }
        }
    }
}

async fn confirm_removal(env: &Env, config: &MetaConfig, removal: &Removal) -> Verdict {
    if removal.saw_group_shrink() {
        return Verdict::Removed;
    }
    tracing::info!("this server is no longer a member, and waits until a quorum of its group confirms that");
    let links = Links::new(env.clone(), config.secret.clone());
    removal.confirm(&links, config.peers.iter().map(|peer| peer.address.clone())).await
}

fn dir_error(config: &MetaConfig, error: io::Error) -> MetaError {
    MetaError::Dir { dir: config.dir.clone(), error }
}

fn checked(mut config: MetaConfig) -> Result<MetaConfig, MetaError> {
    if !config.secret.is_set() && !is_loopback(&config.listen) {
        return Err(MetaError::Open(config.listen));
    }
    let unannounced = bootstrap::default_address(&config.listen, config.id, &config.peers);
    let address = config.announce.get_or_insert(unannounced).clone();
    if config.joins {
        config.peers.clear();
        return Ok(config);
    }
    if config.peers.is_empty() {
        config.peers.push(Peer { id: config.id, address });
        return Ok(config);
    }
    config.peers.sort();
    let twice = |pair: &[Peer]| pair[0].id == pair[1].id || pair[0].address == pair[1].address;
    if config.peers.windows(2).any(twice) {
        return Err(MetaError::Config("--peers names a number or an address twice".to_owned()));
    }
    let me = config.peers.iter().find(|peer| peer.id == config.id);
    match me {
        Some(me) if me.address == address => Ok(config),
        Some(me) => {
            Err(MetaError::Config(format!("--peers says {me}, but this server is reached at {address}")))
        }
        None => Err(MetaError::Config(format!("--peers does not name this server, number {}", config.id))),
    }
}

async fn lock_dir(env: &Env, config: &MetaConfig) -> Result<Arc<dyn DirLock>, MetaError> {
    let dir = config.dir.clone();
    env.on_disk(move |disk| disk.lock_dir(&dir)).await.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => MetaError::InUse(config.dir.clone()),
        _ => dir_error(config, error),
    })
}

/// Serves until `stop` completes, or until the server learns of its removal, which it returns.
async fn serve(
    env: &Env,
    config: &MetaConfig,
    directory: Directory,
    loaded: Loaded,
    listener: Box<dyn Listener>,
    stop: impl Future<Output = ()> + Send,
) -> Result<Option<Removal>, MetaError> {
    let links = Links::new(env.clone(), config.secret.clone());
    let address = config.announce.clone().unwrap_or_else(|| config.listen.clone());
    let peers = config.peers.iter().map(ToString::to_string).collect();
    let host =
        Arc::new(Host::new(env.clone(), address, config.location.clone(), peers, directory, loaded, links));
    config.monitor.attach(&host);
    let (end_port, port_ends) = tokio::sync::oneshot::channel::<()>();
    let authenticator = Authenticator::new(env, &config.secret, Service::Meta);
    let port = tokio::spawn(serve_grpc(authenticator, Arc::clone(&host), listener, async {
        let _ = port_ends.await;
    }));
    let mut offering = JoinSet::new();
    offering.spawn(members::survey::offer_this_server(Arc::clone(&host), config.peers.clone()));
    let ended = run_member(&host, config, stop).await;
    offering.shutdown().await;
    host.stop();
    let _ = end_port.send(());
    let abort = port.abort_handle();
    if tokio::time::timeout(DRAIN_TIMEOUT, port).await.is_err() {
        abort.abort();
    }
    ended
}

/// Serves gRPC on `listener` until `end` completes.
async fn serve_grpc(
    authenticator: Authenticator,
    host: Arc<Host>,
    listener: Box<dyn Listener>,
    end: impl Future<Output = ()>,
) {
    let gate = services(&host);
    let server = Server::builder()
        .http2_keepalive_interval(Some(PING_EVERY))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .tcp_nodelay(true);
    if let Err(error) =
        server.serve_with_incoming_shutdown(gate, incoming(authenticator, listener), end).await
    {
        tracing::error!(%error, "the listener has failed");
    }
}

/// Builds all gRPC services, behind the access check.
fn services(host: &Arc<Host>) -> Gate {
    macro_rules! sized {
        ($service:expr, $most:expr) => {
            $service.max_decoding_message_size($most).max_encoding_message_size(MESSAGE_MAX)
        };
    }
    let health =
        HealthServer::new(HealthService(Arc::clone(host))).max_decoding_message_size(OPEN_MESSAGE_MAX);
    let open = with_reflection(Routes::new(health));
    let admin = v1::admin_server::AdminServer::new(AdminService::new(Arc::clone(host)));
    let watch = v1::watch_server::WatchServer::new(WatchService::new(Arc::clone(host)));
    let inspection = v1::inspection_server::InspectionServer::new(InspectionService(Arc::clone(host)));
    Gate::new(Arc::clone(host), |most| {
        open.clone()
            .add_service(sized!(v1::raft_server::RaftServer::new(RaftService(Arc::clone(host))), most))
            .add_service(sized!(v1::nodes_server::NodesServer::new(NodesService(Arc::clone(host))), most))
            .add_service(sized!(admin.clone(), most))
            .add_service(sized!(watch.clone(), most))
            .add_service(sized!(inspection.clone(), most))
            .prepare()
    })
}

/// Adds both versions of gRPC reflection, because older clients know only `v1alpha`.
fn with_reflection(routes: Routes) -> Routes {
    let described = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    match (described().build_v1alpha(), described().build_v1()) {
        (Ok(alpha), Ok(stable)) => routes
            .add_service(alpha.max_decoding_message_size(OPEN_MESSAGE_MAX))
            .add_service(stable.max_decoding_message_size(OPEN_MESSAGE_MAX)),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC reflection is not served");
            routes
        }
    }
}

async fn run_member(
    host: &Arc<Host>,
    config: &MetaConfig,
    stop: impl Future<Output = ()> + Send,
) -> Result<Option<Removal>, MetaError> {
    tokio::pin!(stop);
    let dir = |error| dir_error(config, error);
    let identity = host.identity().await;
    let admission = match identity.member_id {
        Some(id) if !host.log.is_pristine() => Admission { id, founders: None },
        _ => tokio::select! {
            biased;
            admitted = bootstrap::wait_for_admission(host, config) => admitted.map_err(dir)?,
            () = &mut stop => return Ok(None),
        },
    };
    let is_new = host.log.is_pristine();
    let me = MemberIdentity { id: admission.id, store: identity.store };
    let started =
        MetaRaft::start(&host.env, me, host.log.clone(), Arc::clone(&host.machine), host.links.clone());
    let raft = started.await.map_err(|fatal| MetaError::Stopped(fatal.to_string()))?;
    if let Some(founders) = admission.founders {
        // If the server restarts before this has written the first log entry, it still has no log and
        // initializes the group again.
        raft.initialize(founders).await.map_err(MetaError::Stopped)?;
    }
    // Write only after Raft has accepted the store, so that a refused store stays unchanged.
    if let Err(error) = host.record_generation().await {
        raft.stop().await;
        return Err(dir(error));
    }
    let (number, address) = (admission.id, host.address.as_str());
    tracing::info!(number, address, "this server is a member of the meta group");
    let controller = Controller::new(&host.env, raft.clone());
    host.set_member(GroupMember { raft: raft.clone(), controller: Arc::clone(&controller) });
    let mut tasks = JoinSet::new();
    if is_new {
        tasks.spawn(record_first_entry(Arc::clone(host)));
    }
    tasks.spawn(run_leader_tasks(raft.clone()));
    let relocation = members::relocation::Config {
        id: config.id,
        announce: config.announce.clone(),
        peers: config.peers.clone(),
        secret: config.secret.clone(),
    };
    tasks.spawn(members::relocation::run(raft.clone(), relocation));
    tasks.spawn(members::discovery::run(raft.clone()));
    tasks.spawn(members::reachability::run(raft.clone(), Arc::clone(&host.callers)));
    tasks.spawn(maintenance::run(raft.clone(), controller.clone()));
    tasks.spawn(watchdog::run(Arc::clone(&controller)));
    tasks.spawn(controller.run());
    let ended = tokio::select! {
        biased;
        () = &mut stop => Ok(None),
        why = raft.stopped() => Err(MetaError::Stopped(why)),
        removal = removal::wait(&raft, identity.store) => Ok(Some(removal)),
        () = host.renewed() => Err(MetaError::Renewed),
    };
    raft.stop().await;
    tasks.shutdown().await;
    if matches!(ended, Ok(None) | Err(MetaError::Renewed)) {
        let recorded = tokio::time::timeout(LAST_GENERATION_TIMEOUT, host.record_generation()).await;
        warn_unless_recorded(recorded.unwrap_or_else(|elapsed| Err(elapsed.into())));
    }
    ended
}

/// Starts a new generation of the store once it has a vote or an entry. A store that has an id but no log
/// founds a group, so it must not get back to that state unnoticed.
async fn record_first_entry(host: Arc<Host>) {
    while host.log.is_pristine() {
        tokio::time::sleep(FIRST_ENTRY_POLL_INTERVAL).await;
    }
    let recorded = async {
        // The log's writes are queued. Saving the identity again waits for them.
        host.log.save_identity(host.identity().await).await?;
        host.record_generation().await
    };
    warn_unless_recorded(recorded.await);
}

fn warn_unless_recorded(recorded: io::Result<()>) {
    if let Err(error) = recorded {
        tracing::warn!(%error, "the file `member` was not updated: check the disk of this server");
    }
}

/// While this server is the leader, founds the group if necessary and completes unfinished membership
/// changes.
async fn run_leader_tasks(raft: MetaRaft) {
    loop {
        // Poll instead of watching the leader: tokio wakes a watch channel's waiters in an order that a
        // simulation seed cannot reproduce (tests/sim).
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        if raft.leads().is_none() {
            continue;
        }
        if raft.state().group().is_none() {
            found(&raft).await;
        }
        if raft.voters().joint
            && let Err(status) = members::finish(&raft).await
        {
            tracing::debug!(why = status.message(), "the change of the members is not finished yet");
        }
    }
}

/// Founds the meta group by proposing a random group id. Two successive leaders may both try; the second
/// proposal is rejected, which is harmless.
async fn found(raft: &MetaRaft) {
    let env = raft.env();
    let (mut group, mut request) = ([0; 16], [0; 16]);
    env.random.fill(&mut group);
    env.random.fill(&mut request);
    let command = Command {
        request: RequestId(request),
        author: format!("meta {}", raft.me()),
        at: env.clock.wall(),
        leader: None,
        operation: Operation::Found { group: GroupId(group) },
    };
    match raft.propose(command).await {
        Ok(_) => tracing::info!(
            group = raft.state().group().map(tracing::field::display),
            "the meta group is founded"
        ),
        Err(error) => tracing::debug!(%error, "the founding is not committed yet"),
    }
}
