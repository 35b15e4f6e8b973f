//! The servers of the operator's cluster: their processes, their directories and their roles.

use capstan_tests::fleet::{Fleet, meta_name, node_name};
use capstan_tests::ports::{free_port, free_ports, local, port_of};
use capstan_tests::process::{Process, alive, children, pause, process_tree, signal, try_signal};
use capstan_tests::wait::{LIMIT, try_until, until};
use capstan_tests::wire::tell;
use rustix::process::Signal;
use serde_json::Value as Json;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// The id of the only meta server.
const META: u64 = 1;
/// The lease and failure timeout. A stall of the test machine is shorter, and a step can wait for it.
pub(super) const NODE_TIMEOUT: &str = "5s";
/// The `maxmemory` of a nearly full node.
pub(super) const SMALL_MAXMEMORY: usize = 12 << 20;
pub(super) const COMPRESSED_MAXMEMORY: usize = 4 << 20;
/// Ports for the nodes that steps add.
const SPARE_PORTS: usize = 2;
/// The distance from a node's client port to its gateway port.
pub(super) const GATEWAY_OFFSET: u16 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteSafety {
    Async,
    Strict,
}

/// How a cluster differs from two shards with WALs and without a memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Setup {
    pub(super) safety: WriteSafety,
    /// Whether it is a plain group, and so has one shard.
    pub(super) is_plain: bool,
    pub(super) has_wal: bool,
    /// Whether the nodes have [`SMALL_MAXMEMORY`], and would evict.
    pub(super) is_nearly_full: bool,
    /// Whether the nodes would evict unless they compressed their values into [`COMPRESSED_MAXMEMORY`].
    pub(super) is_compressed: bool,
}

impl Setup {
    fn node_flags(self) -> Vec<String> {
        let flags = [
            (true, "--bind 127.0.0.1".to_owned()),
            (self.is_plain, "--plain".to_owned()),
            (!self.has_wal, "--appendonly no".to_owned()),
            (self.is_nearly_full, format!("--maxmemory {SMALL_MAXMEMORY} --maxmemory-policy allkeys-lru")),
            (
                self.is_compressed,
                format!(
                    "--maxmemory {COMPRESSED_MAXMEMORY} --maxmemory-policy allkeys-lru --value-compression yes"
                ),
            ),
        ];
        let chosen = flags.iter().filter(|(is_chosen, _)| *is_chosen);
        chosen.flat_map(|(_, line)| line.split(' ').map(str::to_owned)).collect()
    }
}

/// A shard as the meta group describes it. Nodes are named by their client ports.
#[derive(Debug, Clone)]
pub(super) struct Shard {
    pub(super) number: u64,
    pub(super) primary: u16,
    pub(super) replicas: Vec<u16>,
    pub(super) slots: BTreeSet<u16>,
}

impl Shard {
    pub(super) fn replica(&self) -> u16 {
        self.replicas[0]
    }

    /// Returns the replicas, and then the primary.
    pub(super) fn nodes(&self) -> Vec<u16> {
        [&self.replicas[..], &[self.primary]].concat()
    }
}

/// How a tool has ended.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The exit code, or `None` after a signal.
    pub(super) code: Option<i32>,
    /// The standard output and the standard error.
    pub(super) text: String,
}

impl Outcome {
    /// Waits until `tool` has exited.
    pub(super) fn of(mut tool: Process) -> Self {
        let outcome = Self { code: tool.wait().code(), text: tool.output() };
        println!(
            "    exit code {:?}: {:.200}",
            outcome.code,
            outcome.text.lines().last().unwrap_or_default()
        );
        outcome
    }

    pub(super) fn is_success(&self) -> bool {
        self.code == Some(0)
    }
}

pub(super) struct Cluster {
    fleet: Fleet,
    /// Every port on which a data node may run.
    pub(super) ports: Vec<u16>,
    pub(super) setup: Setup,
    /// The number of paths that [`Self::new_path`] has returned.
    paths: Cell<u32>,
}

