//! Carries out CLUSTER SETSLOT NODE with as few commits as possible: none if the slot already has that owner,
//! and one if its source confirms an announcement. Otherwise the command begins an ordinary migration.

use super::settled::settled;
use super::{propose_status, read_status};
use crate::host::GroupMember;
use crate::state::{ClusterRequest, Command, Done, Operation, Outcome};
use capstan_proto::ids::{NodeId, RequestId};
use capstan_proto::rpc::redirect;
use tonic::Status;

/// Returns the final outcome of `request`, which a client sent to `node`, or `None` if it must be proposed as
/// usual. `command` holds the request, and `fresh_id` generates request ids.
pub(super) async fn shortcut(
    member: &GroupMember,
    node: NodeId,
    request: &ClusterRequest,
    command: Command,
    fresh_id: impl Fn() -> RequestId,
) -> Result<Option<Outcome>, Status> {
    let raft = &member.raft;
    // A retry gets the remembered outcome from the log.
    let is_new = || raft.state().outcome_of(&command.request).is_none();
    if !is_new() {
        return Ok(None);
    }
    // Tools repeat the command on every primary, and some of those have not seen the new owner yet.
    if request.repeats_assignment(&raft.state(), node) {
        raft.read_index().await.map_err(read_status)?;
        let state = raft.state();
        let done = Outcome::Done { version: state.version(), done: Done::Updated };
        return Ok((is_new() && request.repeats_assignment(&state, node)).then_some(done));
    }
    let Some((leader, end)) = member.controller.announce(node, request).await else { return Ok(None) };
    let decided =
        |operation| Command { request: fresh_id(), leader: Some(leader), operation, ..command.clone() };
    // If the completion is rejected, the migration that `command` has begun goes on as an ordinary one.
    let batch = decided(Operation::Batch(vec![command.clone(), decided(Operation::EndAnnouncement(end))]));
    let proposed = raft.submit(batch).await.map_err(|error| propose_status(&error))?;
    let begun = match proposed.outcome {
        Outcome::Done { done: Done::Batch(outcomes), .. } => outcomes.into_iter().next(),
        Outcome::Done { .. } | Outcome::Rejected(_) => None,
    };
    // The batch is rejected as a whole if the leader has changed. No outcome is stored then, so the sender
    // can retry with the next leader.
    let begun = begun.ok_or_else(|| redirect::not_leader(raft.leader_address().as_deref()))?;
    settled(member, request, begun).await.map(Some)
}
