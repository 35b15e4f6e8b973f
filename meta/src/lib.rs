//! The meta group: the Raft group that alone decides which shard owns each slot, and each shard's primary and
//! epoch.
#![forbid(unsafe_code)]

pub mod bootstrap;
pub mod controller;
mod group_fencing;
mod host;
pub mod lease;
pub mod maintenance;
mod members;
pub mod monitor;
pub mod planner;
pub mod raft;
pub mod server;
mod services;
pub mod state;
