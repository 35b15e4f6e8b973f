//! Arguments of `node` and `meta`.

use super::maintenance::MetaCommand;
use capstan_proto::topology::Location;
use clap::Args;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct NodeArgs {
    /// Configuration file: Capstan's TOML, a redis.conf or Ferrite's TOML
    #[arg(value_name = "FILE", conflicts_with = "config")]
    pub(crate) file: Option<PathBuf>,
    /// The same as FILE [default: DIR/capstan.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// File with the cluster secret
    #[arg(long, env = "CAPSTAN_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Serve as a Redis without cluster support; with --meta, in a plain group. Short for --cluster-enabled no
    #[arg(long)]
    pub(crate) plain: bool,
    /// In a cluster, exit when the worker process exits instead of restarting it
    #[arg(long)]
    pub(crate) no_respawn: bool,
    /// Record when each lane was served in which epoch, for consistency checkers; slows the node down
    #[arg(long, value_name = "FILE")]
    pub(crate) trace_serving: Option<PathBuf>,
    /// Set for a worker started by the supervisor: standard input is its control pipe
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

fn host_name(text: &str) -> Result<String, &'static str> {
    match text.contains(['/', '*']) {
        true => Err("expected a host name such as console.example, without a scheme, a path or a wildcard"),
        false => Ok(text.to_owned()),
    }
}

/// Parses a metrics port or a console port, treating `tcp://...` as 0. Kubernetes sets `CAPSTAN_METRICS_PORT`
/// to such a URL in every pod if a service is named capstan-metrics.
pub(super) fn optional_port(text: &str) -> Result<u16, std::num::ParseIntError> {
    if text.starts_with("tcp://") { Ok(0) } else { text.parse() }
}

#[derive(Args)]
pub(crate) struct MetaArgs {
    #[command(subcommand)]
    pub(crate) command: Option<MetaCommand>,
    #[command(flatten)]
    pub(crate) server: MetaServer,
}

#[derive(Args)]
pub(crate) struct MetaServer {
    /// Port for data nodes, admin subcommands and the other meta servers
    #[arg(long, default_value = "7050", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// Address to listen on; any but loopback needs --secret-file
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS")]
    pub(crate) bind: String,
    /// Address at which others reach this server [default: BIND:PORT]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) announce: Option<String>,
    /// HTTP port of /metrics, /healthz and /readyz; 0 disables them
    #[arg(long, env = "CAPSTAN_METRICS_PORT", default_value = "0", value_name = "PORT", value_parser = optional_port)]
    pub(crate) metrics_port: u16,
    /// Addresses of the metrics port, which asks for no password [default: BIND]
    #[arg(long, env = "CAPSTAN_METRICS_BIND", value_name = "ADDRESSES", allow_hyphen_values = true)]
    pub(crate) metrics_bind: Option<String>,
    /// TLS on the metrics port; mutual also requires a client certificate
    #[arg(long, env = "CAPSTAN_METRICS_TLS", value_name = "MODE", default_value = "no", value_parser = ["no", "yes", "mutual"])]
    pub(crate) metrics_tls: String,
    /// Data directory
    #[arg(long, default_value = "./capstan-meta", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// This server's id in the meta group; never reuse one
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: u64,
    /// Initial members of a new group, including this server; give each the same list
    #[arg(long, value_name = "ID@HOST:PORT,...", value_delimiter = ',', conflicts_with = "join")]
    pub(crate) peers: Vec<String>,
    /// Let only this many of --peers, those with the lowest ids, found the group; the others wait as spares
    #[arg(long, value_name = "N", requires = "peers", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) founders: Option<u16>,
    /// Zone of this server
    #[arg(long, visible_alias = "availability-zone", env = "CAPSTAN_ZONE", value_name = "NAME", value_parser = Location::check_label)]
    pub(crate) zone: Option<String>,
    /// Host on which this server runs, if its address does not tell, as in a container
    #[arg(long, env = "CAPSTAN_PHYSICAL_HOST", value_name = "NAME", value_parser = Location::check_label)]
    pub(crate) physical_host: Option<String>,
    /// Wait to be added to an existing group by `capstan meta members add`
    #[arg(long)]
    pub(crate) join: bool,
    /// File with the cluster secret
    #[arg(long, env = "CAPSTAN_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: super::TlsArgs,
    #[command(flatten)]
    pub(crate) console: ConsoleArgs,
}

/// The options of a meta server's web console.
#[derive(Args, Default)]
pub(crate) struct ConsoleArgs {
    /// Port of the web console; 0 disables it
    #[arg(long, env = "CAPSTAN_CONSOLE_PORT", default_value = "0", value_name = "PORT", value_parser = optional_port)]
    pub(crate) console_port: u16,
    /// Address of the console; any but loopback needs a secret and TLS [default: --bind if the server has
    /// those, else 127.0.0.1]
    #[arg(long, env = "CAPSTAN_CONSOLE_BIND", value_name = "ADDRESS", allow_hyphen_values = true)]
    pub(crate) console_bind: Option<String>,
    /// Further host names under which browsers reach the console, such as that of a proxy
    #[arg(long, env = "CAPSTAN_CONSOLE_HOSTS", value_name = "NAME,...", value_delimiter = ',', value_parser = host_name)]
    pub(crate) console_hosts: Vec<String>,
    /// For `capstan dev`: file with a token that logs in to this console alone, as an operator
    #[arg(long, env = "CAPSTAN_CONSOLE_TOKEN_FILE", hide = true, value_name = "FILE")]
    pub(crate) console_token_file: Option<PathBuf>,
    /// For `capstan dev --in-container`: need no TLS, because the host publishes the port on loopback only
    #[arg(long, env = "CAPSTAN_CONSOLE_ALLOW_PLAIN_HTTP", hide = true)]
    pub(crate) console_allow_plain_http: bool,
}

impl ConsoleArgs {
    /// Returns these options for a child process, as variables, which a release without a console ignores.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let all = [
            ("PORT", Some(self.console_port.to_string())),
            ("BIND", self.console_bind.clone()),
            ("HOSTS", Some(self.console_hosts.join(",")).filter(|hosts| !hosts.is_empty())),
            ("TOKEN_FILE", self.console_token_file.as_ref().map(|path| path.display().to_string())),
            ("ALLOW_PLAIN_HTTP", self.console_allow_plain_http.then(|| true.to_string())),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((format!("CAPSTAN_CONSOLE_{name}"), value?)))
            .collect()
    }
}
