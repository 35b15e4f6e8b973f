//! Asks this cluster's nodes about the pair, and makes them call the other cluster.

use super::concerns::Concerns;
use super::report::{Answers, Report};
use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::view::View;
use crate::output::{Ended, printable};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::NodeId;
use capstan_proto::lineage::Descent;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1::{self, peer_question::Request};
use futures_util::future::join_all;
use std::time::Duration;

/// How many primaries try a call before the other cluster counts as unreachable.
const CALLERS_MAX: usize = 2;

/// What a node has learned in a call of the other cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Peer {
    pub(super) summary: v1::ClusterSummary,
    /// The other cluster's side of its pair, which need not be this cluster's pair.
    pub(super) pairing: Option<Pairing>,
    pub(super) descent: Option<Descent>,
    pub(super) slot_bytes: Vec<v1::SlotBytes>,
    pub(super) nodes: Vec<v1::PeerNode>,
    /// Why the request has failed although the cluster has answered. Empty if it has succeeded.
    pub(super) failure: String,
}

impl Peer {
    /// Reads the answer of the node at `caller`. Fails with a sentence if the other cluster has not answered.
    pub(super) fn read(caller: &str, answer: v1::PeerAnswer) -> Result<Self, String> {
        let failure = printable(&answer.failure);
        let summary = answer.summary.ok_or_else(|| cannot_call(caller, &failure))?;
        let pairing = summary.pairing.as_ref().filter(|pairing| pairing.id != 0).map(Pairing::try_from);
        let pairing = pairing.transpose().map_err(|bad| cannot_call(caller, &bad.to_string()))?;
        let descent =
            Descent::read(summary.descent.as_ref()).map_err(|bad| cannot_call(caller, &bad.to_string()))?;
        Ok(Self { summary, pairing, descent, slot_bytes: answer.slot_bytes, nodes: answer.nodes, failure })
    }

    /// Returns the other cluster's pairing if it belongs to the same pair as `own`.
    pub(super) fn side_of(&self, own: &Pairing) -> Option<&Pairing> {
        self.pairing.as_ref().filter(|theirs| theirs.generation.pair == own.generation.pair)
    }
}

pub(super) fn cannot_call(caller: &str, why: &str) -> String {
    format!("node {caller} cannot call the other cluster: {why}")
}

pub(super) fn primaries(view: &View) -> Vec<NodeId> {
    view.shards().into_iter().map(|shard| shard.primary).collect()
}

/// Returns the shard members that have not failed.
fn live_members(view: &View) -> Vec<NodeId> {
    let members = view.topology.nodes.values().filter(|row| row.shard.is_some() && !row.is_failed());
    members.map(|row| row.id).collect()
}

/// Checks the nodes of this standby before it becomes the source, without calling the other cluster. Each node has
/// `limit` to answer.
pub(super) async fn own_concerns(inspector: &Inspector, view: &View, limit: Duration) -> Concerns {
    let ask = |node| async move {
        let answer = tokio::time::timeout(limit, inspector.ask(node, v1::StandbyQuestion {})).await;
        (node, answer.unwrap_or_else(|_| Err(NoAnswer::Lost("it has not answered in time".to_owned()))))
    };
    let answers = Answers::from_iter(join_all(live_members(view).into_iter().map(ask)).await);
    // Only primaries hear from the source regularly.
    let mut of_primaries = primaries(view).into_iter().filter_map(|id| answers.get(&id)?.as_ref().ok());
    let is_restoring = of_primaries.any(|answer| answer.peer_has_unfinished_restore);
    Concerns::of(view, &answers, &[], &[]).with_unfinished_restore(is_restoring)
}

/// Checks the nodes of both clusters before a switchover, and makes each of them call the other cluster.
pub(super) async fn concerns(inspector: &Inspector, view: &View) -> Result<Concerns, Ended> {
    let (answers, calls, source) = tokio::join!(
        answers(inspector, live_members(view)),
        inspector.ask_each(live_members(view), v1::PeerQuestion::default()),
        call(inspector, view, "", Some(Request::CheckNodes(true))),
    );
    let failure = |(node, answer): (NodeId, Result<v1::PeerAnswer, NoAnswer>)| {
        let address = view.address(node);
        answer
            .map_err(|why| cannot_call(&address, &why.to_string()))
            .and_then(|it| Peer::read(&address, it))
            .err()
    };
    let mut failures = Vec::from_iter(calls.into_iter().filter_map(failure));
    let source = source?;
    let is_restoring = source.as_ref().is_ok_and(|source| source.summary.has_unfinished_restore);
    let source_nodes = source.map(|source| source.nodes).unwrap_or_else(|why| {
        failures.push(format!("the source's nodes cannot be checked: {why}"));
        Vec::new()
    });
    Ok(Concerns::of(view, &answers, &failures, &source_nodes).with_unfinished_restore(is_restoring))
}

/// Asks each of `nodes` for its part in the pair.
pub(super) async fn answers(inspector: &Inspector, nodes: Vec<NodeId>) -> Answers {
    inspector.ask_each(nodes, v1::StandbyQuestion {}).await.into_iter().collect()
}

/// Returns the state of the pair. It asks no node if the cluster is unpaired.
pub(super) async fn report(inspector: &Inspector, view: &View) -> Report {
    let nodes = if view.topology.pairing.is_some() { primaries(view) } else { Vec::new() };
    Report::of(view, &answers(inspector, nodes).await)
}

/// Returns the time before which this standby has every write of its source, if that is known.
pub(in crate::admin) async fn complete_before(inspector: &Inspector, view: &View) -> Option<UnixMs> {
    report(inspector, view).await.complete_before_ms.map(UnixMs)
}

/// Returns whether a restore at this standby's source had not finished when its primaries last heard from there.
pub(in crate::admin) async fn is_source_restoring(inspector: &Inspector, view: &View) -> bool {
    answers(inspector, primaries(view))
        .await
        .values()
        .flatten()
        .any(|answer| answer.peer_has_unfinished_restore)
}

/// Makes a primary call the cluster at `address`, or the paired one if that is empty. Without a `request`, the
/// clusters only exchange their summaries. The inner error says why the call has failed, and the outer one
/// that the user may not make calls.
pub(super) async fn call(
    inspector: &Inspector,
    view: &View,
    address: &str,
    request: Option<Request>,
) -> Result<Result<Peer, String>, Ended> {
    let question = v1::PeerQuestion { address: address.to_owned(), request };
    let mut callers = primaries(view);
    callers.sort_by_key(|node| view.unreachable_for(*node).is_some());
    let mut result = Err("this cluster has no primary that could call the other cluster".to_owned());
    for node in callers.into_iter().take(CALLERS_MAX) {
        result = match inspector.ask(node, question.clone()).await {
            Ok(answer) => Peer::read(&view.address(node), answer),
            Err(denied @ NoAnswer::Denied(_)) => return Err(Ended::refused(denied)),
            Err(why) => Err(cannot_call(&view.address(node), &why.to_string())),
        };
        if result.is_ok() {
            break;
        }
    }
    Ok(result)
}
