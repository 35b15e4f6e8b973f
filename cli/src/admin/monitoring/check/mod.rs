//! `capstan check`: errors and warnings, each with advice.
//!
//! Errors come from [`health`], which `status` shows too. Warnings are found here. In JSON they are `wrong`
//! and `soon`.

mod aside;
pub(in crate::admin) mod backups;
pub(super) mod certificates;
pub(in crate::admin) mod differences;
pub(in crate::admin) mod gateway;
mod migrations;
mod passwords;
pub(in crate::admin) mod placement;
mod settings;
mod wanted;

use super::primaries::{self, NoReport, PrimaryLease};
use super::status::{self, Patience};
use crate::admin::finding::{Finding, Kind, Severity, Subject};
use crate::admin::health;
use crate::admin::maintenance::restart::forecast::Forecast;
use crate::admin::scaling::autopilot;
use crate::admin::stale;
use crate::admin::unexplained::{self, Unexplained};
use crate::admin::view::{Role, View, address};
use crate::admin::{admission, levels, standby, witnesses};
use crate::args::monitoring::CheckArgs;
use crate::output::{self, Ended, counted};
use capstan_proto::env::{Env, UnixMs};
use capstan_proto::rpc::v1;
use capstan_proto::shell;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, ShardRow};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Serialize)]
struct CheckReport {
    wrong: Vec<Finding>,
    soon: Vec<Finding>,
    /// The answers of the primaries that may be serving on promises.
    primaries: Vec<PrimaryLease>,
    backup: backups::BackupReport,
}

pub(super) async fn run(args: CheckArgs) -> Result<Ended, Ended> {
    let mut client = primaries::connect(&args.options, &args.data_nodes)?;
    let (view, members) = match status::observe(&mut client, Patience::AwaitWitnesses).await {
        Ok(observed) => observed,
        Err(error) => {
            return Err(NoReport::of(error, &client, &args.data_nodes).await.print(args.options.json));
        }
    };
    let mut view = if members.quorum { unexplained::wait_for_counts(&mut client, view).await? } else { view };
    let primaries = primaries::ask(&client, &args.data_nodes, &mut view).await;
    let now = Env::real().clock.wall();
    let (mut wrong, mut soon) = findings(&view, &members, now);
    let usage = client.usage(&members, &[]).await;
    soon.extend(gateway::findings(&view, &usage));
    soon.extend(differences::confirm(&mut client, &view, &members, usage).await);
    let nodes = view.topology.nodes.values().map(|row| row.id).collect();
    let forecast = Forecast::ask(&client.inspector_of(&members), &view, nodes).await;
    soon.extend([forecast.hazards(&view), forecast.changes(&view)].concat());
    let pair = standby::findings::Observation::fetch(&mut client, &view, &members).await;
    wrong.extend(pair.findings(&view, Severity::Error));
    soon.extend(pair.findings(&view, Severity::Warning));
    let report = CheckReport {
        wrong,
        soon,
        primaries,
        backup: backups::BackupReport::of(view.topology.backups(), now),
    };
    if args.options.json {
        stale::json(&report, view.stale);
    } else {
        view.stale.into_iter().for_each(|stale| output::line(format!("checked {}", stale.describe())));
        print(&report);
    }
    let (wrong, soon) = (report.wrong.len(), report.soon.len());
    // Any asynchronous failover can leave a tail, which needs no action.
    match wrong > 0 || args.strict && report.soon.iter().any(|found| found.kind != Kind::SetAsideTail) {
        true => Err(Ended::refused(format!(
            "{}, {}",
            counted(wrong as u64, "error"),
            counted(soon as u64, "warning")
        ))),
        false => Ok(Ended::Success),
    }
}

