//! Judges a cluster's health for `status`, `check`, the console and `top`. It does no I/O.
//!
//! [`service`] tells what clients get from each shard, [`verdict()`] sums that up in one line, and [`assess`]
//! lists the errors, each with its remedy.

pub(super) mod indexes;
mod refusals;
mod rollback;
#[cfg(test)]
mod tests;
mod verdict;

pub(super) use verdict::{Health, all_served, verdict};

use super::client::QUORUM_REMEDY;
use super::finding::{Finding, Kind, Severity, Subject};
use super::view::{DISK_STALL_MS, Report, View};
use super::{in_sync, witnesses};
use crate::output;
use capstan_meta::monitor::service::{Lease, NodeEvidence, Service, ShardService};
use capstan_meta::planner::{disks, replica_validity};
use capstan_proto::copy_state::CopyState;
use capstan_proto::migration::Mark;
use capstan_proto::refusal::Refusals;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rules;
use capstan_proto::settings::{UNFINISHED_RESTORE, VALIDITY_FACTOR};
use capstan_proto::shell;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, ShardRow};

/// The value of the marker of an unfinished restore if the time of its backup is unknown.
pub(super) const UNKNOWN_BACKUP_TIME_MS: u64 = 1;
const LOADING_ADVICE: &str = "wait; the node's log shows its progress";
const DISK_ADVICE: &str = "free space or repair the disk; the node resumes by itself";
const STALLED_DISK_ADVICE: &str = "check the disk, and what else uses it";
const SYNC_ADVICE: &str = "wait; if this lasts, read the replica's log";

/// Returns what clients get from each shard.
pub(super) fn service(view: &View) -> Service {
    let lease_of = |shard: &ShardRow| {
        if view.holds_lease(shard.primary) {
            Lease::Grant
        } else if view.ahead.contains_key(&shard.primary) {
            Lease::None
        } else if view.leader_is_new && !view.reports.contains_key(&shard.primary) {
            Lease::Awaited
        } else if view.says_it_serves(shard) {
            Lease::Promises
        } else if view.may_be_serving(shard) {
            Lease::InDoubt
        } else {
            Lease::None
        }
    };
    let evidence_of = |row: &NodeRow| {
        let in_heartbeat = || current_report(view, row)?.health.refusals.map(Refusals::from_wire);
        let refusals = view.says_refusing.get(&row.id).copied().or_else(in_heartbeat);
        NodeEvidence { refusals, disk: wal_status(view, row) }
    };
    Service::judge(&view.topology, lease_of, evidence_of)
}

/// Returns what clients get from each shard, and the cluster's current errors.
pub(super) fn assess(view: &View, members: &v1::MembersReply) -> (Service, Vec<Finding>) {
    let service = service(view);
    let mut findings = Vec::from_iter(no_quorum(view, members));
    findings.extend(rollback::finding(view));
    findings.extend(refusals::findings(view, &service));
    findings.extend(meta_findings(view, members));
    for judged in &service.shards {
        let Some(shard) =
            view.topology.shards.get(&judged.id).filter(|shard| !rollback::is_outdated(view, shard))
        else {
            continue;
        };
        findings.extend(lease_finding(view, members, shard, judged));
        findings.extend(failover_findings(view, members, shard));
    }
    let ownerless = view.unassigned_slots();
    findings.extend(emptying_finding(view));
    if ownerless > 0 && !view.topology.nodes.is_empty() && !view.has_member_ahead() {
        let what = format!("some keys cannot be read or written: {ownerless} slots belong to no shard");
        let finding = Finding::new(Kind::OwnerlessSlots, Subject::Cluster, what);
        findings.push(finding.advise(match view.topology.shards.is_empty() {
            true => "`capstan create` forms a cluster",
            false => "`capstan repair` spreads them over the shards; `capstan add-slots` assigns them to one",
        }));
    }
    for (node, report) in &view.reports {
        let hangs_ms = report.health.disk_ms;
        if hangs_ms >= DISK_STALL_MS {
            let (address, hangs) = (view.address(*node), output::duration(hangs_ms));
            let what = format!("writes may wait at node {address}: its disk has been stalled for {hangs}");
            let finding = Finding::new(Kind::DiskHangs, Subject::node(view, *node), what);
            findings.push(finding.advise(STALLED_DISK_ADVICE));
        }
        findings.extend(view.topology.nodes.get(node).and_then(|row| disk_finding(view, row)));
    }
    findings.extend(indexes::findings(view, Severity::Error));
    findings.extend(unfinished_restore(view));
    (service, findings)
}

