//! The middle layers of the data node: settings, the replication log, the node's view of the cluster, and the
//! consumers of the log.
//!
//! This crate depends on neither the commands nor the connection to the meta group.
//! `docs/internals/architecture.md` describes how the modules are layered.
//!
//! This crate is internal to Capstan and has no stable API. To start a node, use `capstan-node`.
//!
//! Layers tell each file what it may depend on, and keep an edit from rebuilding the whole node. A layer's
//! handle holds the lower handles as fields. It has no `Deref` to them, which would hide how much of the node
//! a function reaches. Passing single fields instead would repeat the clock, the settings, the lanes and the
//! log everywhere. A crate for each module would make the internals of the WAL and the view public.
//!
//! The WAL writer belongs to `log`, because a frame enters the ring and the WAL under one lock, and the WAL's
//! watermark gates every reply. Outboxes belong to `engine`, because the batcher, replication and migration
//! all flush them. The names of the node's crates start with `capstan-node`, so that the log filter
//! `capstan_node=debug` covers them all. Inlining across them needs `#[inline]` or link-time optimisation.
//!
//! Revisit the split into crates if the tests of this one get too slow for work on one of its parts. That
//! part can then become a crate.
#![forbid(unsafe_code)]

pub mod backup;
mod bookmarks;
pub mod config;
pub mod engine;
pub mod export;
pub mod key_moves;
pub mod log;
pub mod migration;
pub mod persistence;
pub mod replication;
pub mod scripting;
pub mod services;
pub mod standby;
pub mod view;

/// The Redis version that INFO and HELLO announce, and whose behaviour applies where versions differ
/// (docs/start/compatibility.md).
pub const REDIS_VERSION: &str = "7.2.4";
pub const CAPSTAN_VERSION: &str = env!("CARGO_PKG_VERSION");
