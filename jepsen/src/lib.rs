//! Code shared by the project's test tools: a RESP client that validates every reply, a cluster client that
//! keeps a slot map, and the checkers of counters and of serving traces.
//!
//! The program `capstan-jepsen` (`main.rs`) uses this library to run workloads under faults. Nothing here is
//! linked into the product.
//!
//! This crate is internal to Capstan and has no stable API.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod connection;
pub mod counter;
pub mod hosts;
pub mod serving;
pub mod slots;

pub use capstan_resp_client as resp;
