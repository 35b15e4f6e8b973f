//! The finding that data nodes are ahead of their meta group (rule `same-lineage`).

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::{View, address};
use capstan_proto::topology::ShardRow;

/// The finding names at most this many nodes.
const NAMED_NODES_MAX: usize = 6;

/// Returns a finding if any node has seen a cluster state that the meta group lacks.
pub(super) fn finding(view: &View) -> Option<Finding> {
    let newest = view.ahead.values().max_by_key(|node| node.version)?;
    let mut names = Vec::from_iter(view.ahead.values().map(|node| address(&node.addresses)));
    names.sort();
    let others = names.len().saturating_sub(NAMED_NODES_MAX);
    names.truncate(NAMED_NODES_MAX);
    let names = names.join(", ") + &if others > 0 { format!(" and {others} more") } else { String::new() };
    let what = format!(
        "the meta group's directories were put back from an older copy: it lacks changes up to version {} that data \
         nodes have seen, so these nodes take no orders from it and accept no writes: {names}",
        newest.version
    );
    let advice = if has_following_members(view) {
        "other nodes follow the older state, so only one side's data can be kept. To keep that of the other nodes, stop \
         each named node, move its directory away, and run `capstan lost NODE`; the manual has the other way"
            .to_owned()
    } else {
        format!(
            "to keep their data, leave them running, move the meta servers' directories away, restart those servers, and \
             run `capstan adopt {}`; the manual also says how to keep the older state",
            address(&newest.addresses)
        )
    };
    Some(Finding::new(Kind::MetaRolledBack, Subject::Cluster, what).advise(advice))
}

/// Returns whether the meta group has accepted a heartbeat from any member of a shard that is not ahead of it.
fn has_following_members(view: &View) -> bool {
    let members = view.topology.nodes.values().filter(|row| row.shard.is_some());
    members.map(|row| row.id).any(|node| view.reports.contains_key(&node) && !view.ahead.contains_key(&node))
}

/// Returns whether a member of `shard` is ahead of the meta group. The shard's row is then outdated, so advice that
/// rests on the row could lose data.
pub(super) fn is_outdated(view: &View, shard: &ShardRow) -> bool {
    shard.replicas.iter().chain([&shard.primary]).any(|node| view.ahead.contains_key(node))
}
