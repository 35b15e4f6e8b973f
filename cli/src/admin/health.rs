//! Finds a cluster's problems, and the advice for each, for both `status` and `check`. It does no I/O.

use super::client::QUORUM_REMEDY;
use super::finding::{Finding, Kind};
use super::view::{self, DISK_STALL_MS, View};
use super::{in_sync, witnesses};
use crate::output;
use capstan_meta::planner::{disks, replica_validity};
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rules;
use capstan_proto::settings::{UNFINISHED_RESTORE, VALIDITY_FACTOR};
use capstan_proto::topology::{NodeRow, ShardRow};

/// Slot counts, by what is known about the lease of each slot's primary.
#[derive(Default)]
pub(super) struct ServedSlots {
    /// Slots whose primary holds a grant.
    pub(super) confirmed: usize,
    /// Slots whose primary has not reported to a new meta leader yet. It may still serve under a lease from
    /// the previous leader.
    pub(super) unconfirmed: usize,
    /// Slots whose primary has no grant, but may be serving on promises.
    pub(super) on_promises: usize,
    /// Those of `on_promises` whose primary has itself said that it serves.
    pub(super) confirmed_by_primary: usize,
}

/// Returns the number of served slots and the cluster's current problems.
pub(super) fn assess(view: &View, members: &v1::MembersReply) -> (ServedSlots, Vec<Finding>) {
    let mut findings = meta_findings(view, members);
    let mut served = ServedSlots::default();
    for shard in view.shards() {
        assess_shard(view, shard, members.quorum, (&mut served, &mut findings));
    }
    let ownerless = view.unassigned_slots();
    if ownerless > 0 && !view.topology.nodes.is_empty() {
        let finding = Finding::new(Kind::OwnerlessSlots, "", format!("{ownerless} slots belong to no shard"));
        findings.push(finding.advise(match view.topology.shards.is_empty() {
            true => "`capstan create` forms a cluster",
            false => "`capstan repair` spreads them over the shards; `capstan add-slots` assigns them to one",
        }));
    }
    for (node, report) in &view.reports {
        let hangs_ms = report.health.disk_ms;
        if hangs_ms >= DISK_STALL_MS {
            let (address, hangs) = (view.address(*node), output::duration(hangs_ms));
            let what = format!("node {address}: its disk has been stalled for {hangs}");
            findings.push(Finding::new(Kind::DiskHangs, address, what));
        }
        findings.extend(view.topology.nodes.get(node).and_then(|row| disk_finding(view, row)));
    }
    findings.extend(unfinished_restore(view));
    (served, findings)
}

/// Returns the WAL status reported by the node's current incarnation, or `None` if the node is dead or
/// unreachable.
fn wal_status<'v>(view: &'v View, row: &NodeRow) -> Option<&'v v1::DiskLog> {
    let is_reachable = !row.dead && view.unreachable_for(row.id).is_none();
    view.reports
        .get(&row.id)
        .filter(|report| is_reachable && report.incarnation == Some(row.incarnation))?
        .disk
        .as_ref()
}

