//! Two clusters with one meta server each, and the connections between them, which a test can cut.

use super::assert_contains;
use crate::cluster::{ClusterAdmin, LIMIT, STEADY_LEASE_MS, signal};
use crate::wired::Links;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::slot::SLOTS;
use capstan_tests::admin::run;
use capstan_tests::deadline::OutputInTime;
use capstan_tests::fleet::{Fleet, node_name};
use capstan_tests::ports::{free_port, free_ports, local, port_of};
use capstan_tests::process::{capstan, children};
use capstan_tests::proxy::{Cuts, Front, Link, relay_for};
use capstan_tests::wait::{eventually, try_until, until};
use capstan_tests::wire::tell;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Output;
use std::sync::Arc;

/// The distance from a node's client port to its TLS port, which it opens if it has a certificate.
pub(super) const TLS_OFFSET: u16 = 1;
/// The distance from a node's client port to its gateway port.
pub(crate) const GATEWAY_OFFSET: u16 = 2;
/// What a source logs when it cannot continue from a standby's bookmark.
pub(super) const NEW_COPY: &str = "a standby needs a new copy";
/// The number under which the proxy knows every server, so that one cut separates the clusters.
const ANY_SERVER: u16 = 0;
/// How many of each server's warnings and lines about the standby a failing test prints.
const SHOWN_LINES: usize = 40;

/// The number of shards of a cluster, and of replicas in each.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub(crate) shards: usize,
    pub(crate) replicas: usize,
}

impl Size {
    pub(crate) const fn without_replicas(shards: usize) -> Self {
        Self { shards, replicas: 0 }
    }

    fn free_ports(self) -> Vec<u16> {
        let nodes = 0..self.shards * (1 + self.replicas);
        nodes.map(|_| free_ports(&[0, TLS_OFFSET, GATEWAY_OFFSET]).expect("free ports")).collect()
    }
}

/// One cluster of a pair.
pub(crate) struct Side {
    pub(crate) fleet: Fleet,
    /// The client ports of the data nodes. The first ones begin as the primaries of shard 1, 2 and so on.
    pub(crate) ports: Vec<u16>,
    flags: Vec<String>,
}

