//! The meta group: the Raft group that alone decides which shard owns each slot, and each shard's primary and
//! epoch.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

pub mod bootstrap;
pub mod controller;
mod directory;
mod group_fencing;
mod host;
mod inspection;
pub mod lease;
pub mod maintenance;
mod members;
pub mod monitor;
pub mod planner;
pub mod raft;
pub mod server;
mod services;
pub mod state;
pub mod usage;
