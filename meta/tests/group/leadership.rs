//! The leadership stays with a healthy leader, leaves one that the data nodes cannot reach, and works while a
//! member's name resolves to an old address.

use crate::asker::TestClient;
use crate::cut::relay_between;
use crate::servers::{Server, founders, group, unstarted_group};
use crate::waits::{commit_on, eventually};
use capstan_meta::bootstrap::Peer;
use capstan_proto::env::{BoxFuture, Listener, Net, RealNet, Stream};
use capstan_proto::rpc::v1::{self, change_members_request::Change, nodes_client::NodesClient};
use capstan_proto::rpc::{redirect, transport};
use capstan_proto::timing::META_FAILOVER_MAX_MS;
use capstan_testkit::proxy::Link;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// Long enough for a server that hears no leader to start several elections, if it could.
const SEVERAL_ELECTIONS: Duration = Duration::from_millis(3 * META_FAILOVER_MAX_MS);

/// A network in which a new connection to one of these addresses hangs, as it does to a lost host.
#[derive(Default)]
struct DeadEnds(Mutex<BTreeSet<String>>);

impl DeadEnds {
    fn set(&self, addresses: &[&str]) {
        *self.0.lock().expect("nobody panics with it") = addresses.iter().map(ToString::to_string).collect();
    }
}

