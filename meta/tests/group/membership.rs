//! Adding, removing and replacing meta servers while the group keeps working.

use crate::asker::{Answer, TestClient};
use crate::cut::{before_dialing, links_of, relay_between};
use crate::servers::{Server, free_address, group, unstarted_group};
use crate::waits::{commit_on, eventually, until_ok};
use capstan_meta::server::MetaError;
use capstan_proto::env::Disk;
use capstan_proto::rpc::v1::change_members_request::Change;
use capstan_proto::rpc::v1::{Member, ReplaceMember};
use std::sync::{Arc, Once};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

pub(crate) fn newcomer(id: u64) -> Server {
    let mut server = Server::in_memory(id, &free_address(), &[]);
    server.config.joins = true;
    server
}

fn add(id: u64, server: &Server) -> Change {
    Change::Add(Member { id, address: server.address().to_owned(), ..Member::default() })
}

pub(crate) fn replace(old: u64, id: u64, server: &Server) -> Change {
    let fresh = Some(Member { id, address: server.address().to_owned(), ..Member::default() });
    Change::Replace(ReplaceMember { old, fresh })
}

async fn done(asker: &mut TestClient) {
    let id = asker.fresh_id();
    assert_eq!(asker.set(id, "1000", SOON).await, Answer::Done { repeated: false });
}

