//! A plain group of real processes, each node with a Sentinel port and a metrics port.

use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_port, free_ports, local};
use capstan_tests::process::process_tree;
use capstan_tests::talk::Talk;
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::tell;
use serde_json::Value;

/// The distances from a node's client port to its other ports.
const SENTINEL_OFFSET: u16 = 1;
const METRICS_OFFSET: u16 = 2;

pub(super) struct PlainGroup {
    pub(super) fleet: Fleet,
    /// The client ports of the data nodes.
    pub(super) nodes: Vec<u16>,
    /// The flags that every node gets.
    flags: Vec<String>,
}

impl PlainGroup {
    /// Starts one meta server. Its lease is long, so that a stall of the test machine causes no failover.
    pub(super) fn without_nodes(flags: &[&str]) -> Self {
        let mut fleet = Fleet::default();
        fleet.start_meta_group(&[free_port().expect("a free port")]);
        let flags = ["--cluster-node-timeout=5000"].iter().chain(flags).map(ToString::to_string).collect();
        Self { fleet, nodes: Vec::new(), flags }
    }

    /// Starts a group of `count` nodes, whose first is the primary.
    pub(super) fn start(count: usize, flags: &[&str]) -> Self {
        let mut group = Self::without_nodes(flags);
        (0..count).for_each(|_| _ = group.add_node());
        group.create();
        group
    }

    /// Returns a client port beside which the node's other ports are free.
    pub(super) fn free_client_port() -> u16 {
        free_ports(&[0, SENTINEL_OFFSET, METRICS_OFFSET]).expect("free ports")
    }

    /// Starts a node that is in no shard yet, and returns its client port.
    pub(super) fn add_node(&mut self) -> u16 {
        let port = Self::free_client_port();
        self.start_node(port);
        port
    }

    /// Starts the node on `port`, with the directory that it had before, if any.
    pub(super) fn start_node(&mut self, port: u16) {
        let ports =
            [format!("--sentinel-port={}", sentinel(port)), format!("--metrics-port={}", metrics(port))];
        let flags = ports.iter().chain(&self.flags).map(String::as_str).chain(["--plain"]);
        self.fleet.start_cluster_node(port, &Vec::from_iter(flags));
        self.nodes.retain(|other| *other != port);
        self.nodes.push(port);
    }

    pub(super) fn addresses(&self) -> String {
        Vec::from_iter(self.nodes.iter().map(|port| local(*port).to_string())).join(" ")
    }

    /// Forms the group from all its nodes.
    pub(super) fn create(&self) {
        self.run(&format!("create --plain --yes --timeout 60 {}", self.addresses()));
        self.await_health();
    }

    /// Runs a subcommand that must succeed, and returns its JSON.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> Value {
        self.fleet.meta_admin().json(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a subcommand, and returns its exit code and all its output.
    pub(super) fn attempt(&self, line: &str) -> (i32, String) {
        let (code, out, err) = self.fleet.meta_admin().run(&Vec::from_iter(line.split(' ')));
        (code, out + &err)
    }

    /// Waits until every replica is in sync and equal to the primary.
    #[track_caller]
    pub(super) fn await_health(&self) {
        until("the group is healthy", || self.attempt("check").0 == 0 && self.attempt("verify").0 == 0);
    }

    /// Returns the client port of the node that serves as the primary.
    #[track_caller]
    pub(super) fn primary(&self) -> u16 {
        eventually("a primary serves", || self.nodes.iter().copied().find(|port| serves_as_primary(*port)))
    }

    pub(super) fn replicas(&self) -> Vec<u16> {
        let primary = self.primary();
        self.nodes.iter().copied().filter(|port| *port != primary).collect()
    }

    /// Returns the processes of a node: its supervisor and its worker.
    pub(super) fn processes(&self, port: u16) -> Vec<u32> {
        process_tree(self.fleet.running[&capstan_tests::fleet::node_name(port)].pid())
    }

    /// Hands over to a replica, and waits until that serves.
    #[track_caller]
    pub(super) fn fail_over(&self) {
        let before = self.primary();
        until("a failover begins", || {
            tell(local(sentinel(before)), "SENTINEL FAILOVER mymaster").is_ok_and(|reply| reply == "+OK")
                || !serves_as_primary(before)
        });
        until("another node serves", || self.primary() != before);
    }
}

pub(super) const fn sentinel(client_port: u16) -> u16 {
    client_port + SENTINEL_OFFSET
}

pub(super) const fn metrics(client_port: u16) -> u16 {
    client_port + METRICS_OFFSET
}

fn serves_as_primary(port: u16) -> bool {
    crate::metrics::get(metrics(port), "/primary").is_ok_and(|(status, _)| status == 200)
}

/// Asserts that the server closes the connection without sending anything more.
#[track_caller]
pub(super) fn assert_closed(talk: &mut Talk) {
    use std::io::ErrorKind::{TimedOut, WouldBlock};
    let ending = talk.0.reply().map(|reply| reply.escape_ascii().to_string());
    assert!(
        ending.as_ref().is_err_and(|error| ![TimedOut, WouldBlock].contains(&error.kind())),
        "{ending:?}"
    );
}
