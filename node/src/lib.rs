//! The data node: speaks RESP, keeps the data, serves under a lease.
#![deny(unsafe_code)]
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
pub mod key;
pub mod log;
pub(crate) mod migration;
pub(crate) mod numbers;
pub mod rdb;
pub mod replication;
pub mod resp;
pub mod server;
pub mod store;