/// Returns the errors and the warnings, except those of [`differences`], of [`gateway`], of a restart and of a pair,
/// which need more than the view.
pub(in crate::admin) fn findings(
    view: &View,
    members: &v1::MembersReply,
    now: UnixMs,
) -> (Vec<Finding>, Vec<Finding>) {
    let (expired, expiring) = certificates::findings(view, members, now);
    let mut errors = health::assess(view, members).1;
    errors.extend(open_slots(view).into_iter().chain(Unexplained::all(view).map(|keys| keys.finding())));
    errors.extend(aside::errors(view).into_iter().chain(expired));
    let overdue = backups::overdue(view.topology.backups(), now);
    let mut warnings = warnings(view, members);
    warnings.extend(aside::warnings(view).into_iter().chain(expiring).chain(overdue));
    debug_assert!(errors.iter().all(|found| found.kind.severity() == Severity::Error));
    debug_assert!(warnings.iter().all(|found| found.kind.severity() == Severity::Warning));
    (errors, warnings)
}

fn print(report: &CheckReport) {
    let rows = |name: &'static str, findings: &[Finding]| -> Vec<(&'static str, String)> {
        findings.iter().map(|found| (name, format!("{}\nsee {}", found.lines(), found.manual))).collect()
    };
    let primaries = report.primaries.iter().map(PrimaryLease::row).collect();
    let all = [rows("error", &report.wrong), primaries, rows("warning", &report.soon)].concat();
    if all.is_empty() {
        output::line("0 errors, 0 warnings");
    }
    output::lay_out_pairs(all).iter().for_each(output::line);
    if report.soon.iter().all(|found| found.kind != Kind::BackupOverdue) {
        report.backup.line().into_iter().for_each(output::line);
    }
}

/// Returns a finding if any slots are open. Open slots are still served, so `status` does not report them.
/// `check` does, because multi-key commands can fail in them and they cannot be migrated.
fn open_slots(view: &View) -> Option<Finding> {
    // The health findings name the slots that are being emptied.
    let slots = view
        .topology
        .open
        .keys()
        .map(|(slot, _)| *slot)
        .filter(|slot| !view.topology.is_being_emptied(*slot));
    let open = SlotRange::of(&slots.collect());
    let list: Vec<String> = open.iter().map(ToString::to_string).collect();
    let topology = &view.topology;
    let is_redirected =
        |slot| topology.owner(slot).is_some_and(|owner| topology.open.contains_key(&(slot, owner)));
    let effect = match open.iter().flat_map(SlotRange::slots).all(is_redirected) {
        true => "commands with several keys can fail",
        false => "clients may not find some keys",
    };
    let what = format!("{effect}, because slots are open: {}", list.join(" "));
    let found = Finding::new(Kind::OpenSlots, Subject::Cluster, what)
        .advise("run `capstan repair`, unless a tool is still moving them");
    (!open.is_empty()).then_some(found)
}

/// Returns the warnings: conditions that are harmless now but need attention, such as missing redundancy.
fn warnings(view: &View, members: &v1::MembersReply) -> Vec<Finding> {
    let mut findings = meta_warnings(view, members);
    findings.extend(placement::warnings(view, members));
    findings.extend(view.shards().into_iter().filter_map(|shard| shard_warning(view, shard)));
    findings.extend(health::indexes::findings(view, Severity::Warning));
    // Autopilot mistakes a node that is ahead of the meta group for one that is down.
    if !view.has_member_ahead() {
        findings.extend(autopilot::report::warnings(view));
    }
    findings.extend(view.topology.nodes.values().filter_map(|node| node_warning(view, node)));
    if members.quorum {
        findings.extend(witnesses::warnings(view));
    }
    findings.extend(upgrade_warning(view, members));
    findings.extend(settings::conflicts(view));
    findings.extend(wanted::findings(view));
    findings.extend(migrations::stalled(view));
    findings.extend(
        certificates::not_loaded(view, members).into_iter().chain(certificates::for_other_hosts(view)),
    );
    findings.extend(certificates::without_tls_port(view));
    findings.extend(passwords::differing(view));
    findings
}

