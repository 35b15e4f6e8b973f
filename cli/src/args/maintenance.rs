//! Arguments of the subcommands for failovers, restarts, settings and the meta group's members.

use super::amounts::duration;
use super::options::{AdminOptions, ConfirmOptions, DryRunOptions, Request};
use super::scaling::Password;
use crate::time;
use capstan_node::config::units::Unit;
use capstan_node::config::{Row, Scope, rows};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::RequestId;
use clap::{Args, Subcommand};

#[derive(Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Promote a replica to primary without losing acknowledged writes
    Failover(FailoverArgs),
    /// Fail over all primaries on a node or host, and keep it from promotion until --end
    Drain(DrainArgs),
    /// Restart or upgrade all servers one at a time, keeping every shard available
    RollingRestart(RestartArgs),
    /// Show or change settings, cluster-wide or on all nodes
    Settings(SettingsArgs),
    /// Manage admin tokens, and the roles of client certificates
    Access(super::access::AccessArgs),
    /// Declare a node permanently lost, and give up the data that only it had
    Lost(LostArgs),
    /// State that the old processes of a shard are gone, when no witness can confirm it
    ///
    /// No disk is given up, and new processes may already be running. The statement covers the shard's
    /// primary and its witnesses. If they are only cut off, the shard can get two primaries.
    ConfirmStopped(ConfirmStoppedArgs),
    /// Look up the result of a request that ended with exit code 3
    Outcome(OutcomeArgs),
    /// Parsed as a subcommand of `capstan meta`.
    #[command(skip)]
    Meta(MetaCommand),
}

#[derive(Args)]
pub(crate) struct FailoverArgs {
    /// Shard: number, id or id prefix
    pub(crate) shard: String,
    /// Replica to promote: address, id or id prefix [default: the most up to date]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<String>,
    /// Promote the replica even if it lags; the writes it lacks are lost. Still waits until the old primary
    /// has stopped, or its grant has expired and a witness has confirmed the fence. Replaces a failover in
    /// progress; --to may also name a primary that restarted empty
    #[arg(long)]
    pub(crate) force: bool,
    /// Cancel the failover in progress; the old primary keeps serving
    #[arg(long, conflicts_with_all = ["to", "force"])]
    pub(crate) end: bool,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct DrainArgs {
    /// Node (address, id or id prefix), or a host without a port for all its nodes
    #[arg(value_name = "NODE|HOST")]
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    /// End the drain: the node may be promoted again
    #[arg(long)]
    pub(crate) end: bool,
    /// How long to wait until the nodes may stop
    #[arg(long, value_name = "SECONDS", default_value = "1m", value_parser = duration(Unit::Seconds, 1..=86_400))]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct RestartArgs {
    /// Resume an interrupted restart: skip processes started since this time (RFC 3339, or "10m ago")
    #[arg(long, value_name = "TIME", value_parser = time::parse_flag)]
    pub(crate) since: Option<UnixMs>,
    /// How long to wait for each process to come back
    #[arg(long, value_name = "SECONDS", default_value = "10m", value_parser = duration(Unit::Seconds, 1..=86_400))]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) steps: ConfirmOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct SettingsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<SettingsCommand>,
    #[command(flatten)]
    pub(crate) confirm: SettingsConfirmOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

impl SettingsArgs {
    /// Returns the setting that `get`, `set` or `unset` names, if each node has its own value of it.
    pub(crate) fn node_setting(&self) -> Option<&'static Row> {
        match self.command.as_ref()? {
            SettingsCommand::Get { name, .. }
            | SettingsCommand::Set { name, .. }
            | SettingsCommand::Unset { name, .. } => rows::find(name).filter(|row| row.scope == Scope::Node),
            SettingsCommand::Nodes { .. } | SettingsCommand::Wanted => None,
        }
    }
}

/// `--dry-run` and `--yes`, before or after the subcommand of `settings`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct SettingsConfirmOptions {
    /// Show what would be done, and change nothing
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Do not prompt before a change that evicts keys, refuses writes or turns off the WAL
    #[arg(long, short, global = true)]
    yes: bool,
}

impl From<SettingsConfirmOptions> for ConfirmOptions {
    fn from(SettingsConfirmOptions { dry_run, yes }: SettingsConfirmOptions) -> Self {
        Self { dry_run, yes }
    }
}

