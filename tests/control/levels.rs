//! Tests of the feature level with running meta servers and nodes.

use super::harness::{LIMIT, Metas, Node, free_port, until};
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::Env;
use capstan_proto::level::Level;
use capstan_proto::rpc::authenticator::Authenticator;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::v1::raft_server::{Raft, RaftServer};
use capstan_proto::rpc::v1::watch_client::WatchClient;
use capstan_proto::rpc::{transport, v1};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::{Code, Request, Response, Status};

/// The first release has no feature levels, so it does not report one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_rises_once_all_support_it_and_older_releases_are_refused() {
    let (metas, dir) = (Metas::start(1), tempfile::tempdir().expect("a temporary directory"));
    let node = Node::start(&metas, dir.path().join("node"));
    let id = node.registered().await;
    metas.give_all_slots(id).await;
    until("the level is raised", || node.core.engine.topology().level == Level::NEWEST).await;
    until("the log's writers use it", || node.core.engine.lanes.open_batch().level() == Level::NEWEST).await;
    until("it serves", || node.serves() && node.owns(0)).await;

    let row = node.core.engine.topology().nodes[&id].clone();
    let channel = transport::channel(&Env::real(), &Secret::NONE, &metas.list()).expect("an address");
    let old = v1::RegisterRequest {
        node: vec![9; 20].into(),
        token: vec![9; 16].into(),
        place: Some((&row.place).into()),
        addresses: Some(v1::Addresses { port: free_port().into(), ..(&row.addresses).into() }),
        ..v1::RegisterRequest::default()
    };
    let refused = NodesClient::new(channel.clone()).register(old).await.expect_err("too old");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("start a newer capstan"), "{refused}");
    let watched = WatchClient::new(channel).watch(v1::WatchRequest::default()).await.expect_err("too old");
    assert_eq!(watched.code(), Code::FailedPrecondition);
    assert!(watched.message().contains("field `level`"), "{watched}");
    node.stop().await;
}

/// The envelope kinds between meta servers for a status query and, below, an invitation to join.
const STATUS: u32 = 5;
const INVITE: u32 = 6;
/// Longer than the leader's one-second interval for checking whether the level can be raised. The leader
/// waits somewhat longer still for the answer to an invitation.
const BEYOND_LEVEL_CHECK: Duration = Duration::from_millis(1250);

/// A mock meta server of the first release. It handles only the messages sent before it joins a group.
#[derive(Default)]
struct OldServer {
    statuses: AtomicU64,
    invited: Notify,
    accept_invitation: Notify,
}

struct Port(Arc<OldServer>);

#[tonic::async_trait]
impl Raft for Port {
    async fn call(&self, asked: Request<v1::Envelope>) -> Result<Response<v1::Envelope>, Status> {
        let v1::Envelope { version, kind, .. } = asked.into_inner();
        match kind {
            STATUS => {
                self.0.statuses.fetch_add(1, SeqCst);
            }
            INVITE => {
                self.0.invited.notify_one();
                self.0.accept_invitation.notified().await;
            }
            _ => return Err(Status::unavailable("it stays behind")),
        }
        // A `ServerStatus` with only `store` and `pristine`: this server predates feature levels.
        let body = [&[0x0a_u8, 16][..], &[9; 16], &[0x18, 1]].concat();
        Ok(Response::new(v1::Envelope { version, kind, body: body.into() }))
    }
}

impl OldServer {
    async fn start() -> (Arc<Self>, String) {
        let (env, server) = (Env::real(), Arc::new(Self::default()));
        let address = format!("127.0.0.1:{}", free_port());
        let listener = env.net.listen(&address).await.expect("a free port");
        let door = Authenticator::new(&env, &Secret::NONE, Service::Meta);
        let serving = tonic::transport::Server::builder()
            .add_service(RaftServer::new(Port(Arc::clone(&server))))
            .serve_with_incoming(transport::incoming(door, listener));
        tokio::spawn(serving);
        (server, address)
    }
}

async fn level(metas: &Metas) -> u32 {
    let rows = metas.state().await.rows.into_iter();
    let level =
        |row: v1::Row| if let Some(v1::row::Row::Level(level)) = row.row { Some(level) } else { None };
    rows.filter_map(level).max().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn joining_old_meta_server_keeps_the_level_from_rising() {
    // On a very slow machine the level may rise first, or the invitation may time out. Then retry with a new
    // group.
    for _ in 0..9 {
        let metas = Metas::start(1);
        let (old, address) = OldServer::start().await;
        metas.state().await;
        let mut joining = tokio::spawn(metas.take_in(address));
        let invited = tokio::select! {
            biased;
            () = old.invited.notified() => true,
            _ = &mut joining => false,
        };
        if !invited {
            continue;
        }
        // It was looked at, and has not joined yet: who looks now whether all read the next level does not
        // find it.
        let raised = async { while level(&metas).await < Level::NEWEST.0 {} };
        let _ = tokio::time::timeout(BEYOND_LEVEL_CHECK, raised).await;
        old.accept_invitation.notify_one();
        let joined = async { while metas.members().await.len() < 2 && !joining.is_finished() {} };
        tokio::time::timeout(LIMIT, joined).await.expect("it joins, or is refused");
        if joining.is_finished() {
            continue;
        }
        assert!(level(&metas).await < Level::NEWEST.0, "it cannot read what is written now");
        let asked = old.statuses.load(SeqCst) + 2;
        until("the leader has asked it what it reads", || old.statuses.load(SeqCst) >= asked).await;
        assert!(level(&metas).await < Level::NEWEST.0, "the level was raised above a member");
        joining.abort();
        return;
    }
    panic!("it was never taken in");
}
