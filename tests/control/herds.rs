//! Tests of costs that would be too high at the scale of a thousand nodes: connections, idle sockets, and
//! changes that concern other nodes.

use super::harness::{Metas, Node, eventually, free_port, until};
use super::leases::{dir, long_lease, primary_under};
use capstan_node::control::client::MetaGroup;
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{BoxFuture, Env, Listener, Net, RealNet, Stream};
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::{transport, v1};
use capstan_proto::rules::Rules;
use capstan_tests::process::capstan_binary;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// A meta server that waits to be taken into a group, so that it knows no leader. It may open 256 files, and
/// 1,000 if it asks.
async fn leaderless(dir: &tempfile::TempDir) -> (Child, String) {
    let port = free_port();
    let child = Command::new("/bin/sh")
        .args(["-c", "ulimit -Sn 256 && ulimit -Hn 1000 && exec \"$@\"", "-"])
        .arg(capstan_binary().expect("the capstan binary"))
        .args(["meta", "--join", "--id", "4", "--port", &port.to_string(), "--dir", "meta"])
        .current_dir(dir)
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    let address = format!("127.0.0.1:{port}");
    let dial = async || transport::dial(&Env::real(), Service::Meta, &Secret::NONE, &address).await.ok();
    eventually("it listens", dial).await;
    (child.expect("a shell"), address)
}

#[tokio::test]
async fn idle_sockets_do_not_block_new_connections() {
    RealNet::raise_descriptors().expect("up to the hard limit");
    let dir = dir();
    let (server, address) = leaderless(&dir).await;
    let process = format!("/proc/{}", server.id().expect("it runs"));
    let limits = std::fs::read_to_string(format!("{process}/limits")).expect("Linux");
    assert!(limits.lines().any(|line| line.contains("open files") && !line.contains("256")), "{limits}");
    let mut silent = Vec::new();
    for count in 0..1000 {
        silent.push(TcpStream::connect(&address).await.expect("it listens"));
        // The first byte tells a server from a gRPC client. The greeting shows that both sockets were
        // accepted.
        let mut socket = TcpStream::connect(&address).await.expect("it listens");
        socket.write_u8(b'c').await.expect("it is open");
        socket.read_u8().await.expect("each is greeted");
        silent.push(socket);
        if count % 100 == 99 {
            let open = std::fs::read_dir(format!("{process}/fd")).expect("Linux").count();
            assert!(open < 750, "strangers hold {open} of its 1,000 descriptors");
        }
    }
    transport::dial(&Env::real(), Service::Meta, &Secret::NONE, &address).await.expect("a node comes in");
}

/// Wraps the real network, and counts the connections that are opened.
#[derive(Default)]
struct Counted(AtomicU32);

impl Net for Counted {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.0.fetch_add(1, SeqCst);
        RealNet.connect(to)
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

#[tokio::test]
async fn a_meta_server_that_knows_no_leader_is_asked_again_on_the_same_connection() {
    let (dir, net) = (dir(), Arc::new(Counted::default()));
    let (_server, address) = leaderless(&dir).await;
    let env = Env { net: net.clone(), ..Env::real() };
    let group = MetaGroup::new(&env, &Secret::NONE, &address).expect("an address");
    for _ in 0..20 {
        let mut admin = AdminClient::new(group.pick().expect("a channel").1);
        group.failed(&address, &admin.members(v1::MembersRequest {}).await.expect_err("it is in no group"));
    }
    // One, unless a busy machine has let a ping wait.
    assert!(net.0.load(SeqCst) <= 3, "{:?} connections", net.0);
}

async fn until_confirmed(metas: &Metas, node: &Node) {
    let (id, index) = (node.id().await, node.core.engine.topology().version.index);
    let has = |report: v1::NodeReport| {
        let confirmed = report.last.and_then(|said| said.confirmed);
        report.node[..] == id.0 && confirmed.is_some_and(|confirmed| confirmed.index >= index)
    };
    let confirmed = async || metas.state().await.reports.into_iter().any(has).then_some(());
    eventually("it confirms what it knows", confirmed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_to_other_shards_is_confirmed_without_locking_a_lane() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary_under(Rules::ALL, &metas, &dir).await;
    // A lease that expired on a busy machine would change the shard's row.
    long_lease(&metas, &node).await;
    until("the level is raised", || node.core.engine.topology().level == capstan_proto::level::Level::NEWEST)
        .await;
    // That changes its own row, which does affect its lanes.
    let own = node.id().await;
    let is_recorded = || node.core.engine.topology().nodes[&own].holding != Default::default();
    until("the state says whether it keeps a log", is_recorded).await;
    until_confirmed(&metas, &node).await;
    let lane = node.core.engine.lanes.lock_long(5);
    let other = Node::start(&metas, dir.path().join("other"));
    let id = other.registered().await;
    until("it knows of the other", || node.core.engine.topology().nodes.contains_key(&id)).await;
    until_confirmed(&metas, &node).await;
    assert!(!lane.is_stale());
    drop(lane);
    other.stop().await;
    node.stop().await;
}
