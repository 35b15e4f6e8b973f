//! `CLUSTER INFO`: `field:value` lines. The gossip fields exist because clients read them. They are always 0,
//! because nodes do not gossip.

use crate::view::View;
use capstan_proto::slot::SLOTS;
use std::collections::BTreeSet;

/// Whether this node's lease is currently valid (docs/internals/leases.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// The lease is valid, or none is needed.
    Valid,
    /// The node has no valid lease, so it cannot serve as a primary. This is always the case on a replica.
    Expired,
}

/// Returns whether `cluster_state` is `ok`: the cluster is up and, if this node is a primary, its lease is
/// valid.
#[must_use]
pub(crate) fn is_ok(view: &View, lease: Lease) -> bool {
    let leads = view.shard().is_some_and(|shard| shard.primary == view.me());
    view.is_up() && !(leads && lease == Lease::Expired)
}

/// Returns the text of `CLUSTER INFO`.
#[must_use]
pub fn text(view: &View, lease: Lease) -> String {
    let coverage = view.coverage();
    let owners: BTreeSet<_> = view.runs().iter().filter_map(|run| run.owner).collect();
    // A node without a shard appears as a cluster of its own, which owns the slots that were assigned to it
    // in advance.
    let staged: u64 =
        view.staged().into_iter().flat_map(|staged| &staged.slots).map(|run| u64::from(run.count())).sum();
    let served = u64::from(coverage.assigned - coverage.failed.min(coverage.assigned));
    let epoch = if view.shard().is_some() { view.topology().config_epoch } else { view.own_epoch() };
    let fields: [(&str, u64); 10] = [
        ("cluster_slots_assigned", u64::from(coverage.assigned) + staged),
        ("cluster_slots_ok", served + staged),
        ("cluster_slots_pfail", 0),
        ("cluster_slots_fail", coverage.failed.into()),
        ("cluster_known_nodes", view.nodes().count().max(1) as u64),
        ("cluster_size", owners.len() as u64 + u64::from(staged > 0)),
        ("cluster_current_epoch", epoch.0),
        ("cluster_my_epoch", view.own_epoch().0),
        ("cluster_stats_messages_sent", 0),
        ("cluster_stats_messages_received", 0),
    ];
    let state = if is_ok(view, lease) { "ok" } else { "fail" };
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in fields {
        text.push_str(&format!("{name}:{value}\r\n"));
    }
    text.push_str("total_cluster_links_buffer_limit_exceeded:0\r\n");
    text
}

const _: () = assert!(SLOTS < u16::MAX, "slots are counted in 16 bits");
