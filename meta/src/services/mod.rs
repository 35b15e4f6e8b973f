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

use crate::raft::{ProposeError, ReadError};
use capstan_proto::rpc::redirect;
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
