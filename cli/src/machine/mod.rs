//! `capstan machine`: runs one machine's part of a cluster, a meta server and two data nodes. Running it on
//! three or more machines gives a cluster that survives the loss of any one.
//!
//! The smallest such cluster has nine servers, and starting it should take only three commands. So every
//! machine runs the same command, with the same list of machines.
//!
//! [`local_address`] finds this machine in the list, [`layout`] decides what runs where and the next step,
//! [`readiness`] when to print `ready`, and [`crate::keeper`] runs the processes. The cluster is formed only
//! once, so a restart never undoes an operator's later changes.
//!
//! Every machine runs a meta server, so that all can use the same command. The servers are ordinary ones in
//! separate processes, and the cluster knows nothing of their keeper. In a single process, one crash would
//! equal the loss of the machine, and no supervisor could prove that a node has exited.
//!
//! Revisit the list of machines if they need different layouts; a file would then describe them better.

mod gateway;
mod layout;
mod local_address;
pub(crate) mod readiness;

use crate::admin::change;
use crate::admin::client::Client;
use crate::admin::plan::Step;
use crate::admin::view::View;
use crate::args::keepers::SENTINEL_OFFSET;
use crate::args::{Host, MachineArgs, Settings, TlsArgs};
use crate::keeper::{
    Extent, GatewayPorts, Keeper, Kind, MetricsPorts, Server, add_inherited_entries, inherited_variable,
    ready,
};
use crate::launch::Launch;
use crate::output::{self, Ended};
use crate::secret;
use capstan_node::config::{Key, load};
use capstan_proto::auth::Secret;
use capstan_proto::autopilot::REPLICAS;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::shell;
use capstan_proto::topology::Location;
use layout::Layout;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

/// Name of the marker file that records that this machine has seen the cluster formed.
const FORMED_FILE: &str = "formed";
/// Name of the file that records the announced address of this machine's meta server.
const ADDRESS_FILE: &str = "address";
/// Timeout for one request to the meta group, or one readiness check of a data node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval while waiting for an operator, which may take indefinitely.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between "still waiting" messages.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Reasons for waiting that may last until an operator acts, so they are printed immediately and only once.
const SPARES: &str =
    "this machine's nodes are in no shard; `capstan autopilot` shows whether they are needed";
const NO_SHARD: &str = "this machine's nodes are in no shard; `capstan add-node HOST:PORT` adds each one";

/// Runs this machine's servers until a stop signal arrives.
pub(crate) fn run(args: MachineArgs, settings: Settings) -> Ended {
    match Machine::prepare(args, settings) {
        Ok(machine) => {
            machine.keeper.run(machine.listen, machine.servers(), machine.come_up(), std::future::pending())
        }
        Err(ended) => ended,
    }
}

/// Adds the data nodes' bind address to `settings`, and makes the nodes announce `own`, this machine's entry
/// in the host list.
fn add_addresses(settings: &mut Settings, own: &Host, listen: IpAddr) -> Result<(), Ended> {
    let bind = if listen == Ipv6Addr::UNSPECIFIED { "* -::*".to_owned() } else { listen.to_string() };
    settings.push((Key::Bind.row().name.to_owned(), bind));
    let name = match own {
        Host::Ip(ip) if *ip == listen => return Ok(()),
        Host::Ip(_) => Key::ClusterAnnounceIp.row().name,
        Host::Name(_) => Key::ClusterAnnounceHostname.row().name,
    };
    if settings.iter().any(|(given, _)| given == name) {
        return Err(Ended::usage(format!(
            "--{name} cannot be set: this machine announces {own}, its entry of the list. Put the name that clients \
             should see in the list"
        )));
    }
    settings.push((name.to_owned(), own.to_string()));
    Ok(())
}

/// Gives the data node of a plain group its default Sentinel port, unless a flag or a variable sets one.
fn add_sentinel_port(settings: &mut Settings, layout: &Layout) -> Result<(), Ended> {
    let copies_max = *REPLICAS.end() as usize + 1;
    if layout.machines.len() > copies_max {
        return Err(Ended::usage(format!(
            "a plain group has at most {copies_max} machines: shorten the list"
        )));
    }
    let row = Key::SentinelPort.row();
    if settings.iter().all(|(name, _)| name != row.name) && std::env::var_os(row.variable()).is_none() {
        settings.push((row.name.to_owned(), layout.port.saturating_add(SENTINEL_OFFSET).to_string()));
    }
    Ok(())
}

