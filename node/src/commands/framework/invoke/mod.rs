//! Runs a single command, for a connection or for EXEC: admission checks, lane locking, the call itself and
//! its statistics.

pub(crate) mod account;
pub(crate) mod call;
pub(crate) mod following;
pub(crate) mod hotkeys;
pub(crate) mod links;
pub(crate) mod locks;
mod monitor;
pub(crate) mod open_slot;
pub(crate) mod plain;
pub(crate) mod pubsub;
pub(crate) mod relock;
pub(crate) mod replica;
pub(crate) mod stopwatch;
pub(crate) mod tracking;