/// Returns the heartbeat of the node's current incarnation, or `None` if the node is dead or unreachable.
fn current_report<'v>(view: &'v View, row: &NodeRow) -> Option<&'v Report> {
    let is_reachable = !row.dead && view.unreachable_for(row.id).is_none();
    view.reports.get(&row.id).filter(|report| is_reachable && report.incarnation == Some(row.incarnation))
}

fn wal_status<'v>(view: &'v View, row: &NodeRow) -> Option<&'v v1::DiskLog> {
    current_report(view, row)?.disk.as_ref()
}

pub(super) fn disk_finding(view: &View, row: &NodeRow) -> Option<Finding> {
    let address = view.address(row.id);
    let found = |kind, what: String| Finding::new(kind, Subject::node(view, row.id), what);
    if let Some(why) = view.unreadable(row.id).filter(|_| !view.is_lost(row)) {
        let finding = found(Kind::Unreadable, format!("node {address} cannot start: {why}"));
        return Some(finding.advise("on its host, `capstan inspect DIR` shows the damaged files"));
    }
    let disk = wal_status(view, row)?;
    if disk.loading {
        let what = format!("node {address} refuses all commands (LOADING): it is loading its data from disk");
        return Some(found(Kind::Loading, what).advise(LOADING_ADVICE));
    }
    let effect = match view.topology.led_by(row.id) {
        Some(shard) => format!("shard {} refuses writes (MISCONF) at", shard.number),
        None => "new data is not saved at".to_owned(),
    };
    let what = format!("{effect} node {address}: its disk refuses writes ({})", disk.trouble);
    (!disk.trouble.is_empty()).then(|| found(Kind::DiskSick, what).advise(DISK_ADVICE))
}

/// Returns whether the node reports a WAL that belongs to its shard.
fn has_shard_wal(view: &View, row: &NodeRow) -> bool {
    wal_status(view, row).zip(row.shard).is_some_and(|(disk, shard)| disk.shard == shard.0[..])
}

/// Returns whether the node's current incarnation is reachable and has finished loading from disk.
fn has_loaded(view: &View, row: &NodeRow) -> bool {
    let report = view.reports.get(&row.id).filter(|report| report.incarnation == Some(row.incarnation));
    !row.dead
        && view.unreachable_for(row.id).is_none()
        && report.is_some_and(|report| report.disk.as_ref().is_none_or(|disk| !disk.loading))
}

/// Returns whether the shard has no copy left: its primary was declared lost, and each remaining holder has
/// reported that it has none of the shard's data (rule `wait-for-holders`).
pub(super) fn has_no_copy(view: &View, shard: &ShardRow) -> bool {
    disks::has_no_copy(&view.topology, shard, Rules::ALL, |row| {
        has_loaded(view, row) && !has_shard_wal(view, row)
    })
}

/// Returns advice for a shard without a primary: which nodes it waits for, and how to end the wait.
fn waiting_advice(view: &View, shard: &ShardRow) -> Option<String> {
    if let Some(advice) = witnesses::fence_advice(view, shard) {
        return Some(advice);
    }
    if has_no_copy(view, shard) {
        return Some(
            "every copy is lost: `capstan repair` brings its slots back into service, empty".to_owned(),
        );
    }
    let is_heard = shard.witness_set.listed().iter().any(|it| view.witness_report(shard, it).is_some());
    if view.may_be_serving(shard) {
        let reconnect =
            "restore the primary's link to the meta group; a replica takes over only if it keeps up";
        return Some(if is_heard || view.says_it_serves(shard) {
            reconnect.to_owned()
        } else {
            witnesses::explanation(view, shard).advice
        });
    }
    let holders = disks::holders(&view.topology, shard);
    let is_away = |row: &&NodeRow| row.dead || view.unreachable_for(row.id).is_some();
    let away: Vec<String> = holders.into_iter().filter(is_away).map(|row| view.address(row.id)).collect();
    let (names, number) = (away.join(", "), shard.number);
    let mut advice = match away[..] {
        [] => return in_sync::waiting_advice(view, shard).or_else(|| floor_advice(view, shard)),
        [_] => format!(
            "it waits for {names}, whose disk may have newer data: start that node, or run `capstan lost {}` if it \
             is gone for good",
            shell::word(&names)
        ),
        _ => format!(
            "it waits for {names}, whose disks may have newer data: start those nodes, or run `capstan lost NODE` for \
             each that is gone for good"
        ),
    };
    let mut members = [&shard.primary].into_iter().chain(&shard.replicas);
    if members.any(|id| view.topology.nodes.get(id).is_some_and(|row| has_loaded(view, row))) {
        advice += &format!("; `capstan failover {number} --force` promotes the best running copy");
    }
    Some(advice)
}

