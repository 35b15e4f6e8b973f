//! The first line of `capstan status`, of the console and of `capstan top`: what clients get, worst first.
//!
//! It names the error of every refusal, so that an operator can match it with a client's log.

use super::refusals;
use crate::admin::live::figures::exact;
use crate::admin::standby::side::uncopied_slots;
use crate::admin::view::View;
use capstan_meta::monitor::service::{Lease, Service, ShardService};
use capstan_proto::pairing::PairRole;
use capstan_proto::refusal::Refusal;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SLOTS;

const ALL_SLOTS: usize = SLOTS as usize;

/// How well something is doing. Front ends show it with a word or a symbol, and not by colour alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::admin) enum Health {
    Bad,
    Warning,
    Unknown,
    Good,
}

/// Returns how clients are affected, as a sentence without capital letter and full stop. Returns `None` if they
/// are served in full, and the meta group is in control of every primary.
pub(in crate::admin) fn verdict(
    view: &View,
    members: &v1::MembersReply,
    service: &Service,
) -> Option<(Health, String)> {
    if service.shards.is_empty() {
        return Some((Health::Warning, "the cluster has no shard yet".to_owned()));
    }
    let outage = refusals::cluster_down(view, service).or_else(|| not_served(view, service));
    let of_refusal = |refusal| {
        let shards = Vec::from_iter(service.refusing(refusal));
        let is_outage = matches!(refusal, Refusal::ClusterDown | Refusal::NoLease);
        (!is_outage && !shards.is_empty()).then(|| refusals::effect(&shards, refusal))
    };
    let is_fenced = view.topology.pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Fenced);
    let fenced = is_fenced.then(|| "the cluster is fenced, and refuses writes (READONLY)".to_owned());
    let refused = Refusal::ALL.into_iter().filter_map(of_refusal);
    let clauses = Vec::from_iter(outage.into_iter().chain(fenced).chain(refused));
    if !clauses.is_empty() {
        return Some((Health::Bad, clauses.join("; ")));
    }
    describe_doubt(view, service).or_else(|| not_copied(view)).or_else(|| {
        let on_promises = service.count_slots(|shard| shard.lease == Lease::Promises) > 0;
        let caveat = match members.quorum {
            false => Some("no failover is possible".to_owned()),
            true => refusing_replicas(service).or(on_promises.then(|| "a primary has no grant".to_owned())),
        };
        Some((Health::Warning, format!("{}, but {}", all_served(view), caveat?)))
    })
}

/// Returns the clause that says that nothing is down. For a plain group it mentions no slots.
pub(in crate::admin) fn all_served(view: &View) -> &'static str {
    if view.topology.is_plain() { "the primary is serving" } else { "every slot is served" }
}

/// Returns whether the shard has slots, and it is unknown whether its primary serves them.
fn is_in_doubt(shard: &ShardService) -> bool {
    shard.slots > 0 && matches!(shard.lease, Lease::InDoubt | Lease::Awaited)
}

fn out_of_all_slots(slots: usize) -> String {
    format!("{} of {} slots", exact(slots as u64), exact(ALL_SLOTS as u64))
}

/// Describes the slots that have no owner, or whose primary has no lease. A primary that loads has its own clause.
fn not_served(view: &View, service: &Service) -> Option<String> {
    let is_covered =
        |shard: &ShardService| shard.lease != Lease::None || shard.refusals.contains(Refusal::Loading);
    let down =
        out_of_all_slots(ALL_SLOTS.checked_sub(service.count_slots(is_covered)).filter(|slots| *slots > 0)?);
    Some(match service.count_slots(is_in_doubt) {
        _ if view.topology.is_plain() => "the group has no serving primary (READONLY)".to_owned(),
        0 => format!("{down} are not served (CLUSTERDOWN)"),
        more => format!("{down} are not served (CLUSTERDOWN), and {} more may not be", exact(more as u64)),
    })
}

/// Describes the slots of which a standby has no copy yet.
fn not_copied(view: &View) -> Option<(Health, String)> {
    let slots = view.topology.pairing.as_deref().map(uncopied_slots).filter(|slots| *slots > 0)?;
    let slots = out_of_all_slots(slots as usize);
    Some((Health::Warning, format!("{slots} are not copied from the source yet (LOADING)")))
}

fn describe_doubt(view: &View, service: &Service) -> Option<(Health, String)> {
    let doubtful = Vec::from_iter(service.shards.iter().filter(|shard| is_in_doubt(shard)));
    let question = match service.count_slots(is_in_doubt) {
        0 => return None,
        _ if view.topology.is_plain() => "it is not known whether the primary is serving".to_owned(),
        ALL_SLOTS => "it is not known whether any slot is served".to_owned(),
        slots => format!("it is not known whether {} are served", out_of_all_slots(slots)),
    };
    let failed = Vec::from_iter(doubtful.iter().copied().filter(|shard| shard.has_failed));
    Some(if !failed.is_empty() {
        (Health::Bad, format!("{} down or cut off: {question}", refusals::shards_that(&failed, "is", "are")))
    } else if doubtful.iter().all(|shard| shard.lease == Lease::Awaited) {
        (Health::Unknown, "the meta leader is new, and not all nodes have found it yet".to_owned())
    } else {
        (Health::Unknown, question)
    })
}

fn refusing_replicas(service: &Service) -> Option<String> {
    let all = || service.shards.iter().flat_map(|shard| &shard.replica_refusals);
    let found = Refusal::ALL.into_iter().filter(|refusal| all().any(|(_, other)| other == refusal));
    let errors = Vec::from_iter(found.map(Refusal::error)).join(", ");
    let first = all().next()?.0;
    let who = if all().all(|(node, _)| *node == first) { "a replica refuses" } else { "replicas refuse" };
    Some(format!("{who} clients ({errors})"))
}
