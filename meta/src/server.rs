//! One meta server from start to stop: its folder, its port, its seat in the group, and how it leaves.
//!
//! Numbered list of a start: 1 the folder's lock; 2 the store, read whole; 3 the port, open for whoever asks who is
//! there; 4 a seat ([`crate::bootstrap`]); 5 Raft; 6 the group's identity, if there is none; 7 leases. It stops when it
//! is told to, when openraft cannot go on (its storage failed), or when it was removed from the group.

use crate::bootstrap::{self, Peer, Seat};
use crate::controller::Controller;
use crate::host::{Host, Seated};
use crate::maintenance;
use crate::members;
use crate::monitor::Monitor;
use crate::raft::wire::End;
use crate::raft::{Found, Identity, Links, LogStore, Machine, MetaRaft, StoreToken};
use crate::services::{AdminService, Gate, HealthService, NodesService, RaftService, WatchService};
use crate::state::{Body, Command};
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{Env, FolderLock, Listener, Store};
use capstan_proto::ids::{GroupId, RequestId};
use capstan_proto::rpc::door::Door;
use capstan_proto::rpc::transport::{MESSAGE_MAX, PING_EVERY, PING_TIMEOUT, incoming, is_loopback};
use capstan_proto::rpc::{DESCRIPTORS, v1};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;

/// The largest request for health or reflection, which anybody may send.
const OPEN_MESSAGE_MAX: usize = 4 << 10;
/// After the stop open calls get so long to end.
const DRAIN_LIMIT: Duration = Duration::from_millis(500);
/// After the stop the store's writer gets so long to end, so that the folder can be opened again.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);
const RELEASE_LOOK_EVERY: Duration = Duration::from_millis(5);
/// How often a leader looks whether something is left to do: the founding, a half change of the members.
const DUTY_EVERY: Duration = Duration::from_millis(100);
/// A server that finds itself removed says so after it has been so for this long.
const REMOVED_LOOK_EVERY: Duration = Duration::from_millis(200);

/// What a meta server is started with.
#[derive(Debug, Clone)]
pub struct MetaConfig {
    /// Its number among the founders; without `peers` it founds a group of its own under it.
    pub id: u64,
    /// Where it listens, HOST:PORT.
    pub listen: String,
    /// How the others reach it; none: where it listens.
    pub announce: Option<String>,
    /// What a metrics port reads this server through.
    pub monitor: Monitor,
    /// Its folder.
    pub dir: PathBuf,
    /// The founders of a new group, this one among them; none: a group of one.
    pub peers: Vec<Peer>,
    /// It waits to be taken in by a group that is there, and founds none.
    pub joins: bool,
    /// The secret of the cluster; none: loopback only.
    pub secret: Secret,
}

