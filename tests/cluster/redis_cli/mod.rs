//! Tests that Debian's `redis-cli --cluster` creates, changes and repairs clusters of 6, 7 and 8 manually
//! started nodes. Meanwhile the counter of `capstan-jepsen count` writes to the affected slots.
//!
//! Each test uses one of the three sizes. `CAPSTAN_NODES=7` makes all of them use that size.

mod fix;
mod newer;
mod subcommands;

use crate::counting::Counting;
use crate::nodes::{RedisCli, add_nodes, ask};
use crate::operator::{Ended, LIMIT, Operator, start_meta_group};
use capstan_tests::fleet::Fleet;
use capstan_tests::process::wait_until;
use std::net::SocketAddr;

const COVERED: &str = "[OK] All 16384 slots covered.";
/// Number of slots per shard that the checker writes to. They are the shard's first slots, which redis-cli
/// moves first.
const SLOTS_COUNTED: u16 = 5;

/// A cluster made by `redis-cli --cluster create`, with one or two replicas per primary.
struct Cluster {
    counting: Counting,
    /// The initial primaries, in slot order.
    owners: Vec<SocketAddr>,
    cli: RedisCli,
    nodes: Vec<SocketAddr>,
    fleet: Fleet,
}

/// Runs `test` on a cluster of `nodes` nodes. Afterwards the cluster must be healthy, and the checker must
/// have found only the anomalies that the test allowed.
fn on(nodes: usize, test: impl FnOnce(&mut Cluster)) {
    with(RedisCli::found(), nodes, test);
}

/// The same with a certain tool.
fn with(cli: RedisCli, nodes: usize, test: impl FnOnce(&mut Cluster)) {
    let count = std::env::var("CAPSTAN_NODES").map_or(nodes, |text| text.parse().expect("a number"));
    let mut fleet = start_meta_group();
    let nodes = add_nodes(&mut fleet, count);
    let at: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    cli.does(&words(&format!("create {} --cluster-replicas 1 --cluster-yes", at.join(" "))), COVERED);
    // No test is about the patience of a crowded machine.
    tell(nodes[0], "CONFIG SET hold-limit 5000");
    well(&fleet);
    let mut owners: Vec<SocketAddr> = nodes.iter().copied().filter(|at| !slots(*at).is_empty()).collect();
    owners.sort_by_cached_key(|at| slots(*at)[0]);
    assert_eq!(owners.len(), count / 2);
    let counted = owners.iter().flat_map(|at| slots(*at).into_iter().take(SLOTS_COUNTED.into()));
    let mut cluster = Cluster { counting: Counting::start(&nodes, counted), owners, cli, nodes, fleet };
    cluster.all_see(|nodes| nodes.matches("slave").count() == count - cluster.owners.len());
    test(&mut cluster);
    cluster.agrees();
    cluster.counting.noticed_nothing();
}

impl Cluster {
    /// Runs a verb with these arguments behind the address of a node: whether it ended well, and what it
    /// printed.
    fn tries(&self, verb: &str, args: &str) -> (bool, String) {
        self.cli.cluster(&words(&format!("{verb} {} {args}", self.owners[2])))
    }

    /// The same, which must end well and say this.
    #[track_caller]
    fn does(&self, verb: &str, args: &str, says: &str) -> String {
        let (well, said) = self.tries(verb, args);
        assert!(well && said.contains(says), "{verb} {args}, without '{says}':\n{said}");
        said
    }

    /// The same, which must fail and say this.
    #[track_caller]
    fn fails(&self, verb: &str, args: &str, says: &str) {
        let (well, said) = self.tries(verb, args);
        assert!(!well && said.contains(says), "{verb} {args} should fail with '{says}':\n{said}");
    }

    /// Waits until `check` finds nothing: a node that was not asked hears of a change a moment later.
    #[track_caller]
    fn agrees(&self) {
        assert!(wait_until(LIMIT, || self.tries("check", "").0), "{}", self.tries("check", "").1);
    }

    /// Starts a node, and has `add-node` take it in.
    fn grow(&mut self, flags: &str) -> SocketAddr {
        let fresh = add_nodes(&mut self.fleet, 1)[0];
        self.nodes.push(fresh);
        self.add(fresh, flags);
        fresh
    }

    fn add(&self, node: SocketAddr, flags: &str) {
        let line = format!("add-node {node} {} {flags}", self.owners[2]);
        self.cli.does(&words(&line), "[OK] New node added correctly.");
        let (id, primary) = (id(node), own_line(node).remove(3));
        self.all_see(|lines| lines.lines().any(|line| line.starts_with(&id) && words(line)[3] == primary));
    }

    /// Waits until CLUSTER NODES is so on every node.
    #[track_caller]
    fn all_see(&self, is_so: impl Fn(&str) -> bool) {
        for at in &self.nodes {
            assert!(wait_until(LIMIT, || is_so(&ask(*at, "CLUSTER NODES"))), "{}", ask(*at, "CLUSTER NODES"));
        }
    }

    /// Moves the first slots of a node, or of `all`.
    fn reshard(&self, from: &str, to: SocketAddr, count: usize) {
        let args =
            format!("--cluster-from {from} --cluster-to {} --cluster-slots {count} --cluster-yes", id(to));
        self.does("reshard", &format!("{args} --cluster-pipeline 1"), "Moving slot");
        self.agrees();
        self.counting.noticed_nothing();
    }
}

/// Waits until every slot is served and every copy complete.
#[track_caller]
fn well(fleet: &Fleet) {
    let status = || Operator::of(fleet).verb(&["status", "--check"]);
    assert!(wait_until(LIMIT, || matches!(status(), Ended::Done(_))), "{:?}", status());
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The words of a node's own line in CLUSTER NODES.
fn own_line(at: SocketAddr) -> Vec<String> {
    let text = ask(at, "CLUSTER NODES");
    let line = text.lines().find(|line| line.contains("myself")).expect("it shows itself");
    line.split(' ').map(str::to_owned).collect()
}

fn id(at: SocketAddr) -> String {
    own_line(at).remove(0)
}

/// The slots that a node says are its own.
fn slots(at: SocketAddr) -> Vec<u16> {
    let run = |word: &String| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    own_line(at)[8..].iter().filter_map(run).flatten().collect()
}

/// What the owner of a key has in it.
fn value(at: SocketAddr, key: &str) -> String {
    let reply = ask(at, &format!("GET {key}"));
    match words(&reply)[..] {
        ["-MOVED", _, owner] => ask(owner.parse().expect("an address"), &format!("GET {key}")),
        _ => reply,
    }
}

#[track_caller]
fn tell(at: SocketAddr, line: &str) {
    assert_eq!(ask(at, line), "+OK", "{line} at {at}");
}
