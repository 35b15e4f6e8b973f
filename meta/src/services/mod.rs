//! The gRPC services of a meta server. They validate requests, call [`crate::raft::MetaRaft`] or the
//! controller, and reply. The decisions are made elsewhere.

mod access;
mod admin;
mod assignment;
mod health;
mod in_force;
mod inspection;
mod layout;
mod lost;
mod nodes;
mod past;
mod raft;
mod restart;
mod settled;
mod users;
mod watch;

pub(crate) use access::Gate;
pub(crate) use admin::AdminService;
pub(crate) use health::HealthService;
pub(crate) use inspection::InspectionService;
pub(crate) use nodes::NodesService;
pub(crate) use raft::RaftService;
pub(crate) use watch::WatchService;

use crate::group_fencing;
use crate::raft::{MetaRaft, ProposeError, ReadError};
use capstan_proto::ids::Version;
use capstan_proto::lineage::StateId;
use capstan_proto::rpc::{redirect, v1};
use tonic::Status;

/// Converts a proposal error to a gRPC status.
fn propose_status(error: &ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => redirect::not_leader(leader.as_deref()),
        ProposeError::Busy => Status::unavailable(error.to_string()),
        ProposeError::Unknown(_) => Status::unknown(error.to_string()),
        ProposeError::TooLarge { .. } => Status::invalid_argument(error.to_string()),
        ProposeError::Stopping => Status::unavailable(error.to_string()),
    }
}

/// Converts a read error to a gRPC status.
fn read_status(error: ReadError) -> Status {
    match error {
        ReadError::NotLeader { leader } => redirect::not_leader(leader.as_deref()),
        ReadError::NoQuorum | ReadError::Stopping => Status::unavailable(error.to_string()),
    }
}

/// Returns the version of `seen`, a node's newest cluster state, if the meta group lacks that state (rule
/// `same-lineage`). Tools and earlier releases name no state.
async fn lacked_version(raft: &MetaRaft, seen: Option<v1::StateId>) -> Result<Option<Version>, Status> {
    let Some(seen) = seen else { return Ok(None) };
    let seen = StateId::try_from(seen).map_err(|bad| Status::invalid_argument(format!("state id: {bad}")))?;
    Ok(raft.lacks(seen).await.map_err(read_status)?.then_some(seen.version))
}

/// Fails if a node belongs to another meta group. Otherwise returns the version of its cluster state if it is ahead of
/// this group, and `None` if it is not.
pub(crate) async fn version_if_ahead(
    raft: &MetaRaft,
    obeys: Option<&v1::Obeyed>,
) -> Result<Option<Version>, Status> {
    group_fencing::check_group(&raft.state(), obeys, raft.env().rules).map_err(Status::unavailable)?;
    lacked_version(raft, obeys.and_then(|obeys| obeys.seen)).await
}

/// Fails if a node belongs to another meta group, or is ahead of this one.
async fn admit_node(raft: &MetaRaft, obeys: Option<&v1::Obeyed>) -> Result<(), Status> {
    match version_if_ahead(raft, obeys).await? {
        Some(seen) => Err(Status::unavailable(group_fencing::why_ahead(seen))),
        None => Ok(()),
    }
}
