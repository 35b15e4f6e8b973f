//! The library of the integration tests: ports, processes, clusters, a fault proxy and blocking RESP clients.
//!
//! The checker and the benchmarks start their servers with it too, through the functions that return errors.
//! It depends on neither the data node nor the meta server, so the tests of every crate can use it.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

pub mod admin;
mod binary;
pub mod deadline;
pub mod dev;
pub mod fleet;
pub mod metrics;
pub mod needs;
pub mod newer;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod redis_cluster;
pub mod reference;
pub mod source;
pub mod talk;
pub mod timing;
pub mod wait;
pub mod wire;
