//! The subcommands that work on two servers or clusters over their client ports: `import` and `compare`.

use super::amounts::duration;
use super::options::DryRunOptions;
use capstan_node::config::units::Unit;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum TransferCommand {
    /// Copy a running Redis or Valkey, and follow its writes
    #[command(after_help = "Run the same command again to resume after an interruption.")]
    Import(ImportArgs),
    /// Check that two servers or clusters have the same keys
    #[command(
        after_help = "Exits with 0 if they do, 1 if they differ, and 3 if keys kept changing or a server failed."
    )]
    Compare(CompareArgs),
}

/// The source and target of an import or comparison, and the keys to include.
#[derive(Args)]
pub(crate) struct Sides {
    /// The server, or any node of the cluster: HOST:PORT, or a URL that starts with redis:// or rediss://
    pub(crate) source: String,
    /// The other server or cluster, in the same form
    pub(crate) target: String,
    /// Only keys that match this glob pattern; may be repeated
    #[arg(long = "match", value_name = "PATTERN")]
    pub(crate) patterns: Vec<String>,
    /// Only this database of the source [default: all]
    #[arg(long, value_name = "N")]
    pub(crate) db: Option<u8>,
    /// The database of the target that corresponds to --db [default: the same]
    #[arg(long, value_name = "N", requires = "db")]
    pub(crate) target_db: Option<u8>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// How long a server may be unresponsive or unavailable
    #[arg(long, value_name = "SECONDS", default_value = "1m", value_parser = duration(Unit::Seconds, 1..=86_400))]
    pub(crate) timeout: u64,
    /// ACL user at the source
    #[arg(long, value_name = "NAME")]
    pub(crate) source_user: Option<String>,
    /// File with the source's password [default: the variable CAPSTAN_SOURCE_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub(crate) source_password_file: Option<PathBuf>,
    /// A command that the source has renamed, and its new name; may be repeated
    #[arg(long, num_args = 2, value_names = ["COMMAND", "NEW-NAME"])]
    pub(crate) source_rename_command: Vec<String>,
    /// The source's redis.conf, of which only the rename-command lines are used
    #[arg(long, value_name = "FILE")]
    pub(crate) source_config: Option<PathBuf>,
    /// ACL user at the target
    #[arg(long, value_name = "NAME")]
    pub(crate) target_user: Option<String>,
    /// File with the target's password [default: the variable CAPSTAN_TARGET_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub(crate) target_password_file: Option<PathBuf>,
    /// For rediss://: file or directory with the certificates to trust [default: those of the system]
    #[arg(long, value_name = "PATH")]
    pub(crate) cacert: Option<PathBuf>,
    /// For rediss://: client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// For rediss://: private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// For rediss://: the name to expect in server certificates [default: the host of each node]
    #[arg(long, value_name = "NAME")]
    pub(crate) sni: Option<String>,
    /// For rediss://: do not verify server certificates
    #[arg(long)]
    pub(crate) insecure: bool,
}

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// Exit when the target has caught up, instead of following the source
    #[arg(long, conflicts_with = "cutover")]
    pub(crate) once: bool,
    /// Catch up, pause the source's writers, copy their last writes, and say when to switch
    #[arg(long)]
    pub(crate) cutover: bool,
    /// Resume writers and try again if a cutover takes longer than this
    #[arg(long, value_name = "MS", default_value = "200ms", requires = "cutover", value_parser = duration(Unit::Milliseconds, 1..=600_000))]
    pub(crate) max_pause: u64,
    /// How long the source's writers stay paused after a cutover; CLIENT UNPAUSE ends that
    #[arg(long, value_name = "SECONDS", default_value = "1d", requires = "cutover", value_parser = duration(Unit::Seconds, 1..=31_536_000))]
    pub(crate) hold: u64,
    /// What to do with a key that the target already has
    #[arg(long, value_enum, value_name = "RULE", default_value = "stop")]
    pub(crate) on_conflict: Conflict,
    /// Continue even if other clients write to the target; what they write to imported keys may be
    /// overwritten
    #[arg(long)]
    pub(crate) allow_target_writes: bool,
    /// Continue even if the target evicts keys at its maxmemory, as a cache may
    #[arg(long)]
    pub(crate) allow_eviction: bool,
    /// How to read the source
    #[arg(long, value_enum, default_value = "auto")]
    pub(crate) method: Method,
    /// Leave out values that the target cannot store, such as the path hashes of Valkey
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    /// Ignore this unknown command in the replication stream, because it changes no keys; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) skip_command: Vec<String>,
    /// Do not copy function libraries
    #[arg(long)]
    pub(crate) no_functions: bool,
    /// Do not copy search indexes
    #[arg(long)]
    pub(crate) no_indexes: bool,
    /// Do not copy ACL users
    #[arg(long)]
    pub(crate) no_users: bool,
    /// Directory for checkpoints and snapshots [default: ./capstan-import/SOURCE-to-TARGET]
    #[arg(long, value_name = "DIR")]
    pub(crate) state: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) sides: Sides,
    #[command(flatten)]
    pub(crate) step: DryRunOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Conflict {
    /// End the import with an error
    Stop,
    /// Keep the target's key
    Keep,
    /// Overwrite it
    Replace,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Method {
    /// psync, or scan if the source forbids it
    Auto,
    /// As a replica of each primary
    Psync,
    /// One pass of SCAN and DUMP, which can miss concurrent writes
    Scan,
}

#[derive(Args)]
pub(crate) struct CompareArgs {
    /// Expiry times of keys and hash fields may be this far apart
    #[arg(long, value_name = "MS", default_value = "1s", value_parser = duration(Unit::Milliseconds, 0..=u64::MAX))]
    pub(crate) ttl_tolerance: u64,
    /// How long a key that differs is given to become equal
    #[arg(long, value_name = "MS", default_value = "2s", value_parser = duration(Unit::Milliseconds, 0..=3_600_000))]
    pub(crate) recheck: u64,
    /// How many differences to list; all are counted
    #[arg(long, value_name = "N", default_value = "100")]
    pub(crate) show: usize,
    /// Also compare search indexes, with their aliases and synonyms
    #[arg(long)]
    pub(crate) indexes: bool,
    #[command(flatten)]
    pub(crate) sides: Sides,
}
