//! `capstan dev`: runs a whole cluster on this machine, each server as a real process with its own directory.
//!
//! Starting again in the same directory resumes the same cluster: its layout is in `dev.json`, and the rest
//! is in the servers' directories. Ctrl-C and SIGTERM stop the data nodes and then the meta servers; a second
//! signal kills them. [`layout`] describes the cluster, [`form`] picks the next request, and [`keeper`] keeps
//! the processes running.

mod console;
mod failovers;
mod form;
mod layout;
mod metrics;
mod outages;
mod primaries;

use crate::admin::client::Client;
use crate::admin::names;
use crate::admin::view::View;
use crate::args::{DevArgs, Host, Settings, TlsArgs};
use crate::keeper::{self, Extent, GatewayPorts, Keeper, Kind, MetricsPorts, Server, has_password, ready};
use crate::output::{self, Ended};
use crate::{certs, secret};
use capstan_node::config::load;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::event::{self, Facts};
use capstan_proto::rpc::v1;
use console::Consoles;
use form::Step;
use layout::{Layout, LayoutRequest};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// The address at which the servers reach each other, and which the data nodes give to clients.
const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The timeout for one request to the meta group.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reachable majority of the meta servers may take to elect a leader before an outage is reported.
const REPORT_OUTAGE_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// If the cluster has not formed after this long, the reason for the wait is printed once.
const SLOW_AFTER: Duration = Duration::from_secs(10);
/// Startup fails after the meta group has refused this many requests to form the cluster, without accepting
/// one in between.
const REFUSALS_MAX: u32 = 20;

/// Runs the cluster until a signal stops it.
pub(crate) fn run(args: DevArgs, settings: Settings) -> Ended {
    let start = || {
        let cluster = Cluster::prepare(&args, settings)?;
        if cfg!(debug_assertions) {
            output::verbatim(crate::DEBUG_BUILD_NOTICE);
        }
        let (client, watcher) = (cluster.client(REQUEST_TIMEOUT)?, cluster.client(REPORT_OUTAGE_AFTER)?);
        let lister = cluster.client(REQUEST_TIMEOUT)?;
        // This future is first polled once the cluster is ready, and reads the clock only then. The
        // promotions during startup are earlier, and so are not reported.
        let report = async {
            let clock = &*cluster.keeper.env.clock;
            tokio::select! {
                biased;
                never = failovers::report(client, clock.wall().0) => never,
                never = outages::report(watcher, clock) => never,
                never = primaries::list(lister, &cluster.keeper) => never,
            }
        };
        primaries::remove(&cluster.keeper);
        let ended = cluster.keeper.run(HOST, cluster.servers(), cluster.form(), report);
        primaries::remove(&cluster.keeper);
        Ok(ended)
    };
    start().unwrap_or_else(|ended: Ended| ended)
}

struct Cluster {
    keeper: Keeper,
    layout: Layout,
    metrics: MetricsPorts,
    gateway: GatewayPorts,
    consoles: Consoles,
    /// The address on which the data nodes, the consoles and the metrics ports listen.
    bind: IpAddr,
    trace_serving: bool,
    /// The TLS flags of every server; empty without `--tls`.
    tls: TlsArgs,
    /// The settings of every data node.
    settings: Settings,
}

