//! The verbs that run several servers under one process.

use crate::machine::Host;
use clap::Args;
use std::path::PathBuf;

/// The settings of its data nodes that `capstan machine` decides itself.
pub(super) const LAID_OUT: &[&str] = &[
    "port",
    "bind",
    "dir",
    "meta",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-bus-port",
];

#[derive(Args)]
pub(crate) struct DevArgs {
    /// Data nodes listen on this port and the next ones, meta servers 50 above; default 7000
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// The folder of the cluster
    #[arg(long, default_value = "./capstan-dev", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// How many shards; default 3
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) shards: Option<u16>,
    /// Replicas of each shard; default 1
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=5))]
    pub(crate) replicas: Option<u16>,
    /// How many meta servers; default 3
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) meta: Option<u16>,
    /// For checkers: each data node writes logs/NAME.serving, see `capstan node --trace-serving`
    #[arg(long, hide = true)]
    pub(crate) trace_serving: bool,
}

#[derive(Args)]
pub(crate) struct MachineArgs {
    /// The three (or five) machines by host name or IP address, this one among them; the same list on each
    #[arg(required = true, value_name = "HOST", value_delimiter = ',')]
    pub(crate) machines: Vec<Host>,
    /// Which of them this is, or the IP address to listen on; default: the one with this machine's host name or address
    #[arg(long, value_name = "HOST")]
    pub(crate) bind: Option<Host>,
    /// The data nodes listen on this port and the next, the meta server 50 above; the same on each machine
    #[arg(long, default_value = "7000", value_parser = clap::value_parser!(u16).range(1..=55_534))]
    pub(crate) port: u16,
    /// The folder of this machine's servers
    #[arg(long, default_value = "./capstan-machine", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The file with the cluster secret; without one only loopback
    #[arg(long, env = "CAPSTAN_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// In the place of a lost machine: forms nothing, waits for `capstan meta members replace` and `capstan add-node`
    #[arg(long)]
    pub(crate) join: bool,
}
