//! The contract between the parts of Capstan: identities, slots, timing, the rows of the cluster state, the
//! RPC messages, and the four seams (`Env`) through which the servers touch the world.
//!
//! Nothing here decides anything. `meta` decides, `node` serves; both speak in the words of this crate.
#![forbid(unsafe_code)]

pub mod access;
pub mod auth;
pub mod codec;
pub mod env;
pub mod holding;
pub mod ids;
pub mod in_sync;
pub mod layout;
pub mod level;
pub mod library;
pub mod metrics;
pub mod migration;
mod names;
pub mod panics;
pub mod reach;
pub mod rpc;
pub mod rules;
pub mod settings;
pub mod slot;
pub mod timing;
pub mod tls;
pub mod topology;
pub mod users;
