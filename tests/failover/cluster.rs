//! Helpers for inspecting and disturbing a cluster: shards, nodes, history, and signals to its processes.

use crate::talk::ask;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_proto::timing::{
    FAILURE_TIMEOUT_DEFAULT_MS, FAILURE_TIMEOUT_FLOOR_MS, LEASE_TTL_FLOOR_MS, counted_by_leader,
};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::fleet::{files_in, log_tails};
use capstan_tests::wait::wait_for;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

pub(crate) use capstan_tests::process::{alive, pause, signal};
pub(crate) use capstan_tests::wait::LIMIT;

/// The lease of a cluster whose test sets no other. It outlasts a stall of a busy test machine.
pub(crate) const STEADY_LEASE_MS: u64 = FAILURE_TIMEOUT_DEFAULT_MS;
/// The lease that gives the shortest failure timeout, for tests in which both must run out.
pub(crate) const SHORT_LEASE_MS: u64 = FAILURE_TIMEOUT_FLOOR_MS;
/// A lease duration far above [`LIMIT`], so that a test that waited for the lease to expire would fail.
const TTL_LONG_MS: u64 = 600_000;
/// Three shards with a replica each, three meta servers: what `capstan dev` starts by default.
pub(crate) const DEFAULT: Shape = Shape { shards: 3, replicas: 1, meta: 3 };

/// A shard as `capstan shards` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) number: u64,
    pub(crate) id: String,
    pub(crate) epoch: u64,
    pub(crate) config_epoch: u64,
    pub(crate) primary: u16,
    pub(crate) replicas: Vec<u16>,
    pub(crate) serving: bool,
    pub(crate) slots: Vec<[u16; 2]>,
}

impl Shard {
    pub(crate) fn owns(&self, slot: u16) -> bool {
        self.slots.iter().any(|[first, last]| (*first..=*last).contains(&slot))
    }

    pub(crate) fn owns_key(&self, key: &str) -> bool {
        self.owns(Slot::of_key(key.as_bytes()).number())
    }
}

/// A node as `capstan nodes` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) port: u16,
    pub(crate) incarnation: u64,
    pub(crate) dead: bool,
    pub(crate) whole: bool,
    pub(crate) replica: bool,
}

/// An entry of the cluster's history.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) what: String,
    /// The reason and evidence for the decision.
    pub(crate) evidence: String,
}

/// A cluster that can be queried with `capstan` subcommands.
pub(crate) trait ClusterAdmin: Sized {
    /// Runs a verb.
    fn verb(&self, args: &[&str]) -> Output;
    /// What its servers logged last, for a test that fails.
    fn logs(&self) -> String;

    /// What a verb answers in JSON, if it ends well.
    fn json(&self, args: &[&str]) -> Option<Value> {
        let output = self.verb(&[args, &["--json"]].concat());
        output.status.success().then(|| serde_json::from_slice(&output.stdout).ok()).flatten()
    }

