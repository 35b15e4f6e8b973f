//! Handles the two statements by which an operator replaces a proof of death that can no longer be obtained:
//! `capstan lost` and `capstan confirm-stopped`.
//!
//! Neither waives I4. A process that still sends heartbeats is refused, and an unreachable one's lease must
//! expire first. `lost` then records the incarnation as dead, so that the planner no longer waits for its
//! disk. The node is also drained, so that it does not become a primary if it returns after all.
//!
//! If a primary has witnesses, one of them must confirm that it has stopped. Only when none does within the
//! failure timeout is the operator's word accepted instead. The command then confirms the fence in its own
//! log entry, so a command that is refused or abandoned confirms nothing (rule
//! `statement-confirms-one-fence`).

use super::admin::{own_outcome, reply};
use super::{propose_status, read_status};
use crate::controller::FenceResult;
use crate::host::GroupMember;
use crate::planner::witnesses::{FenceReason, listed};
use crate::state::witnesses::served_by;
use crate::state::{Command, Done, Draining, Operation, Outcome, Rejection, WitnessChange, WitnessStep};
use capstan_proto::ids::{LeaderId, NodeId, RequestId, ShardId};
use capstan_proto::in_sync::Member;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::timing::PRESUMED_RUNNING_MS;
use capstan_proto::topology::{NodeRow, ShardRow};
use capstan_proto::witness::FenceStage;
use std::time::Duration;
use tonic::Status;

/// Returns the reply that refuses a request without a proposal.
fn refusal(member: &GroupMember, code: &str, text: String) -> v1::ProposeReply {
    let why = Rejection::InWords { code: code.to_owned(), text, redis: None };
    reply(&Outcome::Rejected(why), false, member.raft.state().version())
}

/// Returns the refusal of a statement about `process`, if that still sends heartbeats.
fn refuse_if_alive(member: &GroupMember, process: Member, remedy: &str) -> Option<v1::ProposeReply> {
    let Member { node, incarnation } = process;
    let age = member.controller.heartbeat_age(node, incarnation);
    let ago = age.filter(|age| *age < Duration::from_millis(PRESUMED_RUNNING_MS))?.as_millis();
    Some(refusal(
        member,
        "ALIVE",
        format!("node {node} still sends heartbeats (the last {ago} ms ago): {remedy}"),
    ))
}

/// Stops the grants of `process` and returns the leader that did so, or returns the refusal. Success must be
/// followed by `Controller::propose_fenced`.
fn fence(
    member: &GroupMember,
    process: Member,
    reason: FenceReason,
) -> Result<LeaderId, Box<v1::ProposeReply>> {
    let Member { node, incarnation } = process;
    let (code, text) = match member.controller.try_fence(node, incarnation, reason) {
        FenceResult::Fenced { leader, .. } => return Ok(leader),
        FenceResult::Wait { why, .. } => ("MUSTWAIT", format!("node {node}: {why}")),
        FenceResult::NoWitness { why } => ("NOWITNESS", why),
    };
    Err(Box::new(refusal(member, code, text)))
}

/// Returns the confirmation of the fence of `shard` on an operator's word, or `None` if no fence waits for
/// one. Read `shard` before calling [`fence`], so that a newer fence rejects this confirmation.
fn confirmation(shard: &ShardRow, statement: &str) -> Option<Operation> {
    let why = format!("no witness has confirmed; an operator stated that {statement}");
    (shard.witness_set.stage == FenceStage::Fenced)
        .then(|| Operation::Witnesses(WitnessChange::of(shard, WitnessStep::Confirm, why)))
}

/// Returns the commands that declare the node in `row` lost: those that come first, and the one whose outcome
/// is the reply.
fn loss(row: &NodeRow, verb: &v1::LostVerb, level: Level) -> (Vec<Operation>, Operation) {
    let (node, incarnation, powered_off) = (row.id, row.incarnation, verb.powered_off);
    if level >= Level::LOST_COMMAND {
        return (Vec::new(), Operation::Lost { node, incarnation, powered_off });
    }
    let statement =
        (powered_off && level >= Level::WITNESSES).then_some(Operation::PoweredOff { node, incarnation });
    let first = statement.into_iter().chain([Operation::Drain { node, what: Draining::Begins }]);
    (first.collect(), Operation::Dead { node, token: incarnation.token })
}