/// Returns a finding if the owners of some slots may be waiting for the keys of other shards.
fn emptying_finding(view: &View) -> Option<Finding> {
    let marked = view.topology.open.iter().filter(|(_, mark)| mark.is_emptying());
    let ranges = SlotRange::of(&marked.map(|((slot, _), _)| *slot).collect());
    let list = Vec::from_iter(ranges.iter().map(ToString::to_string)).join(" ");
    let what = format!(
        "writes can wait or fail, because half-moved slots are still open at other shards than their owners: {list}"
    );
    let found = Finding::new(Kind::OpenSlots, Subject::Cluster, what);
    (!ranges.is_empty())
        .then(|| found.advise("run `capstan repair`, unless a tool is still moving their keys"))
}

/// Returns advice if the shard has running replicas, but all of them are below its floor.
fn floor_advice(view: &View, shard: &ShardRow) -> Option<String> {
    let replicas = shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id));
    let running = replicas.filter(|row| row.whole && has_loaded(view, row));
    let best = running.filter_map(|row| view.reports.get(&row.id)?.position).max()?;
    (Some(best) < shard.floor).then(|| {
        format!(
            "no replica takes over by itself, because each has missed keys that moved to or from this shard; \
             `capstan failover {} --force` promotes the best running copy",
            shard.number
        )
    })
}

fn no_quorum(view: &View, members: &v1::MembersReply) -> Option<Finding> {
    let effect = match view.topology.shards.values().any(|shard| shard.witness_set.may_serve()) {
        _ if members.quorum => return None,
        true => {
            "there is no failover or other change, and a shard stops if one of its nodes or witnesses restarts"
        }
        false => "nothing can change, and primaries stop serving when their leases expire",
    };
    let what = format!("{effect}: the meta group has no quorum");
    Some(Finding::new(Kind::NoQuorum, Subject::Cluster, what).advise(QUORUM_REMEDY))
}

fn meta_findings(view: &View, members: &v1::MembersReply) -> Vec<Finding> {
    let mut findings = Vec::new();
    let leader = members.members.iter().find(|member| member.leader);
    if let Some((v1::Member { id, address, .. }, stall_ms)) = leader.zip(view.leader_stall_ms) {
        let what = format!(
            "no lease is renewed: meta server {id} at {address} is the leader, but has answered no heartbeat for {}",
            output::duration(stall_ms)
        );
        let finding = Finding::new(Kind::MetaStalled, Subject::MetaServer(address.clone()), what);
        findings.push(finding.advise("if this lasts, restart that server"));
    }
    for v1::Member { id, address, reachable, disk_hangs_ms, lag, .. } in &members.members {
        let (kind, cause, advice) = if !reachable {
            (Kind::MetaSilent, "is unreachable".to_owned(), "start it, or restore its network")
        } else if *disk_hangs_ms >= DISK_STALL_MS {
            let cause = format!("has had a stalled disk for {}", output::duration(*disk_hangs_ms));
            (Kind::DiskHangs, cause, STALLED_DISK_ADVICE)
        } else if members.quorum && *lag > 0 {
            let entries = if *lag == 1 { "entry" } else { "entries" };
            let advice =
                "stop no other meta server until it has caught up; if the lag stays, check its link and disk";
            (Kind::MetaBehind, format!("is {lag} Raft log {entries} behind the leader"), advice)
        } else {
            continue;
        };
        let what = format!("failovers depend on fewer servers: meta server {id} at {address} {cause}");
        findings.push(Finding::new(kind, Subject::MetaServer(address.clone()), what).advise(advice));
    }
    findings
}

