//! Keeps a plain group plain: it has one shard with all slots, and its members agree on how they serve.
//!
//! The primary of the first shard decides whether a cluster is a plain group. No release before feature level
//! 8 stores a plain node, so these checks do not change how an older log is applied (I1).
//!
//! A plain group is an ordinary shard, so leases, replication and failover are unchanged. Being plain is a
//! setting of the node, because a node needs its number of databases before it has seen any cluster state.
//! The checks apply to the rows of every command, so a new command cannot break them.

use super::rejection::Rejection;
use capstan_proto::topology::{Addresses, NodeRow, Row, Topology};

fn refusal(text: &str) -> Rejection {
    Rejection::InWords { code: "PLAIN".to_owned(), text: text.to_owned(), redis: None }
}

fn mismatch(node_is_plain: bool) -> Rejection {
    refusal(match node_is_plain {
        true => {
            "the node is plain, but the cluster is not a plain group: start it without --plain or `cluster-enabled no`"
        }
        false => "the cluster is a plain group, but the node is not plain: start it with --plain",
    })
}

/// Rejects the registration of a node that could never join the cluster.
pub(super) fn check_registration(topology: &Topology, addresses: &Addresses) -> Result<(), Rejection> {
    match topology.shards.is_empty() || topology.is_plain() == addresses.is_plain {
        true => Ok(()),
        false => Err(mismatch(addresses.is_plain)),
    }
}

/// Rejects `rows` if they would mix plain members with others, or split or drop the slots of a plain group.
pub(super) fn check_rows(before: &Topology, rows: &[Row]) -> Result<(), Rejection> {
    let is_plain_member = |node: &NodeRow| node.shard.is_some() && node.addresses.is_plain;
    if !before.is_plain() && !rows.iter().any(|row| matches!(row, Row::Node(node) if is_plain_member(node))) {
        return Ok(());
    }
    let mut after = before.clone();
    rows.iter().for_each(|row| after.set(row.clone()));
    let is_plain = if before.shards.is_empty() { after.is_plain() } else { before.is_plain() };
    if after.nodes.values().any(|node| node.shard.is_some() && node.addresses.is_plain != is_plain) {
        return Err(mismatch(!is_plain));
    }
    let asks_for_shards = |row: &Row| {
        matches!(row, Row::Autopilot(autopilot) if autopilot.shape.shards > before.autopilot.shape.shards.max(1))
            || matches!(row, Row::Layout(Some(plan)) if plan.layout.shards().len() > 1)
    };
    if after.shards.len() > 1 || rows.iter().any(asks_for_shards) {
        return Err(refusal("a plain group has one shard: add the node as a replica, or create a cluster"));
    }
    match rows.iter().any(|row| matches!(row, Row::Slots(run) if run.owner.is_none())) {
        true => Err(refusal("the shard of a plain group keeps all slots")),
        false => Ok(()),
    }
}
