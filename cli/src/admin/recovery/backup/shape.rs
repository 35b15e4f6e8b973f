//! Forms the shards of a backup in a cluster that is not formed yet. It does no I/O.
//!
//! The assignment depends only on the registered nodes, and slots are assigned last. After an interruption
//! the cluster therefore still counts as not formed, and a rerun computes the same assignment and sends only
//! the missing requests.

use super::manifest::Manifest;
use crate::admin::view::{View, address};
use crate::admin::{admission, in_sync};
use capstan_meta::planner::placement;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, SlotRun};
use std::collections::BTreeMap;

const LAYOUT_CONFLICT: &str =
    "the cluster is partly formed, with another layout than the backup's: assign every slot first";

/// Returns whether every slot of the backup has an owner in the cluster.
pub(super) fn is_formed(manifest: &Manifest, view: &View) -> bool {
    manifest.slots().flat_map(SlotRange::slots).all(|slot| view.topology.owner(slot).is_some())
}

/// Returns whether the cluster is a plain group, or would be one if it were formed of its running nodes.
pub(super) fn has_plain_nodes(view: &View) -> bool {
    let topology = &view.topology;
    let mut running = topology.nodes.values().filter(|row| !row.dead);
    topology.is_plain() || topology.shards.is_empty() && running.any(|row| row.addresses.is_plain)
}

/// Returns the members of each shard, primary first. They are the nodes at the backup's addresses if all of
/// those are running. Otherwise all running nodes are spread over the shards by zone and host.
pub(super) fn members(manifest: &Manifest, view: &View) -> Result<Vec<Vec<NodeId>>, String> {
    if manifest.shards.len() > 1 && has_plain_nodes(view) {
        return Err(format!(
            "the backup has {} shards, and a plain group only one: run `capstan create --plain` first",
            manifest.shards.len()
        ));
    }
    let living = view.topology.nodes.values().filter(|row| !row.dead);
    let living: BTreeMap<String, &NodeRow> = living.map(|row| (address(&row.addresses), row)).collect();
    let same =
        manifest.shards.iter().map(|shard| shard.nodes.iter().map(|at| Some(living.get(at)?.id)).collect());
    if let Some(same) = same.collect() {
        return Ok(same);
    }
    let (nodes, shards) = (Vec::from_iter(living.into_values()), manifest.shards.len());
    if nodes.len() < shards {
        return Err(format!(
            "the backup has {shards} shards, but only {} nodes are running: start more, or form fewer shards with \
             `capstan create`",
            nodes.len()
        ));
    }
    let parts = placement::spread(&Vec::from_iter(nodes.iter().map(|row| row.domain())), shards);
    Ok(parts.iter().map(|part| part.iter().map(|at| nodes[*at].id).collect()).collect())
}

/// Returns the unassigned nodes that a restore would put into shards.
pub(super) fn joining(manifest: &Manifest, view: &View) -> Vec<NodeId> {
    let members = members(manifest, view).ok().filter(|_| !is_formed(manifest, view));
    admission::unassigned(view, members.into_iter().flatten().flatten())
}

/// Returns the requests that are still needed to form the shards, in order.
pub(super) fn requests(
    manifest: &Manifest,
    view: &View,
    members: &[Vec<NodeId>],
    overrides: &BTreeMap<u32, WriteSafety>,
    fresh: impl Fn() -> ShardId,
) -> Result<Vec<Verb>, &'static str> {
    let shard_of = |node: &NodeId| view.topology.nodes.get(node).and_then(|row| row.shard);
    // Reuse the backup's shard ids only in a different meta group. Within one group, a reused id would make
    // log positions ambiguous.
    let keeps_ids = view.topology.group.map(|group| group.to_string()) != manifest.group;
    let (mut joins, mut slots) = (Vec::new(), Vec::new());
    for (shard, nodes) in manifest.shards.iter().zip(members) {
        let named = shard.id.parse().ok().filter(|_| keeps_ids);
        let id = nodes.first().and_then(shard_of).or(named).unwrap_or_else(&fresh);
        let wanted = || shard.slots.iter().flat_map(SlotRange::slots);
        let owners = wanted().filter_map(|slot| view.topology.owner(slot));
        if nodes.iter().filter_map(shard_of).chain(owners).any(|other| other != id) {
            return Err(LAYOUT_CONFLICT);
        }
        for (place, node) in nodes.iter().enumerate().filter(|(_, node)| shard_of(node).is_none()) {
            let (node, id) = (node.0.to_vec().into(), id.0.to_vec().into());
            joins.push(Verb::Join(match place {
                0 => v1::JoinVerb { node, shard: None, new_shard: id },
                _ => v1::JoinVerb { node, shard: Some(id), new_shard: Default::default() },
            }));
        }
        joins.extend(overrides.get(&shard.number).map(|own| in_sync::set_override(id, Some(*own))));
        let free = SlotRange::of(&wanted().filter(|slot| view.topology.owner(*slot).is_none()).collect());
        let runs = free.iter().map(|run| (&SlotRun { first: run.first, last: run.last, owner: None }).into());
        if !free.is_empty() {
            slots
                .push(Verb::AddSlots(v1::AddSlotsVerb { shard: id.0.to_vec().into(), runs: runs.collect() }));
        }
    }
    Ok([joins, slots].concat())
}
