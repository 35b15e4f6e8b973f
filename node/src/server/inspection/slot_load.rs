//! Measures the load on the slots of this node's shard.

use crate::core::NodeCore;
use crate::metrics::slot_load::Load;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use std::time::Duration;

/// The delay before a lane that was in use is tried again.
const LANE_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Returns the load during the next `duration`, and the size of each slot after it.
pub(super) async fn measure(core: &NodeCore, duration: Duration) -> v1::SlotLoadAnswer {
    let totals = || Vec::from_iter(Slot::all().map(|slot| core.slot_loads.of(slot)));
    let (began, before) = (core.now(), totals());
    tokio::time::sleep(duration).await;
    let (elapsed, after) = (core.now().since(began), totals());
    let sizes = sizes(core).await;
    let view = core.engine.view();
    let shard = view.shard().map(|shard| shard.id);
    let own = Slot::all().filter(|slot| shard.is_some() && view.topology().owner(*slot) == shard);
    let slots = own.map(|slot| {
        let Load { commands, execution_nanos, request_bytes, reply_bytes } =
            after[slot.index()].since(before[slot.index()]);
        let (keys, memory_bytes) = sizes[slot.index()];
        let slot = slot.number().into();
        v1::SlotLoad {
            slot,
            commands,
            execution_ns: execution_nanos,
            request_bytes,
            reply_bytes,
            keys,
            memory_bytes,
        }
    });
    let slots = slots.filter(|slot| slot.commands > 0 || slot.keys > 0).collect();
    v1::SlotLoadAnswer { duration_ms: elapsed.as_millis() as u64, slots }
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
