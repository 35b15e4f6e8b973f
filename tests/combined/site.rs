//! The servers under test: a cluster of two shards with a replica each, or a standalone node.

use crate::model::{Command, command};
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_port, local, port_of};
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::{Value, Wire, encode, info_field, tell};
use rustix::process::Signal;

pub(crate) const MAXMEMORY_BYTES: usize = 12 << 20;
const SLOTS: usize = 16384;
/// Commands in one pipeline. Few, so that the replies fit the socket's buffers while the commands are being
/// sent.
const PIPELINE: usize = 200;

pub(crate) struct Site {
    fleet: Fleet,
    flags: Vec<String>,
    /// The ports of each shard's nodes, the primary first.
    pub(crate) shards: Vec<Vec<u16>>,
    /// The index in `shards` of each slot's owner.
    pub(crate) owners: Vec<usize>,
}

impl Site {
    fn with_flags(policy: &str, more: &[&str]) -> Self {
        let limit = MAXMEMORY_BYTES.to_string();
        let has_limit = more.contains(&"--maxmemory") || more.contains(&"--config");
        let limit: &[&str] = if has_limit { &[] } else { &["--maxmemory", &limit] };
        let flags = command(&[limit, &["--maxmemory-policy", policy], more].concat());
        Self { fleet: Fleet::default(), flags, shards: Vec::new(), owners: vec![0; SLOTS] }
    }

    pub(crate) fn standalone(policy: &str, appendonly: &str) -> Self {
        Self::standalone_with(policy, appendonly, &[])
    }

    pub(crate) fn standalone_with(policy: &str, appendonly: &str, flags: &[&str]) -> Self {
        let mut site =
            Self::with_flags(policy, &[&["--appendonly", appendonly, "--save", "3600 1"], flags].concat());
        site.shards = vec![vec![free_port().expect("a port")]];
        site.start_node(site.primary(0));
        site.await_health();
        site
    }

    pub(crate) fn cluster(policy: &str, write_safety: &str) -> Self {
        Self::cluster_with(policy, write_safety, &[])
    }

    pub(crate) fn cluster_with(policy: &str, write_safety: &str, flags: &[&str]) -> Self {
        let meta_port = free_port().expect("a port");
        let meta = local(meta_port).to_string();
        let mut site = Self::with_flags(policy, &[&["--meta", &meta], flags].concat());
        site.fleet.start_meta(1, meta_port, &[]);
        let ports: Vec<u16> = (0..4).map(|_| free_port().expect("a port")).collect();
        ports.iter().for_each(|port| site.start_node(*port));
        until("all nodes have registered, and the feature level is raised", || {
            let json =
                |verb| serde_json::from_str::<serde_json::Value>(&site.try_run(verb).1).unwrap_or_default();
            json("nodes --json").as_array().is_some_and(|nodes| nodes.len() == ports.len())
                && json("topology --json")["level"].as_u64() >= Some(6)
        });
        // A busy machine must cause no failover, and a strict shard must accept writes while its replica is
        // stopped.
        site.run("settings set cluster-node-timeout 60000");
        site.run("settings set min-in-sync 0");
        site.run(&format!("settings set write-safety {write_safety}"));
        let addresses: Vec<String> = ports.iter().map(|port| local(*port).to_string()).collect();
        site.run(&format!("create --yes --replicas 1 {}", addresses.join(" ")));
        site.await_health();
        site
    }

    pub(crate) fn is_cluster(&self) -> bool {
        !self.fleet.meta_ids().is_empty()
    }

    pub(crate) fn primary(&self, shard: usize) -> u16 {
        self.shards[shard][0]
    }

