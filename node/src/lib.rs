//! The data node: speaks RESP, keeps the data, serves under a lease.
#![forbid(unsafe_code)]

/// The Redis that is right where versions differ, as INFO and HELLO announce it (DESIGN 13).
pub const REDIS_VERSION: &str = "7.2.4";
/// Our own version.
pub const CAPSTAN_VERSION: &str = env!("CARGO_PKG_VERSION");

pub mod backup;
pub mod cluster;
pub(crate) mod commands;
pub mod config;
pub mod connection;
pub mod core;
pub mod disk;
pub mod dispatch;
pub(crate) mod files;
pub mod info;
pub mod inspect;
pub mod log;
pub(crate) mod migration;
pub mod rdb;
pub mod replication;
pub mod server;

pub use capstan_node_resp::{self as resp, key, numbers};
pub use capstan_node_store as store;
