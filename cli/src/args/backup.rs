//! The verbs about backups.

use super::Ask;
use super::operator::{Steps, WithKeys};
use capstan_proto::env::UnixMs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) verb: BackupVerb,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Subcommand)]
pub(crate) enum BackupVerb {
    /// Brings what all shards held at one instant to this machine, with slots, settings and names
    Create(TakeArgs),
    /// Shows the backups in a folder
    List {
        /// A backup, or a folder of backups
        dir: PathBuf,
    },
    /// Reads all of a backup and checks it; needs no cluster
    Verify {
        /// The backup
        dir: PathBuf,
    },
    /// Puts a backup into a cluster of any number of shards; one that is not formed yet gets the backup's shape
    Restore(RestoreArgs),
    /// Keeps the data as an interrupted restore has left it, so that `capstan check` no longer reports that restore
    AcceptPartial(Steps),
}

#[derive(Args)]
pub(crate) struct TakeArgs {
    /// A new or empty folder
    pub(crate) dir: PathBuf,
    /// Shards, slots and settings, and no keys
    #[arg(long)]
    pub(crate) topology_only: bool,
}

#[derive(Args, Clone)]
pub(crate) struct RestoreArgs {
    /// The backup
    pub(crate) dir: PathBuf,
    /// Removes all keys that the cluster has; without this it must be empty
    #[arg(long, conflicts_with = "topology_only")]
    pub(crate) replace: bool,
    /// Goes on from the backup to just before this time (2026-11-22T14:02:59Z), by the log that `log-retention` has kept
    #[arg(long, value_name = "TIME", value_parser = crate::output::read_time, conflicts_with = "topology_only")]
    pub(crate) until: Option<UnixMs>,
    /// Where the backup of that time is put first, by a dry run too [default: DIR/until-TIME]
    #[arg(long, value_name = "FOLDER", requires = "until")]
    pub(crate) into: Option<PathBuf>,
    /// No keys: the settings, and shards and slots if the cluster has none yet
    #[arg(long)]
    pub(crate) topology_only: bool,
    /// Leaves the settings of the cluster as they are
    #[arg(long)]
    pub(crate) keep_settings: bool,
    #[command(flatten)]
    pub(crate) keys: WithKeys,
    #[command(flatten)]
    pub(crate) steps: Steps,
}
