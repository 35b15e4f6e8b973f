//! Detects replicas whose settings differ from their primary's in a way that a failover would expose.
//!
//! The values come from the usage reports, so the console can compare them every second without asking any
//! node. A report can be seconds old. `capstan check` therefore asks the nodes that seem to differ, so that
//! it passes right after a correction.

use crate::admin::client::Client;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::maintenance::settings::survey::{as_argument, readable};
use crate::admin::view::View;
use crate::output::{self, counted};
use capstan_node::config::Key;
use capstan_node::config::across_nodes::{FAILOVER_SETTINGS, FailoverSetting, MattersIf};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::ShardRow;
use std::collections::{BTreeMap, BTreeSet};

/// An older report says nothing about a node's settings.
const REPORT_AGE_MS_MAX: u64 = 30_000;

pub(in crate::admin) type Reports = BTreeMap<NodeId, v1::NodeUsage>;

/// A replica that differs from its primary in one setting.
struct Difference<'a> {
    shard: &'a ShardRow,
    replica: NodeId,
    primary_value: &'a str,
    replica_value: &'a str,
}

/// Returns the findings in `reports` that the nodes confirm or cannot be asked about.
pub(super) async fn confirm(
    client: &mut Client,
    view: &View,
    group: &v1::MembersReply,
    mut reports: Reports,
) -> Vec<Finding> {
    if view.topology.shards.values().all(|shard| shard.replicas.is_empty()) {
        return Vec::new();
    }
    let all = FAILOVER_SETTINGS.iter().flat_map(|setting| differences(view, &reports, setting));
    let mut suspects = BTreeSet::from_iter(all.flat_map(|found| [found.shard.primary, found.replica]));
    suspects.retain(|node| view.stale.is_some() || view.unreachable_for(*node).is_none());
    let names = Vec::from_iter(FAILOVER_SETTINGS.iter().map(|setting| setting.key.row().name.to_owned()));
    let question = v1::SettingsQuestion { names: names.clone() };
    let inspector = client.inspector_of(group);
    for (node, answer) in inspector.ask_each(Vec::from_iter(suspects), question).await {
        if let (Some(report), Ok(answer)) = (reports.get_mut(&node), answer) {
            let value =
                |name: &String| Some(answer.settings.iter().find(|it| it.name == *name)?.value.clone());
            report.settings = names.iter().map_while(value).collect();
            report.memory_max_bytes = answer.memory_max_bytes;
        }
    }
    findings(view, &reports)
}

/// Returns one finding for each setting that differs, however many shards it differs in.
pub(in crate::admin) fn findings(view: &View, reports: &Reports) -> Vec<Finding> {
    FAILOVER_SETTINGS.iter().filter_map(|setting| finding(view, reports, setting)).collect()
}

fn finding(view: &View, reports: &Reports, setting: &FailoverSetting) -> Option<Finding> {
    let all = differences(view, reports, setting);
    let first = all.iter().min_by_key(|found| found.shard.number)?;
    let (name, number) = (setting.key.row().name, first.shard.number);
    let wanted = readable(name, first.primary_value);
    let mut what = format!(
        "the setting {name} is {wanted} on {}, the primary of shard {number}, but {} on its replica {}: after a failover, {}",
        view.address(first.shard.primary),
        readable(name, first.replica_value),
        view.address(first.replica),
        setting.effect
    );
    let other_shards = BTreeSet::from_iter(all.iter().map(|found| found.shard.number)).len() - 1;
    let command = format!("capstan settings set {name} {}", as_argument(name, first.primary_value));
    let mut advice = format!("`{command} --shard {number}` gives the shard its primary's value");
    if other_shards > 0 {
        what += &format!("; it also differs within {}", counted(other_shards as u64, "other shard"));
        advice += &format!(
            ", `{command}` gives it to all nodes, and `capstan settings get {name}` shows their values"
        );
    }
    let finding =
        Finding::new(Kind::SettingDiffers, Subject::Setting(name.to_owned()), output::printable(&what));
    Some(finding.advise(output::printable(&advice)))
}

