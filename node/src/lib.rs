//! The data node: speaks RESP, keeps the data, serves under a lease.
//!
//! This crate has the upper layers, and re-exports the lower ones. `docs/internals/architecture.md` has their order.
#![forbid(unsafe_code)]

pub mod acl;
pub mod clients;
pub mod commands;
pub mod connection;
pub mod control;
pub mod core;
pub mod dispatch;
mod eviction;
mod expiry;
pub mod metrics;
mod notifications;
pub mod pubsub;
pub mod server;

pub use capstan_node_engine::{
    CAPSTAN_VERSION, REDIS_VERSION, backup, config, engine, log, migration, persistence, replication,
    services, view,
};
pub use capstan_node_resp::{self as resp, key, numbers};
pub use capstan_node_store::{self as store, rdb};
