//! Decides which node is asked for which slots.

use super::Failure;
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::Engine;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::ShardId;
use capstan_proto::migration::Mark;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;

/// The slots for which one node is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Share {
    /// The shard whose primary is asked, or `None` for this node.
    pub(crate) shard: Option<ShardId>,
    pub(crate) slots: SlotSet,
    pub(crate) role: Role,
}

/// What a node must be for a slot in order to answer for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Role {
    /// The primary, with all keys of the slot.
    Owner,
    /// The primary from which the keys are moving one by one.
    Source { target: ShardId },
    /// The primary to which the keys are moving. It leaves out those that the source has counted.
    Target { counted_keys: Vec<Vec<u8>> },
    /// A replica with a complete copy.
    Replica,
}

/// Whose copy of the keys a question reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    Primary,
    /// A replica of a plain group, which has all slots and needs no lease.
    Replica,
}

/// Divides `slots` by this node's current view. [`Holder::Replica`] applies only while this node is a replica
/// with a complete copy.
pub(crate) fn shares(engine: &Engine, slots: &SlotSet, preferred: Holder) -> Result<Vec<Share>, Failure> {
    let all_here = |role| Ok(vec![Share { shard: None, slots: slots.clone(), role }]);
    if engine.mode == Mode::Emulated {
        return all_here(Role::Owner);
    }
    let view = engine.view();
    if preferred == Holder::Replica
        && view.has_complete_copy()
        && engine.readers.completed_rewinds().is_some()
        && view.shard().is_some_and(|shard| shard.primary != view.me())
    {
        return all_here(Role::Replica);
    }
    divide(view.topology(), slots)
}

/// Divides `slots` among their owners. Open slots get shares of their own.
pub(super) fn divide(topology: &Topology, slots: &SlotSet) -> Result<Vec<Share>, Failure> {
    let mut moving: BTreeMap<(ShardId, ShardId), SlotSet> = BTreeMap::new();
    let mut rest = slots.clone();
    for ((slot, shard), mark) in &topology.open {
        if let Mark::Migrating { to } = mark
            && rest.has(*slot)
            && topology.owner(*slot) == Some(*shard)
        {
            rest.remove(*slot);
            moving.entry((*shard, *to)).or_default().add(*slot);
        }
    }
    let mut shares = Vec::new();
    for ((source, target), slots) in moving {
        shares.push(Share { shard: Some(source), slots, role: Role::Source { target } });
    }
    let mut owned: BTreeMap<Option<ShardId>, Vec<SlotRange>> = BTreeMap::new();
    for run in topology.owned() {
        owned.entry(run.owner).or_default().push(SlotRange { first: run.first, last: run.last });
    }
    for (shard, ranges) in owned {
        let slots = rest.intersection(&SlotSet::of(&ranges));
        rest.remove_all(&slots);
        shares.extend((!slots.is_empty()).then_some(Share { shard, slots, role: Role::Owner }));
    }
    match rest.slots().next() {
        Some(slot) => Err(Failure::Unserved(slot)),
        None => Ok(shares),
    }
}
