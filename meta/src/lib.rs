//! The meta group: the one place that decides who owns a slot, who is primary, which epoch it is.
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