pub(crate) async fn voters(asker: &mut TestClient) -> Vec<u64> {
    let members = asker.members().await.expect("a group");
    members.members.into_iter().filter(|member| member.voter).map(|member| member.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_group_grows_from_one_to_three_and_survives_its_founder() {
    let mut servers = group(1);
    let mut asker = TestClient::of(&servers);
    for _ in 0..1200 {
        done(&mut asker).await;
    }
    for id in [2, 3] {
        let mut server = newcomer(id);
        server.start();
        server.listens().await;
        let reply = asker.change(add(id, &server)).await.expect("it is taken in");
        assert!(reply.members.iter().any(|member| member.id == id && member.voter));
        // Repeating the change is a no-op.
        asker.change(add(id, &server)).await.expect("nothing is left to do");
        asker.add_address(server.address());
        servers.push(server);
    }
    assert_eq!(voters(&mut asker).await, [1, 2, 3]);
    let before = asker.events_by_author().await;
    servers[0].kill();
    done(&mut asker).await;
    let after = asker.events_by_author().await;
    assert!(
        before.keys().all(|author| after.contains_key(author)),
        "a newcomer lacks what was there before it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_server_remembers_its_removal_without_asking_the_group() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    commit_on(&mut asker, &servers).await;
    let gone = if asker.leader().await == 1 { 1 } else { 0 };
    servers[gone].kill();
    asker.change(Change::Remove(gone as u64 + 1)).await.expect("it is removed");
    servers[gone].start();
    assert!(matches!(servers[gone].end().await, Err(MetaError::Removed)));
    servers.iter_mut().for_each(|server| server.kill());
    servers[gone].start();
    assert!(matches!(servers[gone].end().await, Err(MetaError::Removed)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_server_ends_and_says_so_and_its_number_is_not_given_again() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    // A server that is removed before it has any Raft log does not know whom to ask.
    commit_on(&mut asker, &servers).await;
    let leader = asker.leader().await;
    // The leader can be removed too: it passes the change to its successor.
    for gone in [if leader == 1 { 2 } else { 1 }, leader] {
        asker.change(Change::Remove(gone)).await.expect("it is removed");
        let server = servers.iter().find(|server| server.config.id == gone).expect("it was there");
        let how = server.end().await.expect_err("it has nothing to serve any more");
        assert!(matches!(how, MetaError::Removed), "{how}");
        done(&mut asker).await;
    }
    let left = voters(&mut asker).await;
    assert_eq!(left.len(), 1, "{left:?}");
    let refused = asker.change(Change::Remove(left[0])).await.expect_err("the last one stays");
    assert!(refused.message().contains("last meta server"), "{refused}");
    let mut server = newcomer(1);
    server.start();
    server.listens().await;
    let refused = asker.change(add(leader, &server)).await.expect_err("that number was used");
    assert!(refused.message().contains("used before"), "{refused}");
    asker.change(add(0, &server)).await.expect("it gets a number of its own");
    assert!(voters(&mut asker).await.contains(&4));
    servers.push(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lost_its_dir_rejoins_only_under_a_new_id() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    done(&mut asker).await;
    let leader = asker.leader().await;
    let lost = if leader == 3 { 2 } else { 3 };
    let server = servers.iter_mut().find(|server| server.config.id == lost).expect("it was there");
    server.kill();
    server.lose_dir();
    server.start();
    server.listens().await;
    done(&mut asker).await;
    let members = asker.members().await.expect("a group");
    let row = members.members.iter().find(|member| member.id == lost).expect("it is still a member");
    assert!(!row.reachable, "an empty directory is taken for the lost one");
    let server = servers.iter().find(|server| server.config.id == lost).expect("it was there");
    let refused = asker.change(replace(lost, lost, server)).await.expect_err("a number is given once");
    assert!(refused.message().contains("used before"), "{refused}");
    asker.change(replace(lost, 4, server)).await.expect("it is taken in under a new number");
    let left = voters(&mut asker).await;
    assert!(left.contains(&4) && !left.contains(&lost) && left.len() == 3, "{left:?}");
    asker.change(replace(lost, 4, server)).await.expect("asked again it is done already");
    // The new server votes: the group keeps its quorum when another server stops.
    let other = (1..=3).find(|id| *id != lost && *id != leader).expect("one is left");
    servers.iter_mut().find(|server| server.config.id == other).expect("it was there").kill();
    done(&mut asker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_would_leave_no_quorum_or_name_no_member_are_refused() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    let leader = asker.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    servers.iter_mut().find(|server| server.config.id == followers[0]).expect("it was there").kill();
    let refused =
        asker.change(Change::Remove(followers[1])).await.expect_err("a dead and a living would be left");
    assert!(refused.message().contains("not a majority"), "{refused}");
    for (change, why) in [
        (Change::Remove(77), "no meta server 77"),
        (
            Change::Add(Member { id: 9, address: free_address(), ..Member::default() }),
            "no meta server answers",
        ),
        (replace(77, 9, &servers[0]), "no meta server 77"),
    ] {
        let refused = asker.change(change).await.expect_err("it makes no sense");
        assert!(refused.message().contains(why), "{refused}");
    }
    asker.change(Change::Remove(followers[0])).await.expect("the dead one can go");
    done(&mut asker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_can_be_added_after_the_leader_that_began_to_add_it_was_lost() {
    let (mut servers, mut joining) = (unstarted_group(3), newcomer(4));
    let (cuts, only_once) = (relay_between(&mut servers), Arc::new(Once::new()));
    for index in 0..servers.len() {
        let links = links_of(&servers, servers[index].config.id);
        let (cuts, only_once) = (Arc::clone(&cuts), Arc::clone(&only_once));
        let isolate_leader = move || only_once.call_once(|| cuts.cut_only(&links));
        before_dialing(&mut servers[index], joining.address(), isolate_leader);
    }
    servers.iter_mut().for_each(Server::start);
    joining.start();
    joining.listens().await;
    commit_on(&mut TestClient::of(&servers), &servers).await;
    let leader = TestClient::of(&servers).leader().await;
    let mut lost = servers.remove(leader as usize - 1);

    let (mut client, change) = (TestClient::of(std::slice::from_ref(&lost)), add(4, &joining));
    let first_attempt = tokio::spawn(async move { client.change(change).await });
    let mut at_newcomer = TestClient::of(std::slice::from_ref(&joining));
    eventually("the isolated leader has replicated to the new server", async || {
        at_newcomer.members_within(Duration::ZERO).await.is_ok_and(|reply| reply.members.len() == 4)
    })
    .await;
    first_attempt.abort();
    lost.kill();

    let mut client = TestClient::of(&servers);
    let change = replace(leader, 4, &joining);
    until_ok("the new server replaces the lost one", async || client.change(change.clone()).await).await;
    servers.push(joining);
    commit_on(&mut client, &servers).await;
    assert!(voters(&mut client).await.contains(&4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_another_group_is_not_added() {
    let (servers, address) = (group(1), free_address());
    let mut stranger = [Server::in_memory(7, &address, &[])];
    stranger[0].start();
    commit_on(&mut TestClient::of(&stranger), &stranger).await;
    let refusal =
        TestClient::of(&servers).change(add(7, &stranger[0])).await.expect_err("it has another log");
    assert!(refusal.message().contains("start it with an empty --dir"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_server_that_returns_keeps_its_store_aside_and_joins_under_a_new_id() {
    let mut servers = group(1);
    let mut client = TestClient::of(&servers);
    for id in [2, 3, 4] {
        let mut server = newcomer(id);
        server.start();
        server.listens().await;
        client.add_address(server.address());
        servers.push(server);
    }
    for id in [2, 3] {
        client.change(add(id, &servers[id as usize - 1])).await.expect("it is added");
    }
    commit_on(&mut client, &servers[..3]).await;
    servers[0].kill();
    until_ok("server 1 is replaced", async || client.change(replace(1, 4, &servers[3])).await).await;

    // Its --peers name only itself, so on an empty store it would found a group of its own.
    servers[0].start();
    let disk = servers[0].memory().expect("a disk in memory");
    let has = |name: &str| disk.read(&servers[0].config.dir.join(name)).expect("it reads").is_some();
    eventually("the store is set aside", async || has("replaced") && !has("member")).await;
    assert!(servers[0].is_running());
    servers[0].kill();
    servers[0].start();
    until_ok("it is added again", async || client.change(add(0, &servers[0])).await).await;
    assert_eq!(voters(&mut client).await, [2, 3, 4, 5]);
    commit_on(&mut client, &servers).await;
}
