//! Detects cluster-wide settings for which a node's own configuration differs from the cluster's value.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use std::collections::BTreeMap;

/// Maximum number of nodes listed in one finding.
const LISTED_NODES_MAX: usize = 5;

/// Returns a finding for each cluster-wide setting and value that nodes have in their own configuration, but
/// that the cluster's different value overrides.
pub(super) fn conflicts(view: &View) -> Vec<Finding> {
    let mut nodes: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for node in view.topology.nodes.values().filter(|node| !node.dead) {
        for own in view.reports.get(&node.id).iter().flat_map(|report| &report.health.settings) {
            if view.topology.setting(&own.name).is_some_and(|value| value != own.value) {
                nodes.entry((&own.name, &own.value)).or_default().push(view.address(node.id));
            }
        }
    }
    let finding = |((name, own), nodes): ((&str, &str), Vec<String>)| {
        let value = view.topology.setting(name).unwrap_or_default();
        let mut named = nodes[..nodes.len().min(LISTED_NODES_MAX)].join(", ");
        if nodes.len() > LISTED_NODES_MAX {
            named.push_str(&format!(" and {} more", nodes.len() - LISTED_NODES_MAX));
        }
        let what = format!(
            "{name} is {own} in the configuration of {named}, but the cluster's value {value} applies"
        );
        Finding::new(Kind::SettingConflict, Subject::Setting(name.to_owned()), what).advise(format!(
            "remove it from the configuration, or run `capstan settings set {name} {}`",
            capstan_proto::shell::word(own)
        ))
    };
    nodes.into_iter().map(finding).collect()
}
