//! What the console and `capstan top` point out beyond the findings of `capstan check`: a lost host, a shard
//! that cannot fail over, a slow disk, a lagging replica and a hot slot. The last three rest on usage reports
//! and on rules of thumb, so they decide no exit code.

use super::{Health, Picture, figures, nodes};
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::Role;
use crate::output::counted;
use capstan_meta::monitor::service::ShardService;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::shell;

/// A disk is slow if each of the recent samples has a write or an fsync that took this long.
const SLOW_DISK_US: u64 = 40_000;
/// A replica lags if it may lack a write of this age.
const LAGGING_MS: u64 = 2000;
/// A slot is hot if it gets this many commands per second, and [`HOT_PERCENT`] of those on its node.
const HOT_COMMANDS: u64 = 200;
const HOT_PERCENT: u64 = 30;

/// Returns a finding for each host on which no node answers, unless that is true of all hosts.
pub(super) fn lost_hosts(picture: &Picture) -> Vec<Finding> {
    let view = &picture.view;
    let row = |line: &&nodes::NodeLine| view.topology.nodes.get(&line.id).filter(|row| !view.is_lost(row));
    let hosts = nodes::by_host(picture);
    let lost = hosts.iter().filter_map(|lines| {
        let rows = Vec::from_iter(lines.iter().filter_map(row));
        let is_lost =
            view.stale.is_none() && rows.iter().all(|row| row.dead || view.unreachable_for(row.id).is_some());
        // A host that has been retired, or has only spares, may be switched off.
        let is_needed = rows.iter().any(|row| row.shard.is_some());
        let host = &lines.first().filter(|_| is_lost && is_needed && rows.len() > 1)?.host;
        let what = format!(
            "host {host} is down or cut off: none of its {} answers",
            counted(rows.len() as u64, "node")
        );
        Some(
            Finding::new(Kind::HostDown, Subject::Host(host.clone()), what)
                .advise("start the host, or restore its network"),
        )
    });
    let lost = Vec::from_iter(lost);
    if lost.len() < hosts.len() { lost } else { Vec::new() }
}

/// Returns a finding for each served shard that has replicas, of which none is up.
pub(super) fn last_copies(picture: &Picture) -> Vec<Finding> {
    let of_shard = |members: &[nodes::NodeLine]| {
        let (primary, replicas) = members.split_first().filter(|(first, _)| first.role == Role::Primary)?;
        let is_alone = !replicas.is_empty() && replicas.iter().all(|line| line.health == Health::Bad);
        let number = primary.shard.filter(|_| is_alone && primary.health != Health::Bad)?;
        let what =
            format!("shard {number} cannot fail over: {} is its only node that is up", primary.address);
        let advice =
            format!("bring a replica back, or add one with `capstan add-node HOST:PORT --shard {number}`");
        Some(Finding::new(Kind::LastCopy, Subject::Shard(number), what).advise(advice))
    };
    picture.nodes.chunk_by(|a, b| a.shard == b.shard).filter_map(of_shard).collect()
}

/// Returns the findings of all usage reports.
pub(super) fn of_usage(picture: &Picture) -> Vec<Finding> {
    picture.nodes.iter().flat_map(|line| of_report(picture, line.id)).map(|(_, finding)| finding).collect()
}

/// Returns a word for each thing that is wrong with a running node, worst first.
pub(super) fn of_node(picture: &Picture, node: NodeId) -> impl Iterator<Item = &'static str> {
    let row = picture.view.topology.nodes.get(&node);
    let shard = row.and_then(|row| picture.service.shard(picture.view.shard_number(row)?));
    let refusals =
        shard.into_iter().flat_map(ShardService::refusals_by_node).filter(move |(id, _)| *id == node);
    let refusals = refusals.map(|(_, refusal)| refusal.error());
    refusals.chain(of_report(picture, node).map(|(word, _)| word))
}

/// Returns the findings of one node's usage report, each with a word for the node's state.
fn of_report(picture: &Picture, node: NodeId) -> impl Iterator<Item = (&'static str, Finding)> {
    let found = picture.usage(node).map(|usage| {
        let subject = Subject::node(&picture.view, node);
        [
            slow_disk(usage, &subject, picture.view.topology.led_by(node).is_some())
                .map(|finding| ("slow disk", finding)),
            lag(picture, node, usage).map(|finding| ("lagging", finding)),
            hot_slot(usage, &subject).map(|finding| ("hot slot", finding)),
        ]
    });
    found.into_iter().flatten().flatten()
}

fn slow_disk(usage: &v1::NodeUsage, node: &Subject, is_primary: bool) -> Option<Finding> {
    let calls_us =
        Vec::from_iter(usage.samples.iter().chain(&usage.current).filter_map(|sample| sample.disk_us));
    let shortest_us =
        calls_us.iter().copied().min().filter(|us| *us >= SLOW_DISK_US && calls_us.len() >= 3)?;
    let what = format!(
        "node {node} has a slow disk: a write or fsync takes {} or more",
        figures::micros(shortest_us)
    );
    let advice = match is_primary {
        true => {
            format!(
                "check the disk and what else uses it; `capstan drain {quoted}` hands its shard over",
                quoted = shell::word(node)
            )
        }
        false => "check the disk and what else uses it".to_owned(),
    };
    Some(Finding::new(Kind::SlowDisk, node.clone(), what).advise(advice))
}

fn lag(picture: &Picture, node: NodeId, usage: &v1::NodeUsage) -> Option<Finding> {
    let view = &picture.view;
    let lag_ms = usage.current?.lag_ms.filter(|ms| *ms >= LAGGING_MS)?;
    // Without a serving primary the bound on the lag grows, although no write is missed.
    let shard = view.topology.shards.get(&view.topology.nodes.get(&node)?.shard?)?;
    let address = view.address(node);
    let what = format!(
        "a failover of shard {} could lose writes: replica {address} lags {} behind its primary",
        shard.number,
        figures::millis(lag_ms)
    );
    let finding = Finding::new(Kind::LaggingReplica, Subject::node(view, node), what)
        .advise("check its link to the primary, its CPU and its disk");
    (shard.primary != node && picture.serving_status(shard) == Health::Good).then_some(finding)
}

fn hot_slot(usage: &v1::NodeUsage, node: &Subject) -> Option<Finding> {
    let (hottest, all) =
        (usage.hot.first()?, usage.ranges.iter().map(|range| range.commands).fold(0, u64::saturating_add));
    let percent = hottest.commands.saturating_mul(100) / all.max(hottest.commands).max(1);
    let what = format!(
        "slot {} is hot: it gets about {} commands a second, {percent}% of those on node {node}",
        hottest.first,
        figures::count(hottest.commands)
    );
    let advice = "`capstan keys --hot` finds the keys; spread them over more slots, or give this slot a shard of its own";
    let finding = Finding::new(Kind::HotSlot, node.clone(), what).advise(advice);
    (hottest.commands >= HOT_COMMANDS && percent >= HOT_PERCENT).then_some(finding)
}
