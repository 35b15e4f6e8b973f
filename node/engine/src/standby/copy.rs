//! Chooses the few slots that the source copies next for a link.
//!
//! The standby keeps a copy in memory until it is complete, and then replaces the slots in one batch. So a copy
//! is small, unless a single slot is large, or a plain group replaces all its slots at once.

use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::export::SlotExport;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, SlotTable};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A copy takes no further slot once its slots would occupy this many bytes without compression.
pub(super) const COPY_BYTES: usize = 2 << 20;

pub(super) struct SlotCopy<'a> {
    /// The slots that are being copied. A slot is removed if it leaves the shard meanwhile.
    pub(super) slots: SlotSet,
    /// The memory that the slots occupied when the copy began.
    pub(super) bytes: usize,
    pub(super) export: SlotExport<'a>,
}

/// Returns whether this node has all keys of a slot with this access, and no other node can accept writes to it.
pub(super) fn is_complete_here(access: Access) -> bool {
    matches!(access, Access::Mine | Access::Following)
}

impl<'a> SlotCopy<'a> {
    /// Begins a copy of those `candidates` that are complete here, up to about `bytes_max`. Returns `None` if
    /// there is no such slot.
    pub(super) async fn begin(
        engine: &'a Arc<Engine>,
        candidates: &SlotSet,
        bytes_max: usize,
    ) -> Option<Self> {
        let bytes_max = ((bytes_max as f64 * engine.memory.stored_share()) as usize).max(1);
        let (mut slots, mut bytes) = (SlotSet::default(), 0);
        for number in BTreeSet::from_iter(candidates.slots().map(|slot| engine.lanes.of(slot))) {
            with_lane(&engine.lanes, number, |lane| {
                let is_wanted =
                    |slot, table: &SlotTable| candidates.has(slot) && is_complete_here(table.access());
                for (slot, table) in lane.slots().filter(|(slot, table)| is_wanted(*slot, table)) {
                    if bytes < bytes_max {
                        slots.add(slot);
                        bytes += table.occupied();
                    }
                }
            })
            .await;
            if bytes >= bytes_max {
                break;
            }
        }
        let export = SlotExport::begin(engine, Arc::new(slots.clone()));
        (!slots.is_empty()).then_some(Self { slots, bytes, export })
    }
}
