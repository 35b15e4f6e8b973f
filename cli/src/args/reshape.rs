//! The verbs that give a cluster another shape.

use super::Ask;
use super::operator::Steps;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use std::path::PathBuf;

/// Weights are counted in thousandths.
pub(crate) const WEIGHT_ONE: u32 = 1000;

#[derive(Subcommand)]
pub(crate) enum ReshapeVerb {
    /// Moves as little as gives each shard its share of the slots, the keys or the bytes
    Rebalance(RebalanceArgs),
    /// Takes nodes out of the cluster: a primary hands over first, the last of a shard gives its slots to the others
    RemoveNode(RemoveNodeArgs),
    /// Mends slots that were left open or without an owner, and replaces lost replicas by nodes that have no shard
    Repair(RepairArgs),
    /// Makes shards and settings what a file says, and shows the difference first; --export writes such a file
    Apply(ApplyArgs),
}

/// What all of them take.
#[derive(Args)]
pub(crate) struct Reshape {
    #[command(flatten)]
    pub(crate) steps: Steps,
    /// Stops when nothing has got on for this many seconds
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct Password {
    /// What data nodes ask their clients for; needed to count or to send keys
    #[arg(long, env = "CAPSTAN_REQUIREPASS", hide_env_values = true, value_name = "PASSWORD")]
    pub(crate) requirepass: Option<String>,
}

/// What is shared out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Measure {
    #[default]
    Slots,
    Keys,
    Bytes,
}

#[derive(Args)]
pub(crate) struct RebalanceArgs {
    /// What each shard is to have its share of
    #[arg(long, value_enum, default_value = "slots")]
    pub(crate) by: Measure,
    /// A shard's share beside the others', which have 1: `3=2` is twice as much, `3=0` empties it. May be repeated
    #[arg(long, value_name = "SHARD=WEIGHT", value_delimiter = ',', value_parser = weighed)]
    pub(crate) weight: Vec<(String, u32)>,
    /// Nothing moves while each shard is within so many percent of its share
    #[arg(long, value_name = "PERCENT", default_value = "2", value_parser = percent)]
    pub(crate) threshold: f64,
    #[command(flatten)]
    pub(crate) password: Password,
    #[command(flatten)]
    pub(crate) reshape: Reshape,
}

#[derive(Args)]
pub(crate) struct RemoveNodeArgs {
    /// Each by its address, its id, or the start of it; or a host without a port: every node that runs there
    #[arg(required = true, value_name = "NODE|HOST")]
    pub(crate) nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) reshape: Reshape,
}

#[derive(Args)]
pub(crate) struct RepairArgs {
    /// Of a key that is at two shards, gives up the one that clients do not see; else such a key stops the repair
    #[arg(long)]
    pub(crate) drop_duplicates: bool,
    #[command(flatten)]
    pub(crate) password: Password,
    #[command(flatten)]
    pub(crate) reshape: Reshape,
}

#[derive(Args)]
pub(crate) struct ApplyArgs {
    /// What the cluster is to be, in TOML; `-` reads standard input
    #[arg(long, short, required_unless_present = "export")]
    pub(crate) file: Option<PathBuf>,
    /// Writes the cluster as it is to standard output, in that form
    #[arg(long, conflicts_with_all = ["file", "json"])]
    export: bool,
    #[command(flatten)]
    pub(crate) reshape: Reshape,
}

/// In thousandths.
pub(crate) fn weight(text: &str) -> Result<u32, String> {
    let number = text.parse::<f64>().ok().filter(|it| *it == 0.0 || (0.001..=1e6).contains(it));
    let number = number.ok_or_else(|| format!("'{text}' is no weight: 0, or 0.001 to 1000000"))?;
    Ok((number * f64::from(WEIGHT_ONE)).round() as u32)
}

fn weighed(text: &str) -> Result<(String, u32), String> {
    let (shard, number) = text.split_once('=').ok_or("a shard and its weight are written like 3=1.5")?;
    Ok((shard.to_owned(), weight(number)?))
}

fn percent(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).ok_or("it is no number from 0 to 100")
}
