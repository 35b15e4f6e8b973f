//! The source's copy of a few slots for a link (rule `marker-begins-copy`).
//!
//! The standby keeps a copy in memory until it is complete, and then replaces the slots in one batch. So a copy
//! is small, unless a single slot is large, or a plain group replaces all its slots at once.

use crate::engine::Engine;
use crate::migration::relay::Relay;
use crate::migration::yield_to_clients;
use crate::replication::snapshot::{PieceTaker, SlotSelection, WorkStretch, with_lane};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::slot_stream::StreamCursor;
use capstan_node_store::{Access, SlotTable};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A copy takes no further slot once its slots occupy this many bytes.
pub(super) const COPY_BYTES: usize = 2 << 20;

pub(super) struct SlotCopy<'a> {
    /// The slots that are being copied. A slot is removed if it leaves the shard meanwhile.
    pub(super) slots: SlotSet,
    /// The memory that the slots occupied when the copy began.
    pub(super) bytes: usize,
    pub(super) relay: Relay,
    taker: PieceTaker<'a>,
    /// The lanes that still have pieces. `cursor` is in the first.
    lanes: BTreeSet<usize>,
    cursor: StreamCursor,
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
        let (mut slots, mut lanes, mut bytes) = (SlotSet::default(), BTreeSet::new(), 0);
        for number in BTreeSet::from_iter(candidates.slots().map(|slot| engine.lanes.of(slot))) {
            with_lane(&engine.lanes, number, |lane| {
                let is_wanted =
                    |slot, table: &SlotTable| candidates.has(slot) && is_complete_here(table.access());
                for (slot, table) in lane.slots().filter(|(slot, table)| is_wanted(*slot, table)) {
                    if bytes < bytes_max {
                        slots.add(slot);
                        lanes.insert(number);
                        bytes += table.occupied();
                    }
                }
            })
            .await;
            if bytes >= bytes_max {
                break;
            }
        }
        let (id, shared) = (engine.env.random.u64(), Arc::new(slots.clone()));
        (!slots.is_empty()).then(|| Self {
            slots,
            bytes,
            relay: Relay::new(id, Arc::clone(&shared), engine.lanes.databases()),
            taker: PieceTaker::new(engine, id, SlotSelection::Some(shared)),
            lanes,
            cursor: StreamCursor::default(),
        })
    }

    /// Takes the next piece, if there is one. The relay must not be waiting for the marker of another.
    /// `stretch` paces the copy, and is shared by all copies of the link.
    pub(super) async fn take_piece(&mut self, stretch: &mut WorkStretch) {
        let Some(&lane) = self.lanes.first() else { return };
        if let Some(piece) = self.taker.next(lane, &mut self.cursor, 0).await {
            self.relay.wait_for(piece);
            self.taker.rest_if_due(stretch).await;
            yield_to_clients().await;
        } else {
            self.lanes.remove(&lane);
            self.cursor = StreamCursor::default();
        }
    }

    /// Returns whether every piece has been taken, and the relay has emitted it.
    pub(super) fn is_complete(&self) -> bool {
        self.lanes.is_empty() && !self.relay.is_waiting()
    }
}
