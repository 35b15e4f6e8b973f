//! The middle layers of the data node: settings, the replication log, the node's view of the cluster, and the
//! consumers of the log.
//!
//! This crate depends on neither the commands nor the connection to the meta group.
//! `docs/internals/architecture.md` describes how the modules are layered.
//!
//! This crate is internal to Capstan and has no stable API. To start a node, use `capstan-node`.
#![forbid(unsafe_code)]

pub mod backup;
pub mod config;
pub mod engine;
pub mod log;
pub mod migration;
pub mod persistence;
pub mod replication;
pub mod scripting;
pub mod services;
pub mod view;

use capstan_node_resp::{self as resp, key};
use capstan_node_store::{self as store, rdb};

/// The Redis version that INFO and HELLO announce, and whose behaviour applies where versions differ
/// (docs/compatibility.md).
pub const REDIS_VERSION: &str = "7.2.4";
pub const CAPSTAN_VERSION: &str = env!("CARGO_PKG_VERSION");
