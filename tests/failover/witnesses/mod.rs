//! Tests of primaries that serve on the promises of their witnesses, and of the fences that stop them
//! (docs/internals/leases.md).
//!
//! The clusters have the shortest lease. Shards with an odd number are asynchronous, and those with an even
//! number are strict.

mod client;
mod copies;
mod evidence;
mod gaps;
mod hosts;
mod in_force;
mod lag;
mod outages;
mod partitions;
mod recovery;

use crate::cluster::{ClusterAdmin, Shard, info, now, pass_time};
use crate::talk::{Talk, ask};
use crate::wired::{Disks, Links, Wired};
use capstan_proto::ids::NodeId;
use capstan_proto::timing::{FAILURE_TIMEOUT_DEFAULT_MS, LEASE_TTL_FLOOR_MS};
use capstan_proto::topology::{Row, ShardRow, Topology};
use capstan_proto::witness::{FenceStage, Witness};
use capstan_tests::ports::local;
use client::Client;

/// The failure timeout of these clusters.
const FAILURE_TIMEOUT_MS: u64 = FAILURE_TIMEOUT_DEFAULT_MS;
/// The name and the password of the ACL user that [`create_user`] creates.
const LOGIN: &str = "app secret";

/// Starts a cluster with one shard for each number of replicas in `replicas`, and returns it with its shards.
/// Every primary has its witnesses, and a replica leaves the in-sync set only if it exits.
fn start(replicas: &[usize], links: Links) -> (Wired, Vec<Shard>) {
    let cluster = Wired::formed(Disks::Real, replicas, links, LEASE_TTL_FLOOR_MS);
    cluster.done(&["settings", "set", "cluster-allow-replica-migration", "no"]);
    cluster.done(&["settings", "set", "min-in-sync", "0"]);
    cluster.done(&["settings", "set", "stalled-member-timeout", "3600000"]);
    for number in (2..=replicas.len()).step_by(2) {
        cluster.done(&["settings", "set", "write-safety", "strict", "--shard", &number.to_string()]);
    }
    let shards = settle(&cluster);
    (cluster, shards)
}

/// Waits until every shard has all its replicas as witnesses and, if it is strict, in its in-sync set.
/// Returns the shards.
fn settle(cluster: &Wired) -> Vec<Shard> {
    cluster.wait_until_whole();
    let shards = cluster.shards();
    for shard in shards.iter().filter(|shard| is_strict(shard)) {
        let field = format!("in_sync_replicas:{}", shard.replicas.len());
        cluster.wait("the replicas are in sync", || ask(shard.primary, "INFO replication").contains(&field));
    }
    wait_for_witnesses(cluster);
    shards
}

fn is_strict(shard: &Shard) -> bool {
    shard.number.is_multiple_of(2)
}

/// Returns the meta leader's cluster state, if there is a leader.
fn topology(cluster: &Wired) -> Option<Topology> {
    let mut topology = Topology::default();
    for row in cluster.leader_state()?.rows {
        topology.set(Row::try_from(row).expect("a row of this release"));
    }
    Some(topology)
}

/// Waits until no shard is fenced, and each has the witnesses that its primary should choose: its replicas,
/// or else one other node if there is one.
pub(crate) fn wait_for_witnesses(cluster: &Wired) {
    let is_complete = |topology: &Topology, shard: &ShardRow| {
        let Some(witnesses) = &shard.witness_set.witnesses else { return false };
        let is_current = |witness: &Witness| {
            topology.nodes.get(&witness.node).is_some_and(|row| row.incarnation == witness.incarnation)
        };
        let is_listed = |node: &NodeId| witnesses.iter().any(|witness| witness.node == *node);
        shard.witness_set.stage == FenceStage::Open
            && witnesses.len() == shard.replicas.len().max(1).min(topology.nodes.len() - 1)
            && witnesses.iter().all(is_current)
            && shard.replicas.iter().all(is_listed)
    };
    let topology = cluster.wait_for("every shard has its witnesses", || {
        topology(cluster).filter(|topology| topology.shards.values().all(|it| is_complete(topology, it)))
    });
    for shard in topology.shards.values() {
        let port = topology.nodes[&shard.primary].addresses.port;
        let count = shard.witness_set.listed().len().to_string();
        cluster.wait("the primary knows its witnesses", || info(port, "capstan_witnesses") == count);
    }
}

/// Returns `grant`, `promises` or `none`.
fn lease_source(port: u16) -> String {
    info(port, "capstan_lease_source")
}

/// Waits until the primary of each of `shards` reports this source of its lease.
fn wait_for_source(cluster: &Wired, shards: &[Shard], source: &str) {
    for shard in shards {
        let what = format!("the primary of shard {} has the lease source {source}", shard.number);
        cluster.wait(&what, || lease_source(shard.primary) == source);
    }
}

/// Starts a client of the primary of each of `shards`.
fn connect(shards: &[Shard]) -> Vec<Client> {
    shards.iter().map(|shard| Client::start(shard, None)).collect()
}

/// Asserts that each client is still served, and has never seen an error or a closed connection.
#[track_caller]
fn assert_undisturbed(clients: &[Client]) {
    let since = now();
    clients.iter().for_each(|client| client.assert_served_after(since));
}

/// Asserts that the clients are undisturbed until a second more than the failure timeout has passed after
/// `since`. A primary without a lease would have refused them by then.
#[track_caller]
fn assert_undisturbed_beyond_the_failure_timeout(clients: &[Client], since: u64) {
    pass_time(since, LEASE_TTL_FLOOR_MS + FAILURE_TIMEOUT_MS + 1000);
    assert_undisturbed(clients);
}

/// Asserts that each of `shards` still has its primary and its epoch.
#[track_caller]
fn assert_no_failover(cluster: &Wired, shards: &[Shard]) {
    for before in shards {
        let after = cluster.shard(before.number);
        assert_eq!((after.primary, after.epoch), (before.primary, before.epoch), "{:#?}", cluster.history());
    }
}

/// Creates the ACL user of [`LOGIN`] through the node with this port.
fn create_user(cluster: &Wired, port: u16) {
    let mut admin = Talk::to(port);
    cluster.wait("the user is created", || admin.ask("ACL SETUSER app on >secret ~* +@all") == "+OK");
}

/// Returns whether the history gives `text` as a reason or as evidence for some event.
fn history_cites(cluster: &Wired, text: &str) -> bool {
    cluster.history().iter().any(|event| event.evidence.contains(text))
}

/// Runs `capstan lost` for the node with this port until the node counts as silent. Returns the error message
/// if the subcommand then fails.
fn declare_lost(cluster: &Wired, port: u16, flags: &[&str]) -> Result<(), String> {
    let address = local(port).to_string();
    cluster.wait_for("the node counts as silent", || {
        let output = cluster.verb(&[&["lost", address.as_str()], flags].concat());
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        match output.status.success() {
            true => Some(Ok(())),
            false => (!error.contains("still sends heartbeats")).then_some(Err(error)),
        }
    })
}

/// Asserts that `capstan lost` is refused for the primary of `shard`, because no witness confirms the fence.
fn assert_lost_is_refused(cluster: &Wired, shard: &Shard) {
    let error = declare_lost(cluster, shard.primary, &[]).expect_err("no witness has stopped");
    assert!(error.contains("may still be serving") && error.contains("confirm-stopped"), "{error}");
}