#[derive(Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show one setting
    Get {
        /// Setting name, as in CONFIG GET
        name: String,
        /// Show the value that holds for this shard; of the cluster-wide settings, only write-safety can differ
        #[arg(long, value_name = "SHARD")]
        shard: Option<String>,
    },
    /// Compare the nodes' own settings; by default those that differ between nodes or from the default
    Nodes {
        /// Show the settings whose names match this pattern, such as 'maxmemory*'
        pattern: Option<String>,
        /// Show every setting, also defaults, ports and paths
        #[arg(long)]
        all: bool,
        /// Ask only the nodes of this shard
        #[arg(long, value_name = "SHARD")]
        shard: Option<String>,
    },
    /// List the values that the cluster state holds for the nodes' own settings
    Wanted,
    /// Change a setting on every node, also on those that return or join later
    Set {
        /// Setting name, as in CONFIG GET
        name: String,
        /// New value, in the unit that `capstan settings` shows; an empty one restores the default of a cluster-wide setting
        #[arg(allow_hyphen_values = true)]
        value: String,
        /// Change only this shard: a setting of its nodes, or write-safety, which an empty value returns to the cluster's
        #[arg(long, value_name = "SHARD")]
        shard: Option<String>,
        /// Retry the request with this id; it is applied at most once
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
    /// Remove a wanted value, so that the nodes use the cluster's value or their own configuration again
    Unset {
        /// Setting name, as in CONFIG GET
        name: String,
        /// Remove only this shard's value
        #[arg(long, value_name = "SHARD")]
        shard: Option<String>,
    },
}

#[derive(Args, Clone, Copy)]
pub(crate) struct Proxied {
    /// A proxy accepts connections at the address of a stopped node, so only an answer of the node itself shows that it runs
    #[arg(long)]
    pub(crate) behind_proxy: bool,
}

#[derive(Args)]
pub(crate) struct LostArgs {
    /// Node: address, id or id prefix
    pub(crate) node: String,
    /// State that the node's host is powered off, for when no witness can confirm that a primary has stopped.
    /// If the host is only cut off, its shard can get two primaries
    #[arg(long)]
    pub(crate) powered_off: bool,
    #[command(flatten)]
    pub(crate) proxied: Proxied,
    #[command(flatten)]
    pub(crate) password: Password,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct ConfirmStoppedArgs {
    /// Shard: number, id or id prefix
    pub(crate) shard: String,
    #[command(flatten)]
    pub(crate) proxied: Proxied,
    #[command(flatten)]
    pub(crate) password: Password,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) request: Request,
}

#[derive(Args)]
pub(crate) struct OutcomeArgs {
    /// Request id, from the error message
    pub(crate) request_id: RequestId,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Subcommand)]
pub(crate) enum MetaCommand {
    /// List, add, remove or replace meta servers
    Members(MembersArgs),
    /// Transfer leadership to another meta server
    Transfer(TransferArgs),
    /// Record the new address of a meta server that kept its data directory
    Move(MoveArgs),
}

#[derive(Args)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    pub(crate) change: Option<MembersChange>,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Subcommand)]
pub(crate) enum MembersChange {
    /// Add a running meta server; it votes once it has caught up
    Add {
        /// Its id; never reuse one
        id: u64,
        /// Its address, as HOST:PORT
        address: String,
        /// Retry the request with this id; it is applied at most once
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
    /// Remove a meta server, running or not
    Remove {
        /// Its id
        id: u64,
        /// Retry the request with this id; it is applied at most once
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
    /// Replace a meta server whose data directory is lost
    Replace {
        /// Id of the lost server
        old: u64,
        /// Id of the new server; never reuse one
        id: u64,
        /// Address of the new server, as HOST:PORT
        address: String,
        /// Retry the request with this id; it is applied at most once
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
    },
}

#[derive(Args)]
pub(crate) struct TransferArgs {
    /// Id of the new leader [default: the most up-to-date server]
    #[arg(value_name = "SERVER", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// Meta server: id or old address
    #[arg(value_name = "OLD")]
    pub(crate) server: String,
    /// Its new address
    #[arg(value_name = "HOST:PORT")]
    pub(crate) address: String,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}