struct Machine {
    keeper: Keeper,
    layout: Layout,
    /// The address that its servers listen on.
    listen: IpAddr,
    args: MachineArgs,
    /// Set if the machine has a `--config` file.
    launch: Option<Launch>,
    /// The settings of both data nodes.
    settings: Settings,
    /// The zone and physical host among those settings, which the meta server shares.
    location: Location,
    metrics: MetricsPorts,
    gateway: GatewayPorts,
    /// The admin port of the first data node. The second node uses the next port.
    admin_port: Option<u16>,
    /// The Sentinel port in a plain group.
    sentinel_port: Option<u16>,
    secret: Secret,
    /// The meta server's TLS flags, derived from the data nodes' settings.
    tls: TlsArgs,
    /// The TLS port of the first data node. If it equals `--port`, the nodes have no plaintext port.
    tls_port: Option<u16>,
}

impl Machine {
    /// Validates the arguments and settings before anything is created, and then locks the directory.
    fn prepare(args: MachineArgs, mut settings: Settings) -> Result<Self, Ended> {
        let launch = Launch::of(&args, &settings, inherited_variable);
        let machines = crate::args::keepers::sorted_machines(&args.machines).map_err(Ended::usage)?;
        let (own, listen) = local_address::wait(&machines, args.bind.as_ref())?;
        let layout = Layout { machines, own, port: args.port, is_plain: args.plain };
        if layout.is_plain {
            add_sentinel_port(&mut settings, &layout)?;
        }
        let secret = secret::read(args.secret_file.as_deref())?;
        if !secret.is_set() && !listen.is_loopback() {
            return Err(Ended::usage(
                "beyond loopback the machines need a secret: make one with `(umask 077; head -c 32 /dev/urandom | \
                 base64 >secret)`, copy it to each of them, and name it with --secret-file",
            ));
        }
        add_addresses(&mut settings, &layout.own, listen)?;
        settings.push(("meta".to_owned(), layout.meta_addresses().join(",")));
        let with_dir = settings.iter().cloned().chain([("dir".to_owned(), args.dir.display().to_string())]);
        let with_dir = with_dir.chain([("port".to_owned(), "0".to_owned())]);
        let config = load::load(None, inherited_variable, with_dir).map_err(Ended::usage)?;
        capstan_node::server::check_settings(&config).map_err(Ended::usage)?;
        add_inherited_entries(&mut settings, &config);
        if config.is_plain() != layout.is_plain {
            return Err(Ended::usage("cluster-enabled no cannot be set here: use --plain, on every machine"));
        }
        let first = u16::try_from(config.number(Key::MetricsPort)).unwrap_or(0);
        let metrics =
            MetricsPorts { base: args.port, first, bind: config.text(Key::MetricsBind).to_string() };
        metrics
            .check(&Vec::from_iter(layout.node_ports().chain([layout.meta_port()])))
            .map_err(Ended::usage)?;
        settings.retain(|(name, _)| name != Key::MetricsPort.row().name);
        let (tls, tls_port) = (TlsArgs::of_node(&config), config.tls_port());
        if tls_port.is_some_and(|port| port.abs_diff(args.port) == 1) {
            return Err(Ended::usage(
                "the data nodes use --port and the next, and so with --tls-port: they overlap",
            ));
        }
        settings.retain(|(name, _)| name != Key::TlsPort.row().name);
        let admin_port = config.admin_port();
        let is_beside =
            |first: u16| [args.port].into_iter().chain(tls_port).any(|port| first.abs_diff(port) < 2);
        if admin_port.is_some_and(|first| first == u16::MAX || is_beside(first)) {
            return Err(Ended::usage(
                "the data nodes use --admin-port and the next port: choose two that are free",
            ));
        }
        settings.retain(|(name, _)| name != Key::AdminPort.row().name);
        let gateway_port = gateway::take_setting(&mut settings, &config);
        let env = crate::tls::with_settings(Env::real(), &config)?;
        let keeper = Keeper::open(env, &args.dir, Extent::Machine)?;
        let location = Location { zone: config.shown(Key::Zone), host: config.shown(Key::PhysicalHost) };
        let mut machine = Self {
            gateway: GatewayPorts::starting_at(layout.port, 0),
            keeper,
            layout,
            listen,
            args,
            launch,
            settings,
            location,
            metrics,
            admin_port,
            sentinel_port: config.sentinel_port(),
            secret,
            tls,
            tls_port,
        };
        machine.record_address().map_err(Ended::refused)?;
        machine.gateway = gateway::choose(&machine, gateway_port)?;
        Ok(machine)
    }

