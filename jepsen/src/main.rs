//! `capstan-jepsen`: runs workloads against a cluster under faults, and checks that acknowledged writes
//! survive.
//!
//! `run`, `soak` and `check` record histories of many workloads under many faults (`trial/`), and check them
//! (`check/`, `verdict.rs`). `standby` checks switchovers and promotions between two clusters
//! (`trial/standby/`).
//!
//! `increments` increments counters, and `kills` does so while it kills the primaries in turn. Both report
//! how long each shard acknowledged nothing, and how many increments each key lost. Their load and reports
//! are in `increments/`.
//!
//! The same program runs against Capstan and Redis: only the addresses and the list of processes differ.
//! `redis-cluster` starts a Redis Cluster. `count` is for watching a cluster, and prints its results every
//! second.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr)] // this program prints its results

mod check;
mod commands;
mod count;
mod edn;
mod facts;
mod history;
mod html;
mod increments;
mod query;
mod soak;
mod synthetic;
mod trial;
mod verdict;

use clap::{Parser, Subcommand};
use increments::{Increments, Kills, marks};
use std::path::PathBuf;
use std::process::ExitCode;
use trial::redis_cluster;

/// Workloads against a cluster of Capstan or Redis, under faults.
#[derive(Parser)]
#[command(name = "capstan-jepsen", version, about, long_about = None)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Checker(Box<commands::Command>),
    #[command(flatten)]
    Counting(Box<Counting>),
}

#[derive(Subcommand)]
enum Counting {
    /// Increment keys and check every value until Ctrl-C; exit code 1 if a value was incorrect
    Count(count::Flags),
    /// Increment random keys, then read them all and report lost writes
    Increments(Increments),
    /// Run `increments` while killing the primaries in turn with SIGKILL
    Kills(Kills),
    /// Append the current time to a file of marks, for `increments --marks`
    Mark {
        /// The file of marks
        file: PathBuf,
        /// A description of the fault
        label: String,
    },
    /// Run a Redis Cluster to compare with, until Ctrl-C
    RedisCluster(redis_cluster::Flags),
}

fn main() -> ExitCode {
    match Args::parse().command {
        Command::Checker(command) => commands::execute(*command),
        Command::Counting(command) => counting(*command),
    }
}

fn counting(command: Counting) -> ExitCode {
    let runtime = match &command {
        Counting::Increments(_) | Counting::Kills(_) | Counting::Mark { .. } => {
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
        }
        Counting::Count(_) | Counting::RedisCluster(_) => {
            tokio::runtime::Builder::new_current_thread().enable_all().build()
        }
    };
    let ended = runtime.map_err(|why| why.to_string()).and_then(|runtime| {
        runtime.block_on(async {
            match command {
                Counting::Count(flags) => count::run(flags).await,
                Counting::Increments(args) => increments::increments(args).await,
                Counting::Kills(args) => increments::kills(args).await,
                Counting::Mark { file, label } => marks::add(&file, &label).map_err(|why| why.to_string()),
                Counting::RedisCluster(flags) => {
                    redis_cluster::run(flags).await.map_err(|why| why.to_string())
                }
            }
        })
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("capstan-jepsen: {why}");
            ExitCode::FAILURE
        }
    }
}
