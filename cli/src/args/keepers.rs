//! Arguments of `dev` and `machine`, which run several servers under one process.

use super::host::Host;
use capstan_node::config::ROWS;
use capstan_proto::autopilot::SHARDS;
use clap::Args;
use std::path::PathBuf;
use std::sync::LazyLock;

/// The distance from the first data node's port to the first meta server's port.
pub(crate) const META_OFFSET: u16 = 50;
/// The distance from a data node's port to its Sentinel port.
pub(crate) const SENTINEL_OFFSET: u16 = 25;
/// The node settings that `capstan machine` chooses itself, and so does not offer as flags for its nodes.
pub(super) const MANAGED_SETTINGS: &[&str] = &[
    "port",
    "bind",
    "dir",
    "meta",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-tls-port",
    "cluster-announce-bus-port",
    // Its nodes cannot share these files.
    "logfile",
    "pidfile",
    "unixsocket",
    "unixsocketperm",
];
/// The node settings that `capstan dev` does not offer: it also chooses all other ports, TLS and the mode.
pub(super) static DEV_MANAGED_SETTINGS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let prefixes = [
        "tls-",
        "metrics-",
        "admin-",
        "gateway-port",
        "sentinel-port",
        "sentinel-announce-",
        "cluster-enabled",
        "cluster-mode",
    ];
    let is_managed = |name: &&str| {
        MANAGED_SETTINGS.contains(name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
    };
    ROWS.iter().map(|row| row.name).filter(is_managed).collect()
});

#[derive(Args)]
pub(crate) struct DevArgs {
    /// First port of the data nodes; meta servers start 50 above it [default: 7000]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// Data directory of the cluster
    #[arg(long, default_value = "./capstan-dev", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Run a plain group with Sentinel ports, which start 25 above --port: one shard, by default with 2 replicas
    #[arg(long, conflicts_with = "shards")]
    pub(crate) plain: bool,
    /// Number of shards (1-50) [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) shards: Option<u16>,
    /// Replicas per shard (0-5) [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=5))]
    pub(crate) replicas: Option<u16>,
    /// Number of meta servers (1-9) [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) meta: Option<u16>,
    /// First gateway port, for clients without cluster support, laid out like --port; 0 disables the gateway
    /// [default: 22000 above --port]
    #[arg(long, env = "CAPSTAN_GATEWAY_PORT", value_name = "PORT", value_parser = super::servers::optional_port)]
    pub(crate) gateway_port: Option<u16>,
    /// First metrics port, laid out like --port; 0 disables metrics [default: 20000 above --port]
    #[arg(long, env = "CAPSTAN_METRICS_PORT", value_name = "PORT", value_parser = super::servers::optional_port)]
    pub(crate) metrics_port: Option<u16>,
    /// Web console port of the first meta server; 0 disables the console [default: 30000 above --port]
    #[arg(long, env = "CAPSTAN_CONSOLE_PORT", value_name = "PORT", value_parser = super::servers::optional_port)]
    pub(crate) console_port: Option<u16>,
    /// Use TLS on client, peer and meta ports, with certificates in DIR/tls
    #[arg(long)]
    pub(crate) tls: bool,
    /// Accept clients on all addresses, for a container that publishes the same ports on its host's 127.0.0.1.
    /// Needs a password in CAPSTAN_REQUIREPASS
    #[arg(long)]
    pub(crate) in_container: bool,
    /// For checkers: each data node writes logs/NAME.serving, see `capstan node --trace-serving`
    #[arg(long, hide = true)]
    pub(crate) trace_serving: bool,
}

#[derive(Args)]
pub(crate) struct MachineArgs {
    /// The machines by host name or IP address, including this one; give each the same list
    #[arg(required = true, value_name = "HOST", value_delimiter = ',')]
    pub(crate) machines: Vec<Host>,
    /// Which HOST this machine is, or the IP address to listen on [default: found by host name or address]
    #[arg(long, value_name = "HOST")]
    pub(crate) bind: Option<Host>,
    /// The data nodes listen on this port and the next, the meta server 50 above, and the gateways by default 22000
    /// above; the same on each machine
    #[arg(long, default_value = "7000", value_parser = clap::value_parser!(u16).range(1..=55_534))]
    pub(crate) port: u16,
    /// Data directory of this machine's servers
    #[arg(long, default_value = "./capstan-machine", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// File with the cluster secret; required for any address but loopback
    #[arg(long, env = "CAPSTAN_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Run a plain group: one data node on each machine, with a Sentinel port that is by default 25 above --port
    #[arg(long)]
    pub(crate) plain: bool,
    /// Without autopilot, replace a lost machine: form no cluster, and wait for `capstan meta members
    /// replace` and `capstan add-node`
    #[arg(long)]
    pub(crate) join: bool,
    #[command(flatten)]
    pub(crate) console: super::ConsoleArgs,
}

/// Sorts the machines into the order that all of them use. Fails if the list cannot form a cluster.
pub(crate) fn sorted_machines(named: &[Host]) -> Result<Vec<Host>, String> {
    let mut machines = named.to_vec();
    machines.sort_unstable();
    machines.dedup();
    if machines.len() < named.len() {
        return Err("the list names a machine twice: name different machines".to_owned());
    }
    if machines.len() > *SHARDS.end() as usize {
        return Err(format!("the list has {} machines, and the limit is {}", machines.len(), SHARDS.end()));
    }
    let some_far = machines.iter().any(|host| !host.is_loopback());
    match machines.iter().find(|host| host.is_wildcard() || host.is_loopback() && some_far) {
        Some(host) => {
            Err(format!("the other machines cannot reach {host}: name the address that they know it by"))
        }
        None => Ok(machines),
    }
}