    /// A verb that must end well.
    fn done(&self, args: &[&str]) {
        let output = self.verb(args);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "capstan {args:?}: {said}\n{}", self.logs());
    }

    /// Whether a subcommand succeeds.
    fn succeeds(&self, args: &[&str]) -> bool {
        self.verb(args).status.success()
    }

    /// What a subcommand prints, whatever its exit code.
    fn printed(&self, args: &[&str]) -> String {
        String::from_utf8_lossy(&self.verb(args).stdout).into_owned()
    }

    /// The list that a subcommand prints as JSON; an empty one if it fails.
    fn rows(&self, subcommand: &str) -> Vec<Value> {
        self.json(&[subcommand]).and_then(|rows| rows.as_array().cloned()).unwrap_or_default()
    }

    fn nodes(&self) -> Vec<Node> {
        let port = |row: &Value| row["address"].as_str()?.rsplit(':').next()?.parse().ok();
        let node = |row: Value| Node {
            id: row["id"].as_str().unwrap_or_default().to_owned(),
            port: port(&row).unwrap_or_default(),
            incarnation: row["incarnation"].as_u64().unwrap_or_default(),
            dead: row["dead"] == true,
            whole: row["whole"] == true,
            replica: row["role"] == "replica",
        };
        self.rows("nodes").into_iter().map(node).collect()
    }

    fn shards(&self) -> Vec<Shard> {
        self.shards_of(&self.nodes())
    }

    fn shards_of(&self, nodes: &[Node]) -> Vec<Shard> {
        let ports: BTreeMap<String, u16> = nodes.iter().map(|node| (node.id.clone(), node.port)).collect();
        let port = |id: &Value| id.as_str().and_then(|id| ports.get(id)).copied().unwrap_or_default();
        let number = |value: &Value| value.as_u64().unwrap_or_default();
        let bound = |run: &Value, at: usize| u16::try_from(number(&run[at])).unwrap_or_default();
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let shard = |row: &Value| Shard {
            number: number(&row["number"]),
            id: row["id"].as_str().unwrap_or_default().to_owned(),
            epoch: number(&row["epoch"]),
            config_epoch: number(&row["config_epoch"]),
            primary: port(&row["primary"]),
            replicas: list(&row["replicas"]).iter().map(port).collect(),
            serving: row["serving"] == true,
            slots: list(&row["slots"]).iter().map(|run| [bound(run, 0), bound(run, 1)]).collect(),
        };
        self.rows("shards").iter().map(shard).collect()
    }

    fn shard(&self, number: u64) -> Shard {
        self.wait_for("the shard is listed", || self.shards().into_iter().find(|it| it.number == number))
    }

    fn node(&self, port: u16) -> Node {
        self.wait_for("the node is listed", || self.nodes().into_iter().find(|it| it.port == port))
    }

    /// What was decided so far, oldest first.
    fn history(&self) -> Vec<Event> {
        let rows = self.wait_for("the history can be read", || self.json(&["history", "--limit", "10000"]));
        let text = |row: &Value, name: &str| row[name].as_str().unwrap_or_default().to_owned();
        let event = |row: &Value| Event {
            what: text(row, "what"),
            evidence: format!("{} {}", text(row, "why"), text(row, "evidence")),
        };
        rows.as_array().into_iter().flatten().map(event).collect()
    }

    /// The id of the meta server that leads.
    fn meta_leader_id(&self) -> u64 {
        let leader = || self.json(&["meta", "members"])?["leader"].as_u64().filter(|id| *id != 0);
        self.wait_for("the meta group has a leader", leader)
    }

    /// Sets `cluster-node-timeout`.
    fn set_lease(&self, lease_ms: u64) {
        self.done(&["settings", "set", "cluster-node-timeout", &lease_ms.to_string()]);
    }

    /// Lowers the lease from [`STEADY_LEASE_MS`], and waits until the old leases no longer count (rule
    /// `delay-shorter-lease`).
    fn lower_lease(&self, lease_ms: u64) {
        self.set_lease(lease_ms);
        let old = counted_by_leader(Duration::from_millis(STEADY_LEASE_MS));
        pass_time(now(), old.as_millis() as u64 + 50);
    }

    /// Lowers the lease and the failure timeout to [`SHORT_LEASE_MS`].
    fn short_lease(&self) {
        self.lower_lease(SHORT_LEASE_MS);
    }

    /// Lowers the lease to its floor. The failure timeout keeps its default.
    fn shortest_lease(&self) {
        self.lower_lease(LEASE_TTL_FLOOR_MS);
    }

    /// Makes primaries serve only under grants, and waits until none has witnesses.
    fn grants_only(&self) {
        self.done(&["settings", "set", "cluster-serve-without-meta", "no"]);
        for shard in self.shards() {
            self.wait("the witnesses are dropped", || info(shard.primary, "capstan_witnesses") == "-1");
        }
    }

    /// Makes leases so long that none ends within the test, and waits until every primary has one. A failover
    /// that happens after this has not waited for a lease.
    fn long_lease(&self) {
        self.set_lease(TTL_LONG_MS);
        let is_long = |shard: &Shard| self.lease_left_ms(shard.primary) > TTL_LONG_MS / 2;
        let shards = self.shards();
        self.wait("every primary has a long lease", || shards.iter().all(is_long));
    }

    /// Lets a planned failover or a slot migration pause clients for as long as a slow machine needs, instead
    /// of giving up.
    fn long_hold_limit(&self) {
        self.done(&["settings", "set", "hold-limit", &LIMIT.as_millis().to_string()]);
    }

    /// What is left of a node's lease, as the meta leader counts it; 0 if that is not known.
    fn lease_left_ms(&self, port: u16) -> u64 {
        let is_it =
            |row: &&Value| row["address"].as_str().is_some_and(|at| at.ends_with(&format!(":{port}")));
        self.rows("nodes")
            .iter()
            .find(is_it)
            .and_then(|row| row["lease_left_ms"].as_u64())
            .unwrap_or_default()
    }

    /// Waits for a condition; the logs are shown if it never comes.
    fn wait(&self, what: &str, mut done: impl FnMut() -> bool) {
        self.wait_for(what, || done().then_some(()));
    }

    /// The same for a value.
    fn wait_for<T>(&self, what: &str, poll: impl FnMut() -> Option<T>) -> T {
        wait_for(LIMIT, poll).unwrap_or_else(|| panic!("never: {what}\n{}", self.logs()))
    }

    /// Waits until a node has registered in a later incarnation than this one.
    fn wait_for_restart(&self, port: u16, incarnation: u64) {
        self.wait("the next incarnation is registered", || self.node(port).incarnation > incarnation);
    }

    /// Waits until a new cluster has reached the newest feature level.
    fn wait_for_newest_level(&self) {
        let level = || self.json(&["status"])?["feature_level"]["level"].as_u64();
        self.wait("the feature level is raised", || level() == Some(Level::NEWEST.0.into()));
    }

    /// Waits until another node leads a shard and serves, and says which.
    fn wait_for_another_primary(&self, before: &Shard) -> Shard {
        self.wait_until_served(before, |now| now.primary != before.primary)
    }

    /// Waits until the shard is served in a new epoch. The primary may be the same node, if it restarts in
    /// time and has more on its disk than its replica has.
    fn wait_for_another_epoch(&self, before: &Shard) -> Shard {
        self.wait_until_served(before, |now| now.epoch != before.epoch)
    }

    fn wait_until_served(&self, before: &Shard, is_new: impl Fn(&Shard) -> bool) -> Shard {
        let is_served = |now: &Shard| now.number == before.number && is_new(now) && now.serving;
        let now = self.wait_for("another primary", || self.shards().into_iter().find(is_served));
        assert!(now.epoch > before.epoch, "I3: epoch {} after {}", now.epoch, before.epoch);
        assert!(now.config_epoch > before.config_epoch, "clients would keep the old primary");
        assert_eq!(now.slots, before.slots);
        now
    }

    /// Waits until a node's copy is on its disk. It is whole before that, but acknowledges nothing: a
    /// hand-over would wait for it.
    fn wait_for_checkpoint(&self, port: u16) {
        self.wait("the checkpoint is written", || !ask(port, "INFO").contains("aof_rewrite_in_progress:1"));
    }

    /// Waits until every shard is served and every replica could serve.
    fn wait_until_whole(&self) {
        self.wait("every replica is whole", || {
            let (nodes, shards) = (self.nodes(), self.shards());
            !shards.is_empty()
                && shards.iter().all(|shard| shard.serving)
                && nodes.iter().all(|node| node.whole && !node.dead)
        });
    }
}