impl Cluster {
    /// Forms shards with a replica each.
    pub(super) fn start(setup: Setup) -> Self {
        let (member_count, shape) = if setup.is_plain { (2, "--plain") } else { (4, "--replicas 1") };
        let node_port = |_| free_ports(&[0, GATEWAY_OFFSET]).expect("free ports");
        let ports = Vec::from_iter((0..member_count + SPARE_PORTS).map(node_port));
        let mut cluster = Self { fleet: Fleet::default(), ports, setup, paths: 0.into() };
        cluster.fleet.start_meta(META, free_port().expect("a port"), &[]);
        let members =
            Vec::from_iter((0..member_count).map(|_| local(cluster.start_empty_node()).to_string()));
        cluster.run(&format!("settings set cluster-node-timeout {NODE_TIMEOUT}"));
        cluster.run(&format!("create --yes {shape} {}", members.join(" ")));
        // A strict shard must accept writes while its replica is down.
        cluster.run("settings set min-in-sync 0");
        cluster.run("settings set cluster-allow-replica-migration no");
        cluster.run("settings set log-retention 3600");
        if setup.safety == WriteSafety::Strict {
            cluster.run("settings set write-safety strict");
        }
        cluster
    }

    /// Returns an unused path in the cluster's temporary directory.
    pub(super) fn new_path(&self, purpose: &str) -> PathBuf {
        self.paths.set(self.paths.get() + 1);
        self.fleet.path(&format!("{purpose}-{}", self.paths.get()))
    }

    /// Starts a subcommand of `capstan`.
    pub(super) fn spawn(&self, line: &str) -> Process {
        println!("  capstan {line:.150}");
        let mut command = self.fleet.meta_admin().command(&words(line));
        Process::logged(&mut command, self.new_path("output")).expect("capstan starts")
    }

    pub(super) fn try_run(&self, line: &str) -> Outcome {
        Outcome::of(self.spawn(line))
    }

    /// Runs a subcommand that must succeed.
    #[track_caller]
    pub(super) fn run(&self, line: &str) {
        let outcome = self.try_run(line);
        assert!(outcome.is_success(), "capstan {line}: {}", outcome.text);
    }

    /// Repeats a subcommand until it succeeds, as the manual advises after an interruption.
    #[track_caller]
    pub(super) fn insist(&self, line: &str) {
        let attempt = || match self.try_run(line) {
            outcome if outcome.is_success() => Ok(()),
            outcome => Err(io::Error::other(outcome.text)),
        };
        try_until(LIMIT, line, attempt).expect("the subcommand succeeds");
    }

    /// Runs a subcommand with `--json`, and returns its output, or else its errors.
    pub(super) fn try_json(&self, line: &str) -> Result<Json, String> {
        let (_, out, err) = self.fleet.meta_admin().run(&words(&format!("{line} --json")));
        serde_json::from_str(&out).map_err(|_| out + &err)
    }

    /// Runs a subcommand that must succeed with `--json`, and returns its output.
    #[track_caller]
    pub(super) fn json(&self, line: &str) -> Json {
        self.fleet.meta_admin().json(&words(line))
    }

    /// Returns the errors that `capstan check` finds, and asserts that its exit code agrees with them.
    pub(super) fn errors(&self) -> Vec<Json> {
        let (code, out, err) = self.fleet.meta_admin().run(&words("check --json"));
        let report: Json = serde_json::from_str(&out).unwrap_or_else(|_| panic!("capstan check: {out}{err}"));
        let errors = report["wrong"].as_array().expect("a list of errors").clone();
        assert_eq!(code, i32::from(!errors.is_empty()), "the exit code of `capstan check` with {errors:?}");
        errors
    }

    /// Returns the error of this kind, if `capstan check` finds one.
    pub(super) fn error(&self, kind: &str) -> Option<Json> {
        self.errors().into_iter().find(|error| error["kind"] == kind)
    }

    pub(super) fn shards(&self) -> Vec<Shard> {
        let topology = (self.json("shards"), self.json("nodes"));
        let port = |id: &Json| {
            let node = items(&topology.1).iter().find(|node| node["id"] == *id);
            port_of(node.and_then(|node| node["address"].as_str()).expect("a node of the cluster"))
        };
        let shard = |shard: &Json| {
            let runs: Vec<[u16; 2]> = serde_json::from_value(shard["slots"].clone()).expect("runs of slots");
            Shard {
                number: shard["number"].as_u64().expect("a number"),
                primary: port(&shard["primary"]),
                replicas: items(&shard["replicas"]).iter().map(port).collect(),
                slots: runs.into_iter().flat_map(|[first, last]| first..=last).collect(),
            }
        };
        items(&topology.0).iter().map(shard).collect()
    }

    /// Returns the present state of the shard with this number.
    pub(super) fn shard(&self, number: u64) -> Shard {
        self.shards().into_iter().find(|shard| shard.number == number).expect("the shard exists")
    }

    /// Returns the row of `capstan nodes` for the node at `port`.
    pub(super) fn node(&self, port: u16) -> Option<Json> {
        let nodes = self.try_json("nodes").ok()?;
        items(&nodes).iter().find(|node| node["address"] == local(port).to_string()).cloned()
    }

