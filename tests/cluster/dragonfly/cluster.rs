//! A fixture of nodes with admin ports, and the commands that Dragonfly users send to them.

use crate::operator::{Operator, start_meta_group};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_tests::fleet::{Fleet, node_name};
use capstan_tests::ports::{free_port, local};
use capstan_tests::talk::{Routed, ask};
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::{Wire, tell};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Number of keys that [`Cluster::fill`] writes.
const KEYS: usize = 300;

/// A shard of a configuration: its nodes by their numbers, the master first, and its slot ranges.
pub(super) type Shard<'a> = (&'a [usize], &'a [(u16, u16)]);

pub(super) struct Node {
    pub(super) port: u16,
    pub(super) admin: u16,
    pub(super) id: String,
}

/// A meta group and its nodes. The field order makes the nodes stop first.
pub(super) struct Cluster {
    pub(super) fleet: Fleet,
    pub(super) nodes: Vec<Node>,
}

pub(super) fn ranges(all: &[(u16, u16)]) -> Value {
    all.iter().map(|(start, end)| json!({"start": start, "end": end})).collect()
}

impl Cluster {
    /// Nodes that belong to no shard. Each has registered, and is at the feature level that a configuration
    /// needs.
    pub(super) fn start(count: usize) -> Self {
        let port = || free_port().expect("a free port");
        let nodes = (0..count).map(|_| Node { port: port(), admin: port(), id: String::new() }).collect();
        let mut cluster = Self { fleet: start_meta_group(), nodes };
        (0..count).for_each(|n| cluster.spawn(n));
        for n in 0..count {
            cluster.nodes[n].id = cluster.id_of(n);
            let level = format!("capstan_feature_level:{}", Level::NEWEST);
            until("a node has the feature level", || cluster.admin(n, "INFO").contains(&level));
        }
        cluster
    }

    pub(super) fn spawn(&mut self, n: usize) {
        let Node { port, admin, .. } = self.nodes[n];
        self.fleet.start_cluster_node(port, &[&format!("--admin-port={admin}")]);
    }

    pub(super) fn id_of(&self, n: usize) -> String {
        let id = || tell(local(self.nodes[n].admin), "DFLYCLUSTER MYID").ok().filter(|id| id.len() == 40);
        eventually("a node tells its id", id)
    }

    /// Stops a node without a handover.
    pub(super) fn stop(&mut self, n: usize) {
        self.fleet.take_node(self.nodes[n].port).stop(Signal::INT);
    }

    pub(super) fn kill_meta_leader(&mut self) {
        let leader = Operator::of(&self.fleet).leader().id;
        self.fleet.kill_meta(leader);
    }

    /// What a node answers on its admin port.
    pub(super) fn admin(&self, n: usize, line: &str) -> String {
        ask(self.nodes[n].admin, line)
    }

    /// Sends a command to an admin port until it succeeds: on a busy machine a heartbeat or a handover may be
    /// late.
    #[track_caller]
    pub(super) fn does(&self, n: usize, line: &str) {
        until(line, || self.admin(n, line) == "+OK");
    }

    pub(super) fn config(&self, shards: &[Shard<'_>]) -> Value {
        let node =
            |n: &usize| json!({"id": self.nodes[*n].id, "ip": "127.0.0.1", "port": self.nodes[*n].port});
        let shard = |(nodes, slots): &Shard<'_>| {
            let replicas: Value = nodes[1..].iter().map(node).collect();
            json!({"slot_ranges": ranges(slots), "master": node(&nodes[0]), "replicas": replicas})
        };
        shards.iter().map(shard).collect()
    }

    /// Sends a configuration to one node.
    pub(super) fn send(&self, n: usize, config: &Value) -> String {
        send(self.nodes[n].admin, config)
    }

    /// Sends it to every running node at once. Each must accept it.
    #[track_caller]
    pub(super) fn push(&self, config: &Value) {
        let running = self.nodes.iter().filter(|node| self.fleet.running.contains_key(&node_name(node.port)));
        let ports: Vec<u16> = running.map(|node| node.admin).collect();
        // An election, or a node whose heartbeat is late, is a reason to send it again.
        let is_passing = |reply: &str| {
            reply.contains("again") || reply.contains("is down") || reply.contains("CONFIG failed: the ")
        };
        let sent = |port| {
            eventually("a node answers", || Some(send(port, config)).filter(|reply| !is_passing(reply)))
        };
        let replies: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> = ports.iter().map(|port| scope.spawn(move || sent(*port))).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        assert!(replies.iter().all(|reply| reply == "+OK"), "{replies:?}");
    }

    /// The cluster as `capstan apply` exports it.
    pub(super) fn export(&self) -> Value {
        let exported = || {
            let (code, out, _) = self.fleet.meta_admin().run(&["apply", "--export", "--format", "dragonfly"]);
            (code == 0).then_some(out)
        };
        serde_json::from_str(&eventually("an export", exported)).expect("JSON")
    }

    /// Waits until the cluster is as a configuration says, and no plan is under way.
    #[track_caller]
    pub(super) fn reaches(&self, config: &Value) {
        let canonical = |config: &Value| {
            let mut shards = config.as_array().expect("shards").clone();
            for shard in &mut shards {
                shard["replicas"].as_array_mut().expect("replicas").sort_by_key(Value::to_string);
            }
            shards.sort_by_key(Value::to_string);
            shards
        };
        until(&format!("the cluster is {config}"), || canonical(&self.export()) == canonical(config));
    }

    /// Waits until the last configuration, which had steps, is in force.
    pub(super) fn settles(&self) {
        let done =
            format!("cluster configuration {} is in force", self.events("accepted cluster configuration"));
        until(&done, || self.events(&done) == 1);
    }

    /// How many events of the history begin with this.
    pub(super) fn events(&self, what: &str) -> usize {
        Operator::of(&self.fleet).history().iter().filter(|event| event.starts_with(what)).count()
    }

    /// Waits until a node is a replica that has everything of its primary.
    pub(super) fn in_sync(&self, n: usize) {
        until("a replica is in sync", || self.admin(n, "INFO replication").contains("master_link_status:up"));
    }

    pub(super) fn client(&self, n: usize) -> Routed {
        Routed::of(&local(self.nodes[n].port).to_string())
    }

    /// Gives keys all over the slots this value.
    pub(super) fn fill(&self, n: usize, value: &str) {
        let mut client = self.client(n);
        (0..KEYS).for_each(|key| assert_eq!(client.ask(&format!("SET key:{key} {value}")), "+OK"));
    }

    /// Each of them has this value.
    #[track_caller]
    pub(super) fn holds(&self, n: usize, value: &str) {
        let mut client = self.client(n);
        (0..KEYS).for_each(|key| assert_eq!(client.ask(&format!("GET key:{key}")), value, "key:{key}"));
    }
}

/// How many of the keys of [`Cluster::fill`] are in these slots.
pub(super) fn keys_in(first: u16, last: u16) -> usize {
    let slots = (0..KEYS).map(|key| Slot::of_key(format!("key:{key}").as_bytes()).number());
    slots.filter(|slot| (first..=last).contains(slot)).count()
}

fn send(port: u16, config: &Value) -> String {
    let mut wire = Wire::connect(local(port)).expect("it listens");
    let reply = wire.ask(&["DFLYCLUSTER", "CONFIG", &config.to_string()]).expect("it answers");
    String::from_utf8_lossy(&reply).trim_end().to_owned()
}
