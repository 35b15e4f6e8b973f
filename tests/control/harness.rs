//! Runs meta servers and nodes inside the test process, each on its own runtime as if it were a separate
//! process.

use capstan_meta::bootstrap::Peer;
use capstan_meta::server::{self, MetaConfig};
use capstan_node::config::{Key, load};
use capstan_node::connection::accept;
use capstan_node::control::{self, ControlConfig, ControlError};
use capstan_node::core::NodeCore;
use capstan_node::persistence::identity::DataDir;
use capstan_node::services::peer_port;
use capstan_proto::auth::Secret;
use capstan_proto::env::{BootInstant, Env, HangSwitch, HangingDisk};
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::{redirect, transport, v1};
use capstan_proto::slot::Slot;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use capstan_tests::admin::run;
use capstan_tests::process::capstan;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::transport::Channel;
use tonic::{Response, Status};

pub(crate) use capstan_tests::wait::LIMIT;

/// A free port of the loopback address, below the range from which connections take theirs.
pub(crate) fn free_port() -> u16 {
    capstan_tests::process::free_port().expect("a free port")
}

/// Waits until something is so, and says what it was if it never is.
pub(crate) async fn until(what: &str, mut so: impl FnMut() -> bool) {
    eventually(what, async || so().then_some(())).await;
}

/// Polls until there is a value.
pub(crate) async fn eventually<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(found) = poll().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(LIMIT, waiting).await.unwrap_or_else(|_| panic!("never: {what}"))
}

struct Running {
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

/// A group of meta servers.
pub(crate) struct Metas {
    peers: Vec<Peer>,
    dirs: tempfile::TempDir,
    disks: Vec<HangSwitch>,
    running: Vec<Option<Running>>,
}

impl Metas {
    pub(crate) fn start(count: u64) -> Self {
        let peer = |id| Peer { id, address: format!("127.0.0.1:{}", free_port()) };
        let peers: Vec<Peer> = (1..=count).map(peer).collect();
        let dirs = tempfile::tempdir().expect("a temporary directory");
        let disks = peers.iter().map(|_| HangSwitch::default()).collect();
        let mut metas = Self { running: peers.iter().map(|_| None).collect(), peers, dirs, disks };
        metas.start_all();
        metas
    }