fn meta_warnings(view: &View, members: &v1::MembersReply) -> Vec<Finding> {
    let (mut findings, effect) = (Vec::new(), witnesses::outage_effect(view));
    let voters: Vec<&v1::Member> = members.members.iter().filter(|member| member.voter).collect();
    let (all, alive) = (voters.len(), voters.iter().filter(|member| member.reachable).count());
    if all == 1 {
        let found = Finding::new(
            Kind::OneMetaServer,
            Subject::Cluster,
            format!("the meta group is one server: {effect} if it fails"),
        );
        findings.push(
            found.advise(
                "start two more with --join, and add each with `capstan meta members add ID HOST:PORT`",
            ),
        );
    } else if members.quorum && alive <= all / 2 + 1 && alive < all {
        let what = format!("{alive} of {all} meta servers are reachable: {effect} if another one fails");
        findings.push(
            Finding::new(Kind::LastQuorum, Subject::Cluster, what)
                .advise("start the others, or replace them"),
        );
    } else if all > 0 && all.is_multiple_of(2) {
        let what = format!("{all} meta servers tolerate no more failures than {}", all - 1);
        findings
            .push(Finding::new(Kind::EvenMetaServers, Subject::Cluster, what).advise("add or remove one"));
    }
    findings
}

fn shard_warning(view: &View, shard: &ShardRow) -> Option<Finding> {
    let number = shard.number;
    let advice =
        |by_hand: String| if view.has_autopilot() { "see `capstan autopilot`".to_owned() } else { by_hand };
    if view.topology.runs_of(shard.id).is_empty() {
        if view.topology.autopilot.balance.weight(shard.id) == 0 {
            return None;
        }
        let found =
            Finding::new(Kind::NoSlots, Subject::Shard(number), format!("shard {number} has no slots"));
        return Some(found.advise(advice("`capstan rebalance` gives it its share".to_owned())));
    }
    if let Some(&small) = shard.replicas.iter().find(|node| view.would_evict(shard, **node)) {
        let at = view.address(small);
        let what = format!(
            "a failover of shard {number} may evict keys or refuse writes: the keys exceed the maxmemory of its replica {at}"
        );
        let found = Finding::new(Kind::SmallReplica, Subject::node(view, small), what);
        return Some(found.advise(
            "give that node the primary's value-compression and a higher maxmemory, or replace the node",
        ));
    }
    let what = format!("shard {number} has no replica: its data is lost if its node fails");
    let found = Finding::new(Kind::NoReplica, Subject::Shard(number), what);
    shard
        .replicas
        .is_empty()
        .then(|| found.advise(advice(format!("`capstan add-node HOST:PORT --shard {number}`"))))
}

fn node_warning(view: &View, node: &NodeRow) -> Option<Finding> {
    let at = address(&node.addresses);
    let health = view.reports.get(&node.id).map(|report| &report.health);
    let free = view.role(node) == Role::Unassigned && !node.dead;
    if view.topology.drained.contains(&node.id) && !node.dead {
        let found = Finding::new(
            Kind::Drained,
            Subject::node(view, node.id),
            format!("node {at} is drained: it will not be promoted"),
        );
        return Some(found.advise(format!(
            "run `capstan drain {quoted} --end` when the maintenance is done",
            quoted = shell::word(&at)
        )));
    }
    if free && view.unreachable_for(node.id).is_none() {
        let found =
            Finding::new(Kind::Free, Subject::node(view, node.id), format!("node {at} belongs to no shard"));
        let refusal = admission::must_be_empty(view, &[node.id]).err();
        // For autopilot, an empty node is a spare.
        if refusal.is_none() && view.has_autopilot() {
            return None;
        }
        return Some(found.advise(refusal.unwrap_or_else(|| {
            format!("`capstan add-node {quoted}` makes it a replica", quoted = shell::word(&at))
        })));
    }
    let busy = health.filter(|health| health.busy_ms >= BUSY_MS)?;
    let (command, lasting) = (&busy.busy_command, output::duration(busy.busy_ms));
    let what = format!("clients are waiting: node {at} has been executing {command} for {lasting}");
    Some(
        Finding::new(Kind::Busy, Subject::node(view, node.id), what)
            .advise("`capstan slowlog` names the client afterwards"),
    )
}

/// A node that has been executing one command for this long is reported as busy.
const BUSY_MS: u64 = 1000;

