//! Tests of a meta group over loopback connections, while its servers start, stop and fail.

mod asker;
mod cut;
mod faults;
mod hand_over;
mod kills;
mod leadership;
mod lost_store;
mod membership;
mod refusals;
mod servers;
mod slow;
mod stream;
mod trap;
mod waits;
mod wrapped_disk;

use asker::{Answer, TestClient};
use servers::{Server, founders, group};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_found_one_group_and_a_follower_names_the_leader() {
    let servers = group(3);
    let mut asker = TestClient::of(&servers);
    let leader = asker.leader().await;
    let state = asker.state().await;
    assert!(
        state.rows.iter().any(|row| matches!(row.row, Some(capstan_proto::rpc::v1::row::Row::Cluster(_))))
    );
    let follower = servers.iter().find(|server| server.config.id != leader).expect("two followers");
    // The quorum may not have included this follower yet.
    TestClient::of(std::slice::from_ref(follower)).leader().await;
    let request = capstan_proto::rpc::v1::StateRequest { linearizable: true };
    let status = asker.admin(follower.address()).state(request).await.expect_err("it does not lead");
    let address = servers.iter().find(|server| server.config.id == leader).expect("one leads").address();
    assert_eq!(capstan_proto::rpc::redirect::leader(&status), Some(address));
    let members = asker.members().await.expect("a group");
    assert!(members.quorum && members.members.iter().all(|member| member.voter && member.reachable));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_request_is_done_once_and_answered_again() {
    let servers = group(3);
    let mut asker = TestClient::of(&servers);
    let (good, bad) = (asker.fresh_id(), asker.fresh_id());
    assert_eq!(asker.set(good, "1000", SOON).await, Answer::Done { repeated: false });
    assert_eq!(asker.set(good, "1000", SOON).await, Answer::Done { repeated: true });
    assert_eq!(asker.set(good, "2000", SOON).await, Answer::Rejected("REQUESTIDREUSED".into()));
    let first = asker.set(bad, "not a number", SOON).await;
    assert!(matches!(first, Answer::Rejected(_)), "{first:?}");
    assert_eq!(asker.set(bad, "not a number", SOON).await, first);
    // Send them concurrently, so that they share a log entry.
    let many: Vec<_> = (0..40).map(|_| asker.fresh_id()).collect();
    for round in [false, true] {
        let tasks = many.iter().map(|id| {
            let (id, mut asker) = (*id, TestClient::of(&servers));
            tokio::spawn(async move { asker.set(id, "3000", SOON).await })
        });
        for task in tasks.collect::<Vec<_>>() {
            assert_eq!(task.await.expect("no panic"), Answer::Done { repeated: round });
        }
    }
    let done = asker.events_by_author().await;
    assert_eq!(done.get(&good.to_string()), Some(&1));
    assert_eq!(done.get(&bad.to_string()), None);
    assert!(many.iter().all(|id| done.get(&id.to_string()) == Some(&1)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_whole_group_on_sled_restarts_complete_after_a_stop() {
    let peers = founders(3);
    let dirs: Vec<_> = peers.iter().map(|_| tempfile::tempdir().expect("a directory")).collect();
    let env = capstan_proto::env::Env::real();
    let make = |(peer, dir): (&capstan_meta::bootstrap::Peer, &tempfile::TempDir)| {
        Server::on(env.clone(), peer.id, &peer.address, &peers, dir.path().to_owned())
    };
    let mut servers: Vec<Server> = peers.iter().zip(&dirs).map(make).collect();
    let mut ids = Vec::new();
    for _incarnation in 0..3 {
        servers.iter_mut().for_each(Server::start);
        let mut asker = TestClient::of(&servers);
        for n in 0..400 {
            let id = asker.fresh_id();
            // A stalled flush causes a retry. The history shows that the command was applied only once.
            let answer = asker.set(id, &(1000 + n).to_string(), SOON).await;
            assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
            ids.push(id);
        }
        let done = asker.events_by_author().await;
        assert!(ids.iter().all(|id| done.get(&id.to_string()) == Some(&1)));
        for server in &mut servers {
            server.stop().await.expect("a stop in good order");
        }
    }
    servers.iter_mut().for_each(Server::start);
    let mut asker = TestClient::of(&servers);
    assert_eq!(asker.set(ids[0], "1000", SOON).await, Answer::Done { repeated: true });
    // 1200 commands are enough for a snapshot, so the logs have been compacted.
    let done = asker.events_by_author().await;
    assert!(ids.iter().all(|id| done.get(&id.to_string()) == Some(&1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_of_one_founds_itself_and_comes_back() {
    let mut servers = group(1);
    let mut asker = TestClient::of(&servers);
    let id = asker.fresh_id();
    assert_eq!(asker.set(id, "1000", SOON).await, Answer::Done { repeated: false });
    servers[0].kill();
    servers[0].start();
    assert_eq!(asker.set(id, "1000", SOON).await, Answer::Done { repeated: true });
}

/// The third server is down, so a successor needs the old leader's vote and cannot be elected after that
/// leader has exited.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_hands_over_first() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    let index = |id: u64| usize::try_from(id - 1).expect("a small number");
    let down = asker.leader().await % 3 + 1;
    servers[index(down)].kill();
    let id = asker.fresh_id();
    assert!(matches!(asker.set(id, "1000", SOON).await, Answer::Done { .. }));
    let leader = asker.leader().await;
    let successor = 6 - leader - down;
    servers[index(leader)].stop().await.expect("a stop in good order");
    let members = TestClient::of(std::slice::from_ref(&servers[index(successor)])).members().await;
    assert_eq!(members.expect("any server shows the members").leader, successor);
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_that_stop_are_replaced() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    for _ in 0..3 {
        let leader = asker.leader().await;
        let stopping = servers.iter_mut().find(|server| server.config.id == leader).expect("one leads");
        stopping.stop().await.expect("a stop in good order");
        let begun = asker.env.clock.boot();
        let id = asker.fresh_id();
        assert_eq!(asker.set(id, "1000", SOON).await, Answer::Done { repeated: false });
        let took = asker.env.clock.boot().since(begun);
        // `capstan-bench failovers` parses this line.
        println!("worst meta-leader-stopped {}", took.as_millis());
        assert_ne!(asker.leader().await, leader);
        let stopped = servers.iter_mut().find(|server| server.config.id == leader).expect("it was there");
        stopped.start();
    }
}
