//! Detects nodes whose `requirepass` differs. Nodes report a number derived from the password, never the
//! password itself.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use capstan_proto::level::Level;
use std::collections::BTreeMap;

/// Maximum number of distinct passwords in the finding, and of nodes listed for each.
const LISTED_MAX: usize = 5;

/// Returns a finding unless all nodes have the same password, or none has one.
pub(super) fn differing(view: &View) -> Option<Finding> {
    let mut groups: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for node in view.topology.nodes.values().filter(|node| !node.dead) {
        if let Some(tag) = view.reports.get(&node.id).and_then(|report| report.health.password_tag) {
            groups.entry(tag).or_default().push(view.address(node.id));
        }
    }
    if groups.len() < 2 {
        return None;
    }
    let has_none = groups.contains_key(&0);
    let group = |(at, (tag, nodes)): (usize, (&u32, &Vec<String>))| {
        let which = match *tag {
            0 => "none",
            _ if at == usize::from(has_none) => "one",
            _ => "another",
        };
        let more = nodes.len().saturating_sub(LISTED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        format!("{which} on {}{more}", nodes[..nodes.len().min(LISTED_MAX)].join(", "))
    };
    let groups = Vec::from_iter(groups.iter().take(LISTED_MAX).enumerate().map(group)).join("; ");
    let finding = Finding::new(
        Kind::PasswordDiffers,
        Subject::Setting("requirepass".to_owned()),
        format!("some nodes refuse a client's password, because requirepass differs between nodes: {groups}"),
    );
    Some(finding.advise(match view.topology.level >= Level::PASSWORD_CHANGES || view.awaits_newest_level() {
        true => "`capstan access set-password` gives all nodes one password",
        false => "send each node CONFIG SET requirepass and CONFIG REWRITE",
    }))
}
