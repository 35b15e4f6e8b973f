//! Arguments of the subcommands that only read the cluster state.

use super::amounts::duration;
use super::options::{AdminOptions, host_and_port};
use super::scaling::Password;
use crate::time;
use capstan_node::config::units::Unit;
use capstan_proto::inspection::WORK_TIME_MAX;
use capstan_proto::key_tally::{LISTED_MAX, PREFIX_BYTES_MAX};
use capstan_proto::rpc::v1::{self, past_request::At};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

#[derive(Subcommand)]
pub(crate) enum MonitoringCommand {
    /// Show the health of the cluster
    Status(StatusArgs),
    /// Watch slots, nodes and events in the terminal
    Top(TopArgs),
    /// List errors and warnings with advice; exit with 1 on an error
    Check(CheckArgs),
    /// List the data nodes
    Nodes(AdminOptions),
    /// List the shards
    Shards(AdminOptions),
    /// Show which shard owns which slots
    Slots(SlotsArgs),
    /// Find the largest or the busiest keys of the cluster
    Keys(KeysArgs),
    /// List the slow commands of all nodes, and the time by command
    Slowlog(SlowlogArgs),
    /// List past decisions: what changed, who decided it, and why
    History(HistoryArgs),
    /// Explain the state of a shard, node or slot, and whether a failover lost writes
    Why(WhyArgs),
    /// Show shards, nodes and slots, now or at an earlier time
    Topology(TopologyArgs),
    /// Compare two versions of the cluster state
    Diff(DiffArgs),
}

#[derive(Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) options: AdminOptions,
    /// Exit with 1 unless the state is ok
    #[arg(long)]
    pub(crate) check: bool,
    /// With --check, also pass if the only problems are nodes at maxmemory or maxclients
    #[arg(long, requires = "check")]
    pub(crate) ignore_limits: bool,
    /// Refresh until Ctrl-C; without a terminal, print a line for each change
    #[arg(long, short, conflicts_with = "check")]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) data_nodes: DataNodeOptions,
}

#[derive(Args)]
pub(crate) struct TopArgs {
    /// Print one frame as text and exit, as in a pipe
    #[arg(long)]
    pub(crate) once: bool,
    /// Column by which to sort the nodes
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "shard")]
    pub(crate) sort: NodeColumn,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

/// A column by which a table of nodes is sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeColumn {
    Address,
    #[default]
    Shard,
    State,
    Commands,
    #[value(alias = "p99")]
    Latency,
    Memory,
    Lag,
    Disk,
}

/// Options for asking primaries directly whether they serve.
#[derive(Args)]
pub(crate) struct DataNodeOptions {
    /// If no meta server answers, find the primaries through these data nodes, and ask whether they serve
    #[arg(long = "node", value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = address)]
    pub(crate) nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) password: Password,
}

fn address(text: &str) -> Result<String, String> {
    host_and_port(text).map(|()| text.to_owned())
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// Exit with 1 on warnings too
    #[arg(long)]
    pub(crate) strict: bool,
    #[command(flatten)]
    pub(crate) data_nodes: DataNodeOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct SlotsArgs {
    /// Show only this slot (0-16383)
    #[arg(value_parser = clap::value_parser!(u16).range(0..=16383), conflicts_with = "key")]
    pub(crate) slot: Option<u16>,
    /// Show only the slot of this key
    #[arg(long)]
    pub(crate) key: Option<String>,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
#[command(group(ArgGroup::new("ranking").required(true).args(["big", "hot"])))]
pub(crate) struct KeysArgs {
    /// Scan all keys: list the largest, and sum up memory by prefix and by type
    #[arg(long)]
    pub(crate) big: bool,
    /// Watch the commands on all nodes for a moment, and list the busiest keys
    #[arg(long)]
    pub(crate) hot: bool,
    /// Show at most this many keys, and as many prefixes (1-1000)
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(1..=i64::from(LISTED_MAX)))]
    pub(crate) limit: u32,
    /// With --big, the text that ends a prefix
    #[arg(long, value_name = "TEXT", default_value = ":", conflicts_with = "hot", value_parser = delimiter)]
    pub(crate) delimiter: String,
    /// With --big, the number of delimiters in a prefix (1-16)
    #[arg(long, default_value = "1", conflicts_with = "hot", value_parser = clap::value_parser!(u32).range(1..=i64::from(PREFIX_DEPTH_MAX)))]
    pub(crate) depth: u32,
    /// With --hot, how long to measure (1s-10s)
    #[arg(long, value_name = "SECONDS", default_value = "3s", conflicts_with = "big", value_parser = duration(Unit::Seconds, 1..=WORK_TIME_MAX.as_secs()))]
    pub(crate) duration: u64,
    /// With --hot, what makes a key busy
    #[arg(long, value_enum, value_name = "FIGURE", default_value = "commands", conflicts_with = "big")]
    pub(crate) sort: HotKeyOrder,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

/// The maximum number of delimiters in a prefix.
pub(crate) const PREFIX_DEPTH_MAX: u32 = 16;

/// Checks the text that ends a prefix.
pub(crate) fn delimiter(text: &str) -> Result<String, String> {
    match text.len() {
        1..=PREFIX_BYTES_MAX => Ok(text.to_owned()),
        _ => Err(format!("it must have 1 to {PREFIX_BYTES_MAX} bytes")),
    }
}

/// The figure by which hot keys are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HotKeyOrder {
    #[default]
    Commands,
    Time,
    Traffic,
}