/// Returns a warning if an upgrade is unfinished: servers run different software versions, or some server
/// keeps the feature level from rising.
fn upgrade_warning(view: &View, members: &v1::MembersReply) -> Option<Finding> {
    let nodes = view.topology.nodes.values().filter(|node| !node.dead).map(|node| node.software.as_str());
    let servers =
        members.members.iter().filter(|member| member.reachable).map(|member| member.software.as_str());
    let versions: BTreeSet<&str> = nodes.chain(servers).filter(|version| !version.is_empty()).collect();
    if versions.len() > 1 {
        let list = versions.into_iter().collect::<Vec<_>>().join(", ");
        let found = Finding::new(
            Kind::Versions,
            Subject::Cluster,
            format!("processes run different versions: {list}"),
        );
        return Some(found.advise("restart the older ones with the new binary"));
    }
    levels::FeatureLevel::of(view, members).held_back().map(|who| {
        Finding::new(Kind::Level, Subject::Cluster, format!("the feature level is held back by {who}"))
            .advise("upgrade those servers, or remove the ones that are gone")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD, node, well};

    fn meta(hosts: &[(&str, bool)]) -> v1::MembersReply {
        let member = |(at, (host, reachable)): (usize, &(&str, bool))| v1::Member {
            id: at as u64 + 1,
            address: format!("{host}:7050"),
            voter: true,
            reachable: *reachable,
            level: 99,
            ..v1::Member::default()
        };
        let members = hosts.iter().enumerate().map(member).collect();
        v1::MembersReply { quorum: true, members, ..v1::MembersReply::default() }
    }

    fn kinds(findings: Vec<Finding>) -> Vec<&'static str> {
        findings.into_iter().map(|found| found.kind.name()).collect()
    }

    #[test]
    fn replica_that_would_evict_is_a_warning() {
        for (maxmemory, expected) in [(3000, None), (1000, Some("small-replica"))] {
            let mut view = well();
            let health = &mut view.reports.entry(REPLICA).or_default().health;
            (health.memory_bytes, health.capacity_bytes, health.has_maxmemory) =
                (2000, Some(maxmemory), true);
            let found = shard_warning(&view, &view.topology.shards[&SHARD]);
            assert_eq!(found.map(|found| found.kind.name()), expected);
        }
    }

    #[test]
    fn empty_shard_is_a_warning_unless_its_weight_is_0() {
        let mut view = well();
        let empty =
            ShardRow { id: capstan_proto::ids::ShardId([99; 20]), ..view.topology.shards[&SHARD].clone() };
        assert_eq!(shard_warning(&view, &empty).map(|found| found.kind.name()), Some("no-slots"));
        std::sync::Arc::make_mut(&mut view.topology.autopilot).balance.weights.insert(empty.id, 0);
        assert!(shard_warning(&view, &empty).is_none());
    }

    #[test]
    fn missing_redundancy_is_a_warning() {
        let meta_warnings = |members: &v1::MembersReply| meta_warnings(&well(), members);
        let (a, b, c) = (("a", true), ("b", true), ("c", true));
        assert!(kinds(meta_warnings(&meta(&[a, b, c]))).is_empty());
        assert_eq!(kinds(meta_warnings(&meta(&[a]))), ["one-meta-server"]);
        assert_eq!(kinds(meta_warnings(&meta(&[a, b, ("c", false)]))), ["last-quorum"]);
        assert_eq!(kinds(meta_warnings(&meta(&[a, b]))), ["even-meta-servers"]);
        let kind =
            |view: &View| shard_warning(view, &view.topology.shards[&SHARD]).map(|found| found.kind.name());
        let mut view = well();
        assert_eq!(kind(&view), None);
        view.topology.shards.get_mut(&SHARD).expect("there").replicas.clear();
        assert_eq!(kind(&view), Some("no-replica"));
    }

    #[test]
    fn unfinished_upgrade_is_a_warning() {
        let mut view = well();
        node(&mut view, REPLICA).software = "0.2.0".into();
        let mut members = meta(&[("a", true)]);
        members.members[0].software = "0.1.0".into();
        let found = upgrade_warning(&view, &members).expect("two versions");
        assert!(found.what.contains("0.1.0, 0.2.0"), "{found:?}");
    }
}
