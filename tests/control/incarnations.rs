//! Tests of superseded incarnations: a registration that arrives late over the real RPC while a newer
//! incarnation serves, and an incarnation that is recorded as ended but still runs.

use super::harness::{LIMIT, Metas, Node, until};
use capstan_node::control::ControlError;
use capstan_proto::ids::{Incarnation, SpawnToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::NodeRow;

/// Returns the registration that an incarnation sends from the directory recorded in `row`.
fn registration(row: &NodeRow, token: SpawnToken, last: Option<&Incarnation>) -> v1::RegisterRequest {
    v1::RegisterRequest {
        node: row.id.0.to_vec().into(),
        token: token.0.to_vec().into(),
        place: Some((&row.place).into()),
        addresses: Some((&row.addresses).into()),
        software: row.software.clone(),
        last: last.map(Into::into),
        level: Level::NEWEST.0,
        ..Default::default()
    }
}

/// Rule `death-needs-proof`: the sender held the directory's lock when it registered. That no longer proves
/// anything, because another incarnation holds the lock now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_registration_of_an_older_incarnation_changes_nothing() {
    let (metas, dir) = (Metas::start(1), tempfile::tempdir().expect("a temporary directory"));
    let directory = dir.path().join("node");
    let first = Node::start(&metas, directory.clone());
    let id = first.registered().await;
    metas.give_all_slots(id).await;
    until("the first incarnation serves", || first.serves() && first.owns(0)).await;
    let old = first.core.engine.topology().nodes[&id].clone();
    first.stop().await;
    let second = Node::start(&metas, directory);
    second.registered().await;
    until("the second incarnation serves", || second.serves() && second.owns(0)).await;
    // So that the leader has nothing of its own to write down meanwhile.
    until("the level is raised", || second.core.engine.topology().level == Level::NEWEST).await;
    let is_recorded = || second.core.engine.topology().nodes[&id].holding != Default::default();
    until("the state says whether it keeps a log", is_recorded).await;
    let has_list = || second.core.engine.topology().led_by(id).is_some_and(|it| it.witness_set.may_serve());
    until("the empty witness list is committed", has_list).await;
    let before = second.core.engine.topology().clone();
    assert!(before.nodes[&id].incarnation.counter > old.incarnation.counter);
    let decided = metas.history().await.len();
    // Nothing there proves an end; a living primary would be asked to wait for, and stopped, by a stranger.
    let mut elsewhere = old.clone();
    elsewhere.place.machine = "elsewhere".into();

    for late in [
        // A duplicate of the first incarnation's request.
        registration(&old, old.incarnation.token, None),
        // From an incarnation between the two, which knew of the first and died before its request arrived.
        registration(&old, SpawnToken([0xaa; 16]), Some(&old.incarnation)),
        // From an incarnation that knows of no earlier one.
        registration(&old, SpawnToken([0xbb; 16]), None),
        registration(&elsewhere, SpawnToken([0xcc; 16]), Some(&old.incarnation)),
    ] {
        let reply = metas.register(&late).await;
        assert_eq!(reply.rejected_code, "STALEINCARNATION", "{reply:?}");
        let present =
            reply.current.map(|incarnation| Incarnation::try_from(incarnation).expect("an incarnation"));
        assert_eq!(present, Some(before.nodes[&id].incarnation), "the reply names the current one");
        assert!(!metas.dead(id, SpawnToken::from_slice(&late.token).expect("a token")).await.known);
    }
    // Whatever they had done would be seen before this.
    metas.set("cluster-require-full-coverage", "no").await;
    until("the node sees what came after", || !second.core.engine.topology().settings.is_empty()).await;
    let after = second.core.engine.topology();
    assert_eq!((&after.nodes, &after.shards), (&before.nodes, &before.shards));
    assert!(second.serves() && second.owns(0));
    let history = metas.history().await;
    assert_eq!(history.len(), decided + 1, "{history:#?}");
    second.stop().await;
}

/// This happens after `capstan lost` for a node that was only partitioned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_node_recorded_as_ended_exits_for_its_next_incarnation() {
    let (metas, dir) = (Metas::start(1), tempfile::tempdir().expect("a temporary directory"));
    let directory = dir.path().join("node");
    let cut_off = Node::start(&metas, directory.clone());
    let id = cut_off.registered().await;
    let incarnation = cut_off.core.engine.topology().nodes[&id].incarnation;
    assert!(metas.dead(id, incarnation.token).await.known);
    let why = tokio::time::timeout(LIMIT, cut_off.ended()).await.expect("it ends by itself");
    assert!(
        matches!(why, Err(ControlError::DeclaredLost { node, ours }) if (node, ours) == (id, incarnation)),
        "{why:?}"
    );
    // A supervisor starts the next worker at once.
    let next = Node::start(&metas, directory);
    until("the next incarnation is registered", || {
        next.core
            .engine
            .topology()
            .nodes
            .get(&id)
            .is_some_and(|row| !row.dead && row.incarnation.counter == incarnation.counter + 1)
    })
    .await;
    next.stop().await;
}