    /// Returns a path in the site's temporary directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.fleet.path(name).display().to_string()
    }

    pub(crate) fn node_directory(&self, port: u16) -> std::path::PathBuf {
        self.fleet.path(&capstan_tests::fleet::node_name(port))
    }

    pub(crate) fn start_node(&mut self, port: u16) {
        let flags = ["--bind", "127.0.0.1"].into_iter().chain(self.flags.iter().map(String::as_str));
        self.fleet.start_node(port, &Vec::from_iter(flags));
    }

    pub(crate) fn stop_node(&mut self, port: u16) {
        assert!(self.fleet.take_node(port).stop(Signal::TERM).success(), "node {port} stops");
    }

    /// Runs a subcommand of `capstan`, and returns its exit code, output and errors.
    pub(crate) fn try_run(&self, line: &str) -> (i32, String, String) {
        let words: Vec<&str> = line.split(' ').chain(["--timeout", "60"]).collect();
        assert!(self.is_cluster(), "a standalone node has no meta group");
        self.fleet.meta_admin().run(&words)
    }

    /// Runs a subcommand that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let (code, out, err) = self.try_run(line);
        assert_eq!(code, 0, "capstan {line}: {out}{err}");
        out
    }

    #[track_caller]
    pub(crate) fn assert_no_evictions(&self) {
        for port in self.shards.iter().flatten() {
            assert_eq!(info(*port, "evicted_keys"), 0, "evictions at {port}");
        }
    }

    /// Waits until every shard serves and has its replica, and reads the roles and slot owners.
    pub(crate) fn await_health(&mut self) {
        if !self.is_cluster() {
            let port = self.primary(0);
            return until("the node has loaded", || {
                tell(local(port), "DBSIZE").is_ok_and(|it| it.starts_with(':'))
            });
        }
        until("the cluster is healthy", || self.try_run("status --check").0 == 0);
        let json = |verb| serde_json::from_str::<serde_json::Value>(&self.run(verb)).expect("JSON");
        let (shards, nodes) = (json("shards --json"), json("nodes --json"));
        let port = |id: &serde_json::Value| {
            let node = nodes.as_array().and_then(|all| all.iter().find(|node| node["id"] == *id));
            port_of(node.and_then(|node| node["address"].as_str()).expect("a node of the cluster"))
        };
        self.shards.clear();
        for (index, shard) in shards.as_array().expect("a list").iter().enumerate() {
            self.shards.push(vec![port(&shard["primary"]), port(&shard["replicas"][0])]);
            let runs: Vec<[usize; 2]> =
                serde_json::from_value(shard["slots"].clone()).expect("runs of slots");
            runs.into_iter().for_each(|[first, last]| self.owners[first..=last].fill(index));
        }
    }
}

/// Returns a number of a node's INFO.
pub(crate) fn info(port: u16, field: &str) -> usize {
    let text = tell(local(port), "INFO everything").expect("the node answers");
    info_field(&text, field).and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("no {field} in {text}"))
}

/// Sends commands to one database of a server, and returns their replies. The commands are repeated while the
/// server has not yet learned of a change of roles or slots. Any other error, such as OOM, fails the test.
pub(crate) fn send(port: u16, database: u8, commands: &[Command]) -> Vec<Value> {
    let is_transient =
        |error: &String| ["MOVED", "CLUSTERDOWN", "TRYAGAIN"].iter().any(|it| error.starts_with(it));
    eventually("the node serves its slots", || {
        let mut wire = Wire::connect(local(port)).expect("the node listens");
        assert!(wire.call(&["SELECT", &database.to_string()]).expect("a reply").is_ok());
        let mut replies = Vec::new();
        for pipeline in commands.chunks(PIPELINE) {
            wire.send(&pipeline.iter().flat_map(|it| encode(it)).collect::<Vec<u8>>()).expect("sent");
            replies.extend(pipeline.iter().map(|_| wire.value().expect("a reply")));
        }
        let errors: Vec<String> = replies.iter().filter_map(Value::error).collect();
        assert!(
            errors.iter().all(is_transient),
            "node {port}: {:?}",
            errors.iter().find(|it| !is_transient(it))
        );
        errors.is_empty().then_some(replies)
    })
}