impl Cluster {
    /// Locks the directory, and loads or creates the layout.
    fn prepare(args: &DevArgs, settings: Settings) -> Result<Self, Ended> {
        let env = Env::real();
        let requested = LayoutRequest {
            port: args.port,
            shards: args.shards,
            replicas: args.replicas,
            meta: args.meta,
            plain: args.plain,
        };
        let settings = validated(args, settings)?;
        let bind = bind_address(args, &settings)?;
        let failed = |why: io::Error| Ended::refused(format!("{}: {why}", args.dir.display()));
        if !args.dir.exists() {
            // Validate the flags before creating the directory.
            Layout::generate(&env, requested).map_err(Ended::usage)?;
        }
        let mut keeper = Keeper::open(env.clone(), &args.dir, Extent::Cluster)?;
        let known = Layout::load(&keeper.dir).map_err(failed)?;
        let layout =
            known.clone().map_or_else(|| Layout::generate(&env, requested), Ok).map_err(Ended::usage)?;
        layout.matches(requested).map_err(Ended::refused)?;
        let metrics = metrics::choose(&layout, bind, args.metrics_port)?;
        let consoles = Consoles::prepare(&env, &keeper.dir, &layout, bind, args.console_port)?;
        let mut tls = TlsArgs::default();
        if args.tls {
            let dir = keeper.dir.join(crate::tls::DEV_DIRECTORY);
            certs::make_for_dev(&dir, env.clock.wall()).map_err(Ended::refused)?;
            tls = TlsArgs::in_directory(&dir, "yes");
            keeper.env = crate::tls::with_flags(env.clone(), &tls)?;
        }
        let mut cluster = Self {
            gateway: GatewayPorts::starting_at(layout.port, 0),
            keeper,
            layout,
            metrics,
            consoles,
            bind,
            tls,
            settings,
            trace_serving: args.trace_serving,
        };
        let servers = cluster.servers();
        let mut reserved = cluster.consoles.ports().to_vec();
        reserved.extend(servers.iter().map(|server| cluster.metrics.of(server.port)));
        cluster.gateway = GatewayPorts::choose(&servers, &reserved, bind, args.gateway_port)?;
        if known.is_none() {
            // Check the ports before saving the layout, so that the directory is not tied to unusable ports.
            keeper::check_ports_free(HOST, &servers)?;
            cluster.layout.save(&env, &cluster.keeper.dir).map_err(failed)?;
        }
        secret::make(&env, &cluster.keeper.dir.join("secret")).map_err(failed)?;
        Ok(cluster)
    }