/// A dev cluster under test.
pub(crate) struct Cluster(pub(crate) DevCluster);

impl Cluster {
    /// Starts a cluster that records serving traces, at the newest feature level and with a steady lease.
    pub(crate) fn start(shape: Shape) -> Self {
        let cluster = Self(DevCluster::start(shape, &["--trace-serving"]).expect("capstan dev gets ready"));
        cluster.0.nodes().iter().for_each(|node| cluster.wait_for_checkpoint(node.port()));
        cluster.wait_for_newest_level();
        cluster.set_lease(STEADY_LEASE_MS);
        cluster
    }

    /// One with a lease of [`SHORT_LEASE_MS`].
    pub(crate) fn with_short_lease(shape: Shape) -> Self {
        let cluster = Self::start(shape);
        cluster.short_lease();
        cluster
    }

    /// One whose leases do not end: see [`ClusterAdmin::long_lease`].
    pub(crate) fn with_long_lease(shape: Shape) -> Self {
        let cluster = Self::start(shape);
        cluster.long_lease();
        cluster
    }

    /// The process that serves on this port.
    pub(crate) fn worker(&self, port: u16) -> u32 {
        self.wait_for("the process of a port is listed", || self.0.pid_at(port))
    }

    /// The process that starts the one that serves on this port.
    pub(crate) fn supervisor(&self, port: u16) -> u32 {
        self.wait_for("the supervisor of a port is listed", || self.0.supervisors().get(&port).copied())
    }

    /// The meta server that leads, as the port of its process.
    pub(crate) fn meta_leader(&self) -> u16 {
        self.0.meta()[self.meta_leader_id() as usize - 1].port()
    }

    /// Asserts I4 by what the nodes wrote down, and returns how much that was.
    pub(crate) fn nobody_served_twice(&self) -> usize {
        check_traces(&self.0.dir().join("logs"))
    }
}

/// Asserts that no two of the serving traces in a directory overlap (I4), and returns how many spans they
/// hold.
pub(crate) fn check_traces(dir: &Path) -> usize {
    let mut traces = capstan_jepsen::serving::Traces::default();
    for path in files_in(dir, "serving") {
        let file = std::fs::File::open(&path).expect("a trace");
        traces.read(std::io::BufReader::new(file)).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
    }
    let report = traces.report();
    println!("{} spans of serving, {} of them late", report.spans, report.late);
    assert_eq!(report.overlaps, [], "I4: two nodes served the same slots at once");
    assert!(report.spans > 0, "nobody wrote down what it served");
    report.spans
}

impl ClusterAdmin for Cluster {
    fn verb(&self, args: &[&str]) -> Output {
        self.0.admin.output(args)
    }

    fn logs(&self) -> String {
        self.0.output() + &log_tails(&self.0.dir().join("logs"))
    }
}

/// Returns a field of a node's `INFO cluster`.
pub(crate) fn info(port: u16, name: &str) -> String {
    let info = ask(port, "INFO cluster");
    let value = info.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).to_owned()
}

/// Returns once `duration_ms` have passed after the instant `since`. It is for tests in which something must
/// not happen during that time.
pub(crate) fn pass_time(since: u64, duration_ms: u64) {
    while let Some(left) = (since + duration_ms * 1_000_000).checked_sub(now()) {
        std::thread::park_timeout(Duration::from_nanos(left));
    }
}

/// Now, in nanoseconds of `CLOCK_BOOTTIME`.
pub(crate) fn now() -> u64 {
    RealClock.boot().0
}
