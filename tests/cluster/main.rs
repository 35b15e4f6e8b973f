//! Whole clusters of real processes under faults, found and killed by pid.
#![allow(clippy::print_stdout, clippy::print_stderr)] // figures, and the logs of a failed run, are said aloud

mod counting;
mod dragonfly;
mod functions;
mod machines;
mod meeting;
mod meta_faults;
mod metrics;
mod nodes;
mod operator;
mod redis_cli;
mod tls;
mod traffic;
mod users;
mod writers;
