//! The finding that data nodes are ahead of their meta group (rule `same-lineage`).

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::{View, address};
use capstan_proto::topology::ShardRow;

/// The finding names at most this many nodes of each side.
const NAMED_NODES_MAX: usize = 6;

/// Returns a finding if any node has seen a cluster state that the meta group lacks.
pub(super) fn finding(view: &View) -> Option<Finding> {
    let newest = view.ahead.values().max_by_key(|node| node.version)?;
    let what = format!(
        "the meta group lacks changes up to version {} that data nodes have seen, as if its directories had been put back \
         from an older copy, so these nodes are ahead of it and accept no writes: {}",
        newest.version,
        first_names(view.ahead.values().map(|node| address(&node.addresses)).collect())
    );
    let adopt = format!(
        "to keep the data of the nodes that are ahead, keep them running, move the meta servers' directories away, restart \
         those servers, and run `capstan adopt {}`",
        capstan_proto::shell::word(address(&newest.addresses))
    );
    let others =
        view.topology.nodes.values().filter(|row| row.shard.is_some() && !view.ahead.contains_key(&row.id));
    let advice = match Vec::from_iter(others.map(|row| address(&row.addresses))) {
        others if others.is_empty() => adopt,
        others => format!(
            "other nodes may have the older state ({}), and only one side's data can be kept: first choose a side, as \
             docs/troubleshoot/disaster-recovery.md explains. Then, {adopt}",
            first_names(others)
        ),
    };
    Some(Finding::new(Kind::MetaRolledBack, Subject::Cluster, what).advise(advice))
}

/// Lists the first of `names` in sorted order, and counts the rest.
fn first_names(mut names: Vec<String>) -> String {
    names.sort();
    let others = names.len().saturating_sub(NAMED_NODES_MAX);
    names.truncate(NAMED_NODES_MAX);
    names.join(", ") + &if others > 0 { format!(" and {others} more") } else { String::new() }
}

/// Returns whether a member of `shard` is ahead of the meta group. The shard's row is then outdated, so advice that
/// rests on the row could lose data.
pub(super) fn is_outdated(view: &View, shard: &ShardRow) -> bool {
    shard.replicas.iter().chain([&shard.primary]).any(|node| view.is_member_ahead(*node))
}