pub(super) fn disk_finding(view: &View, row: &NodeRow) -> Option<Finding> {
    let address = view.address(row.id);
    if let Some(why) = view.unreadable(row.id).filter(|_| !view.is_lost(row)) {
        return Some(Finding::new(Kind::Unreadable, &address, format!("node {address} cannot start: {why}")));
    }
    let disk = wal_status(view, row)?;
    if disk.loading {
        return Some(Finding::new(
            Kind::Loading,
            &address,
            format!("node {address} is loading its data from disk"),
        ));
    }
    let what = format!("node {address}: its disk refuses writes ({})", disk.trouble);
    (!disk.trouble.is_empty()).then(|| {
        Finding::new(Kind::DiskSick, &address, what)
            .advise("free space or repair the disk; the node resumes by itself")
    })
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
        [] => return in_sync::waiting_advice(view, shard),
        [_] => format!(
            "it waits for {names}, whose disk may have newer data: start that node, or run `capstan lost {names}` if it \
             is gone for good"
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

fn meta_findings(view: &View, members: &v1::MembersReply) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !members.quorum {
        let effect = match view.topology.shards.values().any(|shard| shard.witness_set.may_serve()) {
            true => {
                "there is no failover or other change, and a shard stops if one of its nodes or witnesses restarts"
            }
            false => "nothing can change, and primaries stop serving when their leases expire",
        };
        let what = format!("the meta group has no quorum: {effect}");
        findings.push(Finding::new(Kind::NoQuorum, "", what).advise(QUORUM_REMEDY));
    }
    let leader = members.members.iter().find(|member| member.leader);
    if let Some((v1::Member { id, address, .. }, stall_ms)) = leader.zip(view.leader_stall_ms) {
        let what = format!(
            "meta server {id} at {address} is the leader, but has answered no heartbeat for {}: no lease is renewed",
            output::duration(stall_ms)
        );
        findings.push(
            Finding::new(Kind::MetaStalled, address, what).advise("if this lasts, restart that server"),
        );
    }
    for v1::Member { id, address, reachable, disk_hangs_ms, lag, .. } in &members.members {
        if !reachable {
            let what = format!("meta server {id} at {address} is unreachable");
            findings.push(Finding::new(Kind::MetaSilent, address, what));
        } else if *disk_hangs_ms >= DISK_STALL_MS {
            let hangs = output::duration(*disk_hangs_ms);
            let what = format!("meta server {id} at {address}: its disk has been stalled for {hangs}");
            findings.push(Finding::new(Kind::DiskHangs, address, what));
        } else if members.quorum && *lag > 0 {
            let entries = if *lag == 1 { "entry" } else { "entries" };
            let what = format!("meta server {id} at {address} is {lag} Raft log {entries} behind the leader");
            let advice =
                "stop no other meta server until it has caught up; if the lag stays, check its link and disk";
            findings.push(Finding::new(Kind::MetaBehind, address, what).advise(advice));
        }
    }
    findings
}

/// Adds the shard's slots to `served` if they are served, and its problems to `findings`.
fn assess_shard(
    view: &View,
    shard: &ShardRow,
    quorum: bool,
    (served, findings): (&mut ServedSlots, &mut Vec<Finding>),
) {
    let (slots, number) = (view::count(&view.topology.runs_of(shard.id)), shard.number);
    if view.holds_lease(shard.primary) {
        served.confirmed += slots;
    } else if view.leader_is_new && !view.reports.contains_key(&shard.primary) {
        served.unconfirmed += slots;
    } else if view.says_it_serves(shard) || view.may_be_serving(shard) {
        served.on_promises += slots;
        served.confirmed_by_primary += if view.says_it_serves(shard) { slots } else { 0 };
        // A new meta leader is about to grant a lease to a primary that serves.
        if slots > 0 && quorum && !(view.leader_is_new && view.says_it_serves(shard)) {
            let found = witnesses::may_be_serving(view, shard, &why_no_lease(view, shard));
            findings.push(found.advise(waiting_advice(view, shard).unwrap_or_default()));
        }
    } else if slots > 0 && !quorum {
        findings.push(witnesses::not_served_in_outage(view, shard));
    } else if slots > 0 {
        let (primary, why) = (view.address(shard.primary), why_no_lease(view, shard));
        let what = format!("shard {number}: its primary {primary} holds no lease ({why})");
        findings.push(
            Finding::new(Kind::NotServed, number, what)
                .advise(waiting_advice(view, shard).unwrap_or_default()),
        );
    }
    findings.extend(witnesses::fenced(view, shard).filter(|_| quorum));
    let replicas: Vec<&NodeRow> =
        shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id)).collect();
    if !replicas.is_empty() && replicas.iter().all(|row| view.is_lost(row)) {
        let what = format!("shard {number}: every replica is lost permanently");
        let finding = Finding::new(Kind::ReplicasLost, number, what);
        findings.push(finding.advise(format!("add one with `capstan add-node HOST:PORT --shard {number}`")));
    }
    // Without a quorum there are no current heartbeats to judge replicas by.
    let known = replicas.into_iter().filter(|row| quorum && !view.is_lost(row));
    findings.extend(known.filter_map(|row| replica_finding(view, shard, row)));
    findings.extend(in_sync::finding(view, shard));
}

fn replica_finding(view: &View, shard: &ShardRow, row: &NodeRow) -> Option<Finding> {
    let replica = view.address(row.id);
    let lost = format!("if its host is gone for good, run `capstan lost {replica}`");
    let found = |kind, what| Some(Finding::new(kind, &replica, what));
    match view.unreachable_for(row.id) {
        _ if view.unreadable(row.id).is_some() => None,
        _ if row.dead => found(Kind::Dead, format!("node {replica} is not running"))
            .map(|found| found.advise(format!("start it again; {lost}"))),
        Some(silent) => found(Kind::Silent, format!("replica {replica} has been unreachable {silent}"))
            .map(|found| found.advise(lost)),
        None if view.is_silent_and_behind(row) => found(Kind::Silent, format!("replica {replica} is unreachable")),
        None if !row.whole && has_shard_wal(view, row) => found(
            Kind::NoCopy,
            format!(
                "replica {replica} has loaded its data from disk, but has not caught up with a primary since"
            ),
        ),
        None if !row.whole => found(
            Kind::NoCopy,
            format!("replica {replica} has not finished its full sync: it cannot be promoted yet"),
        ),
        None if is_stale(view, row) => found(
            Kind::Disconnected,
            format!(
                "replica {replica} has been disconnected from its primary for longer than {VALIDITY_FACTOR} allows: it will not be promoted automatically"
            ),
        )
        .map(|found| {
            found.advise("restore its link, or start the primary; `capstan failover SHARD --force` gives up the writes that it lacks")
        }),
        None if row.holding.missed_writes && replica_validity::limit(&view.topology).is_none() => found(
            Kind::Disconnected,
            format!(
                "replica {replica} is disconnected from its primary: a failover now would lose the writes that it misses"
            ),
        ),
        None if row.holding.missed_writes => found(
            Kind::Disconnected,
            format!(
                "replica {replica} is disconnected from its primary and misses writes: it will not be promoted automatically"
            ),
        ),
        None if !view.is_synced(row) => found(
            Kind::Behind,
            format!(
                "replica {replica} has not caught up with its primary yet: a failover now would lose what it lacks"
            ),
        ),
        None if shard.has_dropped(row) => found(
            Kind::NotAWitness,
            format!("replica {replica} is not a witness of its primary: it will not be promoted automatically"),
        )
        .map(|found| {
            let port = row.addresses.peer_port;
            found.advise(format!("make sure that the primary reaches the meta group, and this replica's peer port {port}"))
        }),
        None => None,
    }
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
    let what = format!(
        "the restore of the backup of {} has not finished: some slots may hold the backup's keys, others what they held before",
        output::time(taken_ms)
    );
    Some(Finding::new(Kind::UnfinishedRestore, "", what).advise(
        "unless it still runs, `capstan backup restore DIR --replace` completes it, and `capstan backup accept-partial` keeps the data as it is",
    ))
}
