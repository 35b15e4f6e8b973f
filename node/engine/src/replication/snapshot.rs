//! Pieces of a copy, each taken and marked in the log under one hold of its lane (rule `marker-begins-copy`), at a pace that leaves clients the
//! processor: what a copy to a replica and one to another shard have in common.

use crate::engine::Engine;
use crate::engine::offload::Offload;
use crate::store::slot_set::SlotSet;
use crate::store::slot_stream::{self, Budget, Place, Taken};
use crate::store::{Lane, Lanes};
use capstan_proto::env::Boot;
use capstan_proto::level::Level;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A copy works so long before it rests.
const WORK: Duration = Duration::from_millis(1);
/// And rests no longer than this, whatever it waited for.
const REST_MAX: Duration = Duration::from_millis(4);

/// A copy and one of its pieces.
type Mark = (u64, u64);

/// Which slots are copied.
#[derive(Debug, Clone)]
pub(crate) enum Which {
    /// Every slot.
    All,
    /// These.
    Some(Arc<SlotSet>),
}

impl Which {
    const fn budget(&self) -> Budget {
        match self {
            Self::All => Budget::OF_A_HOLD,
            Self::Some(_) => Budget::OF_A_MOVE,
        }
    }

    fn has(&self, slot: Slot) -> bool {
        match self {
            Self::All => true,
            Self::Some(slots) => slots.has(slot),
        }
    }
}

/// A copy that is being taken.
pub(crate) struct Taking<'a> {
    core: &'a Arc<Engine>,
    copy: u64,
    which: Which,
    /// Since when it has worked without a rest.
    since: Boot,
    /// What clients had had executed by then.
    processed: u64,
}

impl<'a> Taking<'a> {
    /// Takes the first piece next.
    #[must_use]
    pub(crate) fn new(core: &'a Arc<Engine>, copy: u64, which: Which) -> Self {
        Self { core, copy, which, since: core.env.clock.boot(), processed: 0 }
    }

    /// Takes a lane's next piece, which has this number, and marks it under the same hold.
    pub(crate) async fn next(&self, lane: usize, place: &mut Place, piece: u64) -> Option<Taken> {
        let mark = (self.copy, piece);
        let under_hold = self.core.env.rules.on(Rule::MarkerBeginsCopy);
        let of_hold = under_hold.then_some(mark);
        let level = self.core.lanes.tagging().level();
        let taken = hold(&self.core.lanes, lane, |lane| {
            take_marked(lane, place, (self.which.budget(), level), &self.which, of_hold)
        });
        let taken = taken.await?;
        let taken = if taken.wants_long_hold() { self.next_long(lane, place, of_hold).await? } else { taken };
        if !under_hold {
            tokio::time::sleep(Duration::from_millis(1)).await;
            hold(&self.core.lanes, lane, |lane| put_mark(lane, mark)).await;
        }
        Some(taken)
    }

    /// As [`Self::next`], where something comes that never rests: off the workers, and others wait for their turn.
    async fn next_long(&self, number: usize, place: &mut Place, mark: Option<Mark>) -> Option<Taken> {
        let (lanes, which, mut there) = (Arc::clone(&self.core.lanes), self.which.clone(), place.clone());
        let taking = Offload::of(&self.core.env).run(move || {
            let mut lane = lanes.lock_long(number);
            let taken = take_marked(
                &mut lane,
                &mut there,
                (Budget { long: true, ..which.budget() }, lanes.tagging().level()),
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

    /// Leaves the processor to others for twice as long as it was used, if clients are served meanwhile: a copy that takes
    /// all of it is over sooner, and clients wait behind it.
    pub(crate) async fn rest(&mut self) {
        let (clock, stats) = (&self.core.env.clock, &self.core.stats);
        let worked = clock.boot().since(self.since);
        if worked < WORK {
            return;
        }
        if stats.processed.load(Relaxed) != self.processed {
            tokio::time::sleep((2 * worked).min(REST_MAX)).await;
        }
        (self.since, self.processed) = (clock.boot(), stats.processed.load(Relaxed));
    }
}

/// Holds a lane for a moment, once no long command does.
pub async fn hold<T>(lanes: &Lanes, number: usize, act: impl FnOnce(&mut Lane) -> T) -> T {
    loop {
        let busy = match lanes.enter(number) {
            Ok(mut lane) => return act(&mut lane),
            Err(busy) => busy,
        };
        lanes.turn(busy).await;
    }
}

/// Takes a piece, and marks it if it is one.
fn take_marked(
    lane: &mut Lane,
    place: &mut Place,
    budget: (Budget, Level),
    which: &Which,
    mark: Option<Mark>,
) -> Option<Taken> {
    let taken = slot_stream::take_of(lane, place, budget, |slot| which.has(slot))?;
    if let Some(mark) = mark.filter(|_| !taken.wants_long_hold()) {
        put_mark(lane, mark);
    }
    Some(taken)
}

/// Notes in the log that this piece was taken.
pub(crate) fn put_mark(lane: &mut Lane, (copy, piece): Mark) {
    // Any slot of the lane will do: a piece belongs to its lane.
    let slot = lane.slot_at(0).map_or_else(|| Slot::of_key(b""), |(slot, _)| slot);
    lane.mark(slot, copy, piece);
}
