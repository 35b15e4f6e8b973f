//! The verbs that run a cluster as a whole: each does several steps, says beforehand which (`--dry-run`), and goes on where
//! it was interrupted when it is asked again.

use super::past::{DiffArgs, TopologyArgs};
use super::{Ask, Request};
use capstan_proto::env::UnixMs;
use clap::{Args, Subcommand};

#[derive(Subcommand)]
pub(crate) enum OperatorVerb {
    /// Forms a cluster from started data nodes: shards, replicas, slots. Asked again it finishes what is missing
    Create(CreateArgs),
    /// Takes a started data node in: as a replica where one is missing most, unless it is told where
    AddNode(AddNodeArgs),
    /// Moves a replica to another shard: its copy is given up, and it gets one of that shard
    Replicate(ReplicateArgs),
    #[command(flatten)]
    Reshape(super::reshape::ReshapeVerb),
    /// Shows everything that is wrong or may be soon, and what to do; exit code 1 if something is wrong
    Check(CheckArgs),
    /// Restarts every process, one after the other, with the program that now lies at its path; no shard is left without a
    /// complete copy meanwhile
    RollingRestart(RestartArgs),
    /// Shows why a shard, a node or a slot is as it is: who decided it, when, and on what evidence
    Why(WhyArgs),
    /// Shows shards, nodes and slots as they are decided now, or were at an earlier version
    Topology(TopologyArgs),
    /// Shows what differs between two versions of the cluster
    Diff(DiffArgs),
    /// Takes, lists, checks and restores backups of the whole cluster
    Backup(super::backup::BackupArgs),
    /// Compares every replica with its primary, slot by slot, while writes go on; exit code 1 unless all are the same
    Verify(Ask),
    /// After the loss of the meta group: a fresh one (--meta) takes the running data nodes over, with their data
    Adopt(AdoptArgs),
}

#[derive(Args)]
pub(crate) struct AdoptArgs {
    /// Data nodes, as clients reach them. One is enough: it knows the others, but for those that have moved since
    #[arg(value_name = "HOST:PORT[@PEERPORT]")]
    pub(crate) nodes: Vec<String>,
    /// A backup, of any age: says whom to ask, and counts if no node knows a newer cluster state
    #[arg(long, value_name = "DIR")]
    pub(crate) backup: Option<std::path::PathBuf>,
    /// Goes on without these data nodes, and gives up what only they know or hold
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) without: Vec<String>,
    #[command(flatten)]
    pub(crate) steps: Steps,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

/// What a verb of several steps takes beside [`Ask`].
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Steps {
    /// Shows what would be done, and does nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Does not ask; without a terminal nothing is done unless this is given
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// The same for a verb whose command line says all that it does, and which so asks no question.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Step {
    /// Shows what would be done, and does nothing
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Accepted and ignored: this command never prompts
    #[arg(long, short, global = true)]
    yes: bool,
}

/// For how long the end of something is waited for that goes on anyway.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// Waits at most this many seconds until a new replica holds a complete copy
    #[arg(long = "wait", value_name = "SECONDS", default_value = "600", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub(crate) seconds: u64,
}

/// The operator's consent that a node joins although it has keys.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct WithKeys {
    /// Lets a node join that has keys. A replica sets them aside on its disk and serves them no more (see `capstan aside`). A
    /// primary keeps them: `capstan check` reports those in other shards' slots, and `capstan repair` moves them there
    #[arg(long)]
    pub(crate) with_keys: bool,
}

#[derive(Args)]
pub(crate) struct CreateArgs {
    /// Where the nodes are reached by clients. One of them may have keys: all are kept, and spread over the shards
    #[arg(required = true, value_name = "HOST:PORT")]
    pub(crate) nodes: Vec<String>,
    /// Replicas of each shard, on other machines than its primary where that can be
    #[arg(long, default_value = "0", value_parser = clap::value_parser!(u16).range(0..=32))]
    pub(crate) replicas: u16,
    #[command(flatten)]
    pub(crate) keys: WithKeys,
    #[command(flatten)]
    pub(crate) steps: Steps,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct AddNodeArgs {
    /// The node: its address, its id, or the start of it
    #[arg(value_name = "HOST:PORT")]
    pub(crate) node: String,
    /// Becomes a replica of this shard, by number or id
    #[arg(long, conflicts_with = "new_shard")]
    pub(crate) shard: Option<String>,
    /// Becomes the primary of a fresh shard, which has no slots yet
    #[arg(long)]
    pub(crate) new_shard: bool,
    #[command(flatten)]
    pub(crate) keys: WithKeys,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct ReplicateArgs {
    /// The replica: its id, the start of it, or its address
    pub(crate) node: String,
    /// The shard that it is to copy: its number, its id, or the start of it
    pub(crate) shard: String,
    #[command(flatten)]
    pub(crate) keys: WithKeys,
    #[command(flatten)]
    pub(crate) steps: Steps,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// Exit code 1 also for what only may be wrong soon
    #[arg(long)]
    pub(crate) strict: bool,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct RestartArgs {
    /// Goes on with a restart that began then, and was interrupted: whoever has started since is left alone
    #[arg(long, value_name = "TIME", value_parser = crate::output::read_time)]
    pub(crate) since: Option<UnixMs>,
    /// Stops when a process is not back after this many seconds
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) steps: Steps,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct WhyArgs {
    /// A shard by its number, a node by its address, or either by the start of its id. A number that no shard has is a slot
    #[arg(value_name = "SHARD|NODE|SLOT", required_unless_present_any = ["slot", "key"], conflicts_with_all = ["slot", "key"])]
    pub(crate) name: Option<String>,
    /// This slot
    #[arg(long, conflicts_with = "key", value_parser = clap::value_parser!(u16).range(0..=16383))]
    pub(crate) slot: Option<u16>,
    /// The slot of this key
    #[arg(long)]
    pub(crate) key: Option<String>,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct TransferArgs {
    /// The number of the server that is to lead; default: the one that has most
    #[arg(value_name = "SERVER", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// The server: its number, or its old address
    #[arg(value_name = "OLD")]
    pub(crate) server: String,
    /// Where it listens now
    #[arg(value_name = "HOST:PORT")]
    pub(crate) address: String,
    #[command(flatten)]
    pub(crate) step: Step,
    #[command(flatten)]
    pub(crate) ask: Ask,
}
