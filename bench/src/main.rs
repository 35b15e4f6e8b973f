//! `capstan-bench`: compares Capstan with Redis on this machine, alternating between the two in one run.
//!
//! Results are ratios, because a machine's speed varies. Every run is printed, and a missed bound makes the
//! program exit with code 1. By default it compares `capstan dev --shards 1` (a cluster node that serves
//! under a lease, with one worker) and `redis-server --cluster-enabled yes` without persistence.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr)] // this program prints its results

mod admin;
mod args;
mod commands;
mod engine;
mod floor;
mod launch;
mod paced;
mod page;
mod pairs;
mod proc;
mod replies;
mod report;
mod sample_log;
mod scenarios;
mod servers;
mod smoke;
mod stats;

use args::Args;
use clap::Parser;
use std::process::ExitCode;

/// The same allocator as in `capstan`, because the nodes of `thousand` run inside this program.
#[global_allocator]
static ALLOCATOR: capstan_node::store::raw::Heap = capstan_node::store::raw::Heap;

fn main() -> ExitCode {
    let args = Args::parse();
    match launch::run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("capstan-bench: {error}");
            ExitCode::from(2)
        }
    }
}
