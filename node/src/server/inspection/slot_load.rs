//! Measures the load on the slots of this node's shard.

use super::other_load::Totals;
use crate::core::NodeCore;
use crate::metrics::slot_load::Load;
use capstan_node_engine::engine::offload::Offload;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a lane that was in use is tried again.
const LANE_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Returns the load during the next `duration`, and the size of each slot after it.
pub(super) async fn measure(
    core: &NodeCore,
    asked: v1::SlotLoadQuestion,
    duration: Duration,
) -> v1::SlotLoadAnswer {
    let totals = || Vec::from_iter(Slot::all().map(|slot| core.slot_loads.of(slot)));
    let (began, before, other_before) = (core.now(), totals(), Totals::read(core));
    tokio::time::sleep(duration).await;
    let (elapsed, after, mut other) =
        (core.now().since(began), totals(), Totals::read(core).since(&other_before));
    let sizes = sizes(core).await;
    let mut slots = Vec::from_iter(Slot::all().map(|slot| {
        let Load { commands, execution_nanos, request_bytes, reply_bytes } =
            after[slot.index()].since(before[slot.index()]);
        let (slot, (keys, memory_bytes)) = (slot.number().into(), sizes[slot.index()]);
        let execution_ns = execution_nanos;
        v1::SlotLoad {
            slot,
            commands,
            execution_ns,
            request_bytes,
            reply_bytes,
            keys,
            memory_bytes,
            ..Default::default()
        }
    }));
    add_indexes(core, &mut slots, &mut other).await;
    let view = core.engine.view();
    let shard = view.shard().map(|shard| shard.id);
    let is_listed = |slot: Slot, load: &v1::SlotLoad| {
        let is_own = shard.is_some() && view.topology().owner(slot) == shard;
        is_own && load.commands > 0 || (is_own || asked.lists_foreign_slots) && load.keys > 0
    };
    v1::SlotLoadAnswer {
        duration_ms: elapsed.as_millis() as u64,
        slots: Slot::all()
            .zip(slots)
            .filter(|(slot, load)| is_listed(*slot, load))
            .map(|(_, load)| load)
            .collect(),
        version: Some((&view.topology().version).into()),
        other: Some(other),
    }
}

/// Divides the memory of each index among `slots`. Its searches are moved there from `other`, if it has keys here.
async fn add_indexes(core: &NodeCore, slots: &mut [v1::SlotLoad], other: &mut v1::OtherLoad) {
    let indexes = Arc::clone(&core.engine.indexes);
    for index in Offload::of(&core.engine.env).run(move || indexes.spreads()).await.unwrap_or_default() {
        let all_keys: u64 = index.keys_by_slot.iter().map(|(_, keys)| keys).sum();
        let is_own = |work: &mut v1::KeylessWork| work.is_index && work.name == index.name && all_keys > 0;
        let search_ns: u64 = other.work.extract_if(.., is_own).map(|work| work.time_ns).sum();
        for (slot, keys) in index.keys_by_slot {
            let share = |total: u64| (total as f64 * keys as f64 / all_keys as f64) as u64;
            slots[slot.index()].index_bytes += share(index.bytes);
            slots[slot.index()].search_ns += share(search_ns);
        }
    }
}

/// Returns the keys and the bytes of every slot, by its number.
async fn sizes(core: &NodeCore) -> Vec<(u64, u64)> {
    let mut sizes = Vec::from_iter(Slot::all().map(|_| (0, 0)));
    let mut unread = Vec::from_iter(0..core.lanes().count());
    loop {
        unread.retain(|number| {
            let Some(lane) = core.lanes().try_lock(*number) else { return true };
            lane.slots()
                .for_each(|(slot, table)| sizes[slot.index()] = (table.len() as u64, table.bytes() as u64));
            false
        });
        if unread.is_empty() {
            return sizes;
        }
        tokio::time::sleep(LANE_RETRY_DELAY).await;
    }
}
