//! Handles `capstan lost`: an operator declares a node's host permanently gone, in place of a proof of death
//! that can no longer be obtained.
//!
//! This does not waive I4. A node that still sends heartbeats is refused, and an unreachable node's lease
//! must expire first. The incarnation is then recorded as dead, so that the planner no longer waits for it.
//! The node is also drained, so that it does not become a primary if it returns after all.
//!
//! If the node is a primary with witnesses, one of them must confirm that it has stopped. Only when none does
//! is the operator's statement that its host is powered off accepted instead.

use super::admin::{own_outcome, reply};
use super::{propose_status, read_status};
use crate::controller::FenceResult;
use crate::host::GroupMember;
use crate::planner::witnesses::FenceReason;
use crate::state::{Body, Command, Draining, Outcome, Rejection};
use capstan_proto::ids::{LeaderId, NodeId, RequestId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use std::time::Duration;
use tonic::Status;

/// `capstan lost` is refused for a node whose last heartbeat is newer than this. It spans several heartbeat
/// intervals.
const ALIVE_WINDOW: Duration = Duration::from_millis(2500);

/// Declares a node lost, or returns a rejection that explains why that is not possible yet. `fresh` returns
/// request ids for the commands that accompany the one with the id `request`.
pub(super) async fn declare(
    member: &GroupMember,
    verb: &v1::LostVerb,
    (request, fresh): (RequestId, impl Fn() -> RequestId),
    command: impl Fn(RequestId, Option<LeaderId>, Body) -> Command,
) -> Result<v1::ProposeReply, Status> {
    let node = NodeId::from_slice(&verb.node).map_err(|why| Status::invalid_argument(why.to_string()))?;
    let (raft, controller) = (&member.raft, &member.controller);
    raft.read_index().await.map_err(read_status)?;
    let state = raft.state();
    let no = |code: &str, text: String| {
        let why = Rejection::InWords { code: code.to_owned(), text, redis: None };
        Ok(reply(&Outcome::Rejected(why), false, state.version()))
    };
    let Some(row) = state.topology().nodes.get(&node) else {
        return Ok(reply(&Outcome::Rejected(Rejection::UnknownNode { node }), false, state.version()));
    };
    let incarnation = row.incarnation;
    let heard = controller.heartbeat_age(node, incarnation).filter(|ago| *ago < ALIVE_WINDOW);
    if let Some(ago) = heard.filter(|_| !row.dead) {
        let ago = ago.as_millis();
        return no(
            "ALIVE",
            format!(
                "node {node} still sends heartbeats (the last {ago} ms ago): stop it first, or use `capstan remove-node`"
            ),
        );
    }
    // Use one log entry, so that the node is never seen as dead but not drained.
    let entry = |leader| {
        let powered_off = (verb.powered_off && state.topology().level >= Level::SEVENTH)
            .then(|| command(fresh(), None, Body::PoweredOff { node, incarnation }));
        let drain = command(fresh(), None, Body::Drain { node, what: Draining::Begins });
        let dead = command(request, Some(leader), Body::Dead { node, token: incarnation.token });
        command(fresh(), Some(leader), Body::Batch(powered_off.into_iter().chain([drain, dead]).collect()))
    };
    let outcome = if row.dead {
        // The node is already recorded as dead, but a promotion may still be waiting for the copy on its
        // disk. So it must still be recorded as lost.
        let leader =
            raft.leads().ok_or_else(|| Status::unavailable("this server is no longer the meta leader"))?;
        raft.propose(entry(leader)).await
    } else {
        let reason = if verb.powered_off { FenceReason::PoweredOff } else { FenceReason::Replacement };
        match controller.try_fence(node, incarnation, reason) {
            FenceResult::Wait { why, .. } => return no("MUSTWAIT", format!("node {node}: {why}")),
            // The planner is about to confirm the fence on the operator's word.
            FenceResult::NoWitness { .. } if verb.powered_off => {
                return no("MUSTWAIT", format!("node {node}: its fence is about to be confirmed"));
            }
            FenceResult::NoWitness { why } => return no("NOWITNESS", why),
            FenceResult::Fenced { leader, .. } => {
                controller.propose_fenced((node, incarnation), leader, entry(leader)).await
            }
        }
    };
    let outcome = outcome.map_err(|error| propose_status(&error))?;
    Ok(reply(&own_outcome(raft, outcome)?, false, raft.state().version()))
}
