//! How one command is run, for a connection as for EXEC: its checks, its lanes, the call and what is counted.

pub(crate) mod account;
pub(crate) mod call;
pub(crate) mod hotkeys;
pub(crate) mod locks;
mod monitor;
pub(crate) mod open;
pub(crate) mod pubsub;
pub(crate) mod relock;
pub(crate) mod stopwatch;
mod tracking;
