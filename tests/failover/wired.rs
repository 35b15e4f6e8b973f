//! A cluster whose servers the test starts individually, with links that can be cut. `capstan dev` is not
//! used because it would restart servers that must stay down.

use crate::cluster::{ClusterAdmin, STEADY_LEASE_MS, alive, check_traces, now, pause, signal};
use crate::device::{Device, reboot};
use capstan_proto::auth::Secret;
use capstan_proto::env::{Env, cut_power};
use capstan_proto::rpc::transport;
use capstan_proto::rpc::v1::{StateReply, StateRequest, admin_client::AdminClient};
use capstan_tests::admin::Admin;
use capstan_tests::fleet::{Fleet, log_tails, meta_name, node_name};
use capstan_tests::ports::{PEER_OFFSET, free_port, local};
use capstan_tests::process::{Process, capstan};
use capstan_tests::proxy::{Cuts, Front, relay};
use capstan_tests::wire::tell;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

/// Number of meta servers.
pub(crate) const METAS: u64 = 3;
/// How long [`Wired::leader_state`] waits for one meta server.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether links are direct, or go through relays that can cut them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    Direct,
    Relayed,
}

/// The kind of disk under the servers. Injected faults need a debug build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disks {
    Real,
    /// Disks that hang on demand. No keys are stored on them.
    Hanging,
    /// Data nodes' disks fail or lose power on demand. The value is the `appendfsync` policy.
    Faulty(&'static str),
    /// The machine's own disk, with this `appendfsync` policy.
    Synced(&'static str),
    /// A separate file system for each server, with this `appendfsync` policy. Works in any build.
    Devices(&'static str),
}

/// A manually started cluster. Servers are identified by meta id or client port.
pub(crate) struct Wired {
    /// The file systems, by server name. Declared first, so that they are unmounted before the directory is
    /// removed.
    devices: BTreeMap<String, Device>,
    /// The processes: `meta-ID`, and each data node's supervisor as `node-PORT`.
    pub(crate) fleet: Fleet,
    links: Links,
    disks: Disks,
    /// The flags that every data node gets.
    node_flags: &'static [&'static str],
    pub(crate) cuts: Arc<Cuts>,
    /// Each meta server's listening port and announced port.
    meta_ports: BTreeMap<u64, (u16, u16)>,
    /// Each data node's announced peer port.
    peer_ports: BTreeMap<u16, u16>,
}

impl Wired {
    /// So many shards, each with so many replicas, all whole.
    pub(crate) fn start(shards: usize, replicas: usize, links: Links) -> Self {
        Self::on(Disks::Real, shards, replicas, links)
    }

    pub(crate) fn on(disks: Disks, shards: usize, replicas: usize, links: Links) -> Self {
        Self::formed(disks, &vec![replicas; shards], links, STEADY_LEASE_MS)
    }

    /// Starts a cluster at the newest feature level, with one shard for each number of replicas in
    /// `replicas`.
    pub(crate) fn formed(disks: Disks, replicas: &[usize], links: Links, lease_ms: u64) -> Self {
        let mut cluster = Self::without_nodes(disks, links);
        let ports = cluster.start_nodes(replicas.len() + replicas.iter().sum::<usize>(), lease_ms);
        cluster.form(&ports, replicas);
        cluster
    }

    /// Starts a plain group with one replica.
    pub(crate) fn plain(links: Links) -> Self {
        let mut group = Self::without_nodes(Disks::Real, links);
        group.node_flags = &["--plain"];
        let ports = group.start_nodes(2, STEADY_LEASE_MS);
        let [primary, replica] = [0, 1].map(|position| local(ports[position]).to_string());
        group.done(&["create", "--plain", "--yes", &primary, &replica]);
        group
    }

    fn without_nodes(disks: Disks, links: Links) -> Self {
        let mut cluster = Self {
            fleet: Fleet::with_secret(),
            devices: BTreeMap::new(),
            links,
            disks,
            node_flags: &[],
            cuts: Arc::default(),
            meta_ports: BTreeMap::new(),
            peer_ports: BTreeMap::new(),
        };
        for id in 1..=METAS {
            let (real, shown) = cluster.port_and_front(0);
            cluster.meta_ports.insert(id, (real, shown));
            cluster.relayed(Front::Meta, shown, real);
        }
        cluster.start_metas();
        cluster
    }

    /// Starts the first data nodes, and returns their ports.
    fn start_nodes(&mut self, count: usize, lease_ms: u64) -> Vec<u16> {
        let ports = Vec::from_iter((0..count).map(|_| self.start_node()));
        ports.iter().for_each(|port| self.wait_for_registration(*port));
        // Before there is a shard, so that no primary ever has a lease of another length.
        self.wait_for_newest_level();
        self.set_lease(lease_ms);
        ports
    }

    /// A free port, and the one in front of it: the same if links are direct.
    fn port_and_front(&self, offset: u16) -> (u16, u16) {
        let real = free_port().expect("a free port");
        match self.links {
            Links::Direct => (real, real + offset),
            Links::Relayed => (real, free_port().expect("a free port")),
        }
    }

    fn relayed(&self, front: Front, shown: u16, real: u16) {
        if self.links == Links::Relayed {
            relay(&self.cuts, front, local(shown), local(real)).expect("the relay starts");
        }
    }

    pub(crate) fn start_meta(&mut self, id: u64) {
        let shown = |id: u64| format!("127.0.0.1:{}", self.meta_ports[&id].1);
        let peers: Vec<String> = (1..=METAS).map(|id| format!("{id}@{}", shown(id))).collect();
        let (port, announced) = (self.meta_ports[&id].0, shown(id));
        let line = format!("meta --port {port} --id {id} --announce {announced} --peers {}", peers.join(","));
        self.spawn(&meta_name(id), capstan(&[]).args(line.split(' ')));
    }

    fn start_node(&mut self) -> u16 {
        let (port, peers) = self.port_and_front(PEER_OFFSET);
        self.relayed(Front::Peers(port), peers, port + PEER_OFFSET);
        self.peer_ports.insert(port, peers);
        self.start_again(port);
        port
    }

    /// Starts a stopped data node in its existing directory.
    pub(crate) fn start_again(&mut self, port: u16) {
        self.start_with(port, &[]);
    }

    /// Like `start_again`, with additional flags.
    pub(crate) fn start_with(&mut self, port: u16, flags: &[&str]) {
        let name = node_name(port);
        let mut command = capstan(&["node", "--port", &port.to_string(), "--bind", "127.0.0.1"]);
        command.args(["--meta", &self.admin().meta]);
        command.args(["--cluster-announce-bus-port", &self.peer_ports[&port].to_string()]);
        command.arg("--trace-serving").arg(self.fleet.path(&format!("{name}.serving")));
        self.spawn(&name, command.args(self.node_flags).args(flags));
    }

    fn spawn(&mut self, name: &str, command: &mut Command) {
        if !matches!(self.disks, Disks::Real | Disks::Hanging) {
            // They start often, and a huge page takes long to clear.
            command.env("MIMALLOC_ALLOW_THP", "0");
        }
        match self.disks {
            Disks::Real => &mut *command,
            Disks::Synced(policy) => command.env("CAPSTAN_APPENDFSYNC", policy),
            Disks::Devices(policy) => {
                self.devices.entry(name.into()).or_insert_with(|| Device::at(self.fleet.path(name)));
                command.env("CAPSTAN_APPENDFSYNC", policy)
            }
            Disks::Hanging => command
                .env("CAPSTAN_DISK_HANGS_WHILE", self.hangs_while(name))
                .env("CAPSTAN_APPENDONLY", "no"),
            Disks::Faulty(policy) => {
                command.env("CAPSTAN_DISK_AILS", "ails").env("CAPSTAN_APPENDFSYNC", policy)
            }
        };
        self.fleet.start(name, command);
    }

    /// As long as this file is there, the disk under a server hangs, if that is a debug build: `node-PORT`,
    /// `meta-ID`.
    pub(crate) fn hangs_while(&self, server: &str) -> PathBuf {
        self.fleet.path(&format!("{server}.hangs"))
    }

    /// Makes the first nodes of `ports` primaries and the others replicas, and waits until all are whole.
    fn form(&self, ports: &[u16], replicas: &[usize]) {
        let (shards, mut nodes) = (replicas.len(), ports.iter().map(|port| local(*port).to_string()));
        for (number, node) in (1..=shards).zip(&mut nodes) {
            self.done(&["join", &node, "--new-shard"]);
            let bound = |number: usize| number * 16384 / shards;
            let slots = format!("{}-{}", bound(number - 1), bound(number) - 1);
            self.done(&["add-slots", &number.to_string(), &slots]);
        }
        let numbers = (1..=shards).zip(replicas).flat_map(|(number, count)| vec![number; *count]);
        for (number, node) in numbers.zip(nodes) {
            self.done(&["join", &node, "--shard", &number.to_string()]);
        }
        self.wait_until_whole();
        for port in self.ports() {
            self.wait("a node shows the cluster", || self.serves(port));
            self.wait_for_checkpoint(port);
        }
    }

    pub(crate) fn start_registered(&mut self) -> u16 {
        let port = self.start_node();
        self.wait_for_registration(port);
        port
    }

    fn wait_for_registration(&self, port: u16) {
        self.wait("the node is registered", || self.nodes().iter().any(|node| node.port == port));
        self.cuts.name(self.worker(port), port);
    }

    /// Starts a second process of the data node with this port, on another port and in a directory that has a
    /// copy of the node's identity. None of its links can be cut. It is killed when it is dropped.
    pub(crate) fn start_copy(&mut self, port: u16) -> Process {
        let name = format!("copy-{port}");
        let dir = self.fleet.path(&name);
        std::fs::create_dir(&dir).expect("room");
        std::fs::copy(self.dir(port).join("identity"), dir.join("identity")).expect("room");
        let other_port = free_port().expect("a free port").to_string();
        let mut command = capstan(&["node", "--port", &other_port, "--bind", "127.0.0.1"]);
        command.args(["--meta", &self.admin().meta]);
        self.spawn(&name, command.arg("--trace-serving").arg(dir.with_extension("serving")));
        self.fleet.take(&name)
    }

    /// Returns the cluster state and the nodes' last heartbeats, if there is a meta leader. Unlike a
    /// subcommand, it starts no process and does not wait for an election.
    pub(crate) fn leader_state(&self) -> Option<StateReply> {
        let secret = std::fs::read_to_string(self.fleet.path("secret")).expect("the secret");
        let secret = Secret::from_text(&secret).expect("a secret");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let ask = async |port: u16| {
            let channel = transport::channel(&Env::real(), &secret, &local(port).to_string()).ok()?;
            let mut client = AdminClient::new(channel);
            let asking = client.state(StateRequest { linearizable: true });
            Some(tokio::time::timeout(STATE_TIMEOUT, asking).await.ok()?.ok()?.into_inner())
        };
        self.meta_ports.values().find_map(|(port, _)| runtime.block_on(ask(*port)))
    }

    fn admin(&self) -> Admin {
        let shown = self.meta_ports.values().map(|(_, shown)| local(*shown).to_string());
        self.fleet.admin(shown.collect::<Vec<_>>().join(","))
    }

    /// What a data node has logged.
    pub(crate) fn log(&self, port: u16) -> String {
        self.fleet.log(&node_name(port))
    }

    /// The client ports of the data nodes that run.
    fn ports(&self) -> impl Iterator<Item = u16> {
        self.fleet.node_ports()
    }

    /// Where clients connect.
    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        self.ports().map(local).collect()
    }

    fn supervisor(&self, port: u16) -> u32 {
        self.fleet.running[&node_name(port)].pid()
    }

    /// The process that serves on this port.
    pub(crate) fn worker(&self, port: u16) -> u32 {
        self.wait_for("a worker", || self.workers(port).first().copied())
    }

    fn workers(&self, port: u16) -> Vec<u32> {
        let list = format!("/proc/{0}/task/{0}/children", self.supervisor(port));
        let children = std::fs::read_to_string(list).unwrap_or_default();
        children.split_whitespace().filter_map(|pid| pid.parse().ok()).filter(|pid| alive(*pid)).collect()
    }

    /// Starts a data node that does not run, and waits until it has registered.
    pub(crate) fn restart(&mut self, port: u16) {
        let incarnation = self.node(port).incarnation;
        self.start_again(port);
        self.wait_for_restart(port, incarnation);
    }

    pub(crate) fn wait_for_worker_other_than(&self, port: u16, old: u32) {
        self.wait("the next worker", || self.workers(port).iter().any(|pid| *pid != old));
        self.cuts.name(self.worker(port), port);
    }

    /// Whether a node answers clients as if all were well.
    pub(crate) fn serves(&self, port: u16) -> bool {
        tell(local(port), "CLUSTER INFO").is_ok_and(|info| info.contains("cluster_state:ok"))
    }

    pub(crate) fn meta_leader(&self) -> u64 {
        self.meta_leader_id()
    }

    pub(crate) fn meta_followers(&self) -> Vec<u64> {
        let leader = self.meta_leader();
        (1..=METAS).filter(|id| *id != leader && self.fleet.running.contains_key(&meta_name(*id))).collect()
    }

    pub(crate) fn kill_meta(&mut self, id: u64) {
        self.fleet.kill_meta(id);
    }

    /// Kills all meta servers, and returns when that was.
    pub(crate) fn kill_metas(&mut self) -> u64 {
        self.kill_at_once(&[], &Vec::from_iter(1..=METAS))
    }

    /// Starts all meta servers.
    pub(crate) fn start_metas(&mut self) {
        (1..=METAS).for_each(|id| self.start_meta(id));
    }

    /// Kills all meta servers, and starts a new group at their addresses.
    pub(crate) fn replace_meta_group(&mut self) {
        self.kill_metas();
        for id in 1..=METAS {
            std::fs::remove_dir_all(self.fleet.path(&meta_name(id))).expect("its directory");
        }
        self.start_metas();
    }

    /// Returns the process of a meta server.
    pub(crate) fn meta_pid(&self, id: u64) -> u32 {
        self.fleet.running[&meta_name(id)].pid()
    }

    /// Stops a data node in good order, and waits until its end is on record.
    pub(crate) fn stop(&mut self, port: u16) {
        self.fleet.take_node(port).stop(Signal::TERM);
        self.wait("its end is on record", || self.node(port).dead);
    }

    /// Stops a data node as Ctrl-C does, so that a primary's exit is not reported.
    pub(crate) fn interrupt(&mut self, port: u16) {
        self.fleet.take_node(port).stop(Signal::INT);
    }

    /// Kills a data node's supervisor and worker; nobody starts them again.
    pub(crate) fn kill_node(&mut self, port: u16) {
        self.kill_at_once(&[port], &[]);
    }

    /// Kills these data nodes and meta servers so that none sees the end of another, and says when.
    pub(crate) fn kill_at_once(&mut self, ports: &[u16], metas: &[u64]) -> u64 {
        // One that has just started must not start a worker behind our back.
        ports.iter().for_each(|port| pause(self.supervisor(*port)));
        let workers: Vec<u32> = ports.iter().flat_map(|port| self.workers(*port)).collect();
        let mut metas: Vec<Process> =
            metas.iter().filter_map(|id| self.fleet.running.remove(&meta_name(*id))).collect();
        let struck = now();
        workers.iter().for_each(|pid| signal(*pid, Signal::KILL));
        metas.iter_mut().for_each(|meta| meta.signal(Signal::KILL));
        // A process releases its directory and its ports only when its last thread exits.
        let threads = |pid| std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        self.wait("the workers have ended", || workers.iter().all(|pid| !alive(*pid) && threads(*pid) <= 1));
        ports.iter().for_each(|port| drop(self.fleet.take_node(*port)));
        struck
    }

    /// The machines of these data nodes, which were killed, have lost power. On devices all have, those of
    /// the meta servers too.
    pub(crate) fn cut_power(&self, ports: &[u16], mut seed: impl FnMut() -> u64) {
        if self.devices.is_empty() {
            return ports.iter().for_each(|port| cut_power(&self.dir(*port), seed()).expect("its files"));
        }
        std::thread::scope(|all| self.devices.values().for_each(|it| drop(all.spawn(|| it.cut_power()))));
        self.reboot();
    }

    /// Gives the servers that start from now on another boot id. The test must run in
    /// [`crate::device::apart`].
    pub(crate) fn reboot(&self) {
        reboot(self.fleet.root());
    }

    pub(crate) fn device(&self, port: u16) -> Option<&Device> {
        self.devices.get(&node_name(port))
    }

    /// Returns the directory of a data node.
    pub(crate) fn dir(&self, port: u16) -> PathBuf {
        self.fleet.path(&node_name(port))
    }

    /// Fails the test unless the disk faults that it needs can be injected.
    pub(crate) fn require_disk_faults(&self) {
        let can = !matches!(self.disks, Disks::Faulty(_))
            || self.ports().all(|port| self.log(port).contains("ails as this file says"));
        if !can {
            capstan_tests::needs::missing("a debug build, whose disk can be made to fail or lose power");
        }
    }

    /// Asserts I4 by what the nodes wrote down.
    pub(crate) fn nobody_served_twice(&self) -> usize {
        check_traces(self.fleet.root())
    }
}

impl ClusterAdmin for Wired {
    fn verb(&self, args: &[&str]) -> Output {
        self.admin().output(args)
    }

    fn logs(&self) -> String {
        log_tails(self.fleet.root())
    }
}

impl Drop for Wired {
    fn drop(&mut self) {
        self.cuts.mend();
        // Before the devices are unmounted. Workers end with their supervisors.
        self.fleet.running.clear();
    }
}
