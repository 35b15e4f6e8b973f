//! The commands about the server and its connections: settings, diagnostics, users, transactions, scripts and
//! pub/sub.

pub(crate) mod acks;
pub(crate) mod acl;
pub(crate) mod client;
pub(crate) mod command;
pub(crate) mod commandlog;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
pub(crate) mod function;
mod gateway_config;
pub(crate) mod hotkeys;
pub(crate) mod info;
pub(crate) mod memory;
pub(crate) mod module;
pub(crate) mod node;
pub(crate) mod pubsub;
pub(crate) mod replication;
pub(crate) mod save;
pub(crate) mod script;
pub(crate) mod slow;
pub(crate) mod standby;
pub(crate) mod transaction;
