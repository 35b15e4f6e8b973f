//! Tests of promises over the peer port, with the default settings.

use super::harness::{Metas, Node, until};
use super::held::says;
use super::leases::dir;
use super::replies::all_that_comes;
use capstan_node::services::witness_link;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a primary of all slots, and waits until its committed list has `witnesses` members.
async fn primary(metas: &Metas, dir: &tempfile::TempDir, witnesses: usize) -> Node {
    let node = Node::with_peer_port(metas, dir.path().join("primary")).await;
    metas.give_all_slots(node.registered().await).await;
    let listed = || node.core.engine.view().shard()?.witness_set.witnesses.as_ref().map(Vec::len);
    until("the witnesses are committed", || listed() == Some(witnesses) && node.owns(0)).await;
    node
}

async fn until_on_promises(node: &Node, duration: Duration) {
    until("it serves on promises", || node.core.engine.serving.on_promises_for(node.now()) > duration).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_sole_node_serves_its_acl_users_beyond_the_failure_timeout_without_the_meta_group() {
    let (mut metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir, 0).await;
    let mut client = node.client().await;
    says(&mut client, "ACL SETUSER app on >secret ~* +@all\r\nAUTH app secret\r\n", "+OK\r\n+OK\r\n").await;
    tokio::task::block_in_place(|| metas.stop_all());
    until_on_promises(&node, Duration::from_millis(node.core.engine.topology().failure_timeout_ms())).await;
    says(&mut client, "SET key value\r\n", "+OK\r\n").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn clients_wait_for_the_failure_timeout_when_the_borrowed_witness_stops_during_an_outage() {
    let (mut metas, dir) = (Metas::start(1), dir());
    let witness = Node::with_peer_port(&metas, dir.path().join("witness")).await;
    witness.registered().await;
    let node = primary(&metas, &dir, 1).await;
    let mut client = node.client().await;
    tokio::task::block_in_place(|| metas.stop_all());
    until_on_promises(&node, Duration::from_secs(1)).await;
    says(&mut client, "SET key 1\r\n", "+OK\r\n").await;

    witness.stop().await;
    until("the last promise has expired", || !node.serves()).await;
    client.write_all(b"INCR key\r\n").await.expect("connected");
    let reply = all_that_comes(&mut client, b"\r\n").await;
    assert!(reply.starts_with(b"-CLUSTERDOWN"), "{}", reply.escape_ascii());
    assert_eq!(node.core.engine.serving.remaining_wait(node.now()), None, "it has waited until the end");

    metas.start_all();
    until("it serves again", || node.serves()).await;
    says(&mut client, "INCR key\r\n", ":2\r\n").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_refuses_requests_that_name_no_primary() {
    const REQUEST_BYTES: usize = 132;
    const ANSWER_BYTES: usize = 49;
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary(&metas, &dir, 0).await;
    let address = format!("127.0.0.1:{}", node.core.engine.peer_port().expect("bound"));
    let mut link = witness_link::dial(&Env::real(), &Secret::NONE, &address).await.expect("it listens");
    link.write_all(&[0xff; 2 * REQUEST_BYTES + 5]).await.expect("it is open");
    link.shutdown().await.expect("it is open");
    let mut answers = Vec::new();
    link.read_to_end(&mut answers).await.expect("it closes the link");
    assert_eq!(answers, [0; 2 * ANSWER_BYTES]);
    until("it still serves", || node.serves()).await;
    node.stop().await;
}
