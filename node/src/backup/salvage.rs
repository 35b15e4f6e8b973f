//! The data of a node whose meta group is gone. Without a lease nothing is written and nothing expires, so its slot stream needs
//! no log; that this was so all along is looked at behind every step.

use super::wire::Reply;
use super::{Refusal, STEP_BYTES, has_lease};
use crate::cluster::serving::Tenure;
use crate::core::NodeCore;
use crate::migration::give_way;
use crate::replication::taking::hold;
use crate::store::slot_set::SlotSet;
use crate::store::slot_stream::{self, Budget, Place};
use capstan_proto::ids::Position;
use capstan_proto::level::Level;

pub(super) struct Salvage {
    slots: SlotSet,
    rests_at: (Position, Tenure),
    lane: usize,
    place: Place,
    keys: u64,
}

fn standing(core: &NodeCore) -> (Position, Tenure) {
    (core.log.last(), core.serving.tenure(core.env.clock.boot()))
}

impl Salvage {
    pub(super) fn begin(core: &NodeCore, slots: SlotSet) -> Self {
        Self { slots, rests_at: standing(core), lane: 0, place: Place::default(), keys: 0 }
    }

    /// The next effects.
    pub(super) async fn next(&mut self, core: &NodeCore) -> Result<Reply, Refusal> {
        // A replica may still be applying the last batch of its log.
        drop(core.disk.between_batches().await);
        let (mut load, budget) = (Vec::new(), (Budget::OF_A_HOLD, Level::FOURTH));
        while self.lane < core.lanes.count() && load.len() < STEP_BYTES {
            let taken = hold(&core.lanes, self.lane, |lane| {
                slot_stream::take_of(lane, &mut self.place, budget, |slot| self.slots.has(slot))
            });
            match taken.await {
                Some(mut taken) => {
                    self.keys += taken.keys;
                    load.append(&mut taken.effects);
                }
                None => (self.lane, self.place) = (self.lane + 1, Place::default()),
            }
            if has_lease(core) || standing(core) != self.rests_at {
                return Err(Refusal::Restless);
            }
            give_way().await;
        }
        let done = self.lane == core.lanes.count();
        Ok(Reply { done, keys: self.keys, position: self.rests_at.0, load, ..Reply::default() })
    }
}
