//! Tests of client commands that a node forwards to the meta group, and of their replies.

use super::harness::{Metas, Node, until};
use super::replies::all_that_comes;
use capstan_proto::rpc::v1;
use tokio::io::AsyncWriteExt;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_of_the_meta_group_reaches_the_client_in_redis_words() {
    let (metas, dir) = (Metas::start(1), tempfile::tempdir().expect("a temporary directory"));
    let [owner, other] = ["owner", "other"].map(|name| Node::start(&metas, dir.path().join(name)));
    metas.give_all_slots(owner.registered().await).await;
    let id = other.registered().await;
    let join = v1::JoinVerb { node: id.0.to_vec().into(), shard: None, new_shard: vec![8u8; 20].into() };
    metas.propose(v1::verb::Verb::Join(join)).await;
    until("the owner knows the other shard", || owner.core.engine.topology().led_by(id).is_some()).await;
    let mut client = owner.client().await;
    client.write_all(format!("CLUSTER REPLICATE {id}\r\n").as_bytes()).await.expect("connected");
    let told = String::from_utf8(all_that_comes(&mut client, b"\r\n").await).expect("text");
    assert_eq!(told, "-ERR To set a master the node must be empty and without assigned slots.\r\n");
    owner.stop().await;
    other.stop().await;
}
