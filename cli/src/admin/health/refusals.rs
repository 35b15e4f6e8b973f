//! Turns each [`Refusal`] into a finding, with the error that clients see, its cause and the remedy.

use super::disk_finding;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::in_sync;
use crate::admin::view::View;
use capstan_meta::monitor::service::{Refused, Service, ShardService, min_replicas_to_write};
use capstan_proto::ids::NodeId;
use capstan_proto::pairing::PairRole;
use capstan_proto::refusal::Refusal;
use capstan_proto::settings::{FULL_COVERAGE, MIN_IN_SYNC, MIN_REPLICAS_TO_WRITE};

/// Maximum number of shards that one sentence names.
const NAMED_SHARDS_MAX: usize = 3;

/// Returns the findings for all refusals, except for those that the findings on leases and disks describe.
pub(super) fn findings(view: &View, service: &Service) -> Vec<Finding> {
    let of_nodes = service.shards.iter().flat_map(|shard| {
        shard.refusals_by_node().filter_map(move |(node, refusal)| of_node(view, shard, node, refusal))
    });
    let of_cluster = cluster_down(view, service).map(|what| {
        Finding::new(Kind::ClusterDown, Subject::Cluster, what).advise(format!(
            "bring the missing slots back into service; meanwhile, `capstan settings set {FULL_COVERAGE} no` lets the \
             other shards serve"
        ))
    });
    of_cluster.into_iter().chain(of_nodes).collect()
}

/// Returns a clause on the effect and its cause, if shards answer CLUSTERDOWN because of other slots.
pub(super) fn cluster_down(view: &View, service: &Service) -> Option<String> {
    let down = Vec::from_iter(service.refusing(Refusal::ClusterDown));
    let serves_reads = |shard: &&ShardService| shard.refused_by(Refusal::ClusterDown) == Refused::Writes;
    let who = if down.iter().all(serves_reads) { "writes" } else { "clients" };
    let failed = Vec::from_iter(service.shards.iter().filter(|shard| shard.has_failed && shard.slots > 0));
    let cause = match (&failed[..], view.unassigned_slots()) {
        ([], 0) => "some shard has failed".to_owned(),
        ([], 1) => "1 slot has no owner".to_owned(),
        ([], slots) => format!("{slots} slots have no owner"),
        _ => shards_that(&failed, "has failed", "have failed"),
    };
    (!down.is_empty()).then(|| format!("{who} get CLUSTERDOWN from every shard, because {cause}"))
}

/// Returns a clause such as "shards 1, 2 refuse writes (OOM)". `shards` must not be empty.
pub(super) fn effect(shards: &[&ShardService], refusal: Refusal) -> String {
    let refused = match shards.first().map(|shard| shard.refused_by(refusal)) {
        Some(Refused::Commands) | None => "all commands",
        Some(Refused::Writes) => "writes",
        Some(Refused::Connections) => "new connections",
    };
    format!("{} {refused} ({})", shards_that(shards, "refuses", "refuse"), refusal.error())
}

/// Returns a subject and its verb, such as "shard 1 refuses", "shards 1, 2 refuse" or "5 shards refuse".
pub(super) fn shards_that(shards: &[&ShardService], singular: &str, plural: &str) -> String {
    match shards {
        [shard] => format!("shard {} {singular}", shard.number),
        _ if shards.len() > NAMED_SHARDS_MAX => format!("{} shards {plural}", shards.len()),
        _ => {
            let numbers = Vec::from_iter(shards.iter().map(|shard| shard.number.to_string()));
            format!("shards {} {plural}", numbers.join(", "))
        }
    }
}

fn of_node(view: &View, shard: &ShardService, node: NodeId, refusal: Refusal) -> Option<Finding> {
    let (at, subject) = (view.address(node), Subject::node(view, node));
    let effect = effect(&[shard], refusal);
    let is_standby = view.topology.pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Standby);
    let has_disk_finding =
        || view.topology.nodes.get(&node).and_then(|row| disk_finding(view, row)).is_some();
    let (kind, what, advice) = match refusal {
        Refusal::ClusterDown | Refusal::NoLease => return None,
        Refusal::Loading | Refusal::DiskFailed if has_disk_finding() => return None,
        Refusal::TooFewReplicas => return too_few_replicas(view, shard, &effect),
        Refusal::UsersUnconfirmed => (
            Kind::UsersUnconfirmed,
            format!("{effect}: the ACL users of its primary {at} may be outdated"),
            "restore that node's link to the meta group".to_owned(),
        ),
        Refusal::Loading => (
            Kind::Loading,
            format!("node {at} refuses all commands (LOADING): it has not loaded or received its data yet"),
            super::LOADING_ADVICE.to_owned(),
        ),
        Refusal::OutOfMemory => (
            Kind::OutOfMemory,
            format!("{effect}: its primary {at} is at maxmemory, and can evict no key"),
            match view.topology.is_plain() {
                _ if is_standby => "raise the limit with `capstan settings set maxmemory BYTES`: a standby needs room for all of the source's data",
                true => "raise the limit with `capstan settings set maxmemory BYTES`, or delete keys; `capstan keys --big` finds the largest",
                false => "raise the limit with `capstan settings set maxmemory BYTES`, add a shard, or delete keys; `capstan keys --big` finds the largest",
            }
            .to_owned(),
        ),
        Refusal::DiskFailed => (
            Kind::DiskSick,
            format!("{effect}: its primary {at} cannot write to its disk"),
            super::DISK_ADVICE.to_owned(),
        ),
        Refusal::MaxClients => (
            Kind::MaxClients,
            format!("node {at} refuses new connections: it has reached maxclients"),
            "close connections, or raise the limit with `CONFIG SET maxclients COUNT` on one that is open".to_owned(),
        ),
    };
    Some(Finding::new(kind, subject, what).advise(advice))
}

fn too_few_replicas(view: &View, service: &ShardService, effect: &str) -> Option<Finding> {
    let (topology, number) = (&view.topology, service.number);
    let shard = topology.shards.get(&service.id)?;
    let (kind, cause, lowered) = match (in_sync::shortage(view, shard), min_replicas_to_write(topology)) {
        (Some((members, cause)), _) => (Kind::TooFewInSync, cause, format!("{MIN_IN_SYNC} {members}")),
        // The primary counts a stalled member out before the cluster state does.
        (None, 0) => {
            let min = topology.min_in_sync(shard);
            let cause = format!("too few replicas keep up with its primary, and {MIN_IN_SYNC} is {min}");
            (Kind::TooFewInSync, cause, format!("{MIN_IN_SYNC} {}", min.saturating_sub(1)))
        }
        (None, min) => {
            let cause =
                format!("too few replicas keep up with its primary, and {MIN_REPLICAS_TO_WRITE} is {min}");
            let fewer = (min - 1).min(in_sync::running_replicas(view, shard) as u64);
            (Kind::TooFewReplicas, cause, format!("{MIN_REPLICAS_TO_WRITE} {fewer}"))
        }
    };
    Some(Finding::new(kind, Subject::Shard(number), format!("{effect}: {cause}")).advise(format!(
        "bring a replica back, add one with `capstan add-node HOST:PORT --shard {number}`, or accept fewer copies with \
         `capstan settings set {lowered}`"
    )))
}
