//! A primary's part of a backup: the effects that a migration of all its slots would send (rule `marker-begins-copy`), up to the cut.
//!
//! For the cut it holds all its lanes, notes where its log ends, and waits for the verb's word, which comes when all primaries have
//! done so: there was an instant at which every shard held just that. A hold ends by itself when its time is over or the verb is
//! gone, and then does not count.

use super::wire::Reply;
use super::{Refusal, STEP_BYTES, STEP_TIME, has_lease};
use crate::backup::Backups;
use crate::migration::give_way;
use crate::migration::relay::Relay;
use crate::replication::snapshot::{Taking, Which};
use crate::store::slot_set::SlotSet;
use crate::store::slot_stream::Place;
use crate::store::{Access, Held};
use capstan_proto::ids::{Position, ShardEpoch};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// No hold lasts longer, whatever is asked for.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// The log is read in portions of this size.
const PORTION: usize = 256 * 1024;

pub(super) struct Giving<'a> {
    core: &'a Arc<Backups>,
    epoch: ShardEpoch,
    slots: Arc<SlotSet>,
    taking: Taking<'a>,
    lane: usize,
    place: Place,
    relay: Relay,
    /// Everything up to here was given.
    position: Position,
    /// Of the last hold.
    cut: Option<Position>,
    /// What ends a hold, and whether it has lasted until then.
    hold: Option<(mpsc::Sender<()>, JoinHandle<bool>)>,
}

impl<'a> Giving<'a> {
    /// A log is being kept.
    pub(super) fn begin(core: &'a Arc<Backups>, slots: SlotSet) -> Result<Self, Refusal> {
        let (copy, slots, epoch) = (core.engine.env.random.u64(), Arc::new(slots), core.engine.log.leads());
        has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
        tracing::info!(slots = slots.count(), "a backup is being taken");
        let taking = Taking::new(&core.engine, copy, Which::Some(Arc::clone(&slots)));
        let (relay, position) = (Relay::new(copy, Arc::clone(&slots)), core.engine.log.last());
        let (lane, place, cut, hold) = Default::default();
        Ok(Self { core, epoch, slots, taking, lane, place, relay, position, cut, hold })
    }

    fn is_copied(&self) -> bool {
        self.lane == self.core.engine.lanes.count()
    }

    /// The next effects.
    pub(super) async fn next(&mut self) -> Result<Reply, Refusal> {
        let (log, clock) = (&self.core.engine.log, &self.core.engine.env.clock);
        let (end, until) = (self.cut.unwrap_or_else(|| log.last()), clock.boot().after(STEP_TIME));
        let is_level = |it: &Self| it.is_copied() && it.position >= end;
        let mut load = Vec::new();
        while !is_level(self) && load.len() < STEP_BYTES && clock.boot() < until {
            (log.leads() == self.epoch).then_some(()).ok_or(Refusal::NotPrimary)?;
            if self.relay.is_waiting() || self.is_copied() {
                self.follow(&mut load).await?;
            } else if let Some(taken) = self.taking.next(self.lane, &mut self.place, 0).await {
                self.relay.wait_for(taken);
                self.taking.rest().await;
            } else {
                (self.lane, self.place) = (self.lane + 1, Place::default());
            }
            give_way().await;
        }
        let (keys, position) = (self.relay.keys(), self.position);
        Ok(Reply { done: is_level(self), keys, position, load, ..Reply::default() })
    }

    async fn follow(&mut self, load: &mut Vec<u8>) -> Result<(), Refusal> {
        let (log, position, cut) = (&self.core.engine.log, self.position, self.cut);
        // If nothing comes the step is over.
        let _ =
            tokio::time::timeout(STEP_TIME, log.until(|log| (log.last() != position).then_some(()))).await;
        let frames = log.read_after(position, PORTION)?;
        for frame in frames.iter().take_while(|frame| cut.is_none_or(|cut| frame.position() <= cut)) {
            self.relay.frame(frame, load)?;
            self.position = frame.position();
        }
        Ok(())
    }

    /// Returns once nothing is executed any more.
    pub(super) async fn hold(&mut self, limit: Duration) -> Result<Reply, Refusal> {
        (self.is_copied() && self.hold.is_none()).then_some(()).ok_or(Refusal::OutOfPlace)?;
        let (core, slots, epoch) = (Arc::clone(self.core), Arc::clone(&self.slots), self.epoch);
        let ((tell, told), (go, going)) = (oneshot::channel(), mpsc::channel());
        let lasted = tokio::task::spawn_blocking(move || {
            let (all, position) = core.engine.log.stand_still();
            let leads = || core.engine.log.leads() == epoch && has_lease(&core);
            let keys = if leads() { keys_of(&all, &slots) } else { Err(Refusal::NotPrimary) };
            tell.send((keys, position)).is_ok() && going.recv_timeout(limit.min(HOLD_MAX)).is_ok() && leads()
        });
        let (keys, position) = told.await.map_err(|_| Refusal::Stopping)?;
        let keys = keys?;
        (self.cut, self.hold) = (Some(position), Some((go, lasted)));
        Ok(Reply { keys, position, ..Reply::default() })
    }

    /// Ends the hold, and says whether it has lasted until now.
    pub(super) async fn go(&mut self) -> Result<bool, Refusal> {
        let (go, lasted) = self.hold.take().ok_or(Refusal::OutOfPlace)?;
        Ok(go.send(()).is_ok() && lasted.await.unwrap_or(false))
    }
}

/// How many keys these slots have, if all of each is here and no other is served.
fn keys_of(all: &[Held<'_>], slots: &SlotSet) -> Result<u64, Refusal> {
    let keys = all.iter().flat_map(|lane| lane.slots()).map(|(slot, table)| match slots.has(slot) {
        true if table.access() == Access::Mine => Ok(table.len() as u64),
        // The log behind the cut would lack the beginning of what comes here.
        false if table.access() == Access::Staged && !table.is_empty() => Err(Refusal::Slot(slot)),
        false if !table.access().is_served() => Ok(0),
        true | false => Err(Refusal::Slot(slot)),
    });
    keys.sum()
}