/// Returns a finding if the shard has slots or is the target of an open slot, and its primary lacks a grant that it should have.
fn lease_finding(
    view: &View,
    members: &v1::MembersReply,
    shard: &ShardRow,
    judged: &ShardService,
) -> Option<Finding> {
    let is_target = || {
        let mut marks = view.topology.open.iter();
        marks.any(|((_, at), mark)| {
            *mark == Mark::Migrating { to: shard.id } || *at == shard.id && mark.is_emptying()
        })
    };
    let finding = match judged.lease {
        _ if judged.slots == 0 && !is_target() => return None,
        Lease::Grant | Lease::Awaited => return None,
        Lease::Promises | Lease::InDoubt if !members.quorum => return None,
        // A new meta leader is about to grant a lease to a primary that serves.
        Lease::Promises if view.leader_is_new => return None,
        Lease::Promises | Lease::InDoubt => {
            witnesses::may_be_serving(view, shard, &why_no_lease(view, shard))
        }
        Lease::None if !members.quorum => return Some(witnesses::not_served_in_outage(view, shard)),
        Lease::None => {
            let (number, primary, why) =
                (shard.number, view.address(shard.primary), why_no_lease(view, shard));
            let what =
                format!("shard {number} serves no client: its primary {primary} holds no lease ({why})");
            Finding::new(Kind::NotServed, Subject::Shard(number), what)
        }
    };
    let look_into_it = || format!("if this lasts, see `capstan why {}`", shard.number);
    Some(finding.advise(waiting_advice(view, shard).unwrap_or_else(look_into_it)))
}

/// Returns the findings on what delays a failover of the shard, or would make it lose writes.
fn failover_findings(view: &View, members: &v1::MembersReply, shard: &ShardRow) -> Vec<Finding> {
    let number = shard.number;
    let mut findings = Vec::from_iter(witnesses::fenced(view, shard).filter(|_| members.quorum));
    let replicas: Vec<&NodeRow> =
        shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id)).collect();
    if !replicas.is_empty() && replicas.iter().all(|row| view.is_lost(row)) {
        let what = format!("shard {number} cannot fail over: every replica is lost permanently");
        let finding = Finding::new(Kind::ReplicasLost, Subject::Shard(number), what);
        findings.push(finding.advise(format!("add one with `capstan add-node HOST:PORT --shard {number}`")));
    }
    // Without a quorum there are no current heartbeats to judge replicas by.
    let known = replicas.into_iter().filter(|row| members.quorum && !view.is_lost(row));
    findings.extend(known.filter_map(|row| replica_finding(view, shard, row)));
    findings.extend(in_sync::finding(view, shard));
    findings
}

fn replica_finding(view: &View, shard: &ShardRow, row: &NodeRow) -> Option<Finding> {
    let replica = view.address(row.id);
    let lost =
        format!("if its host is gone for good, run `capstan lost {quoted}`", quoted = shell::word(&replica));
    let (kind, why, advice) = match view.unreachable_for(row.id) {
        _ if view.unreadable(row.id).is_some() => return None,
        _ if row.dead => {
            (Kind::Dead, format!("node {replica} is not running"), format!("start it again; {lost}"))
        }
        Some(silent) => (Kind::Silent, format!("replica {replica} has been unreachable {silent}"), lost),
        None if view.is_silent_and_behind(row) => {
            (Kind::Silent, format!("replica {replica} is unreachable"), lost)
        }
        None if !row.whole => {
            let why = match has_shard_wal(view, row) {
                true => "has loaded its data from disk, but has not caught up with a primary since",
                false => "has not finished its full sync",
            };
            (Kind::NoCopy, format!("replica {replica} {why}"), SYNC_ADVICE.to_owned())
        }
        None => return copy_finding(view, shard, row),
    };
    let what = format!("shard {} has one copy fewer: {why}", shard.number);
    Some(Finding::new(kind, Subject::node(view, row.id), what).advise(advice))
}

