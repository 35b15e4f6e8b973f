//! Takes the pieces of a copy, for a full sync or an export of slots. Each piece is taken and marked in the log under one
//! hold of its lane lock (rule `marker-begins-copy`).

use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::engine::offload::Offload;
use capstan_node_store::Lane;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::slot_stream::{self, Budget, SlotPiece, StreamCursor};
use capstan_proto::level::Level;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// The id of a copy and the number of one of its pieces.
type Mark = (u64, u64);

/// The slots to copy.
#[derive(Debug, Clone)]
pub(crate) enum SlotSelection {
    All,
    Some(Arc<SlotSet>),
}

impl SlotSelection {
    const fn budget(&self) -> Budget {
        match self {
            Self::All => Budget::STANDARD,
            Self::Some(_) => Budget::MIGRATION,
        }
    }

    fn has(&self, slot: Slot) -> bool {
        match self {
            Self::All => true,
            Self::Some(slots) => slots.has(slot),
        }
    }
}

/// Takes the pieces of one slot stream.
pub(crate) struct PieceTaker<'a> {
    core: &'a Arc<Engine>,
    copy: u64,
    slots: SlotSelection,
}

impl<'a> PieceTaker<'a> {
    #[must_use]
    pub(crate) fn new(core: &'a Arc<Engine>, copy: u64, which: SlotSelection) -> Self {
        Self { core, copy, slots: which }
    }

    /// Takes the next piece of `lane` and, before unlocking the lane, logs its marker with the number
    /// `piece`. Returns `None` when the lane is finished.
    pub(crate) async fn next(&self, lane: usize, place: &mut StreamCursor, piece: u64) -> Option<SlotPiece> {
        let mark = (self.copy, piece);
        let under_hold = self.core.env.rules.on(Rule::MarkerBeginsCopy);
        let of_hold = under_hold.then_some(mark);
        let level = self.core.lanes.open_batch().level();
        let taken = with_lane(&self.core.lanes, lane, |lane| {
            take_marked(lane, place, self.slots.budget(), level, &self.slots, of_hold)
        });
        let taken = taken.await?;
        let taken =
            if taken.needs_long_budget() { self.next_long(lane, place, of_hold).await? } else { taken };
        if !under_hold {
            tokio::time::sleep(Duration::from_millis(1)).await;
            with_lane(&self.core.lanes, lane, |lane| put_mark(lane, mark)).await;
        }
        Some(taken)
    }

    /// Like [`Self::next`], for a large value that cannot be copied in parts. This keeps the lane locked for
    /// a long time, so it does not run on a worker thread.
    async fn next_long(
        &self,
        number: usize,
        place: &mut StreamCursor,
        mark: Option<Mark>,
    ) -> Option<SlotPiece> {
        let (lanes, which, mut there) = (Arc::clone(&self.core.lanes), self.slots.clone(), place.clone());
        let taking = Offload::of(&self.core.env).run(move || {
            let mut lane = lanes.lock_long(number);
            let taken = take_marked(
                &mut lane,
                &mut there,
                Budget { long: true, ..which.budget() },
                lanes.open_batch().level(),
                &which,
                mark,
            );
            drop(lane);
            (taken, there)
        });
        let (taken, reached) = taking.await?;
        *place = reached;
        taken
    }
}

/// Takes the next piece and logs its marker. If the next value is too large for `budget`, the result says so
/// (`needs_long_budget`), and no marker is logged.
fn take_marked(
    lane: &mut Lane,
    place: &mut StreamCursor,
    budget: Budget,
    level: Level,
    which: &SlotSelection,
    mark: Option<Mark>,
) -> Option<SlotPiece> {
    let taken = slot_stream::next_piece(lane, place, budget, level, |slot| which.has(slot))?;
    if let Some(mark) = mark.filter(|_| !taken.needs_long_budget()) {
        put_mark(lane, mark);
    }
    Some(taken)
}

/// Logs the marker that records where a piece was taken.
pub(crate) fn put_mark(lane: &mut Lane, (copy, piece): Mark) {
    // An effect must name a slot. Any slot of the lane will do, because a marker applies to the whole lane.
    let slot = lane.slot_at(0).map_or_else(|| Slot::of_key(b""), |(slot, _)| slot);
    lane.mark(slot, copy, piece);
}