    pub(crate) fn start_all(&mut self) {
        for at in 0..self.peers.len() {
            let Peer { id, address } = self.peers[at].clone();
            let config = MetaConfig {
                id,
                listen: address,
                announce: None,
                monitor: Default::default(),
                dir: self.dirs.path().join(id.to_string()),
                peers: self.peers.clone(),
                founders: None,
                location: Default::default(),
                joins: false,
                secret: Secret::NONE,
            };
            let env = Env { disk: Arc::new(HangingDisk(self.disks[at].clone())), ..Env::real() };
            let (stop, stopped) = oneshot::channel();
            let thread = std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let stop = async {
                    let _ = stopped.await;
                };
                let ended = runtime.expect("a runtime").block_on(server::run(env, config, stop));
                ended.expect("a meta server ends when it is told to");
            });
            self.running[at] = Some(Running { stop, thread });
        }
    }

    pub(crate) fn list(&self) -> String {
        self.peers.iter().map(|peer| peer.address.clone()).collect::<Vec<_>>().join(",")
    }

    fn stop(&mut self, at: usize) {
        if let Some(Running { stop, thread }) = self.running[at].take() {
            let _ = stop.send(());
            thread.join().expect("a meta server does not panic");
        }
    }

    pub(crate) fn stop_all(&mut self) {
        // All are told first, so that none takes over meanwhile.
        let running: Vec<Running> = self.running.iter_mut().filter_map(Option::take).collect();
        let (stops, threads): (Vec<_>, Vec<_>) = running.into_iter().map(|r| (r.stop, r.thread)).unzip();
        for stop in stops {
            let _ = stop.send(());
        }
        threads.into_iter().for_each(|thread| thread.join().expect("a meta server does not panic"));
    }

    async fn leader(&self) -> (u64, usize) {
        let leader = self.state().await.leader;
        (leader, self.peers.iter().position(|peer| peer.id == leader).expect("the leader is a member"))
    }

    /// The address of the leader, and whether its disk answers: that is the test's to say.
    pub(crate) async fn disk_of_leader(&self) -> (String, HangSwitch) {
        let (_, at) = self.leader().await;
        (self.peers[at].address.clone(), self.disks[at].clone())
    }

    /// Names the leader last from now on: a watch that cannot reach it goes to the first. Says whether its
    /// disk answers.
    pub(crate) async fn name_the_leader_last(&mut self) -> HangSwitch {
        let (_, at) = self.leader().await;
        self.peers.rotate_left(at + 1);
        self.disks.rotate_left(at + 1);
        self.running.rotate_left(at + 1);
        self.disks[0].clone()
    }

    pub(crate) async fn stop_leader(&mut self) -> u64 {
        let (leader, at) = self.leader().await;
        tokio::task::block_in_place(|| self.stop(at));
        leader
    }

    /// The first answer of any server, each asked in turn on a connection of its own.
    async fn first_answer<T>(&self, ask: impl AsyncFn(Channel) -> Option<T>) -> T {
        let round = async || {
            for peer in &self.peers {
                let channel = transport::channel(&Env::real(), &Secret::NONE, &peer.address);
                if let Some(answer) = ask(channel.expect("an address")).await {
                    return Some(answer);
                }
            }
            None
        };
        eventually("the meta group answers", round).await
    }

    /// The same for the admin service, whose only errors may be those that send a client to another server.
    async fn ask<T>(&self, call: impl AsyncFn(AdminClient<Channel>) -> Result<Response<T>, Status>) -> T {
        let is_redirect =
            |status: &Status| redirect::try_the_next(status) || redirect::leader(status).is_some();
        let ask = async |channel| {
            let asked =
                tokio::time::timeout(Duration::from_secs(6), call(AdminClient::new(channel))).await.ok()?;
            asked.inspect_err(|status| assert!(is_redirect(status), "{status:?}")).ok()
        };
        self.first_answer(ask).await.into_inner()
    }

    pub(crate) async fn state(&self) -> v1::StateReply {
        self.ask(async |mut admin| admin.state(v1::StateRequest { linearizable: true }).await).await
    }

    /// All that has been decided, oldest first.
    pub(crate) async fn history(&self) -> Vec<v1::HistoryEvent> {
        let request = || v1::HistoryRequest { linearizable: true, ..v1::HistoryRequest::default() };
        self.ask(async |mut admin| admin.history(request()).await).await.events
    }

    /// A supervisor's word that the process with this token has ended.
    pub(crate) async fn dead(&self, node: NodeId, token: SpawnToken) -> v1::DeadReply {
        let request =
            v1::DeadRequest { node: node.0.to_vec().into(), token: token.0.to_vec().into(), exit: None };
        self.of_any(async |mut nodes| nodes.dead(request.clone()).await).await
    }

    /// What a `capstan` verb says to these servers, and whether it ended well.
    pub(crate) fn verb(&self, args: &[&str]) -> (bool, String) {
        let (code, out, err) = run(capstan(args).args(["--meta", &self.list()]));
        (code == 0, out + &err)
    }

    /// What a registration gets that a test has made by hand.
    pub(crate) async fn register(&self, request: &v1::RegisterRequest) -> v1::RegisterReply {
        self.of_any(async |mut nodes| nodes.register(request.clone()).await).await
    }

    /// What the first meta server says that answers.
    async fn of_any<T>(&self, ask: impl AsyncFn(NodesClient<Channel>) -> Result<Response<T>, Status>) -> T {
        self.first_answer(async |channel| ask(NodesClient::new(channel)).await.ok()).await.into_inner()
    }

    /// The numbers of the meta servers.
    pub(crate) async fn members(&self) -> Vec<u64> {
        let reply = self.ask(async |mut admin| admin.members(v1::MembersRequest::default()).await).await;
        reply.members.into_iter().map(|member| member.id).collect()
    }

    /// Takes in the meta server at an address; the answer comes when it has copied the state.
    pub(crate) fn take_in(&self, address: String) -> impl Future<Output = Result<(), Status>> + use<> {
        let channel = transport::channel(&Env::real(), &Secret::NONE, &self.peers[0].address);
        let channel = channel.expect("an address");
        let fresh = v1::Member { address, ..v1::Member::default() };
        let request = v1::ChangeMembersRequest {
            request_id: vec![7; 16].into(),
            author: "test".to_owned(),
            change: Some(v1::change_members_request::Change::Add(fresh)),
        };
        async move { AdminClient::new(channel).change_members(request).await.map(drop) }
    }

    pub(crate) async fn propose(&self, verb: v1::verb::Verb) {
        let mut id = [0; 16];
        Env::real().random.fill(&mut id);
        let request = v1::ProposeRequest {
            request_id: id.to_vec().into(),
            author: "test".to_owned(),
            obeys: None,
            verb: Some(v1::Verb { verb: Some(verb) }),
        };
        let reply = self.ask(async |mut admin| admin.propose(request.clone()).await).await;
        assert!(reply.done, "{reply:?}");
    }

    pub(crate) async fn set(&self, name: &str, value: &str) {
        let setting = v1::Setting { name: name.to_owned(), value: value.to_owned() };
        self.propose(v1::verb::Verb::SetSetting(setting)).await;
    }

    /// Makes primaries serve only under grants, which last long enough to outlast an election. `node` must
    /// have registered.
    pub(crate) async fn use_grants_only(&self, node: &Node) {
        until("the level is raised", || node.core.engine.topology().level == Level::NEWEST).await;
        self.set("cluster-serve-without-meta", "no").await;
        self.set("cluster-node-timeout", &FAILURE_TIMEOUT_FLOOR_MS.to_string()).await;
    }

    /// The node founds a shard that owns every slot.
    pub(crate) async fn give_all_slots(&self, node: NodeId) {
        let (node, shard) = (node.0.to_vec(), vec![7u8; 20]);
        self.propose(v1::verb::Verb::Join(v1::JoinVerb {
            node: node.into(),
            shard: None,
            new_shard: shard.clone().into(),
        }))
        .await;
        let all = v1::SlotRun { first: 0, last: 16383, owner: None };
        self.propose(v1::verb::Verb::AddSlots(v1::AddSlotsVerb { shard: shard.into(), runs: vec![all] }))
            .await;
    }
}