/// Returns the finding on a running replica that has had a complete copy.
fn copy_finding(view: &View, shard: &ShardRow, row: &NodeRow) -> Option<Finding> {
    let (replica, number, port) = (view.address(row.id), shard.number, row.addresses.peer_port);
    let reconnect = "restore its link to the primary's peer port".to_owned();
    let is_passed_over =
        |why: &str| format!("shard {number} will not fail over to {replica} by itself: {why}");
    let would_lose =
        |why: &str| format!("a failover of shard {number} could lose writes: replica {replica} {why}");
    let lacks_writes = |why: &str| match replica_validity::limit(&view.topology) {
        Some(_) if !row.is_recorded_in_sync() => is_passed_over(&format!("it {why} and misses writes")),
        Some(_) | None => would_lose(why),
    };
    let (kind, what, advice) = match view.copy_state(row) {
        _ if is_stale(view, row) => (
            Kind::Disconnected,
            is_passed_over(&format!(
                "it has been disconnected from its primary for longer than {VALIDITY_FACTOR} allows"
            )),
            format!(
                "restore its link, or start the primary; `capstan failover {number} --force` gives up the writes that it lacks"
            ),
        ),
        CopyState::Disconnected => {
            (Kind::Disconnected, lacks_writes("is disconnected from its primary"), reconnect)
        }
        CopyState::Loading | CopyState::Syncing | CopyState::CatchingUp => {
            (Kind::Behind, lacks_writes("has not caught up with its primary yet"), SYNC_ADVICE.to_owned())
        }
        _ if shard.has_dropped(row) => (
            Kind::NotAWitness,
            is_passed_over("it is not a witness of its primary"),
            format!("make sure that the primary reaches the meta group, and this replica's peer port {port}"),
        ),
        CopyState::LinkDown if view.holds_lease(shard.primary) => {
            (Kind::Disconnected, would_lose("is disconnected from its primary"), reconnect)
        }
        // An unserved shard, the indexes and the in-sync set have findings of their own.
        CopyState::LinkDown
        | CopyState::BuildingIndexes
        | CopyState::NotPromotable
        | CopyState::WritingCheckpoint
        | CopyState::Ready => return None,
    };
    Some(Finding::new(kind, Subject::node(view, row.id), what).advise(advice))
}

/// Returns whether, at the primary's last heartbeat, the replica's link had been down too long for an
/// automatic promotion.
fn is_stale(view: &View, row: &NodeRow) -> bool {
    let shard = row.shard.and_then(|id| view.topology.shards.get(&id));
    let reports = shard.and_then(|shard| view.reports.get(&shard.primary)).zip(view.reports.get(&row.id));
    reports.zip(replica_validity::limit(&view.topology)).is_some_and(|((primary, replica), limit)| {
        u128::from(replica.health.link_down_ms.saturating_sub(primary.heartbeat_age_ms)) > limit.as_millis()
    })
}

/// Explains why the shard's primary holds no lease, as far as the meta leader knows.
fn why_no_lease(view: &View, shard: &ShardRow) -> String {
    let Some(primary) = view.topology.nodes.get(&shard.primary) else { return "it is unknown".to_owned() };
    if view.unreadable(primary.id).is_some() {
        return "it cannot read its data".to_owned();
    }
    if primary.dead {
        return "its process has exited".to_owned();
    }
    if let Some(process) = view.waiting.get(&primary.id) {
        return format!("it {}, and waits to register", process.restart.describe());
    }
    if let Some(silent) = view.unreachable_for(primary.id) {
        return format!("unreachable {silent}");
    }
    if primary.incarnation != shard.incarnation {
        let why = match wal_status(view, primary) {
            Some(disk) if disk.loading => "it is loading its data from disk",
            Some(disk) if !disk.shard.is_empty() => {
                "it has restarted, and another member may have newer data"
            }
            Some(_) | None => "it came back empty, and waits for a replica that may have the data",
        };
        return why.to_owned();
    }
    let refused = view.reports.get(&primary.id).map(|report| report.refused_why.clone());
    refused.filter(|why| !why.is_empty()).unwrap_or_else(|| "it has not requested one yet".to_owned())
}

/// Returns a finding if a restore has begun to replace keys and has not finished.
pub(super) fn unfinished_restore(view: &View) -> Option<Finding> {
    let taken_ms = Some(view.topology.setting_number(UNFINISHED_RESTORE)).filter(|taken_ms| *taken_ms > 0)?;
    let backup = match taken_ms {
        UNKNOWN_BACKUP_TIME_MS => "a backup".to_owned(),
        _ => format!("the backup of {}", output::time(taken_ms)),
    };
    let what = format!(
        "some slots may hold restored keys, and others what they held before: the restore of {backup} has not finished"
    );
    Some(Finding::new(Kind::UnfinishedRestore, Subject::Cluster, what).advise(
        "unless it still runs, `capstan backup restore DIR --replace` completes it, and `capstan backup accept-partial` keeps the data as it is",
    ))
}
