//! Faults under a stream of commands: each acknowledged command is applied exactly once, rejected ones are
//! not applied, and unknown outcomes are resolved by request id.

use crate::asker::{Answer, Consistency, NO_ANSWER, TestClient};
use crate::cut::{isolate, relay_between};
use crate::servers::{Server, group, unstarted_group};
use crate::stream::Stream;
use crate::wrapped_disk::WrappedDisk;
use capstan_proto::env::{Env, Fault, FaultyStore, Store};
use std::sync::Arc;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

fn by_id(servers: &mut [Server], id: u64) -> &mut Server {
    servers.iter_mut().find(|server| server.config.id == id).expect("there is one")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn killing_leaders_loses_and_duplicates_no_acknowledged_command() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    asker.leader().await;
    let stream = Stream::start(&servers, 4);
    let mut worst = Duration::ZERO;
    for _ in 0..4 {
        let leader = asker.leader().await;
        by_id(&mut servers, leader).kill();
        let begun = asker.env.clock.boot();
        let id = asker.fresh_id();
        assert!(matches!(asker.set(id, "1", SOON).await, Answer::Done { .. } | Answer::Rejected(_)));
        worst = worst.max(asker.env.clock.boot().since(begun));
        by_id(&mut servers, leader).start();
        stream.wait_for_progress(40).await;
    }
    let (done, rejected, unknown) = stream.check(&servers).await;
    println!(
        "{done} done, {rejected} rejected, {unknown} unknown at first; longest without a leader {worst:?}"
    );
    assert!(rejected > 0, "nothing was rejected: this tests less than it says");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_fail_in_bounded_time_until_the_quorum_returns() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    let leader = asker.leader().await;
    let stream = Stream::start(&servers, 2);
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    stream.wait_for_progress(20).await;
    others.iter().for_each(|id| by_id(&mut servers, *id).kill());
    let mut lonely = TestClient::of(std::slice::from_ref(by_id(&mut servers, leader)));
    let id = lonely.fresh_id();
    let answer = lonely.set(id, "1000", Duration::from_secs(1)).await;
    assert!(matches!(answer, Answer::Unknown(_)), "{answer:?}");
    assert!(
        !format!("{answer:?}").contains("within 5 s"),
        "it waits although it no longer leads: {answer:?}"
    );
    assert!(!format!("{answer:?}").contains(NO_ANSWER), "the server itself must give up: {answer:?}");
    let members = lonely.members().await.expect("any server shows the members");
    assert!(!members.quorum, "a leader without a quorum says that it has one");
    others.iter().for_each(|id| by_id(&mut servers, *id).start());
    assert!(matches!(asker.set(id, "1000", SOON).await, Answer::Done { .. }));
    stream.check(&servers).await;
}

/// The queried server is partitioned from the others while they commit a change, so its state is stale and it
/// cannot know that.
#[tokio::test(flavor = "multi_thread")]
async fn a_stale_server_does_not_answer_a_linearizable_history_read() {
    let mut servers = unstarted_group(3);
    let cuts = relay_between(&mut servers);
    servers.iter_mut().for_each(Server::start);
    let mut asker = TestClient::of(&servers);
    let before = asker.fresh_id();
    assert_eq!(asker.set(before, "1000", SOON).await, Answer::Done { repeated: false });
    let late = asker.leader().await % 3 + 1;
    let mut alone = TestClient::of(std::slice::from_ref(by_id(&mut servers, late)));
    assert_eq!(
        alone.events_by_author().await.get(&before.to_string()),
        Some(&1),
        "the leader was asked instead"
    );
    let all_it_has = async |alone: &mut TestClient| {
        alone.try_events_by_author(Consistency::Local, SOON).await.expect("some")
    };
    while !all_it_has(&mut alone).await.contains_key(&before.to_string()) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    isolate(&cuts, &servers, late);
    let after = asker.fresh_id();
    assert_eq!(asker.set(after, "1001", SOON).await, Answer::Done { repeated: false });
    let old = all_it_has(&mut alone).await;
    assert!(old.contains_key(&before.to_string()) && !old.contains_key(&after.to_string()), "{old:?}");
    // The server may redirect to the leader, but must not answer from its own state.
    if let Ok(told) = alone.try_events_by_author(Consistency::Linearizable, Duration::from_secs(2)).await {
        assert!(told.contains_key(&after.to_string()), "an old history was told as a confirmed one");
    }
    cuts.mend();
    assert_eq!(alone.events_by_author().await.get(&after.to_string()), Some(&1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn all_servers_lose_power_at_once_and_everything_acknowledged_is_there() {
    let mut servers = group(3);
    let mut asker = TestClient::of(&servers);
    asker.leader().await;
    let stream = Stream::start(&servers, 4);
    for _ in 0..3 {
        stream.wait_for_progress(60).await;
        servers.iter_mut().for_each(Server::kill);
        servers.iter_mut().for_each(Server::start);
    }
    stream.wait_for_progress(20).await;
    stream.check(&servers).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn disk_failure_stops_the_server_and_loses_nothing_acknowledged() {
    for fault in [Fault::Write(40), Fault::Flush(40)] {
        let mut servers = group(3);
        let mut asker = TestClient::of(&servers);
        let leader = asker.leader().await;
        // The same directory, on a disk that is about to fail.
        let server = by_id(&mut servers, leader);
        server.stop().await.expect("a stop in good order");
        let disk = server.memory().expect("a disk in memory");
        let wrap = Box::new(move |store: Arc<dyn Store>| FaultyStore::new(store, fault));
        server.env = Env { disk: Arc::new(WrappedDisk { disk, wrap }), ..Env::real() };
        server.start();
        let stream = Stream::start(&servers, 4);
        let how = by_id(&mut servers, leader).end().await.expect_err("it cannot go on");
        let text = how.to_string();
        assert!(text.contains("cannot continue") && text.contains("injected fault"), "{fault:?}: {text}");
        by_id(&mut servers, leader).kill();
        stream.wait_for_progress(20).await;
        stream.check(&servers).await;
    }
}
