//! The data node: speaks RESP, keeps the data, serves under a lease.
//!
//! This crate has the upper layers, and re-exports the lower ones. `docs/internals/architecture.md` has their
//! order.
//!
//! # Stability
//!
//! Only the items that a program needs to start a node are stable:
//!
//! * the [`server`] module, with the types that its functions and [`server::NodeConfig`] take;
//! * [`config::Config`] with its methods that create it and get or set a setting, and [`config::load`], which
//!   builds one from flags and files;
//! * [`NodeCore::new`](crate::core::NodeCore::new) and [`connection::accept::clients`], for a node without
//!   files or a meta group, as in `examples/bare.rs`;
//! * the allocator [`store::raw::Heap`].
//!
//! Everything else, including the fields and other methods of `NodeCore`, is internal. It is public for
//! Capstan's own binary and tests, and can change in any release.
#![forbid(unsafe_code)]

pub mod acl;
pub mod clients;
pub mod commands;
mod compression;
pub mod connection;
pub mod control;
pub mod core;
pub mod dispatch;
mod distributed_search;
mod eviction;
mod expiry;
mod forwarding;
mod gateway;
mod gathering;
pub mod metrics;
mod notifications;
pub mod pubsub;
pub mod server;

pub use capstan_node_engine::{
    CAPSTAN_VERSION, REDIS_VERSION, backup, config, engine, key_moves, log, migration, persistence,
    replication, services, view,
};
pub use capstan_node_resp::{self as resp, key, numbers};
pub use capstan_node_store::{self as store, rdb};
