//! Arguments of the subcommands for backups, data checks and disaster recovery.

use super::amounts::duration;
use super::location::BackupLocation;
use super::options::{AdminOptions, ConfirmOptions, DryRunOptions};
use super::scaling::Password;
use super::standby::StandbyArgs;
use crate::time;
use capstan_node::config::units::Unit;
use capstan_proto::env::UnixMs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum RecoveryCommand {
    /// Create, schedule, list, verify or restore backups of the cluster
    Backup(BackupArgs),
    /// Show, set up, switch over to or promote a standby cluster in another region
    Standby(StandbyArgs),
    /// Compare every replica with its primary, under load; exit with 1 on a difference
    Verify(AdminOptions),
    /// Attach running data nodes to a new meta group (--meta) after the old one is lost
    Adopt(AdoptArgs),
    /// Check a node's files for corruption, read-only; exit with 1 if one is corrupt
    Inspect(InspectArgs),
    /// List, export or delete data that a node has set aside instead of erasing it
    Aside(AsideArgs),
}

#[derive(Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: BackupCommand,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Subcommand)]
pub(crate) enum BackupCommand {
    /// Write a consistent backup of all shards, slots and settings to a directory or to S3
    Create(BackupCreateArgs),
    /// List the backups in a directory or in S3
    List {
        /// A backup, or a directory or s3://BUCKET/PREFIX that holds backups
        location: BackupLocation,
    },
    /// Check a backup for corruption; needs no cluster
    Verify {
        /// The backup: a directory, or s3://BUCKET/PREFIX
        location: BackupLocation,
    },
    /// Restore a backup into any number of shards; an unformed cluster gets the backup's layout
    Restore(RestoreArgs),
    /// Take a backup at every interval, and remove the oldest scheduled ones
    Schedule(ScheduleArgs),
    /// Stop expecting scheduled backups in `capstan check` and the metrics; removes no backup
    Unschedule(DryRunOptions),
    /// Keep the data of an interrupted restore, and clear its error in `capstan check`
    AcceptPartial(ConfirmOptions),
}

#[derive(Args)]
pub(crate) struct BackupCreateArgs {
    /// A new or empty directory, or s3://BUCKET/PREFIX with credentials from the AWS_* variables
    pub(crate) location: BackupLocation,
    /// Back up shards, slots and settings, but no keys
    #[arg(long)]
    pub(crate) topology_only: bool,
}

#[derive(Args)]
pub(crate) struct ScheduleArgs {
    /// A directory, or s3://BUCKET/PREFIX; each backup gets a folder in it
    pub(crate) destination: BackupLocation,
    /// The time between backups; `capstan check` warns when one is half this time late
    #[arg(long, value_name = "TIME", value_parser = duration(Unit::Seconds, 1..=366 * 86_400))]
    pub(crate) every: u64,
    /// How many good scheduled backups of this cluster to keep; the last one before a loss of data stays too
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: u32,
    /// Take one backup now, remove old ones and exit; for a timer or a CronJob
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Args, Clone)]
pub(crate) struct RestoreArgs {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    pub(crate) location: BackupLocation,
    /// Delete all keys of the cluster first; without this it must be empty
    #[arg(long, conflicts_with = "topology_only")]
    pub(crate) replace: bool,
    /// Point-in-time recovery: replay the WAL kept by `log-retention` to just before this time (RFC 3339 such
    /// as 2026-11-22T15:02:59+01:00, or "10m ago")
    #[arg(long, value_name = "TIME", value_parser = time::parse_flag, conflicts_with = "topology_only")]
    pub(crate) until: Option<UnixMs>,
    /// Where to write the backup as of that time, also in a dry run [default: LOCATION/until-TIME]
    #[arg(long, value_name = "LOCATION", requires = "until")]
    pub(crate) into: Option<BackupLocation>,
    /// Restore no keys: only settings, and shards and slots if the cluster has none
    #[arg(long)]
    pub(crate) topology_only: bool,
    /// Keep the current cluster settings
    #[arg(long)]
    pub(crate) keep_settings: bool,
    /// If the restore forms the cluster, also use nodes that have keys of their own. --replace implies this
    #[arg(long)]
    pub(crate) with_keys: bool,
    #[command(flatten)]
    pub(crate) steps: ConfirmOptions,
}

#[derive(Args)]
pub(crate) struct AdoptArgs {
    /// Client addresses of data nodes. One is enough, unless others have changed their address
    #[arg(value_name = "HOST:PORT[@PEERPORT]")]
    pub(crate) nodes: Vec<String>,
    /// A backup of any age: lists the nodes, and supplies the cluster state if no node has a newer one
    #[arg(long, value_name = "LOCATION")]
    pub(crate) backup: Option<BackupLocation>,
    /// Proceed without these data nodes; data and state that only they have are lost
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) without: Vec<String>,
    /// State that the nodes that are left out are not running. Required if they could keep a shard serving
    /// among themselves; if they do, that shard gets two primaries
    #[arg(long)]
    pub(crate) powered_off: bool,
    #[command(flatten)]
    pub(crate) proxied: super::maintenance::Proxied,
    #[command(flatten)]
    pub(crate) password: Password,
    #[command(flatten)]
    pub(crate) steps: ConfirmOptions,
    #[command(flatten)]
    pub(crate) options: AdminOptions,
}

#[derive(Args)]
pub(crate) struct InspectArgs {
    /// A node's data directory, a file in it, or a Redis RDB or AOF file. Files in use can look corrupt: stop
    /// the node, or run this twice
    #[arg(value_name = "PATH")]
    pub(crate) dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args)]
pub(crate) struct AsideArgs {
    #[command(subcommand)]
    pub(crate) command: AsideCommand,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Subcommand)]
pub(crate) enum AsideCommand {
    /// List the entries with size, time and reason
    List {
        /// The --dir of a data node
        dir: PathBuf,
    },
    /// Export an entry as an RDB file that Redis and Capstan can load
    Export {
        /// The --dir of a data node
        dir: PathBuf,
        /// The entry, as `list` names it
        entry: String,
        /// The file to write; it must not exist
        file: PathBuf,
    },
    /// Delete entries permanently; they may be the only copy of their keys
    Delete {
        /// The --dir of a data node
        dir: PathBuf,
        /// The entries, as `list` names them
        #[arg(value_name = "ENTRY", required_unless_present = "all")]
        entries: Vec<String>,
        /// Delete every entry
        #[arg(long, conflicts_with = "entries")]
        all: bool,
        /// Do not prompt for confirmation; required without a terminal
        #[arg(long, short)]
        yes: bool,
        /// Show what would be deleted, and delete nothing
        #[arg(long)]
        dry_run: bool,
    },
}
