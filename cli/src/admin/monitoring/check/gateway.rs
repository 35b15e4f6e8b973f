//! Detects recent failures of the gateway, and pinned databases that are at risk. The facts come from the usage reports.

use super::differences::{Reports, current_report, value};
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use crate::output::{self, counted};
use capstan_node::config::Key;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::ShardRow;
use capstan_proto::usage::RECENT_FAILURES_WINDOW;

/// A smaller home is not worth a warning, unless it takes half of `maxmemory`.
const LARGE_HOME_BYTES: u64 = 256 << 20;

pub(in crate::admin) fn findings(view: &View, reports: &Reports) -> Vec<Finding> {
    let mut found = failures(view, reports);
    for shard in view.shards() {
        if let Some(report) = current_report(view, reports, shard.primary) {
            found.extend(evictable(shard, report).into_iter().chain(dominant(view, shard, report)));
        }
    }
    found
}

/// Returns one finding for each kind of failure, because a shard that is not served affects all gateways alike.
fn failures(view: &View, reports: &Reports) -> Vec<Finding> {
    let recent = |count: fn(&v1::GatewayUsage) -> u64| {
        let gateways = reports.keys().filter_map(|node| current_report(view, reports, *node)?.gateway);
        Some(gateways.map(|usage| count(&usage)).fold(0, u64::saturating_add)).filter(|sum| *sum > 0)
    };
    let minutes = RECENT_FAILURES_WINDOW.as_secs() / 60;
    let timeouts = recent(|usage| usage.recent_timeouts).map(|count| {
        let what = format!(
            "the gateway answered {} with TRYAGAIN in the last {minutes} minutes: no node could serve them within \
             gateway-timeout",
            counted(count, "command")
        );
        Finding::new(Kind::GatewayTimeouts, Subject::Cluster, what)
            .advise("`capstan history` shows whether a shard was down; if none was, check the nodes' peer ports")
    });
    let unknown = recent(|usage| usage.recent_unknown_outcomes).map(|count| {
        let what = format!(
            "the gateway disconnected {} in the last {minutes} minutes: a link broke during a write, which may or may \
             not have run",
            counted(count, "client")
        );
        Finding::new(Kind::GatewayUnknownOutcomes, Subject::Cluster, what)
            .advise("`capstan history` shows whether a primary failed; if none did, check the network between the nodes")
    });
    timeouts.into_iter().chain(unknown).collect()
}

fn database_of(home: &v1::SlotUsage) -> Option<u8> {
    Slot::new(u16::try_from(home.first).ok()?)?.pinned_database()
}

/// Returns a finding if the shard's primary may evict keys without an expiry from a pinned database.
fn evictable(shard: &ShardRow, report: &v1::NodeUsage) -> Option<Finding> {
    let policy = value(report, Key::MaxmemoryPolicy).filter(|policy| policy.starts_with("allkeys-"))?;
    let mut databases = Vec::from_iter(report.homes.iter().filter_map(database_of));
    if databases.is_empty() || report.memory_max_bytes == 0 {
        return None;
    }
    databases.sort_unstable();
    let noun = if databases.len() == 1 { "database" } else { "databases" };
    let what = format!(
        "a full shard {} would evict jobs and other keys without an expiry from {noun} {}: its maxmemory-policy is {policy}",
        shard.number,
        Vec::from_iter(databases.iter().map(u8::to_string)).join(", ")
    );
    let advice = format!(
        "give the cache's keys an expiry, and run `capstan settings set maxmemory-policy {}`",
        policy.replacen("allkeys-", "volatile-", 1)
    );
    let finding = Finding::new(Kind::PinnedEvictable, Subject::Shard(shard.number), output::printable(&what));
    Some(finding.advise(output::printable(&advice)))
}

/// Returns a finding if one large home has most of the shard's data.
fn dominant(view: &View, shard: &ShardRow, report: &v1::NodeUsage) -> Option<Finding> {
    let home = report.homes.iter().max_by_key(|home| home.bytes)?;
    let total = report.ranges.iter().map(|range| range.bytes).fold(0, u64::saturating_add).max(home.bytes);
    let limit = report.memory_max_bytes;
    let is_large = home.bytes >= LARGE_HOME_BYTES || limit > 0 && home.bytes >= limit / 2;
    // A shard that has only homes was set aside for them on purpose.
    let is_shared =
        |slot: Slot| view.topology.owner(slot) == Some(shard.id) && slot.pinned_database().is_none();
    if !is_large || home.bytes <= total / 2 || !Slot::all().any(is_shared) {
        return None;
    }
    let what = format!(
        "database {} takes {} of the {} on shard {}, and more shards cannot share it: all its keys are in slot {}",
        database_of(home)?,
        output::bytes(home.bytes),
        output::bytes(total),
        shard.number,
        home.first
    );
    let advice =
        "keep a cache in database 0, which is spread over all shards, or give the slot a shard of its own";
    Some(Finding::new(Kind::DominantHome, Subject::Shard(shard.number), what).advise(advice))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, well};

    const MIB: u64 = 1 << 20;

    /// Returns the report of a primary that has `home_bytes` in database 1, and `other_bytes` in database 0.
    fn report(policy: &str, memory_max_bytes: u64, home_bytes: u64, other_bytes: u64) -> v1::NodeUsage {
        let first = Slot::home_of(1).expect("pinned").number().into();
        let home = v1::SlotUsage { first, bytes: home_bytes, ..Default::default() };
        v1::NodeUsage {
            settings: vec![memory_max_bytes.to_string(), policy.to_owned()],
            memory_max_bytes,
            homes: Vec::from_iter((home_bytes > 0).then_some(home)),
            ranges: vec![home, v1::SlotUsage { bytes: other_bytes, ..Default::default() }],
            ..Default::default()
        }
    }

    fn kinds(report: v1::NodeUsage) -> Vec<Kind> {
        findings(&well(), &[(PRIMARY, report)].into()).iter().map(|found| found.kind).collect()
    }

    #[test]
    fn only_recent_failures_are_found() {
        let with = |gateway| kinds(v1::NodeUsage { gateway: Some(gateway), ..Default::default() });
        let earlier = v1::GatewayUsage { timeouts: 5, unknown_outcomes: 5, ..Default::default() };
        assert!(with(earlier).is_empty());
        assert_eq!(with(v1::GatewayUsage { recent_timeouts: 1, ..earlier }), [Kind::GatewayTimeouts]);
        assert_eq!(
            with(v1::GatewayUsage { recent_unknown_outcomes: 1, ..earlier }),
            [Kind::GatewayUnknownOutcomes]
        );
    }

    #[test]
    fn eviction_needs_the_policy_a_limit_and_pinned_keys() {
        assert_eq!(kinds(report("allkeys-lru", MIB, 1, 0)), [Kind::PinnedEvictable]);
        assert!(kinds(report("volatile-lru", MIB, 1, 0)).is_empty());
        assert!(kinds(report("allkeys-lru", 0, 1, 0)).is_empty());
        assert!(kinds(report("allkeys-lru", MIB, 0, 1)).is_empty());
    }

    #[test]
    fn home_dominates_if_it_is_large_and_has_most_of_the_data() {
        assert_eq!(kinds(report("noeviction", 0, 300 * MIB, 200 * MIB)), [Kind::DominantHome]);
        assert_eq!(kinds(report("noeviction", 10 * MIB, 6 * MIB, MIB)), [Kind::DominantHome]);
        assert!(kinds(report("noeviction", 0, 300 * MIB, 400 * MIB)).is_empty());
        assert!(kinds(report("noeviction", 0, 6 * MIB, 0)).is_empty());
    }
}