    /// Records the meta server's address in the directory. The address may change, because a machine may
    /// move. But after the cluster has formed, this fails if the host still has the old IP address and the
    /// server would no longer listen there: a wrong `--bind` or `--port` is then more likely than a move.
    fn record_address(&self) -> Result<(), String> {
        let Keeper { env, dir, .. } = &self.keeper;
        let (file, port) = (dir.join(ADDRESS_FILE), self.layout.meta_port());
        let now = self.layout.own.at(port);
        let is_abandoned = |before: &[u8]| {
            String::from_utf8_lossy(before).parse::<SocketAddr>().is_ok_and(|at| {
                let listens = at.port() == port && (self.listen.is_unspecified() || self.listen == at.ip());
                !listens && local_address::is_local(at.ip())
            })
        };
        let failed = |why| format!("{}: {why}", file.display());
        match env.disk.read(&file).map_err(failed)? {
            Some(before) if before == now.as_bytes() => Ok(()),
            Some(before) if dir.join(FORMED_FILE).exists() && is_abandoned(&before) => Err(format!(
                "this directory's meta server was at {}, which this host still has, not at {now}: start it as before, \
                 or remove {} to move it",
                before.escape_ascii(),
                file.display()
            )),
            Some(_) | None => env.disk.replace(&file, now.as_bytes()).map_err(failed),
        }
    }

    fn servers(&self) -> Vec<Server> {
        let Self { keeper, layout, .. } = self;
        let mut flags = self.group_flags();
        flags.push(format!("--bind={}", self.listen));
        flags.push(format!("--announce={}", layout.own.at(layout.meta_port())));
        flags.extend(self.secret_flag());
        flags.extend(self.tls.flags());
        let metrics_tls = self.settings.iter().filter(|(name, _)| name == Key::MetricsTls.row().name);
        flags.extend(metrics_tls.map(|(name, value)| format!("--{name}={}", value.to_ascii_lowercase())));
        let meta = keeper.server(Kind::Meta, "meta".to_owned(), layout.meta_port(), flags);
        // A release without zones ignores variables, but would refuse flags.
        let labels = [("CAPSTAN_ZONE", &self.location.zone), ("CAPSTAN_PHYSICAL_HOST", &self.location.host)];
        let labels = labels.into_iter().filter(|(_, label)| !label.is_empty());
        let labels = labels.map(|(name, label)| (name.to_owned(), label.clone()));
        let meta =
            Server { variables: self.args.console.variables().into_iter().chain(labels).collect(), ..meta };
        let nodes = (1..).zip(layout.node_ports()).map(|(number, port)| {
            let admin = self.admin_port.map(|first| format!("--admin-port={}", first + (port - layout.port)));
            let flags = admin.into_iter().chain(self.secret_flag()).collect();
            let mut node = keeper.server(Kind::Node, format!("node-{number}"), port, flags);
            node.variables
                .extend(self.launch.as_ref().and_then(|launch| launch.for_node(port - layout.port)));
            node.with_settings(&self.settings)
        });
        let nodes = nodes.map(|node| self.gateway.assign(self.with_tls_port(node)));
        [meta].into_iter().chain(nodes).map(|server| self.metrics.assign(server)).collect()
    }

    /// Returns the flags with which the meta server founds the group, or waits to be added to it.
    fn group_flags(&self) -> Vec<String> {
        let Self { keeper, layout, .. } = self;
        let peers = Vec::from_iter((1..).zip(layout.meta_addresses()).map(|(id, at)| format!("{id}@{at}")));
        if self.args.join && !keeper.dir.join(FORMED_FILE).exists() || layout.number() > peers.len() {
            return vec!["--join".to_owned()];
        }
        // For an existing member, `--peers` does not create a group. It only gives the current addresses of
        // the other servers.
        let mut flags = vec![format!("--id={}", layout.number()), format!("--peers={}", peers.join(","))];
        flags.extend((layout.founders() < peers.len()).then(|| format!("--founders={}", layout.founders())));
        flags
    }

    fn with_tls_port(&self, mut node: Server) -> Server {
        match self.tls_port {
            Some(first) if first == self.layout.port => return node.tls_only(),
            Some(first) => node.args.push(format!("--tls-port={}", first + (node.port - self.layout.port))),
            None => {}
        }
        node
    }

    /// Returns the URL of this machine's console, if it has one.
    fn console_url(&self) -> Option<String> {
        let (console, has_tls) =
            (&self.args.console, self.tls.tls_cluster.as_deref().is_some_and(|mode| mode != "no"));
        let named = console.console_bind.as_deref().map(|bind| bind.trim().trim_start_matches('-'));
        let host = match named.filter(|bind| !bind.is_empty()).map(str::parse::<IpAddr>) {
            Some(Ok(ip)) if !ip.is_unspecified() => Host::Ip(ip),
            None if !has_tls || self.args.secret_file.is_none() => Host::Ip(Ipv4Addr::LOCALHOST.into()),
            Some(_) | None => self.layout.own.clone(),
        };
        let scheme = if has_tls { "https" } else { "http" };
        (console.console_port != 0).then(|| format!("{scheme}://{}/", host.at(console.console_port)))
    }

    fn secret_flag(&self) -> Option<String> {
        self.args.secret_file.as_ref().map(|path| format!("--secret-file={}", path.display()))
    }