impl Net for DeadEnds {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match self.0.lock().expect("nobody panics with it").contains(to) {
            true => Box::pin(std::future::pending()),
            false => RealNet.connect(to),
        }
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

fn name_of(address: &str) -> String {
    address.replace("127.0.0.1", "localhost")
}

/// Starts a group whose members know each other by name. Server N is at index N - 1.
fn named_group(count: u64) -> (Vec<Server>, Arc<DeadEnds>) {
    let (listening, net) = (founders(count), Arc::new(DeadEnds::default()));
    let peers = Vec::from_iter(listening.iter().map(|it| Peer { id: it.id, address: name_of(&it.address) }));
    let start = |peer: &Peer| {
        let mut server = Server::in_memory(peer.id, &peer.address, &peers);
        server.config.announce = Some(name_of(&peer.address));
        server.env.net = net.clone();
        server.start();
        server
    };
    (listening.iter().map(start).collect(), net)
}

/// Returns the leader's index in the list of servers, and its term.
async fn leadership(asker: &mut TestClient) -> (usize, u64) {
    let leader = asker.leader().await;
    (leader as usize - 1, asker.state().await.term)
}

/// Waits until a server declines a linearizable read with a redirect to `leader`, or without one.
async fn await_redirect(asker: &mut TestClient, server: &Server, leader: Option<&str>) {
    eventually(&format!("the server redirects to {leader:?}"), async || {
        let reply = asker.admin(server.address()).state(v1::StateRequest { linearizable: true }).await;
        reply.is_err_and(|status| {
            status.message().contains("not the leader") && redirect::leader(&status) == leader
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_server_that_is_unreachable_does_not_disturb_the_leader() {
    let (mut servers, net) = named_group(3);
    let mut asker = TestClient::of(&servers);
    // A server stores its commit index with the next entry. Without one it would not know its group after
    // the restart, and would answer no read until it hears the leader.
    commit_on(&mut asker, &servers).await;
    commit_on(&mut asker, &servers).await;
    let before = leadership(&mut asker).await;
    let follower = &mut servers[(before.0 + 1) % 3];
    net.set(&[follower.address(), &name_of(follower.address())]);
    follower.kill_without_power_failure();
    follower.start();
    await_redirect(&mut asker, follower, None).await;
    tokio::time::sleep(SEVERAL_ELECTIONS).await;
    net.set(&[]);
    commit_on(&mut asker, &servers).await;
    assert_eq!(leadership(&mut asker).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_of_five_elect_a_leader_while_their_connections_to_the_others_hang() {
    let (mut servers, net) = named_group(5);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    let (leader, term) = leadership(&mut asker).await;
    servers.rotate_left(leader);
    let living = servers.split_off(2);
    net.set(&[&name_of(servers[0].address()), &name_of(servers[1].address())]);
    drop(servers);
    let mut asker = TestClient::of(&living);
    commit_on(&mut asker, &living).await;
    assert!(leadership(&mut asker).await.1 > term);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_whose_name_is_stale_is_reached_at_the_address_of_its_connections() {
    let (mut servers, net) = named_group(3);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    let leader = leadership(&mut asker).await.0;
    servers.rotate_left(leader);
    let (address, name) = (servers[1].address().to_owned(), name_of(servers[1].address()));
    net.set(&[&name]);
    servers[1].kill();
    servers[1].start();
    commit_on(&mut asker, &servers).await;

    // Only the moved server has this change, so it is the next leader.
    servers[2].kill();
    commit_on(&mut asker, &servers[..2]).await;
    servers[0].kill();
    servers[2].start();
    await_redirect(&mut asker, &servers[2], Some(&address)).await;
    net.set(&[]);
    await_redirect(&mut asker, &servers[2], Some(&name)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_members_whose_names_are_stale_reach_each_other_and_are_shown_as_reachable() {
    let (mut servers, net) = named_group(3);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    net.set(&[&name_of(servers[1].address()), &name_of(servers[2].address())]);
    for moved in &mut servers[1..] {
        moved.kill();
        moved.start();
    }
    for server in servers.chunks(1) {
        let mut alone = TestClient::of(server);
        eventually("the server shows a quorum and all members as reachable", async || {
            alone
                .members()
                .await
                .is_ok_and(|it| it.quorum && it.members.iter().all(|member| member.reachable))
        })
        .await;
    }
    servers.remove(0);
    commit_on(&mut TestClient::of(&servers), &servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_majority_elects_a_leader_although_one_of_them_still_hears_the_old_one() {
    let mut servers = unstarted_group(5);
    let cuts = relay_between(&mut servers);
    servers.iter_mut().for_each(Server::start);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    let leader = leadership(&mut asker).await.0;
    servers.rotate_left(leader);
    servers.pop();
    let old = servers[0].config.id as u16;
    let both_ways = |to| [Link::OneWay { from: old, to }, Link::OneWay { from: to, to: old }];
    cuts.cut_only(&Vec::from_iter(servers[2..].iter().flat_map(|it| both_ways(it.config.id as u16))));
    commit_on(&mut TestClient::of(&servers[1..]), &servers[1..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_restarts_never_resumes_its_term() {
    let mut servers = group(1);
    let mut asker = TestClient::of(&servers);
    let term = leadership(&mut asker).await.1;
    servers[0].stop().await.expect("a stop in good order");
    servers[0].start();
    assert!(leadership(&mut asker).await.1 > term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_restarts_does_not_depose_its_successor() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    // Within one term, the server with the highest id would win.
    asker.change(Change::Lead(3)).await.expect("it hands over");
    commit_on(&mut asker, &servers).await;
    servers[2].kill();
    commit_on(&mut asker, &servers[..2]).await;
    let before = leadership(&mut asker).await;
    servers[2].start();
    commit_on(&mut asker, &servers).await;
    assert_eq!(leadership(&mut asker).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_handed_over_is_elected_again_when_only_it_has_the_whole_log() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    let leader = leadership(&mut asker).await.0;
    servers.rotate_left(leader);
    asker.change(Change::Lead(servers[1].config.id)).await.expect("it hands over");
    servers[2].kill();
    commit_on(&mut asker, &servers[..2]).await;
    servers[1].kill();
    servers[2].start();
    assert_eq!(asker.leader().await, servers[0].config.id);
}

/// Acts as a data node that reaches only this server, and keeps opening a heartbeat stream there.
fn call_as_node(server: &Server) -> impl Future<Output = ()> + use<> {
    let channel = transport::channel(&server.env, &server.config.secret, server.address());
    let mut client = NodesClient::new(channel.expect("an address"));
    async move {
        loop {
            let _ = client.heartbeat(tokio_stream::empty()).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_hands_over_to_the_server_that_more_data_nodes_reach_and_that_one_stays() {
    let servers = group(3);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    let first = leadership(&mut asker).await.0;
    let reached = (first + 1) % 3;
    let mut nodes = JoinSet::new();
    nodes.spawn(call_as_node(&servers[reached]));
    eventually("the leader has handed over", async || leadership(&mut asker).await.0 == reached).await;

    let settled = leadership(&mut asker).await;
    nodes.spawn(call_as_node(&servers[first]));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(leadership(&mut asker).await, settled, "as many nodes reach the leader as a follower");
}
