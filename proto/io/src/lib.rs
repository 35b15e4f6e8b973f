//! The I/O that meta servers and data nodes share: [`env::Env`] (network, disk, clock and randomness), the
//! handshake of the cluster secret, TLS, and the HTTP server for metrics.
//!
//! This crate is internal to Capstan and has no stable API. Other programs get `Env` and `Secret` from
//! `capstan-proto`.
#![forbid(unsafe_code)]

pub mod admission;
pub mod auth;
pub mod env;
pub mod metrics;
pub mod panics;
pub mod tls;
