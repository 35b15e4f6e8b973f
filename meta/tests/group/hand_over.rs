//! A leader hands over on request, and before it is removed.

use crate::asker::TestClient;
use crate::membership::{newcomer, replace, voters};
use crate::servers::{Server, group, unstarted_group};
use crate::stream::Stream;
use crate::trap::{Trap, Trigger};
use crate::waits::{commit_on, eventually};
use capstan_meta::server::MetaError;
use capstan_proto::rpc::redirect;
use capstan_proto::rpc::v1::{self, change_members_request::Change};
use tokio::task::JoinSet;

/// Sends `change` to one server, and follows no redirect.
async fn change_at(client: &mut TestClient, server: &Server, change: Change) -> Result<(), tonic::Status> {
    let request_id = client.fresh_id().0.to_vec().into();
    let request = v1::ChangeMembersRequest { request_id, author: "test".to_owned(), change: Some(change) };
    client.admin(server.address()).change_members(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn among_five_busy_servers_the_chosen_one_leads_after_one_election() {
    let servers = group(5);
    let mut client = TestClient::of(&servers);
    commit_on(&mut client, &servers).await;
    let stream = Stream::start(&servers, 2);
    // Each confirmed read renews the followers' support for the leader, as a data node's heartbeat does.
    let (mut reader, mut readers) = (TestClient::of(&servers), JoinSet::new());
    readers.spawn(async move {
        loop {
            reader.state().await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
    for _ in 0..5 {
        stream.wait_for_progress(5).await;
        let before = client.state().await;
        let successor = before.leader % 5 + 1;
        client.change(Change::Lead(successor)).await.expect("it hands over");
        let after = client.state().await;
        assert_eq!((after.leader, after.term), (successor, before.term + 1));
    }
    stream.check(&servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_fails_if_the_chosen_server_does_not_become_the_leader() {
    let mut servers = unstarted_group(3);
    let traps = Vec::from_iter(servers.iter_mut().map(Trap::install));
    servers.iter_mut().for_each(Server::start);
    let mut client = TestClient::of(&servers);
    commit_on(&mut client, &servers).await;
    let leader = client.leader().await as usize - 1;
    let successor = (leader + 1) % 3;
    // The successor stops when it writes its vote, or earlier.
    traps[successor].arm(Trigger::AfterCalls(0));
    let result = change_at(&mut client, &servers[leader], Change::Lead(servers[successor].config.id)).await;
    let error = result.expect_err("another server leads");
    assert!(error.message().contains(&format!("meta server {}", successor + 1)), "{error}");
    servers.remove(successor);
    commit_on(&mut client, &servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_to_be_removed_hands_over_before_the_membership_changes() {
    let servers = group(2);
    let mut client = TestClient::of(&servers);
    commit_on(&mut client, &servers).await;
    let leader = client.leader().await;
    let (leaving, staying) = (&servers[leader as usize - 1], &servers[leader as usize % 2]);
    let status = change_at(&mut client, leaving, Change::Remove(leader)).await.expect_err("a redirect");
    assert_eq!(redirect::leader(&status), Some(staying.address()));
    assert_eq!((client.leader().await, voters(&mut client).await), (staying.config.id, vec![1, 2]));
    client.change(Change::Remove(leader)).await.expect("the successor removes it");
    assert!(matches!(leaving.end().await, Err(MetaError::Removed)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_that_restarts_at_any_write_of_its_own_removal_leaves_a_group_with_a_leader() {
    for calls in 0..8 {
        let mut servers = unstarted_group(2);
        let traps = Vec::from_iter(servers.iter_mut().map(Trap::install));
        servers.iter_mut().for_each(Server::start);
        let mut client = TestClient::of(&servers);
        commit_on(&mut client, &servers).await;
        let leader = client.leader().await;
        let (leaving, trap) = (leader as usize - 1, &traps[leader as usize - 1]);
        trap.arm(Trigger::AfterCalls(calls));
        let mut remover = TestClient::of(&servers);
        let removal = tokio::spawn(async move { remover.change(Change::Remove(leader)).await });
        eventually("the leader stops", async || !servers[leaving].is_running()).await;
        servers[leaving].kill_without_power_failure();
        trap.reset();
        servers[leaving].start();
        removal.await.expect("no panic").expect("the removal completes");
        commit_on(&mut client, &servers[1 - leaving..][..1]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_server_of_a_group_can_be_replaced() {
    let mut servers = group(1);
    commit_on(&mut TestClient::of(&servers), &servers).await;
    servers.push(newcomer(2));
    servers[1].start();
    servers[1].listens().await;
    // The client learns of the new server only from the redirect.
    let mut client = TestClient::of(&servers[..1]);
    client.change(replace(1, 2, &servers[1])).await.expect("it is replaced");
    assert!(matches!(servers[0].end().await, Err(MetaError::Removed)));
    let mut client = TestClient::of(&servers[1..]);
    commit_on(&mut client, &servers[1..]).await;
    assert_eq!(voters(&mut client).await, [2]);
}
