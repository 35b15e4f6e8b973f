//! Keeps a slot open at a shard while that shard has keys which the slot's owner has sent to it, or is waiting for.
//!
//! Without the mark, the owner would report those keys as missing, and a later repair would bring back the ones that
//! clients have deleted in between. A SETSLOT that would close the slot still replies OK, because
//! `redis-cli --cluster fix` begins with such a command.

use crate::control::Control;
use crate::control::admin::MetaRequest;
use capstan_node_engine::engine::lane_lock::with_lane;
use capstan_node_store::Lane;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::asked::Ask;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;

/// Returns the slot that `request` would close at this node although the slot has to stay open.
pub(in crate::commands::cluster) async fn slot_to_keep_open(
    core: &Control,
    request: &MetaRequest,
) -> Option<Slot> {
    let (engine, view) = (&core.engine, core.engine.view_snapshot());
    let (topology, here) = (view.topology(), view.shard()?);
    let slot = slot_to_close(topology, request)?;
    let is_half_moved = topology.is_migrating_to(slot, here.id)
        || topology.open.get(&(slot, here.id)).is_some_and(|mark| mark.is_emptying());
    if !is_half_moved || topology.level < Level::EMPTYING_SLOTS {
        return None;
    }
    // Tools do not see expired keys, and so never move them.
    let now = engine.env.clock.wall();
    let has_keys = |lane: &mut Lane| lane.slot(slot).entries().any(|entry| !Lane::has_expired(entry, now));
    // A primary that has restarted may lack keys that its replicas have.
    (!view.leads(here) || with_lane(&engine.lanes, engine.lanes.of(slot), has_keys).await).then_some(slot)
}

/// Returns the slot whose mark `request` removes at its node, if the slot's owner stays the same.
fn slot_to_close(topology: &Topology, request: &MetaRequest) -> Option<Slot> {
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
