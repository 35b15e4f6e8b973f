//! Tests of whole clusters of real processes under faults.
#![allow(clippy::print_stdout, clippy::print_stderr)] // prints measurements, and the logs of a failed run

mod counting;
mod dragonfly;
mod functions;
mod machines;
mod meeting;
mod meta_faults;
mod metrics;
mod nodes;
mod operator;
mod plain;
mod redis_cli;
mod replicas;
#[cfg(debug_assertions)]
mod stalled_leader;
mod tls;
mod traffic;
mod users;
mod writers;