impl Drop for Metas {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop_all();
        }
    }
}

/// A node's control path, without its client port.
pub(crate) struct Node {
    pub(crate) core: Arc<NodeCore>,
    running: tokio::task::JoinHandle<Result<(), ControlError>>,
}

impl Node {
    pub(crate) fn start(metas: &Metas, dir: PathBuf) -> Self {
        Self::within(Env::real(), metas, dir)
    }

    /// A node with these rules, this disk, clock and net.
    pub(crate) fn within(env: Env, metas: &Metas, dir: PathBuf) -> Self {
        Self::running(Self::core(env, metas, dir))
    }

    /// A node that acts as if its client port listened on every IPv4 address.
    pub(crate) fn on_wildcard(env: Env, metas: &Metas, dir: PathBuf) -> Self {
        let core = Self::core(env, metas, dir);
        core.engine.local.bound.set(vec![std::net::Ipv4Addr::UNSPECIFIED.into()]).expect("not bound yet");
        Self::running(core)
    }

    /// A node that also serves its peer port, so that it can be a witness.
    pub(crate) async fn with_peer_port(metas: &Metas, dir: PathBuf) -> Self {
        let core = Self::core(Env::real(), metas, dir);
        // No peer port belongs to this client port, so the system picks a free one.
        core.engine.set_port(u16::MAX);
        for listener in peer_port::bind(&core.control.services, &Secret::NONE).await.expect("a free port") {
            tokio::spawn(peer_port::run(Arc::clone(&core.control.services), listener, Secret::NONE));
        }
        Self::running(core)
    }

    fn core(env: Env, metas: &Metas, dir: PathBuf) -> Arc<NodeCore> {
        let flags = [
            ("port", free_port().to_string()),
            ("meta", metas.list()),
            // No batcher runs here.
            ("appendonly", "no".to_owned()),
            ("dir", dir.to_string_lossy().into_owned()),
        ];
        let flags = flags.into_iter().map(|(name, value)| (name.to_owned(), value));
        let config = load::load(None, |_| None, flags).expect("good settings");
        NodeCore::new(env, config)
    }

    fn running(core: Arc<NodeCore>) -> Self {
        let running =
            tokio::spawn(control::run_on_own_thread(Arc::clone(&core.control), ControlConfig::default()));
        Self { core, running }
    }

    /// Opens a client port and connects to it.
    pub(crate) async fn client(&self) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(accept::clients(Arc::clone(&self.core), listener));
        TcpStream::connect(address).await.expect("it listens")
    }

    pub(crate) async fn id(&self) -> NodeId {
        until("the node knows its id", || self.core.engine.id().is_some()).await;
        *self.core.engine.id().expect("just seen")
    }

    /// Its row is in its own copy of the cluster state.
    pub(crate) async fn registered(&self) -> NodeId {
        let id = self.id().await;
        // Until then it shows a row of incarnation 0.
        let is_there =
            || self.core.engine.topology().nodes.get(&id).is_some_and(|row| row.incarnation.counter > 0);
        until("the node is registered", is_there).await;
        id
    }

    pub(crate) fn now(&self) -> BootInstant {
        self.core.engine.env.clock.boot()
    }

    pub(crate) fn serves(&self) -> bool {
        self.core.engine.serving.covers(self.now())
    }

    pub(crate) fn owns(&self, slot: u16) -> bool {
        let slot = Slot::new(slot).expect("a slot");
        let lane = self.core.engine.lanes.lock(self.core.engine.lanes.of(slot));
        lane.slot(slot).access() == capstan_node::store::Access::Mine
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.running.is_finished()
    }

    /// Waits until the node has exited by itself and its directory is unlocked, and returns the reason.
    pub(crate) async fn ended(self) -> Result<(), ControlError> {
        let why =
            tokio::time::timeout(LIMIT, self.running).await.expect("it ends").expect("it does not panic");
        is_free(&self.core).await;
        why
    }

    /// Stops the node as if its process exited, and waits until its directory is unlocked.
    pub(crate) async fn stop(mut self) {
        self.end().await;
    }

    /// Like `stop`, but the node can still be inspected afterwards.
    pub(crate) async fn end(&mut self) {
        self.core.engine.stopping.begin();
        let ended = tokio::time::timeout(LIMIT, &mut self.running).await.expect("it ends");
        ended.expect("it does not panic").expect("it ends when it is told to");
        is_free(&self.core).await;
    }
}

/// What a node was writing when it ended, a process would have finished or not begun.
async fn is_free(core: &NodeCore) {
    let dir = core.engine.config.text(Key::Dir);
    until("its directory is unlocked", || DataDir::open(&Env::real(), &dir).is_ok()).await;
}
