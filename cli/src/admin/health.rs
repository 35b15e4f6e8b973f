//! What is wrong with a cluster, and what to do about it. Pure: `status` and `check` show the same judgement.
//!
//! A finding has a kind and a subject that stay while its words change, so that whoever watches is told of it once.

use super::view::{self, DISK_HANGS_MS, View};
use crate::output;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{NodeRow, ShardRow};
use serde::Serialize;

/// Something that an operator should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// For programs.
    pub(super) kind: &'static str,
    /// A node or a meta server by its address, a shard by its number, or nothing in particular.
    pub(super) about: String,
    /// What is the matter.
    pub(super) what: String,
    /// What to do; empty if it passes by itself.
    pub(super) advice: String,
}

impl Finding {
    pub(super) fn new(kind: &'static str, about: impl ToString, what: impl Into<String>) -> Self {
        Self { kind, about: about.to_string(), what: what.into(), advice: String::new() }
    }

    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// What stays the same for as long as it lasts.
    pub(super) fn key(&self) -> (&'static str, &str) {
        (self.kind, &self.about)
    }

    /// In one line.
    pub(super) fn line(&self) -> String {
        match self.advice.is_empty() {
            true => self.what.clone(),
            false => format!("{}; {}", self.what, self.advice),
        }
    }
}

/// Slots by what is known of their primary.
#[derive(Default)]
pub(super) struct Served {
    pub(super) now: usize,
    /// Their primary has not reported to a new meta leader yet: it serves under the last one's lease.
    pub(super) perhaps: usize,
}

/// All that is wrong now.
pub(super) fn wrong(view: &View, members: &v1::MembersReply) -> (Served, Vec<Finding>) {
    let mut findings = of_meta(members);
    let mut served = Served::default();
    for shard in view.shards() {
        of_shard(view, shard, members.quorum, (&mut served, &mut findings));
    }
    let ownerless = view.unassigned_slots();
    if ownerless > 0 && !view.topology.nodes.is_empty() {
        let finding = Finding::new("ownerless-slots", "", format!("{ownerless} slots belong to no shard"));
        findings.push(finding.advise(match view.topology.shards.is_empty() {
            true => "`capstan create` forms a cluster",
            false => "`capstan repair` shares them out, `capstan add-slots` gives them to one",
        }));
    }
    for (node, report) in &view.reports {
        let hangs_ms = report.health.disk_ms;
        if hangs_ms >= DISK_HANGS_MS {
            let (address, hangs) = (view.address(*node), output::duration(hangs_ms));
            let what = format!("node {address}: its disk has not answered for {hangs}");
            findings.push(Finding::new("disk-hangs", address, what));
        }
    }
    (served, findings)
}

/// What is wrong with the meta group.
fn of_meta(members: &v1::MembersReply) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !members.quorum {
        let what = "the meta group has no quorum: nothing can change, and leases end";
        findings.push(Finding::new("no-quorum", "", what));
    }
    for v1::Member { id, address, reachable, disk_hangs_ms, .. } in &members.members {
        if !reachable {
            let what = format!("meta server {id} at {address} does not answer");
            findings.push(Finding::new("meta-silent", address, what));
        } else if *disk_hangs_ms >= DISK_HANGS_MS {
            let hangs = output::duration(*disk_hangs_ms);
            let what = format!("meta server {id} at {address}: its disk has not answered for {hangs}");
            findings.push(Finding::new("disk-hangs", address, what));
        }
    }
    findings
}

/// Whether a shard is served, and what is wrong with its members.
fn of_shard(
    view: &View,
    shard: &ShardRow,
    quorum: bool,
    (served, findings): (&mut Served, &mut Vec<Finding>),
) {
    let (slots, number) = (view::count(&view.topology.runs_of(shard.id)), shard.number);
    if view.holds_lease(shard.primary) {
        served.now += slots;
    } else if view.leader_is_new && !view.reports.contains_key(&shard.primary) {
        served.perhaps += slots;
    } else if slots > 0 && quorum {
        let (primary, why) = (view.address(shard.primary), why_no_lease(view, shard));
        let what = format!("shard {number}: its primary {primary} holds no lease ({why})");
        findings.push(Finding::new("not-served", number, what));
    }
    let replicas: Vec<&NodeRow> =
        shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id)).collect();
    if !replicas.is_empty() && replicas.iter().all(|row| view.is_lost(row)) {
        let what = format!("shard {number}: every replica is lost for good");
        let finding = Finding::new("replicas-lost", number, what);
        findings
            .push(finding.advise(format!("give it another: `capstan add-node HOST:PORT --shard {number}`")));
    }
    // Without a quorum nobody hears of anybody.
    let known = replicas.into_iter().filter(|row| quorum && !view.is_lost(row));
    findings.extend(known.filter_map(|row| of_replica(view, row)));
}

fn of_replica(view: &View, row: &NodeRow) -> Option<Finding> {
    let replica = view.address(row.id);
    let lost = format!("if its machine is gone for good: `capstan lost {replica}`");
    let found = |kind, what| Some(Finding::new(kind, &replica, what));
    match view.silent_for(row.id) {
        _ if row.dead => found("dead", format!("node {replica} is dead")).map(|found| found.advise(lost)),
        Some(silent) => {
            found("silent", format!("replica {replica} is silent {silent}")).map(|found| found.advise(lost))
        }
        None if !row.whole => {
            found("no-copy", format!("replica {replica} holds no complete copy yet: no failover can use it"))
        }
        None if !view.is_whole(row) => found(
            "behind",
            format!(
                "replica {replica} has not caught up with its primary yet: a failover now would lose what it lacks"
            ),
        ),
        None => None,
    }
}

/// Why nobody serves a shard, as far as the meta leader knows.
fn why_no_lease(view: &View, shard: &ShardRow) -> String {
    let Some(primary) = view.topology.nodes.get(&shard.primary) else { return "it is unknown".to_owned() };
    if primary.dead {
        return "its process has ended".to_owned();
    }
    if let Some(silent) = view.silent_for(primary.id) {
        return format!("silent {silent}");
    }
    if primary.incarnation != shard.incarnation {
        return "it came back empty, and waits for a replica that may have the data".to_owned();
    }
    let refused = view.reports.get(&primary.id).map(|report| report.refused_why.clone());
    refused.filter(|why| !why.is_empty()).unwrap_or_else(|| "it has asked for none yet".to_owned())
}
