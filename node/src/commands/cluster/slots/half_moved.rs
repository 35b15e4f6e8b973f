//! Keeps a slot open at a shard while that shard has keys which the slot's owner has sent to it, or is waiting for.
//!
//! Without the mark, the owner would report those keys as missing, and a later repair would bring back the ones that
//! clients have deleted in between. A SETSLOT that would close the slot still replies OK, because
//! `redis-cli --cluster fix` begins with such a command.

use crate::control::Control;
use crate::control::admin::MetaRequest;
use bytes::Bytes;
use capstan_node_engine::engine::lane_lock::with_lane;
use capstan_node_store::Lane;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::migration::Mark;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;

/// Returns the slot whose mark `request` removes at its node, if the slot's owner stays the same.
pub(in crate::commands::cluster) fn closed_slot(topology: &Topology, request: &MetaRequest) -> Option<Slot> {
    let slot = |number: u32| Slot::new(u16::try_from(number).ok()?);
    match request {
        MetaRequest::Ask { ask: Ask::Open(opened), .. } => {
            slot(opened.slot).filter(|_| opened.migrating_to.is_none() && opened.importing_from.is_none())
        }
        MetaRequest::Ask { ask: Ask::Own(owned), .. } => {
            let named = topology.led_by(NodeId::from_slice(&owned.owner).ok()?)?;
            slot(owned.slot).filter(|slot| topology.owner(*slot) == Some(named.id))
        }
        _ => None,
    }
}

/// Returns the request that opens `slot` at this node, if the slot has to be open because of the keys that are here.
pub(in crate::commands::cluster) async fn required_opening(
    core: &Control,
    slot: Slot,
) -> Option<MetaRequest> {
    let (engine, view) = (&core.engine, core.engine.view_snapshot());
    let (topology, here) = (view.topology(), view.shard()?.id);
    let owner = view.owner(slot).filter(|owner| owner.id != here && topology.level >= Level::ELEVENTH)?;
    let is_half_moved = topology.open.get(&(slot, owner.id)) == Some(&Mark::Migrating { to: here })
        || topology.open.get(&(slot, here)).is_some_and(|mark| mark.is_emptying());
    // Tools do not see expired keys, and so never move them.
    let now = engine.env.clock.wall();
    let has_keys = |lane: &mut Lane| lane.slot(slot).entries().any(|entry| !Lane::has_expired(entry, now));
    (is_half_moved && with_lane(&engine.lanes, engine.lanes.of(slot), has_keys).await).then(|| {
        let importing_from = Some(Bytes::copy_from_slice(&owner.primary.0));
        let opened = v1::OpenedSlot { slot: slot.number().into(), migrating_to: None, importing_from };
        MetaRequest::Ask { node: view.me(), ask: Ask::Open(opened) }
    })
}