fn differences<'a>(view: &'a View, reports: &'a Reports, setting: &FailoverSetting) -> Vec<Difference<'a>> {
    let report_of = |node: NodeId| current_report(view, reports, node);
    // `wanted.rs` names the node that differs from a wanted value, which may be the primary.
    let is_wanted = |shard: &ShardRow| {
        [None, Some(shard.id)]
            .iter()
            .any(|scope| view.topology.wanted.get(*scope, setting.key.row().name).is_some())
    };
    let compare = |shard: &'a ShardRow, replica: NodeId| {
        let (of_primary, of_replica) = (report_of(shard.primary)?, report_of(replica)?);
        let (primary_value, replica_value) =
            (value(of_primary, setting.key)?, value(of_replica, setting.key)?);
        let is_in_effect =
            setting.only_with.is_none_or(|key| !matches!(value(of_replica, key), Some("0" | "no")));
        let is_exposed = match setting.matters_if {
            _ if primary_value == replica_value || !is_in_effect => false,
            _ if is_wanted(shard) => false,
            MattersIf::Different => true,
            MattersIf::Lower => replica_value.parse::<u64>().ok()? < primary_value.parse::<u64>().ok()?,
            MattersIf::Weaker(order) => {
                let rank = |value: &str| order.iter().position(|word| *word == value);
                rank(replica_value)? < rank(primary_value)?
            }
            // A replica without a limit reports 0, which is less than any limit.
            MattersIf::LessMemory => {
                of_primary.memory_max_bytes == 0 || of_replica.memory_max_bytes < of_primary.memory_max_bytes
            }
        };
        is_exposed.then_some(Difference { shard, replica, primary_value, replica_value })
    };
    let mut all = Vec::new();
    for shard in view.topology.shards.values() {
        all.extend(shard.replicas.iter().filter_map(|replica| compare(shard, *replica)));
    }
    all
}

/// Returns the report of `node`, unless the node has exited or the report is old.
pub(in crate::admin) fn current_report<'a>(
    view: &View,
    reports: &'a Reports,
    node: NodeId,
) -> Option<&'a v1::NodeUsage> {
    let is_alive = view.topology.nodes.get(&node).is_some_and(|row| !row.dead);
    reports.get(&node).filter(|report| is_alive && report.age_ms < REPORT_AGE_MS_MAX)
}

/// Returns the value of a setting in `report`, or `None` if the node's release does not report it.
pub(super) fn value(report: &v1::NodeUsage, key: Key) -> Option<&str> {
    let index = FAILOVER_SETTINGS.iter().position(|setting| setting.key == key)?;
    report.settings.get(index).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};
    use capstan_node::config::load;

    /// Returns the report of a node of a cluster whose flags are `NAME=VALUE ...`.
    fn report(flags: &str) -> v1::NodeUsage {
        let flags = format!("meta=a:1 dir=d {flags}");
        let pairs = flags.split(' ').filter_map(|flag| flag.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = load::load(None, |_| None, pairs).expect("valid");
        let memory_max_bytes = config.size(Key::Maxmemory);
        v1::NodeUsage { settings: config.failover_values(), memory_max_bytes, ..Default::default() }
    }

    fn found(primary: v1::NodeUsage, replica: v1::NodeUsage) -> Vec<Finding> {
        findings(&well(), &[(PRIMARY, primary), (REPLICA, replica)].into())
    }

    #[test]
    fn only_differences_that_a_failover_exposes_are_found() {
        for (primary, replica, expected) in [
            ("maxmemory=4mb maxmemory-policy=allkeys-lru", "maxmemory=4mb", "maxmemory-policy"),
            ("maxmemory-policy=allkeys-lru", "", ""),
            ("maxmemory=4mb", "maxmemory=3mb", "maxmemory"),
            ("maxmemory=4mb", "", "maxmemory"),
            ("", "maxmemory=4mb", "maxmemory"),
            ("maxmemory=4mb", "maxmemory=5mb", ""),
            ("appendfsync=always", "", "appendfsync"),
            ("", "appendfsync=always", ""),
            ("appendfsync=always", "appendonly=no", "appendonly"),
            ("", "maxclients=999", "maxclients"),
            ("maxclients=999", "", ""),
            ("notify-keyspace-events=Ex loglevel=debug", "", "notify-keyspace-events"),
        ] {
            let names = found(report(primary), report(replica)).into_iter().map(|it| it.subject.to_string());
            assert_eq!(String::from_iter(names), expected, "'{primary}' and '{replica}'");
        }
    }

    #[test]
    fn earlier_release_and_old_report_are_no_difference() {
        for replica in [v1::NodeUsage::default(), v1::NodeUsage { age_ms: REPORT_AGE_MS_MAX, ..report("") }] {
            assert!(found(report("maxmemory=4mb"), replica).is_empty());
        }
    }

    #[test]
    fn finding_names_both_values_and_the_command() {
        assert_eq!(
            found(report("appendfsync=always"), report(""))[0].line(),
            "the setting appendfsync is always on 127.0.0.1:7001, the primary of shard 1, but everysec on its replica \
             127.0.0.1:7002: after a failover, a power failure can lose more writes; `capstan settings set \
             appendfsync always --shard 1` gives the shard its primary's value"
        );
    }
}
