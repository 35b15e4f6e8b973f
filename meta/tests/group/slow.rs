//! A server behind a slow link or on a slow disk catches up, and then forms a quorum with the leader. A group
//! on slow disks elects a leader.

use crate::asker::{Answer, Call, TestClient};
use crate::servers::{Server, unstarted_group};
use capstan_proto::env::{BoxFuture, Listener, MemDisk, Net, RealNet, Stream};
use capstan_proto::rpc::v1::{self, admin_client::AdminClient};
use capstan_proto::timing::ELECTION_MAX_MS;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

const LIMIT: Duration = Duration::from_secs(90);
/// The link carries this many bytes per [`TICK`], or 3.3 Mbit/s.
const TICK_BYTES: usize = 8 << 10;
const TICK: Duration = Duration::from_millis(20);
/// More than two seconds on the link, which is longer than an election timeout.
const LIBRARY_BYTES: usize = 900_000;

/// A network in which each connection to this address sends slowly.
struct SlowTo(String);

impl Net for SlowTo {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = RealNet.connect(to).await?;
            if to != self.0 {
                return Ok(stream);
            }
            let (near, far) = tokio::io::duplex(1 << 20);
            tokio::spawn(forward_slowly(Box::new(far), stream));
            Ok(Box::new(near) as Stream)
        })
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

async fn forward_slowly(client: Stream, server: Stream) {
    let (mut requests, mut to_client) = tokio::io::split(client);
    let (mut replies, mut to_server) = tokio::io::split(server);
    let send = async {
        let mut buffer = vec![0; TICK_BYTES];
        while let Ok(count @ 1..) = requests.read(&mut buffer).await {
            tokio::time::sleep(TICK.mul_f64(count as f64 / TICK_BYTES as f64)).await;
            if to_server.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = send => {}
        _ = tokio::io::copy(&mut replies, &mut to_client) => {}
    }
}

fn group_with_slow_link_to_third() -> Vec<Server> {
    let mut servers = unstarted_group(3);
    let slow = servers[2].address().to_owned();
    for server in &mut servers {
        server.env.net = Arc::new(SlowTo(slow.clone()));
    }
    servers
}

/// Waits until the leader reports that every server has all entries.
async fn wait_until_caught_up(servers: &[Server]) {
    let mut askers: Vec<_> = servers.chunks(1).map(TestClient::of).collect();
    let deadline = askers[0].env.clock.boot().after(LIMIT);
    loop {
        for asker in &mut askers {
            let group = asker.members().await;
            if let Ok(group) = &group
                && group.quorum
                && group.answered_by == group.leader
                && group.members.iter().all(|member| member.reachable && member.lag == 0)
            {
                return;
            }
            assert!(asker.env.clock.boot() < deadline, "a server does not catch up: {group:?}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn load_library(asker: &mut TestClient, bytes: usize) {
    let mut code = vec![0; bytes];
    asker.env.random.fill(&mut code);
    let functions = vec![v1::Function { name: "one".to_owned(), ..Default::default() }];
    let libraries = vec![v1::Library { name: "app".to_owned(), code: code.into(), functions }];
    let change = Some(v1::library_change::Change::Replace(v1::LibraryList { libraries }));
    let request = v1::ProposeRequest {
        request_id: asker.fresh_id().0.to_vec().into(),
        author: "test".to_owned(),
        obeys: None,
        verb: Some(v1::Verb { verb: Some(v1::verb::Verb::Libraries(v1::LibraryChange { change })) }),
    };
    let call = |mut admin: AdminClient<Channel>| -> Call<_> {
        let request = request.clone();
        Box::pin(async move { admin.propose(request).await })
    };
    let reply = asker.ask(LIMIT, call).await.expect("a quorum");
    assert!(reply.done, "{}", reply.rejected_why);
}

async fn commit_setting(asker: &mut TestClient) {
    let answer = asker.set(asker.fresh_id(), "1000", LIMIT).await;
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
}

/// Starts the group, and kills the third server once the feature level allows libraries.
async fn start_and_kill_third(servers: &mut [Server]) -> TestClient {
    servers.iter_mut().for_each(Server::start);
    let mut asker = TestClient::of(&servers[..2]);
    let deadline = asker.env.clock.boot().after(LIMIT);
    let allows_libraries = |row: &v1::Row| matches!(row.row, Some(v1::row::Row::Level(6..)));
    while !asker.state().await.rows.iter().any(allows_libraries) {
        assert!(asker.env.clock.boot() < deadline, "the feature level does not rise");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    wait_until_caught_up(servers).await;
    servers[2].kill();
    asker
}

/// Starts the third server, waits until it has caught up, and kills the other follower.
async fn replace_follower_by_third(servers: &mut [Server]) -> TestClient {
    servers[2].start();
    wait_until_caught_up(servers).await;
    let mut asker = TestClient::of(servers);
    let follower = usize::from(asker.leader().await == 1);
    servers[follower].kill();
    commit_setting(&mut asker).await;
    asker
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn log_entries_cross_a_slow_link_even_if_one_takes_longer_than_an_election_timeout() {
    let mut servers = group_with_slow_link_to_third();
    let mut asker = start_and_kill_third(&mut servers).await;
    for bytes in [100_000, 100_000, 100_000, LIBRARY_BYTES] {
        load_library(&mut asker, bytes).await;
    }
    let mut asker = replace_follower_by_third(&mut servers).await;
    // This commit needs the slow link.
    load_library(&mut asker, LIBRARY_BYTES).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_snapshot_crosses_a_slow_link() {
    let mut servers = group_with_slow_link_to_third();
    let mut asker = start_and_kill_third(&mut servers).await;
    load_library(&mut asker, LIBRARY_BYTES).await;
    // Enough entries for both servers to make a snapshot and purge their logs.
    for _ in 0..1400 {
        commit_setting(&mut asker).await;
    }
    replace_follower_by_third(&mut servers).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_catches_up_although_a_flush_takes_longer_than_a_heartbeat() {
    let mut servers = unstarted_group(3);
    servers[2].env.disk = Arc::new(MemDisk::new(Duration::from_millis(150)));
    let mut asker = start_and_kill_third(&mut servers).await;
    for _ in 0..5 {
        load_library(&mut asker, 200_000).await;
    }
    replace_follower_by_third(&mut servers).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_group_elects_a_leader_although_two_flushes_take_longer_than_an_election_timeout() {
    let mut servers = unstarted_group(3);
    for server in &mut servers {
        server.env.disk = Arc::new(MemDisk::new(Duration::from_millis(ELECTION_MAX_MS / 2 + 20)));
        server.start();
    }
    let mut asker = TestClient::of(&servers);
    commit_setting(&mut asker).await;
    servers.remove(asker.leader().await as usize - 1);
    commit_setting(&mut asker).await;
}