/// Why a meta server does not start, or does not go on.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// What it was started with makes no sense.
    #[error("{0}")]
    Config(String),
    /// Without a secret anybody could rule the cluster.
    #[error(
        "without a cluster secret a meta server listens on loopback only, not on {0}: give it --secret-file"
    )]
    Open(String),
    /// Another process has the folder.
    #[error("another process uses {dir}: stop it first", dir = .0.display())]
    InUse(PathBuf),
    /// The folder, or the store in it, cannot be used.
    #[error("{dir}: {error}", dir = .dir.display())]
    Folder {
        /// Which.
        dir: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// The port cannot be had.
    #[error("cannot listen on {at}: {error}")]
    Listen {
        /// Where.
        at: String,
        /// Why.
        error: io::Error,
    },
    /// openraft stopped: its storage failed. What was acknowledged is on the other servers.
    #[error("this meta server cannot continue: {0}")]
    Stopped(String),
    /// The leader said so, for an operator: the process is to go on as the program that now lies at its path.
    #[error("this meta server is restarting")]
    Renewed,
    /// Another member said so, or the membership does.
    #[error("this server was removed from the meta group; its directory can be deleted")]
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

/// Async code is compiled in the crate that awaits it. Behind this box the whole server is compiled once, here, and not again in
/// every binary and test that runs one.
#[inline(never)]
fn run_boxed(env: Env, config: MetaConfig, stop: Boxed<'_, ()>) -> Boxed<'_, Result<(), MetaError>> {
    Box::pin(run_until(env, config, stop))
}

async fn run_until(env: Env, config: MetaConfig, stop: Boxed<'_, ()>) -> Result<(), MetaError> {
    let config = checked(config)?;
    let (lock, opened) = open(&env, &config).await?;
    let listen = |error| MetaError::Listen { at: config.listen.clone(), error };
    let listener = env.net.listen(&config.listen).await.map_err(listen)?;
    let held = Arc::downgrade(&opened.store);
    let ended = serve(&env, &config, opened, listener, stop).await;
    released(&held).await;
    drop(lock);
    ended
}

struct Opened {
    store: Arc<dyn Store>,
    log: LogStore,
    machine: Arc<Machine>,
    identity: Identity,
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

async fn open(env: &Env, config: &MetaConfig) -> Result<(Arc<dyn FolderLock>, Opened), MetaError> {
    let folder = |error| MetaError::Folder { dir: config.dir.clone(), error };
    let dir = config.dir.clone();
    let lock = env.on_disk(move |disk| disk.lock_folder(&dir)).await.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => MetaError::InUse(config.dir.clone()),
        _ => folder(error),
    })?;
    let dir = config.dir.join("store");
    let opening = env.on_disk(move |disk| {
        let store = disk.open_store(&dir)?;
        let (log, found) = LogStore::open(Arc::clone(&store))?;
        let Found { identity, snapshot } = found;
        Ok((store, log, identity, Machine::open(snapshot.as_deref())?))
    });
    let (store, log, identity, machine) = opening.await.map_err(folder)?;
    let identity = match identity {
        Some(identity) => identity,
        None => {
            let fresh = Identity { store: StoreToken::draw(&*env.random), seat: None };
            log.save_identity(fresh).await.map_err(folder)?;
            fresh
        }
    };
    Ok((lock, Opened { store, log, machine, identity }))
}

async fn serve(
    env: &Env,
    config: &MetaConfig,
    opened: Opened,
    listener: Box<dyn Listener>,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), MetaError> {
    let Opened { store: _, log, machine, identity } = opened;
    let links = Links::new(env.clone(), config.secret.clone());
    let address = config.announce.clone().unwrap_or_else(|| config.listen.clone());
    let peers = config.peers.iter().map(ToString::to_string).collect();
    let host = Arc::new(Host::new(env.clone(), (address, peers), (log, machine, links), identity));
    config.monitor.attach(&host);
    let (end_port, port_ends) = tokio::sync::oneshot::channel::<()>();
    let door = Door::new(env, &config.secret, Service::Meta);
    let port = tokio::spawn(answer(door, Arc::clone(&host), listener, async {
        let _ = port_ends.await;
    }));
    let ended = take_part(&host, config, stop).await;
    host.stop();
    let _ = end_port.send(());
    let abort = port.abort_handle();
    if tokio::time::timeout(DRAIN_LIMIT, port).await.is_err() {
        abort.abort();
    }
    ended
}

/// Answers on the port until told to end.
async fn answer(door: Door, host: Arc<Host>, listener: Box<dyn Listener>, end: impl Future<Output = ()>) {
    let gate = services(&host);
    let server = Server::builder()
        .http2_keepalive_interval(Some(PING_EVERY))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .tcp_nodelay(true);
    if let Err(error) = server.serve_with_incoming_shutdown(gate, incoming(door, listener), end).await {
        tracing::error!(%error, "the listener has failed");
    }
}

/// All services, behind the check of who may call them.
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
    Gate::new(Arc::clone(host), |most| {
        open.clone()
            .add_service(sized!(v1::raft_server::RaftServer::new(RaftService(Arc::clone(host))), most))
            .add_service(sized!(v1::nodes_server::NodesServer::new(NodesService(Arc::clone(host))), most))
            .add_service(sized!(admin.clone(), most))
            .add_service(sized!(watch.clone(), most))
            .prepare()
    })
}

