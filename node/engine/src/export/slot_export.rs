//! Copies some slots while clients write to them (rule `marker-begins-copy`).
//!
//! The job alternates between two steps. It takes a piece of the slots, and it passes frames of the log to the relay
//! until the piece's marker has appeared there. The relay's output has the pieces and the later effects on those slots,
//! in the order of the log. Once the copy is complete, the relay goes on for as long as the job passes it frames.
//!
//! A slot that migrates to another shard appears in the output as cleared. A job that outlives a migration must
//! therefore stop relaying the slot first, as `standby/source.rs` does (rule `move-ends-following`).

use super::pieces::{PieceTaker, SlotSelection};
use super::relay::Relay;
use crate::engine::Engine;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::slot_stream::StreamCursor;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct SlotExport<'a> {
    /// The id in the markers of this copy.
    pub(crate) id: u64,
    pub(crate) relay: Relay,
    taker: PieceTaker<'a>,
    /// The lanes that still have pieces. `cursor` is in the first.
    lanes: BTreeSet<usize>,
    cursor: StreamCursor,
    pieces_taken: u64,
}

impl<'a> SlotExport<'a> {
    /// Begins an export. The job's `LogReader` must have started before.
    pub(crate) fn begin(engine: &'a Arc<Engine>, slots: Arc<SlotSet>) -> Self {
        let id = engine.env.random.u64();
        Self {
            id,
            lanes: slots.slots().map(|slot| engine.lanes.of(slot)).collect(),
            relay: Relay::new(id, Arc::clone(&slots), engine.lanes.layout()),
            taker: PieceTaker::new(engine, id, SlotSelection::Some(slots)),
            cursor: StreamCursor::default(),
            pieces_taken: 0,
        }
    }

    /// Takes the next piece, and returns its size in bytes. Returns `None` if all pieces have been taken, or if the relay
    /// still waits for the marker of the previous one.
    pub(crate) async fn take_piece(&mut self) -> Option<usize> {
        while let Some(&lane) = self.lanes.first().filter(|_| !self.relay.is_waiting()) {
            if let Some(piece) = self.taker.next(lane, &mut self.cursor, self.pieces_taken).await {
                let bytes = piece.effects.len();
                self.pieces_taken += 1;
                self.relay.wait_for(piece);
                return Some(bytes);
            }
            self.lanes.remove(&lane);
            self.cursor = StreamCursor::default();
        }
        None
    }

    /// Returns whether every piece has been taken, and the relay has emitted it.
    pub(crate) fn is_copied(&self) -> bool {
        self.lanes.is_empty() && !self.relay.is_waiting()
    }
}