/// Declares a node lost, or returns a rejection that explains why that is not possible yet. `fresh` returns
/// request ids for the commands that accompany the one with the id `request`.
pub(super) async fn declare(
    member: &GroupMember,
    verb: &v1::LostVerb,
    request: RequestId,
    fresh: impl Fn() -> RequestId,
    command: impl Fn(RequestId, Option<LeaderId>, Operation) -> Command,
) -> Result<v1::ProposeReply, Status> {
    let node = NodeId::from_slice(&verb.node).map_err(|why| Status::invalid_argument(why.to_string()))?;
    let (raft, controller) = (&member.raft, &member.controller);
    raft.read_index().await.map_err(read_status)?;
    let state = raft.state();
    let Some(row) = state.topology().nodes.get(&node) else {
        return Ok(reply(&Outcome::Rejected(Rejection::UnknownNode { node }), false, state.version()));
    };
    let process = Member { node, incarnation: row.incarnation };
    // Use one log entry, so that the node is never seen as dead but not drained.
    let entry = |leader| {
        let served = served_by(state.topology(), row).filter(|_| verb.powered_off);
        let confirm = served.and_then(|shard| confirmation(shard, "the primary is powered off"));
        let (first, last) = loss(row, verb, state.topology().level);
        let first =
            confirm.into_iter().chain(first).map(|operation| command(fresh(), Some(leader), operation));
        let all = first.chain([command(request, Some(leader), last)]).collect();
        command(fresh(), Some(leader), Operation::Batch(all))
    };
    let outcome = if row.dead {
        // The node is already recorded as dead, but a promotion may still be waiting for the copy on its
        // disk. So it must still be recorded as lost.
        let leader =
            raft.leads().ok_or_else(|| Status::unavailable("this server is no longer the meta leader"))?;
        raft.propose(entry(leader)).await
    } else {
        if let Some(refusal) = refuse_if_alive(member, process, "stop it first, or use `capstan remove-node`")
        {
            return Ok(refusal);
        }
        // A request that has waited for one incarnation must not hit the next before its first heartbeat.
        if controller.has_just_registered(node, row.incarnation) {
            return Ok(refusal(member, "MUSTWAIT", format!("node {node} has just registered again")));
        }
        let reason = if verb.powered_off { FenceReason::OperatorStatement } else { FenceReason::Replacement };
        match fence(member, process, reason) {
            Ok(leader) => controller.propose_fenced(node, row.incarnation, leader, entry(leader)).await,
            Err(refusal) => return Ok(*refusal),
        }
    };
    let outcome = outcome.map_err(|error| propose_status(&error))?;
    Ok(reply(&own_outcome(raft, outcome)?, false, raft.state().version()))
}

fn read_statement(verb: &v1::StoppedVerb) -> Result<(ShardId, Vec<Member>), BadMessage> {
    let read = |wire: &v1::InSyncMember| {
        let incarnation = wire.incarnation.clone().ok_or(BadMessage::Missing("incarnation"))?.try_into()?;
        Ok(Member { node: NodeId::from_slice(&wire.node)?, incarnation })
    };
    let stated = verb.incarnations.iter().map(read).collect::<Result<_, BadMessage>>()?;
    Ok((ShardId::from_slice(&verb.shard)?, stated))
}

/// Confirms a shard's fence on an operator's word that the processes of its primary and witnesses are gone,
/// or returns a rejection that explains why that is not possible yet. No node is marked, so no disk is given
/// up, and the other shards of the witnesses are unaffected.
pub(super) async fn confirm_stopped(
    member: &GroupMember,
    verb: &v1::StoppedVerb,
    request: RequestId,
    command: impl Fn(RequestId, Option<LeaderId>, Operation) -> Command,
) -> Result<v1::ProposeReply, Status> {
    let (id, stated) = read_statement(verb).map_err(|why| Status::invalid_argument(why.to_string()))?;
    let (raft, controller) = (&member.raft, &member.controller);
    raft.read_index().await.map_err(read_status)?;
    let state = raft.state();
    let Some(shard) = state.topology().shards.get(&id) else {
        return Ok(reply(&Outcome::Rejected(Rejection::UnknownShard { shard: id }), false, state.version()));
    };
    if let Some(Member { node, incarnation }) = listed(shard).find(|process| !stated.contains(process)) {
        let text = format!(
            "shard {} lists incarnation {incarnation} of node {node}, which the statement does not cover: see \
             `capstan check`",
            shard.number
        );
        return Ok(refusal(member, "STALESET", text));
    }
    let remedy = "while it does, the shard needs no statement";
    if let Some(refusal) = listed(shard).find_map(|process| refuse_if_alive(member, process, remedy)) {
        return Ok(refusal);
    }
    let row = state.topology().nodes.get(&shard.primary);
    if row.and_then(|row| served_by(state.topology(), row)).is_none() || !shard.witness_set.may_serve() {
        let done = Outcome::Done { version: state.version(), done: Done::Updated };
        let note = "nothing has changed, because the shard does not wait for a witness".to_owned();
        return Ok(v1::ProposeReply { note, ..reply(&done, false, state.version()) });
    }
    let primary = Member { node: shard.primary, incarnation: shard.incarnation };
    let Some(confirm) = confirmation(shard, "the processes of the primary and its witnesses are gone") else {
        controller.request_fence(primary, FenceReason::OperatorStatement);
        return Ok(refusal(member, "MUSTWAIT", format!("shard {} is not fenced yet", shard.number)));
    };
    let leader = match fence(member, primary, FenceReason::OperatorStatement) {
        Ok(leader) => leader,
        Err(refusal) => return Ok(*refusal),
    };
    let proposal = command(request, Some(leader), confirm.clone());
    let outcome = controller.propose_fenced(primary.node, primary.incarnation, leader, proposal).await;
    let outcome = own_outcome(raft, outcome.map_err(|error| propose_status(&error))?)?;
    if matches!(outcome, Outcome::Done { .. }) {
        controller.log_fence(&confirm);
    }
    Ok(reply(&outcome, false, raft.state().version()))
}