    /// Forms the cluster if necessary, and prints a message when this machine is ready. There is no timeout,
    /// because the other machines may be started much later.
    async fn come_up(&self) -> Result<(), String> {
        let (Keeper { env, dir, .. }, layout) = (&self.keeper, &self.layout);
        let (begin, meta) = (env.clock.boot(), layout.meta_addresses());
        let nodes: Vec<String> = layout.node_ports().map(|port| layout.own.at(port)).collect();
        output::line(format!(
            "machine {} of {}: data nodes {}, a meta server on port {}, directory {}",
            layout.number(),
            layout.machines.len(),
            nodes.join(" and "),
            layout.meta_port(),
            dir.display(),
        ));
        if self.metrics.first != 0 {
            let (first, meta) = (self.metrics.first, self.metrics.of(layout.meta_port()));
            let ports = if layout.is_plain {
                format!("port {first}")
            } else {
                format!("ports {first} and {}", first + 1)
            };
            output::line(format!("  metrics: {ports}, the meta server's on {meta}"));
        }
        let mut client = Client::new(env.clone(), self.secret.clone(), meta.clone(), REQUEST_TIMEOUT);
        let (mut said, mut is_idle) = (begin, false);
        while let Err(missing) = self.step(&mut client, begin).await {
            let was_idle = std::mem::replace(&mut is_idle, [NO_SHARD, SPARES].contains(&missing.as_str()));
            let is_due = if is_idle { !was_idle } else { env.clock.boot().since(said) > REPORT_INTERVAL };
            if is_due {
                said = env.clock.boot();
                output::line(format!("  still waiting: {missing}"));
            }
            tokio::time::sleep(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
        let secret = self.secret_flag().map(|flag| format!(" {}", shell::word(flag))).unwrap_or_default()
            + &self.tls.for_client().hint();
        if let Some(port) = self.sentinel_port {
            let addresses = Vec::from_iter(layout.machines.iter().map(|host| host.at(port)));
            output::verbatim(format!("  sentinels: {}", addresses.join(",")));
        }
        let scheme = if self.tls_port == Some(layout.port) { "rediss" } else { "redis" };
        output::verbatim(self.gateway.line(scheme, &layout.own, &self.settings));
        ready::print_ready(env.clock.boot().since(begin));
        output::verbatim(format!("  look:  capstan status --meta={}{secret}", shell::word(meta.join(","))));
        if let Some(url) = self.console_url() {
            output::verbatim(format!("  console: {url}"));
        }
        output::line(format!("  stop:  kill {} hands over first, Ctrl-C does not", std::process::id()));
        Ok(())
    }

    /// Polls the cluster and takes the next step. Returns `Ok` when this machine is ready, or else the reason
    /// for waiting.
    async fn step(&self, client: &mut Client, begin: BootInstant) -> Result<(), String> {
        let Keeper { env, dir, .. } = &self.keeper;
        let since = env.clock.boot().since(begin);
        let view = View::fetch(client).await.map_err(|why| {
            format!("a first start needs every machine, a later one most, all with the same list and secret: {why}")
        })?;
        let formed = dir.join(FORMED_FILE);
        if !formed.exists() {
            match if self.args.join { Step::Formed } else { self.layout.next(&view, change::new_shard_id) } {
                Step::Await(what) => return Err(what),
                Step::Propose { verb, summary: said } => {
                    change::ask(client, None, verb).await.map_err(|ended| ended.why().to_owned())?;
                    output::line(format!("  {said}"));
                    return Err("the cluster is being formed".to_owned());
                }
                Step::Formed => {
                    env.disk.replace(&formed, b"").map_err(|why| format!("{}: {why}", formed.display()))?
                }
            }
        }
        let members = self.layout.members(&view, since)?;
        if members.is_empty() {
            return Err(if view.has_autopilot() { SPARES } else { NO_SHARD }.to_owned());
        }
        self.layout.check_vote(&view, &client.members().await.map_err(|why| why.to_string())?)?;
        let ip = if self.listen.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.listen };
        let nodes: Vec<_> = members.into_iter().map(|port| SocketAddr::new(ip, port)).collect();
        let tls = client.connector().filter(|_| self.tls_port == Some(self.layout.port));
        if self.layout.is_plain && !view.shards().iter().all(|shard| view.holds_lease(shard.primary)) {
            return Err("the primary has no lease: see `capstan check`".to_owned());
        }
        for node in nodes.iter().filter(|_| !self.layout.is_plain) {
            let at = self.layout.own.at(node.port());
            let serves = tokio::time::timeout(REQUEST_TIMEOUT, ready::cluster_ok(*node, tls.as_ref())).await;
            serves
                .map_err(|_| format!("data node {at} says that the cluster is down: see `capstan check`"))?;
        }
        if !view.levels.is_upgrading(view.topology.level) {
            ready::newest_level(&nodes, tls.as_ref()).await;
        }
        Ok(())
    }
}
