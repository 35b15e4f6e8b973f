//! Options that several admin subcommands share.

use super::amounts::duration;
use capstan_node::config::units::Unit;
use capstan_proto::ids::RequestId;
use clap::Args;
use std::path::PathBuf;

/// The default of `--timeout`.
pub(crate) const DEFAULT_TIMEOUT_SECONDS: u64 = 10;

/// Options of every subcommand that contacts the meta group.
#[derive(Args, Clone, Debug)]
pub(crate) struct AdminOptions {
    /// Meta servers [default: those of ./capstan-dev, else 127.0.0.1:7050 to 7052]
    #[arg(long, global = true, env = "CAPSTAN_META", value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) meta: Vec<String>,
    /// File with the cluster secret [default: ./capstan-dev/secret, if it exists]
    #[arg(long, global = true, env = "CAPSTAN_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// File with an admin token, used instead of the secret; CAPSTAN_TOKEN may hold the token itself
    #[arg(long, global = true, env = "CAPSTAN_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to wait for the meta group or a node to answer; above the default, also wait out an outage
    #[arg(long, alias = "patience", global = true, value_name = "SECONDS", default_value = "10s", value_parser = duration(Unit::Seconds, 1..=3600))]
    pub(crate) timeout: u64,
    #[command(flatten)]
    pub(crate) tls: super::TlsArgs,
}

/// Options of a subcommand that sends one change.
#[derive(Args, Clone, Debug)]
pub(crate) struct Request {
    #[command(flatten)]
    pub(crate) options: AdminOptions,
    /// Retry the request with this id; it is applied at most once
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<RequestId>,
}

/// Options of a subcommand that prompts before it acts.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ConfirmOptions {
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not prompt for confirmation; required without a terminal
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// `--dry-run` and `--yes` for a subcommand that never prompts.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct DryRunOptions {
    /// Show what would be done, and change nothing
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Accepted and ignored: this command never prompts
    #[arg(long, short, global = true)]
    yes: bool,
}

/// How long to wait for a full sync, which continues after the timeout.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// How long to wait until new replicas are in sync
    #[arg(long = "wait", value_name = "SECONDS", default_value = "10m", value_parser = duration(Unit::Seconds, 0..=86_400))]
    pub(crate) seconds: u64,
}

/// The operator's consent for a node to join although it has keys.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct WithKeys {
    /// Allow a node that has keys to join. A replica sets them aside on its disk (see `capstan aside`). A
    /// primary keeps them: `capstan check` reports those in other shards' slots, and `capstan repair` moves
    /// them there
    #[arg(long)]
    pub(crate) with_keys: bool,
}

/// Checks that `address` has the form `HOST:PORT`.
pub(crate) fn host_and_port(address: &str) -> Result<(), String> {
    let bad = || format!("'{address}' is not a HOST:PORT address");
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    match port.parse::<u16>() {
        Ok(port) if port > 0 && !host.is_empty() && !host.contains([' ', '/', '@', ',']) => Ok(()),
        Ok(_) | Err(_) => Err(bad()),
    }
}
