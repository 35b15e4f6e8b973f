//! Handles `capstan lost`: an operator declares a node's host permanently gone, in place of a proof of death
//! that can no longer be obtained.
//!
//! This does not waive I4. A node that still sends heartbeats is refused, and an unreachable node's lease
//! must expire first. The incarnation is then recorded as dead, so that the planner no longer waits for it.
//! The node is also drained, so that it does not become a primary if it returns after all.

use super::admin::{own_outcome, reply};
use super::{propose_status, read_status};
use crate::controller::FenceResult;
use crate::host::GroupMember;
use crate::state::{Body, Command, Draining, Outcome, Rejection};
use capstan_proto::ids::{LeaderId, NodeId, RequestId};
use capstan_proto::rpc::v1;
use std::time::Duration;
use tonic::Status;

/// `capstan lost` is refused for a node whose last heartbeat is newer than this. It spans several heartbeat
/// intervals.
const ALIVE_WINDOW: Duration = Duration::from_millis(2500);

/// Declares `node` lost, or returns a rejection that explains why that is not possible yet.
pub(super) async fn declare(
    member: &GroupMember,
    node: NodeId,
    (request, other): (RequestId, RequestId),
    command: impl Fn(RequestId, Option<LeaderId>, Body) -> Command,
) -> Result<v1::ProposeReply, Status> {
    let (raft, controller) = (&member.raft, &member.controller);
    raft.read_index().await.map_err(read_status)?;
    let state = raft.state();
    let no = |code: &str, text: String| {
        let why = Rejection::InWords { code: code.to_owned(), text, redis: None };
        reply(&Outcome::Rejected(why), false, state.version())
    };
    let Some(row) = state.topology().nodes.get(&node) else {
        return Ok(reply(&Outcome::Rejected(Rejection::UnknownNode { node }), false, state.version()));
    };
    let incarnation = row.incarnation;
    let drain = Body::Drain { node, what: Draining::Begins };
    if row.dead {
        // The node is already recorded as dead, but a promotion may still be waiting for the copy on its
        // disk. So it must still be recorded as lost.
        let leader =
            raft.leads().ok_or_else(|| Status::unavailable("this server is no longer the meta leader"))?;
        let lost = command(other, Some(leader), Body::Dead { node, token: incarnation.token });
        let lost = raft.submit(lost).await.map_err(|error| propose_status(&error))?;
        if let Outcome::Rejected(_) = lost.outcome {
            return Ok(reply(&lost.outcome, false, raft.state().version()));
        }
        let drained =
            raft.submit(command(request, None, drain)).await.map_err(|error| propose_status(&error))?;
        return Ok(reply(&drained.outcome, drained.repeated, raft.state().version()));
    }
    if let Some(ago) = controller.heartbeat_age(node, incarnation).filter(|ago| *ago < ALIVE_WINDOW) {
        let ago = ago.as_millis();
        return Ok(no(
            "ALIVE",
            format!(
                "node {node} still sends heartbeats (the last {ago} ms ago): stop it first, or use `capstan remove-node`"
            ),
        ));
    }
    let leader = match controller.try_fence(node, incarnation) {
        FenceResult::Wait { why, .. } => return Ok(no("MUSTWAIT", format!("node {node}: {why}"))),
        FenceResult::Fenced { leader, .. } => leader,
    };
    // Use one log entry, so that the node is never seen as dead but not drained.
    let both = vec![
        command(other, None, drain),
        command(request, Some(leader), Body::Dead { node, token: incarnation.token }),
    ];
    let both = command(other, Some(leader), Body::Batch(both));
    let outcome = controller
        .propose_fenced((node, incarnation), leader, both)
        .await
        .map_err(|error| propose_status(&error))?;
    Ok(reply(&own_outcome(raft, outcome)?, false, raft.state().version()))
}