impl Side {
    /// Starts a cluster that is in no pair. All data nodes get `flags`.
    pub(crate) fn start(size: Size, flags: &[&str]) -> Self {
        let flags = Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned()));
        let side = Self::spawn(Fleet::with_secret(), &size.free_ports(), flags);
        side.form(size.shards);
        side
    }

    fn spawn(mut fleet: Fleet, ports: &[u16], flags: Vec<String>) -> Self {
        fleet.start_meta_group(&[free_port().expect("a free port")]);
        let mut side = Self { fleet, ports: ports.to_vec(), flags };
        ports.iter().for_each(|port| side.start_node(*port));
        side
    }

    /// Starts a data node, in the directory that it had before, if any.
    pub(crate) fn start_node(&mut self, port: u16) {
        let has_certificate = self.flags.iter().any(|flag| flag.starts_with("--tls-cert-file"));
        let tls_port = has_certificate.then(|| format!("--tls-port={}", port + TLS_OFFSET));
        let gateway_port = format!("--gateway-port={}", port + GATEWAY_OFFSET);
        let flags = self.flags.iter().chain(&tls_port).chain([&gateway_port]);
        let flags = Vec::from_iter(flags.map(String::as_str));
        self.fleet.start_cluster_node(port, &flags);
    }

    pub(super) fn is_plain(&self) -> bool {
        self.flags.iter().any(|flag| flag == "--plain")
    }

    /// Divides the slots evenly among `shards` shards, in ascending order, and makes the other nodes replicas.
    fn form(&self, shards: usize) {
        self.wait("the nodes are registered", || self.nodes().len() == self.ports.len());
        self.wait_for_newest_level();
        self.set_lease(STEADY_LEASE_MS);
        self.long_hold_limit();
        let addresses = Vec::from_iter(self.ports.iter().map(|port| local(*port).to_string()));
        if self.is_plain() {
            self.run(&format!("create --plain --yes {}", addresses.join(" ")));
        } else {
            let bound = |number: usize| number * usize::from(SLOTS) / shards;
            for (number, address) in (1..=shards).zip(&addresses) {
                self.run(&format!("join {address} --new-shard"));
                self.run(&format!("add-slots {number} {}-{}", bound(number - 1), bound(number) - 1));
            }
            for (number, address) in (1..=shards).cycle().zip(&addresses[shards..]) {
                self.run(&format!("join {address} --shard {number}"));
            }
        }
        self.wait_until_ready();
    }

    /// Waits until every shard is served, and every replica could take over.
    pub(crate) fn wait_until_ready(&self) {
        self.wait_until_whole();
        for port in &self.ports {
            let serves =
                || tell(local(*port), "CLUSTER INFO").is_ok_and(|it| it.contains("cluster_state:ok"));
            self.wait("a node shows the cluster", || self.is_plain() || serves());
            self.wait_for_checkpoint(*port);
        }
    }

    /// Runs a subcommand, and returns its exit code and all its output.
    pub(super) fn attempt(&self, line: &str) -> (i32, String) {
        let (code, out, err) = self.fleet.meta_admin().run(&Vec::from_iter(line.split(' ')));
        (code, out + &err)
    }

    /// Runs a subcommand that must succeed, and returns all its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let (code, said) = self.attempt(line);
        assert_eq!(code, 0, "capstan {line}: {said}");
        said
    }

    /// Runs a subcommand that must be refused with `reason`.
    #[track_caller]
    pub(super) fn assert_refuses(&self, line: &str, reason: &str) {
        let (code, said) = self.attempt(line);
        assert_eq!(code, 1, "capstan {line}: {said}");
        assert_contains(&said, reason);
    }

    /// Repeats a subcommand until it succeeds.
    #[track_caller]
    pub(crate) fn retry(&self, line: &str) {
        let (admin, args) = (self.fleet.meta_admin(), Vec::from_iter(line.split(' ')));
        try_until(LIMIT, "no success", || admin.try_run(&args)).unwrap_or_else(|why| panic!("{why}"));
    }

    /// Returns the output of `capstan standby --json`.
    #[track_caller]
    pub(super) fn status(&self) -> Value {
        eventually("a standby status", || serde_json::from_str(&self.printed(&["standby", "--json"])).ok())
    }

    pub(super) fn links(&self) -> Vec<Value> {
        self.status()["links"].as_array().cloned().expect("a list of links")
    }

    #[track_caller]
    pub(super) fn wait_for_role(&self, role: &str) {
        until(&format!("the role is {role}"), || self.status()["role"] == role);
    }

    /// Waits until `capstan check` has a finding of this kind.
    #[track_caller]
    pub(super) fn wait_for_finding(&self, kind: &str) {
        until(kind, || self.printed(&["check", "--json"]).contains(&format!("\"{kind}\"")));
    }

    /// Returns a function that gives the port of the present primary for a key.
    pub(super) fn primaries(&self) -> impl Fn(&str) -> u16 + use<> {
        let shards =
            self.wait_for("the shards are listed", || Some(self.shards()).filter(|it| !it.is_empty()));
        move |key| shards.iter().find(|shard| shard.owns_key(key)).expect("the slot has an owner").primary
    }

    /// Returns the process that serves on `port`.
    pub(crate) fn worker(&self, port: u16) -> u32 {
        let supervisor = self.fleet.running[&node_name(port)].pid();
        eventually("the node has a worker", || children(supervisor).first().copied())
    }

    /// Returns whether the log of any data node contains `text`.
    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.ports.iter().any(|port| self.fleet.log(&node_name(*port)).contains(text))
    }

    /// Prints what explains a failure, and does not panic. The fleet prints the ends of the logs itself.
    fn print_state(&self, title: &str) {
        eprintln!("===== {title}: nodes {:?} in {}", self.ports, self.fleet.root().display());
        for line in ["standby --json", "shards", "check", "history --limit 30"] {
            let mut command = self.fleet.meta_admin().command(&Vec::from_iter(line.split(' ')));
            let printed = command.output_in_time().map(|it| [it.stdout, it.stderr].concat());
            eprintln!("--- capstan {line}\n{}", String::from_utf8_lossy(&printed.unwrap_or_default()));
        }
        for name in self.fleet.running.keys() {
            let log = self.fleet.log(name);
            let marks = ["standby", "switchover", "WARN", "ERROR", "panicked"];
            let lines = Vec::from_iter(log.lines().filter(|line| marks.iter().any(|it| line.contains(it))));
            eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"));
        }
    }
}

impl ClusterAdmin for Side {
    fn verb(&self, args: &[&str]) -> Output {
        self.fleet.meta_admin().output(args)
    }

    /// A pair prints the logs when it is dropped.
    fn logs(&self) -> String {
        String::new()
    }
}

/// Two clusters. They are unpaired until [`Pair::follow`].
pub(crate) struct Pair {
    pub(crate) source: Side,
    pub(crate) standby: Side,
    pub(super) cuts: Arc<Cuts>,
    /// The slots that each node had copied when the last `follow` ended, by port.
    copied: BTreeMap<u16, u64>,
}

