//! The options of `run` and `soak`.

use super::faults::{Choice, Kind};
use super::workload::Workload;
use crate::history::{Promise, name_of};
use clap::{ValueEnum, value_parser};
use std::path::PathBuf;

/// A history is kept in memory, so the rate times the duration may not exceed this.
const OPERATIONS_MAX: u64 = 5_000_000;
/// The default node timeout of a target whose own default would make failovers slow.
const NODE_TIMEOUT_DEFAULT_MS: u64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Product {
    Capstan,
    Redis,
    Valkey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Hosts {
    /// Namespaces for root, else loopback
    Auto,
    /// Each server has network, mount and process namespaces of its own
    Namespaces,
    /// All servers are on 127.0.0.1, each behind a proxy
    Loopback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Clients {
    /// One third cluster clients, two thirds naive ones
    Both,
    /// A client that keeps a slot map and follows redirects; with --plain, a client that asks Sentinel
    Cluster,
    /// A client that stays with one node and follows no redirect
    Naive,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Flags {
    /// The kind of cluster to start
    #[arg(long, value_enum, default_value_t = Product::Capstan)]
    pub(crate) target: Product,
    /// Start one primary with replicas and without cluster support: a plain group of Capstan, or Redis or
    /// Valkey with three Sentinels
    #[arg(long, conflicts_with_all = ["nodes", "shards"])]
    pub(crate) plain: bool,
    /// Connect the clients to the gateway ports of random nodes, as clients without cluster support
    #[arg(long, conflicts_with_all = ["nodes", "client"])]
    pub(crate) gateway: bool,
    /// The server program [default: capstan beside this program, else capstan, redis-server or valkey-server
    /// on the PATH]
    #[arg(long, value_name = "FILE")]
    pub(crate) program: Option<PathBuf>,
    /// Test a running cluster instead, without faults; its password comes from CAPSTAN_JEPSEN_PASSWORD
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["target", "program", "hosts", "faults", "setting", "node_setting", "env", "shards", "replicas"])]
    pub(crate) nodes: Vec<String>,
    /// The user name for --nodes
    #[arg(long, default_value = "default")]
    pub(crate) user: String,
    /// Connect to --nodes with TLS
    #[arg(long, requires = "nodes")]
    pub(crate) tls: bool,
    /// The CAs to trust: a PEM file, or a directory of such files [default: the system's]
    #[arg(long, value_name = "FILE", alias = "cacertdir", requires = "tls")]
    pub(crate) cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, value_name = "FILE", requires_all = ["tls", "key"])]
    pub(crate) cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// The server name to send and to verify [default: the host of each node's address]
    #[arg(long, value_name = "NAME", requires = "tls")]
    pub(crate) sni: Option<String>,
    /// Prefix of every key name; a random part follows it
    #[arg(long, default_value = "capstan-jepsen", value_parser = prefix)]
    pub(crate) prefix: String,
    /// Where the servers run
    #[arg(long, value_enum, default_value_t = Hosts::Auto)]
    pub(crate) hosts: Hosts,
    /// On loopback, the first of two ports per server, and one more each with --plain and --gateway; ports 10000 higher are used too [default: free ones]
    #[arg(long, value_parser = value_parser!(u16).range(1024..55_000))]
    pub(crate) port: Option<u16>,
    /// Number of shards
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=16))]
    shards: u8,
    /// Replicas per shard [default: 2 in the first shard, 1 in the others]
    #[arg(long, value_parser = value_parser!(u8).range(1..=4))]
    replicas: Option<u8>,
    /// cluster-node-timeout of the cluster, or Sentinel's down-after-milliseconds [default: Capstan's own from feature level 7 on, else 2000]
    #[arg(long, value_name = "MILLISECONDS", value_parser = value_parser!(u64).range(500..=60_000))]
    pub(crate) node_timeout: Option<u64>,
    /// A cluster-wide setting; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub(crate) setting: Vec<(String, String)>,
    /// A setting of each data node; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub(crate) node_setting: Vec<(String, String)>,
    /// An environment variable of each server; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub(crate) env: Vec<(String, String)>,
    /// The workloads, which run side by side [default: all that the target can run]
    #[arg(long, value_enum, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Faults and planned changes by name, or all, planned or none; `capstan-jepsen faults` lists them
    #[arg(long, value_delimiter = ',', default_value = "all", value_parser = Choice::parse)]
    pub(crate) faults: Vec<Choice>,
    /// How long a fault lasts [default: 7 to 9, and longer with a longer node timeout]
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u64).range(1..=600))]
    pub(crate) fault_seconds: Option<u64>,
    /// The kind of client
    #[arg(long, value_enum, default_value_t = Clients::Both)]
    pub(crate) client: Clients,
    /// Number of clients, besides those of the workload search
    #[arg(long, default_value_t = 24, value_parser = value_parser!(u32).range(1..=500))]
    pub(crate) clients: u32,
    /// Maximum total operations per second
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..=20_000))]
    pub(crate) rate: u64,
    /// Reply timeout, after which an operation's outcome is unknown
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 1000, value_parser = value_parser!(u64).range(10..=60_000))]
    pub(crate) reply_timeout: u64,
    /// How long to keep starting faults; then the last one is healed and all keys are read
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: u64,
    /// The promise to check against [default: linearizable with write-safety=strict, async for Capstan, else
    /// best-effort]
    #[arg(long, value_enum)]
    pub(crate) promise: Option<Promise>,
    /// Seed for the order of faults, their victims and the clients' choices [default: random]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// A new or empty directory for the history, the report and the servers' files [default: jepsen-SEED]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn prefix(text: &str) -> Result<String, String> {
    match text.contains(['{', '}']) {
        true => Err("braces would put all keys into one slot; leave them out".to_owned()),
        false => Ok(text.to_owned()),
    }
}