/// Adds both versions of gRPC reflection: older clients know only the first.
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

async fn take_part(
    host: &Arc<Host>,
    config: &MetaConfig,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), MetaError> {
    tokio::pin!(stop);
    let folder = |error| MetaError::Folder { dir: config.dir.clone(), error };
    let identity = host.identity().await;
    let seat = match identity.seat {
        Some(id) if !host.log.is_pristine() => Seat { id, founders: None },
        _ => tokio::select! {
            biased;
            seat = bootstrap::wait_for_seat(host, config.id, &config.peers) => seat.map_err(folder)?,
            () = &mut stop => return Ok(()),
        },
    };
    let me = End { id: seat.id, store: identity.store };
    let started =
        MetaRaft::start(&host.env, me, host.log.clone(), Arc::clone(&host.machine), host.links.clone());
    let raft = started.await.map_err(|fatal| MetaError::Stopped(fatal.to_string()))?;
    if let Some(founders) = seat.founders {
        // A restart between this and the first entry of the log does it again.
        raft.initialize(founders).await.map_err(MetaError::Stopped)?;
    }
    tracing::info!(number = seat.id, address = host.address, "this server is a member of the meta group");
    let controller = Controller::new(&host.env, raft.clone());
    host.sit(Seated { raft: raft.clone(), controller: Arc::clone(&controller) });
    let mut leading = JoinSet::new();
    leading.spawn(duties(raft.clone()));
    let relocation = members::relocation::Config {
        id: config.id,
        announce: config.announce.clone(),
        peers: config.peers.clone(),
        secret: config.secret.clone(),
    };
    leading.spawn(members::relocation::run(raft.clone(), relocation));
    leading.spawn(maintenance::run(raft.clone(), controller.clone()));
    leading.spawn(controller.run());
    let ended = tokio::select! {
        biased;
        () = &mut stop => Ok(()),
        why = raft.stopped() => Err(MetaError::Stopped(why)),
        () = removed(&raft, host) => Err(MetaError::Removed),
        () = host.renewed() => Err(MetaError::Renewed),
    };
    raft.stop().await;
    leading.shutdown().await;
    ended
}

/// What is left to do for whoever leads.
async fn duties(raft: MetaRaft) {
    loop {
        // Not the leader's watch: tokio wakes those who wait for one in an order that no seed reaches (tests/sim).
        tokio::time::sleep(DUTY_EVERY).await;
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

/// Gives the group its identity. Two leaders in turn may both try: the second is rejected, which is as good.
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
        body: Body::Found { group: GroupId(group) },
    };
    match raft.propose(command).await {
        Ok(_) => tracing::info!(
            group = raft.state().group().map(tracing::field::display),
            "the meta group is founded"
        ),
        Err(error) => tracing::debug!(%error, "the founding is not committed yet"),
    }
}

/// Returns when this server was removed: its own membership says so, or another member does.
async fn removed(raft: &MetaRaft, host: &Host) {
    let mut told = host.links.removed();
    loop {
        if *told.borrow_and_update() || raft.was_removed(raft.me().0) {
            return;
        }
        tokio::select! {
            biased;
            _ = told.changed() => {}
            () = tokio::time::sleep(REMOVED_LOOK_EVERY) => {}
        }
    }
}

/// Waits until nobody holds the store any more: its file can be opened again.
async fn released(store: &Weak<dyn Store>) {
    let gone = async {
        while store.strong_count() > 0 {
            tokio::time::sleep(RELEASE_LOOK_EVERY).await;
        }
    };
    if tokio::time::timeout(RELEASE_LIMIT, gone).await.is_err() {
        tracing::warn!("the store is still open at shutdown");
    }
}