impl Pair {
    /// Starts two clusters that share no secret. All data nodes get `flags`.
    pub(crate) fn start(source: Size, standby: Size, links: Links, flags: &[&str]) -> Self {
        let cuts = Arc::<Cuts>::default();
        let flags_for_dialling = |ports: &[u16]| {
            let relayed = |port: &u16| {
                let relay = relay_for(&cuts, ANY_SERVER, Front::Peers(ANY_SERVER), local(*port));
                format!("{}={}", local(*port), relay.expect("the relay starts"))
            };
            let map = (links == Links::Relayed).then(|| Vec::from_iter(ports.iter().map(relayed)).join(" "));
            let map = map.map(|map| format!("--standby-address-map={map}"));
            Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned()).chain(map))
        };
        let (source_ports, standby_ports) = (source.free_ports(), standby.free_ports());
        let pair = Self {
            source: Side::spawn(Fleet::with_secret(), &source_ports, flags_for_dialling(&standby_ports)),
            standby: Side::spawn(Fleet::default(), &standby_ports, flags_for_dialling(&source_ports)),
            cuts,
            copied: BTreeMap::new(),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| pair.source.form(source.shards));
            pair.standby.form(standby.shards);
        });
        pair
    }

    /// Makes the standby follow the source, waits until it has caught up, and returns what `follow` printed.
    #[track_caller]
    pub(crate) fn follow(&mut self) -> String {
        let said = self.standby.run(&follow_command(self.source.ports[0]));
        self.catch_up();
        self.copied = self.copied_slots();
        said
    }

    /// Waits until the standby reports that it has every write that was acknowledged before this call.
    #[track_caller]
    pub(crate) fn catch_up(&self) {
        let now_ms = RealClock.wall().0;
        until("the standby has caught up", || {
            self.standby.status()["complete_before_ms"].as_u64().is_some_and(|before_ms| before_ms > now_ms)
        });
    }

    /// Switches over, and exchanges `source` and `standby`.
    #[track_caller]
    pub(crate) fn switch_over(&mut self) {
        assert_contains(&self.standby.run("standby switchover --yes --timeout 60"), "is now the source");
        self.exchange_sides();
        assert_eq!(self.source.status()["role"], "active");
        self.standby.wait_for_role("standby");
        let primaries = Vec::from_iter(self.standby.shards().iter().map(|shard| shard.primary));
        until("the old source follows", || {
            let links = self.opened_links();
            links.iter().all(|link| link["is_up"] == true)
                && primaries.iter().all(|port| links.iter().any(|link| port_in(link, "node") == *port))
        });
    }

    pub(super) const fn exchange_sides(&mut self) {
        std::mem::swap(&mut self.source, &mut self.standby);
    }

    /// Drops all traffic between the clusters until [`Cuts::mend`]. It needs [`Links::Relayed`].
    pub(super) fn cut(&self) {
        self.cuts.cut(Link::Peers(ANY_SERVER));
    }

    /// Like [`Pair::cut`], and waits until both clusters have given up their links.
    #[track_caller]
    pub(super) fn cut_until_links_end(&self) {
        self.cut();
        for side in [&self.source, &self.standby] {
            until("the links are down", || side.links().iter().all(|link| link["is_up"] == false));
        }
    }

    /// Kills the worker of a node in either cluster, and waits until the node is back.
    pub(super) fn crash(&mut self, port: u16) {
        self.copied.remove(&port);
        let side = if self.source.ports.contains(&port) { &self.source } else { &self.standby };
        let incarnation = side.node(port).incarnation;
        signal(side.worker(port), Signal::KILL);
        side.wait_for_restart(port, incarnation);
        side.wait_until_ready();
    }

    /// Returns the links that the standby has opened. After a switchover it also lists, for a moment, those
    /// that it has served.
    pub(super) fn opened_links(&self) -> Vec<Value> {
        let is_of_source =
            |peer: u16| self.source.ports.iter().any(|port| [*port, port + TLS_OFFSET].contains(&peer));
        self.standby.links().into_iter().filter(|link| is_of_source(port_in(link, "peer"))).collect()
    }

    /// Returns the number of slots that each primary of the standby has copied since it started, by port.
    pub(super) fn copied_slots(&self) -> BTreeMap<u16, u64> {
        let mut copied = BTreeMap::new();
        for link in self.opened_links() {
            *copied.entry(port_in(&link, "node")).or_default() +=
                link["copied_slots"].as_u64().expect("a number");
        }
        copied
    }

    /// Waits until the standby has caught up, and asserts that it has copied no slot since [`Pair::follow`].
    #[track_caller]
    pub(super) fn assert_resumes(&self, stage: &str) {
        self.catch_up();
        let copied = self.copied_slots();
        assert!(!copied.is_empty(), "{stage}: the standby lists no link");
        for (port, slots) in copied {
            let before = self.copied.get(&port).copied().unwrap_or(0);
            assert!(
                slots <= before,
                "{stage}: node {port} has copied {slots} slots, and before that {before}"
            );
        }
        assert!(!self.source.has_logged(NEW_COPY), "{stage}: the source could not continue its log");
    }

    /// Waits until the standby has caught up, and asserts that `capstan compare` finds no difference.
    #[track_caller]
    pub(super) fn assert_equal(&self, stage: &str) {
        self.catch_up();
        let addresses = [&self.source, &self.standby].map(|side| local(side.shard(1).primary).to_string());
        let (code, out, err) = run(capstan(&["compare"]).args(addresses));
        assert_eq!(code, 0, "{stage}: {out}{err}");
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.source.print_state("source");
            self.standby.print_state("standby");
        }
        self.cuts.mend();
    }
}

/// Returns the port of the address in a link's `field`, or 0 if the link has no address yet.
fn port_in(link: &Value, field: &str) -> u16 {
    link[field].as_str().filter(|address| !address.is_empty()).map_or(0, port_of)
}

/// Returns the subcommand that follows the node at `port`.
pub(super) fn follow_command(port: u16) -> String {
    format!("standby follow {} --yes --wait 120", local(port))
}
