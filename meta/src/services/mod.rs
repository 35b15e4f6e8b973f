//! The RPC services of a meta server: thin shells that check what arrives, ask [`crate::raft::MetaRaft`] or the
//! controller, and answer. They decide nothing.

mod access;
mod admin;
mod health;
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
pub(crate) use nodes::NodesService;
pub(crate) use raft::RaftService;
pub(crate) use watch::WatchService;

use crate::raft::{ProposeError, ReadError};
use capstan_proto::rpc::redirect;
use tonic::Status;

/// What an asker is told when a proposal has no outcome.
fn refused(error: &ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => redirect::not_leader(leader.as_deref()),
        ProposeError::Busy => Status::unavailable(error.to_string()),
        ProposeError::Unknown(_) => Status::unknown(error.to_string()),
        ProposeError::TooLarge { .. } => Status::invalid_argument(error.to_string()),
        ProposeError::Stopping => Status::unavailable(error.to_string()),
    }
}

/// What an asker is told when a read is not confirmed.
fn read_status(error: ReadError) -> Status {
    match error {
        ReadError::NotLeader { leader } => redirect::not_leader(leader.as_deref()),
        ReadError::NoQuorum | ReadError::Stopping => Status::unavailable(error.to_string()),
    }
}