#[derive(Args)]
pub(crate) struct SlowlogArgs {
    /// Show at most this many slow commands, and as many rows of the time by command (1-1000)
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(1..=i64::from(LISTED_MAX)))]
    pub(crate) limit: u32,
    /// Which slow commands come first
    #[arg(long, value_enum, value_name = "ORDER", default_value = "newest")]
    pub(crate) sort: SlowCommandOrder,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

/// The order of the slow log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SlowCommandOrder {
    #[default]
    Newest,
    Slowest,
}

#[derive(Args)]
pub(crate) struct HistoryArgs {
    /// Show at most this many events, the newest (1-10000)
    #[arg(long, default_value = "50", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
    /// Show only events after this index
    #[arg(long, value_name = "INDEX", default_value = "0")]
    pub(crate) after: u64,
    /// Show only events of this shard: number, id or id prefix
    #[arg(long)]
    pub(crate) shard: Option<String>,
    /// Show only events of this node: address, id or id prefix
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Also show the evidence for each decision
    #[arg(long, short = 'v', visible_alias = "verbose")]
    pub(crate) evidence: bool,
    /// Print new events until Ctrl-C; with --json, one object per line
    #[arg(long, short)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct WhyArgs {
    /// Shard number, node address, or an id prefix of either. Any other number is a node's port, or else a
    /// slot
    #[arg(value_name = "SHARD|NODE|SLOT", required_unless_present_any = ["slot", "key"], conflicts_with_all = ["slot", "key"])]
    pub(crate) name: Option<String>,
    /// Explain this slot (0-16383)
    #[arg(long, conflicts_with = "key", value_parser = clap::value_parser!(u16).range(0..=16383))]
    pub(crate) slot: Option<u16>,
    /// Explain the slot of this key
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Also show the evidence for each decision
    #[arg(long, short = 'v', visible_alias = "verbose")]
    pub(crate) evidence: bool,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct TopologyArgs {
    /// A past state: a state version (0.37), a history index (37), an RFC 3339 time, or "10m ago"
    #[arg(long, value_name = "VERSION|TIME", value_parser = version_or_time)]
    pub(crate) at: Option<At>,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct DiffArgs {
    /// Older state: a state version (0.37), a history index (37), an RFC 3339 time, or "10m ago"
    #[arg(value_parser = version_or_time)]
    pub(crate) from: At,
    /// Newer state, in the same forms [default: now]
    #[arg(value_parser = version_or_time)]
    pub(crate) to: Option<At>,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

fn version_or_time(text: &str) -> Result<At, String> {
    let version = || {
        let (generation, index) = text.split_once('.')?;
        Some(At::Version(v1::Version { generation: generation.parse().ok()?, index: index.parse().ok()? }))
    };
    match text.parse().ok().map(At::Index).or_else(version) {
        Some(at) => Ok(at),
        None => time::parse_flag(text)
            .map(|time| At::TimeMs(time.0))
            .map_err(|why| format!("{why}, or a version such as 0.37 or 37")),
    }
}