    pub(super) fn running_nodes(&self) -> Vec<u16> {
        self.fleet.node_ports().collect()
    }

    pub(super) fn node_directory(&self, port: u16) -> PathBuf {
        self.fleet.path(&node_name(port))
    }

    pub(super) fn meta_directory(&self) -> PathBuf {
        self.fleet.path(&meta_name(META))
    }

    /// Starts a node on its directory, and waits until it listens.
    pub(super) fn start_node(&mut self, port: u16) {
        self.start_node_with(port, &[]);
    }

    pub(super) fn start_node_with(&mut self, port: u16, extra_flags: &[&str]) {
        println!("  start {port} {}", extra_flags.join(" "));
        let mut flags = self.setup.node_flags();
        flags.extend(extra_flags.iter().map(|flag| (*flag).to_owned()));
        flags.push(format!("--gateway-port={}", port + GATEWAY_OFFSET));
        self.fleet.start_cluster_node(port, &Vec::from_iter(flags.iter().map(String::as_str)));
        until("the node listens", || tell(local(port), "PING").is_ok());
    }

    /// Starts a node on an empty directory, waits until it has registered, and returns its port.
    pub(super) fn start_empty_node(&mut self) -> u16 {
        let is_unused = |port: &u16| !self.node_directory(*port).exists() && self.node(*port).is_none();
        let port = self.ports.iter().copied().find(is_unused).expect("a spare port");
        self.start_node(port);
        until("the node has registered", || self.node(port).is_some());
        port
    }

    /// Moves the directory of a stopped node away.
    pub(super) fn discard_directory(&self, port: u16) {
        std::fs::rename(self.node_directory(port), self.new_path("discarded"))
            .expect("the node has a directory");
    }

    /// Stops a node cleanly. A primary first fails over after SIGTERM, but not after SIGINT.
    pub(super) fn stop_node(&mut self, port: u16, with: Signal) {
        println!("  stop {port} with signal {}", with.as_raw());
        assert!(self.fleet.take_node(port).stop(with).success(), "node {port} stops cleanly");
    }

    fn supervisor(&self, port: u16) -> u32 {
        self.fleet.running[&node_name(port)].pid()
    }

    /// Kills a node's supervisor and worker, so that nobody reports the exit.
    pub(super) fn kill_node(&mut self, port: u16) {
        println!("  kill {port}");
        let supervisor = self.supervisor(port);
        pause(supervisor);
        let workers = children(supervisor);
        workers.iter().for_each(|pid| signal(*pid, Signal::KILL));
        self.fleet.take_node(port).stop(Signal::KILL);
        until("the worker has exited", || !workers.iter().any(|pid| alive(*pid)));
    }

    /// Kills a node's worker. The supervisor reports the exit, and starts another worker.
    pub(super) fn crash_worker(&self, port: u16) {
        println!("  crash the worker of {port}");
        let workers = children(self.supervisor(port));
        workers.iter().for_each(|pid| signal(*pid, Signal::KILL));
        until("the worker has exited", || !workers.iter().any(|pid| alive(*pid)));
    }

    /// Stops a node with SIGSTOP until the result is dropped.
    pub(super) fn freeze(&self, port: u16) -> Frozen {
        println!("  freeze {port}");
        let frozen = Frozen(process_tree(self.supervisor(port)));
        frozen.0.iter().for_each(|pid| pause(*pid));
        frozen
    }

    pub(super) fn stop_meta(&mut self, with: Signal) {
        println!("  stop the meta server with signal {}", with.as_raw());
        self.fleet.take(&meta_name(META)).stop(with);
    }

    /// Starts the meta server on its directory, and waits until it leads.
    pub(super) fn start_meta(&mut self) {
        println!("  start the meta server");
        self.fleet.restart_meta(META);
        until("the meta group has a quorum", || {
            self.try_json("meta members").is_ok_and(|group| group["quorum"] == true)
        });
    }
}

/// The stopped processes of a node. They continue when this is dropped, also if the test fails.
pub(super) struct Frozen(Vec<u32>);

impl Drop for Frozen {
    fn drop(&mut self) {
        println!("  thaw");
        self.0.iter().for_each(|pid| drop(try_signal(*pid, Signal::CONT)));
    }
}

/// Returns the arguments for a subcommand, with a timeout that suits a busy machine.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').chain(["--timeout", "30"]).collect()
}

/// Returns the elements of a JSON array, or none for another value.
pub(super) fn items(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}