impl Flags {
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.rate * self.seconds > OPERATIONS_MAX {
            return Err(format!(
                "--rate times --seconds exceeds {OPERATIONS_MAX} operations; lower one, or use `soak`"
            ));
        }
        if self.target != Product::Capstan && !self.plain && self.shards < 3 {
            return Err("a Redis Cluster needs three shards to fail over; raise --shards".to_owned());
        }
        if self.gateway && self.target != Product::Capstan {
            return Err("only Capstan has a gateway; leave out --gateway or --target".to_owned());
        }
        if self.names(Workload::AppendPinned) && !self.has_pinned_database() {
            return Err(
                "the workload append-pinned needs --gateway, without --plain and the fault move-keys"
                    .to_owned(),
            );
        }
        match self.workloads.iter().find(|workload| workload.needs_databases() && !self.plain) {
            Some(workload) => {
                Err(format!("the workload {} uses several databases; add --plain", name_of(workload)))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn shards(&self) -> u8 {
        if self.plain { 1 } else { self.shards }
    }

    /// The chosen workloads, or all that the target can run.
    pub(crate) fn workloads(&self) -> Vec<Workload> {
        let chosen = if self.workloads.is_empty() { Workload::value_variants() } else { &self.workloads };
        let can_run = |workload: &Workload| match *workload == Workload::AppendPinned {
            true => self.has_pinned_database(),
            false => self.plain || !workload.needs_databases(),
        };
        chosen.iter().copied().filter(can_run).collect()
    }

    /// Whether the run can use a pinned database, whose home MIGRATE cannot move.
    pub(crate) fn has_pinned_database(&self) -> bool {
        self.gateway && !self.plain && !self.faults.contains(&Choice::One(Kind::MoveKeys))
    }

    /// Whether `--workloads` names this workload.
    pub(crate) fn names(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }

    /// The replicas that every shard has, and how many more the first one has.
    pub(crate) fn replicas(&self) -> (usize, usize) {
        self.replicas.map_or((1, 1), |replicas| (replicas.into(), 0))
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.sets("write-safety", "strict")
    }

    /// Returns `--node-timeout`, or the value for a target that does not keep its own default.
    pub(crate) fn node_timeout_ms(&self) -> u64 {
        self.node_timeout.unwrap_or(NODE_TIMEOUT_DEFAULT_MS)
    }

    /// Whether the cluster or its nodes are given a setting.
    pub(crate) fn sets(&self, name: &str, value: &str) -> bool {
        self.setting.iter().chain(&self.node_setting).any(|pair| pair.0 == name && pair.1 == value)
    }
}

/// The arguments of the `run` that has a seed, from those of this `run` or `soak`.
pub(crate) fn with_seed(mut arguments: impl Iterator<Item = String>, seed: u64) -> Vec<String> {
    let mut kept = vec!["run".to_owned()];
    while let Some(argument) = arguments.next() {
        let name = argument.split('=').next().unwrap_or_default();
        if !["--seed", "--out", "--runs", "--jobs", "--keep-going"].contains(&name) {
            kept.push(argument);
        } else if name == argument && name != "--keep-going" {
            arguments.next();
        }
    }
    kept.extend(["--seed".to_owned(), seed.to_string()]);
    kept
}

/// Words as a shell needs them.
pub(crate) fn quoted(words: &[String]) -> String {
    let is_plain = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_=,./:".contains(c))
    };
    let quote = |word: &String| {
        if is_plain(word) { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    words.iter().map(quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_repeats_a_run_has_its_seed_and_no_directory() {
        let given = [
            "--runs",
            "3",
            "--seed=1",
            "--jobs",
            "2",
            "--keep-going",
            "--env",
            "A=it's",
            "--out",
            "x",
            "--rate",
            "5",
        ]
        .map(String::from);
        assert_eq!(quoted(&with_seed(given.into_iter(), 9)), r"run --env 'A=it'\''s' --rate 5 --seed 9");
    }
}
