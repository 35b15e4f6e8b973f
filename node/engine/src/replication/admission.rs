//! Decides whether a connecting node is accepted as a replica. It does no I/O.
//!
//! The node must be a replica of this primary's shard, in its current incarnation, and both must agree on the
//! shard's epoch (I5) and on the process that leads it. A replica with an older or newer epoch is refused and retries shortly.

use super::wire::{Hello, Refusal};
use crate::view::View;
use crate::view::lease::PrimaryRole;
use capstan_proto::ids::{Incarnation, NodeId, ShardId};

/// Checks whether this node may serve the replica that sent `hello`. If so, returns the shard and epoch in
/// which this node is its primary.
pub(crate) fn admit(hello: &Hello, view: &View) -> Result<PrimaryRole, Refusal> {
    if view.topology().group != Some(hello.group) {
        return Err(Refusal::OtherGroup);
    }
    let shard = view.topology().shards.get(&hello.shard).filter(|shard| view.leads(shard));
    let Some(shard) = shard else { return Err(Refusal::NotPrimary) };
    if shard.epoch != hello.epoch || hello.primary.is_some_and(|primary| primary != shard.incarnation) {
        return Err(Refusal::OtherEpoch);
    }
    match is_replica(view, hello.shard, hello.node, hello.incarnation) {
        true => Ok(PrimaryRole { shard: shard.id, epoch: shard.epoch }),
        false => Err(Refusal::NoReplica),
    }
}

/// Returns whether the replica knows of a promotion that this node has not seen yet.
#[must_use]
pub(crate) fn knows_newer_epoch(hello: &Hello, view: &View) -> bool {
    let topology = view.topology();
    topology.group == Some(hello.group)
        && topology.shards.get(&hello.shard).is_none_or(|shard| shard.epoch < hello.epoch)
}

/// Returns whether the replica that sent `hello` would still be admitted in `view`, for the same shard and
/// epoch (`primary_role`) as before.
#[must_use]
pub(crate) fn is_still_admitted(hello: &Hello, primary_role: PrimaryRole, view: &View) -> bool {
    admit(hello, view) == Ok(primary_role)
}

fn is_replica(view: &View, shard: ShardId, node: NodeId, incarnation: Incarnation) -> bool {
    let topology = view.topology();
    let listed = topology.shards.get(&shard).is_some_and(|shard| shard.replicas.contains(&node));
    let row = topology.nodes.get(&node);
    listed && row.is_some_and(|row| row.incarnation == incarnation && !row.dead)
}
