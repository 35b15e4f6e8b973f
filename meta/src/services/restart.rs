//! The leader's part of a rolling restart: allows one run at a time, and makes a process restart with the
//! binary that is now at its path.
//!
//! Restart requests are not in the history. The leader logs them with their author.

use crate::controller::Run;
use crate::host::{GroupMember, Host};
use crate::members;
use capstan_proto::ids::SpawnToken;
use capstan_proto::rpc::v1::{self, renew_request::Process};
use capstan_proto::topology::{NodeRow, Topology};
use tonic::Status;

/// Returns why a caller with the `Operator` role may not restart the node with this incarnation now, or
/// `None` if it is safe. Without a WAL, the restart could destroy the last copy of a shard. The CLI fails a
/// primary over first, but other gRPC clients might not.
fn why_needed(topology: &Topology, incarnation: &[u8]) -> Option<String> {
    let node = topology.nodes.values().find(|node| node.incarnation.token.0[..] == *incarnation)?;
    let shard = topology.shards.get(&node.shard?).filter(|shard| !topology.runs_of(shard.id).is_empty())?;
    let number = shard.number;
    if shard.primary == node.id {
        return Some(format!("the node is the primary of shard {number}: fail it over first"));
    }
    let is_unserved = topology.nodes.get(&shard.primary).is_none_or(NodeRow::is_failed);
    is_unserved.then(|| format!("the primary of shard {number} has failed, so its replicas are needed"))
}

pub(super) async fn renew(
    host: &Host,
    request: v1::RenewRequest,
    is_owner: bool,
) -> Result<v1::RenewReply, Status> {
    let GroupMember { raft, controller } = host.in_group()?;
    raft.read_index().await.map_err(super::read_status)?;
    if let (Some(Process::Life(incarnation)), false) = (&request.process, is_owner)
        && let Some(not_now) = why_needed(raft.state().topology(), incarnation)
    {
        return Ok(v1::RenewReply { not_now });
    }
    let run = Run { number: request.run, author: request.author };
    // A request without a process reserves the rolling restart for its sender. The CLI of an earlier release
    // makes no such request and sends the run number 0, so reserve it here for that CLI too.
    if (request.process.is_none() || run.number == 0)
        && let Err(other) = controller.restarts(|restarts, now| restarts.acquire(&run, now))?
    {
        return Ok(v1::RenewReply { not_now: format!("a rolling restart by {} is under way", other.author) });
    }
    let Some(process) = request.process else { return Ok(v1::RenewReply::default()) };
    if !controller.restarts(|restarts, now| restarts.may_restart(&run, now))? {
        let not_now = "the meta leader has changed, or another rolling restart has started".to_owned();
        return Ok(v1::RenewReply { not_now });
    }
    match process {
        Process::Life(incarnation) => {
            let incarnation = SpawnToken::from_slice(&incarnation)
                .map_err(|bad| Status::invalid_argument(bad.to_string()))?;
            tracing::info!(author = run.author, "restarting a data node");
            if !controller.renew(incarnation) {
                // Fail now instead of queueing the restart, which could reach the node long after the caller
                // checked that it was safe.
                return Ok(v1::RenewReply {
                    not_now: "the node is not connected to the meta leader".to_owned(),
                });
            }
        }
        Process::Server(id) => {
            let member = members::member(raft, id)?;
            members::check_without(raft, id).await?;
            tracing::info!(author = run.author, server = id, "restarting a meta server");
            match member.id == raft.me() {
                true => host.request_restart(),
                false => raft.renew(&member).await?,
            }
        }
    }
    Ok(v1::RenewReply::default())
}