    fn servers(&self) -> Vec<Server> {
        let meta = self.layout.meta_addresses().join(",");
        let peers = self.layout.meta_servers().map(|(id, port)| format!("{id}@127.0.0.1:{port}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        let secret = self.keeper.dir.join("secret").display().to_string();
        let server = |kind, name: String, port: u16, more: &[&str]| {
            let flags = ["--secret-file", &secret].into_iter().chain(more.iter().copied()).map(str::to_owned);
            let mut server = self.keeper.server(kind, name, port, flags.chain(self.tls.flags()).collect());
            if kind == Kind::Node && self.tls.tls_cluster.is_some() {
                server.args.push("--tls-auth-clients=optional".to_owned());
                return server.tls_only();
            }
            server
        };
        let metas = self.layout.meta_servers().enumerate().map(|(index, (id, port))| {
            let id = id.to_string();
            let meta = server(Kind::Meta, format!("meta-{id}"), port, &["--id", &id, "--peers", &peers]);
            Server { variables: self.consoles.variables(index), ..meta }
        });
        let nodes = self.layout.node_ports().map(|port| {
            let name = format!("node-{port}");
            let trace = self.keeper.dir.join("logs").join(format!("{name}.serving")).display().to_string();
            let mut node =
                server(Kind::Node, name, port, &["--bind", &self.bind.to_string(), "--meta", &meta]);
            if self.trace_serving {
                node.args.extend(["--trace-serving".to_owned(), trace]);
            }
            if let Some(sentinel_port) = self.layout.sentinel_port(port) {
                node.args.extend(["--plain".to_owned(), format!("--sentinel-port={sentinel_port}")]);
            }
            node.with_settings(&self.settings)
        });
        metas.chain(nodes).map(|server| self.gateway.assign(self.metrics.assign(server))).collect()
    }

    fn client(&self, timeout: Duration) -> Result<Client, Ended> {
        let secret = secret::read(Some(&self.keeper.dir.join("secret")))?;
        Ok(Client::new(self.keeper.env.clone(), secret, self.layout.meta_addresses(), timeout))
    }

    /// Forms the cluster according to its layout, and reports when it is ready.
    async fn form(&self) -> Result<(), String> {
        let begin = self.keeper.env.clock.boot();
        let mut client = self.client(REQUEST_TIMEOUT).map_err(|ended| ended.why().to_owned())?;
        output::line(format!(
            "{} with {} each on ports {}, {} on {}, directory {}",
            output::counted(self.layout.shards.len() as u64, "shard"),
            output::counted(self.layout.replicas.into(), "replica"),
            ports(self.layout.node_ports()),
            output::counted(self.layout.meta.into(), "meta server"),
            ports(self.layout.meta_servers().map(|(_, port)| port)),
            self.keeper.dir.display(),
        ));
        metrics::print_ports(&self.layout, &self.metrics);
        let view = self.until_formed(&mut client, begin).await?;
        let mut serving: Vec<SocketAddr> = Vec::new();
        for port in self.layout.node_ports() {
            let mut here = view.topology.nodes.values().filter(|row| row.addresses.port == port);
            match here.find_map(|row| view.unreadable(row.id)) {
                Some(why) => output::line(format!("  without data node {port}: {why}")),
                None => serving.push((HOST, port).into()),
            }
        }
        for at in &serving {
            match self.layout.sentinel_port(at.port()) {
                Some(port) => ready::sentinel_ok((HOST, port).into(), client.connector().as_ref()).await,
                None => ready::cluster_ok(*at, client.connector().as_ref()).await,
            }
        }
        if !view.levels.has_older_nodes() {
            ready::newest_level(&serving, client.connector().as_ref()).await;
        }
        let clock = &self.keeper.env.clock;
        let began_ms = clock.wall().0.saturating_sub(clock.boot().since(begin).as_millis() as u64 + 1);
        print_losses(&mut client, began_ms).await;
        self.print_ready(begin);
        Ok(())
    }

    /// Sends requests until the cluster is formed, and returns the final view.
    async fn until_formed(&self, client: &mut Client, begin: BootInstant) -> Result<View, String> {
        let mut is_delay_reported = false;
        let mut refusals = 0;
        loop {
            let waits_for = match View::fetch(client).await {
                Err(why) => why.to_string(),
                Ok(view) => match form::next(&self.layout, &view)? {
                    Step::Formed if view.awaits_newest_level() => {
                        "the newest feature level is not reached yet".to_owned()
                    }
                    Step::Formed => return Ok(view),
                    Step::AwaitNode(port) => format!("data node {port} has not registered"),
                    Step::AwaitReport(why) => why,
                    Step::AwaitLease(port) => format!("the primary on port {port} has no lease"),
                    Step::AwaitSync(port) => format!("the replica on port {port} is not in sync yet"),
                    Step::Propose { request, verb, summary: said } => {
                        match client.propose(request, "capstan dev", verb).await {
                            Ok(reply) if reply.done => {
                                output::line(format!("  {said}"));
                                refusals = 0;
                                continue;
                            }
                            Ok(reply) => {
                                refusals += 1;
                                if refusals >= REFUSALS_MAX {
                                    return Err(format!("the cluster cannot form: {}", reply.rejected_why));
                                }
                                reply.rejected_why
                            }
                            Err(why) => why.to_string(),
                        }
                    }
                },
            };
            if !is_delay_reported && self.keeper.env.clock.boot().since(begin) > SLOW_AFTER {
                is_delay_reported = true;
                crate::notify::status(&waits_for);
                output::line(format!("  still waiting: {waits_for}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn print_ready(&self, begin: BootInstant) {
        let here = std::env::current_dir().unwrap_or_default().join("capstan-dev");
        let flags = match std::fs::canonicalize(here).is_ok_and(|default| default == self.keeper.dir) {
            true => String::new(),
            false => {
                let meta = self.layout.meta_addresses().join(",");
                format!(
                    " --meta {meta} --secret-file {}{}",
                    capstan_proto::shell::word(self.keeper.dir.join("secret").display()),
                    self.tls.hint()
                )
            }
        };
        if let Some(url) = self.consoles.url(if self.tls.tls_cluster.is_some() { "https" } else { "http" }) {
            output::verbatim(format!("  console: {url}"));
        }
        let sentinel_ports =
            Vec::from_iter(self.layout.node_ports().filter_map(|port| self.layout.sentinel_port(port)));
        if self.layout.is_plain() {
            let addresses = Vec::from_iter(sentinel_ports.iter().map(|port| format!("{HOST}:{port}")));
            output::verbatim(format!("  sentinels: {}", addresses.join(",")));
        }
        let scheme = if self.tls.tls_cluster.is_some() { "rediss" } else { "redis" };
        output::verbatim(self.gateway.line(scheme, &Host::Ip(HOST), &self.settings));
        ready::print_ready(self.keeper.env.clock.boot().since(begin));
        let tls = self
            .tls
            .tls_ca_cert_file
            .as_ref()
            .map(|ca| format!(" --tls --cacert {}", capstan_proto::shell::word(ca.display())));
        let client_flags =
            tls.unwrap_or_default() + if has_password(&self.settings) { " --askpass" } else { "" };
        if let Some(port) = self.gateway.first() {
            output::verbatim(format!("  try:   redis-cli{client_flags} -p {port} mset a 1 b 2"));
        }
        output::verbatim(match sentinel_ports.first() {
            Some(port) => format!("  try:   redis-cli{client_flags} -p {port} sentinel masters"),
            None => format!("  try:   redis-cli{client_flags} -c -p {} set hello world", self.layout.port),
        });
        output::verbatim(format!("  look:  {} status{flags}", invoked_as()));
        output::line("  stop:  Ctrl-C");
    }
}

/// Validates `settings` as a data node would, so that a mistake is reported before any server starts.
fn validated(args: &DevArgs, mut settings: Settings) -> Result<Settings, Ended> {
    if settings.is_empty() {
        return Ok(settings);
    }
    let dir = args.dir.display().to_string();
    let managed = [("dir", dir.as_str()), ("bind", "127.0.0.1"), ("port", "0"), ("meta", "127.0.0.1:7050")];
    let flags =
        settings.iter().cloned().chain(managed.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let config = load::load(None, keeper::inherited_variable, flags).map_err(Ended::usage)?;
    capstan_node::server::check_settings(&config).map_err(Ended::usage)?;
    keeper::add_inherited_entries(&mut settings, &config);
    Ok(settings)
}

/// Returns the address on which to accept clients. A container's published ports do not lead to its loopback
/// address. A data node announces the source address of its connection to the meta group, which stays [`HOST`].
fn bind_address(args: &DevArgs, settings: &[(String, String)]) -> Result<IpAddr, Ended> {
    match args.in_container {
        false => Ok(HOST),
        true if has_password(settings) => Ok(Ipv4Addr::UNSPECIFIED.into()),
        true => Err(Ended::usage(
            "with --in-container, other containers can reach the data nodes, so clients need a password: set \
             CAPSTAN_REQUIREPASS, as in `docker run -e CAPSTAN_REQUIREPASS=change-me`",
        )),
    }
}

/// Returns the name or path by which this program was started, for the commands that it suggests. Under
/// `cargo run`, `capstan` is not on the PATH.
fn invoked_as() -> String {
    std::env::args_os().next().map_or_else(|| "capstan".to_owned(), |name| name.display().to_string())
}

/// Prints the shards that restarted empty since `since_ms` because no copy survived. It reads the history,
/// because such a restart may be over before this process first sees the cluster state.
async fn print_losses(client: &mut Client, since_ms: u64) {
    let request = v1::HistoryRequest { linearizable: true, ..v1::HistoryRequest::default() };
    match client.history(request).await {
        Ok(history) => {
            let is_empty_restart = |facts: Facts| facts.kind == event::Kind::Promoted && facts.is_data_lost;
            let lost = history
                .events
                .into_iter()
                .filter(|event| event.time_ms >= since_ms && is_empty_restart(Facts::of(event)));
            let view = View::fetch(client).await.unwrap_or_default();
            lost.for_each(|event| output::line(format!("  {}", names::replace_ids(&view, &event.what))));
        }
        Err(why) => tracing::warn!(%why, "the history cannot be read to check for lost data"),
    }
}

/// Formats consecutive ports, as in `7000-7002` or `7000`.
fn ports(ports: impl Iterator<Item = u16>) -> String {
    let ports: Vec<u16> = ports.collect();
    match (ports.first(), ports.last()) {
        (Some(first), Some(last)) if first != last => format!("{first}-{last}"),
        (Some(first), _) => first.to_string(),
        (None, _) => "-".to_owned(),
    }
}
