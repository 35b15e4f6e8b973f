//! A primary's part of a restore. A backup's effects pass through states that never were, and through expiries that are long
//! over: so they are applied in a shadow, where nobody looks and nothing expires. Until all of it is there nothing has changed.
//!
//! Then its keys enter their slots, each one whole, as writes that replicas and the disk get like any other. The shadow is freed
//! slot by slot.

use super::sums::PAUSE_MAX;
use super::wire::{Present, Reply};
use super::{Refusal, STEP_BYTES, STEP_TIME, aside, serves};
use crate::backup::Backups;
use crate::migration::replica_acks;
use crate::store::effect::KeyChange;
use crate::store::log::take_logged;
use crate::store::shadow::Shadow;
use crate::store::slot_set::SlotSet;
use crate::store::{Change, Effect, codec, rebuild};
use crate::view::lease::Lead;
use capstan_proto::ids::Position;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A lane is let go behind the key that passes so many bytes.
const HOLD_BYTES: usize = 64 * 1024;

pub(super) struct Restoring {
    /// Two at once would leave some slots of each.
    _alone: OwnedMutexGuard<()>,
    lead: Lead,
    slots: SlotSet,
    shadow: Shadow,
    /// Slots that are still to be put, the next one last, and the next bucket of that.
    left: Vec<Slot>,
    bucket: usize,
    put: u64,
    /// From here on the log holds them.
    position: Position,
}

impl Restoring {
    pub(super) async fn begin(core: &Backups, slots: SlotSet) -> Result<Self, Refusal> {
        // The verb before may have ended a moment ago.
        let turn = tokio::time::timeout(PAUSE_MAX, Arc::clone(&core.restoring).lock_owned());
        let _alone = turn.await.map_err(|_| Refusal::Restoring)?;
        let view = core.view.load();
        let shard = view.shard().filter(|shard| view.leads(shard)).ok_or(Refusal::NotPrimary)?;
        let (lead, left) = (Lead { shard: shard.id, epoch: shard.epoch }, slots.slots().collect());
        tracing::info!(slots = slots.count(), "a backup is being restored");
        Ok(Self {
            _alone,
            lead,
            slots,
            shadow: Shadow::of(&core.lanes),
            left,
            bucket: 0,
            put: 0,
            position: Position::default(),
        })
    }

    /// Applies effects to the shadow. Takes long: not for I/O workers.
    pub(super) fn take(mut self, core: &Backups, mut load: &[u8]) -> Result<Self, Refusal> {
        while !load.is_empty() {
            let (effect, rest) = codec::decode(load)?;
            (effect.db == 0 && self.slots.has(effect.slot)).then_some(()).ok_or(Refusal::OutOfPlace)?;
            let needed = effect.change.level();
            (needed <= core.lanes.tagging().level()).then_some(()).ok_or(Refusal::Level(needed))?;
            self.shadow.lane(effect.slot).apply(&effect);
            load = rest;
        }
        if core.is_over_memory_limit() { Err(Refusal::Memory) } else { Ok(self) }
    }

    /// How many keys the shadow has.
    pub(super) fn keys(&mut self) -> u64 {
        self.left.iter().map(|slot| self.shadow.lane(*slot).slot(*slot).len() as u64).sum()
    }

    pub(super) fn progress(&self) -> Reply {
        Reply { done: self.left.is_empty(), keys: self.put, position: self.position, ..Reply::default() }
    }

    /// Puts the next keys into their slots; returns when the disk has them, and every replica that may be promoted.
    pub(super) async fn put(mut self, core: &Arc<Backups>, present: Present) -> Result<Self, Refusal> {
        let putting = aside(core, move |core| {
            let (mut bytes, until) = (0, core.env.clock.boot().after(STEP_TIME));
            take_logged();
            while let Some(&slot) =
                self.left.last().filter(|_| bytes < STEP_BYTES && core.env.clock.boot() < until)
            {
                bytes += self.put_some(core, slot, present)?;
            }
            Ok((self, take_logged()))
        });
        let (this, batch) = putting.await?;
        let mut kept = std::pin::pin!(replica_acks::floor(core, this.lead, batch));
        loop {
            let floor = tokio::time::timeout(STEP_TIME, &mut kept).await;
            (core.log.leads() == this.lead.epoch).then_some(()).ok_or(Refusal::NotPrimary)?;
            if let Ok(position) = floor {
                return Ok(Self { position, ..this });
            }
        }
    }

    /// One hold's worth of a slot; says how many bytes that were.
    fn put_some(&mut self, core: &Backups, slot: Slot, present: Present) -> Result<usize, Refusal> {
        let clear = Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) };
        let mut lane = core.lanes.lock_long(core.lanes.of(slot));
        serves(core, &lane, slot)?;
        if lane.is_stale() {
            // The lease may know of what the lane does not: taken again, it does.
            return Ok(0);
        }
        if self.bucket == 0 && !lane.slot(slot).is_empty() {
            (present == Present::Replaced).then_some(()).ok_or(Refusal::Written(slot))?;
            lane.apply(&clear);
        }
        let (from, level, mut bytes) = (self.shadow.lane(slot), core.lanes.tagging().level(), 0);
        let table = from.slot(slot).table();
        while self.bucket < table.num_buckets() && bytes < HOLD_BYTES {
            if let Some(entry) = table.get_bucket(self.bucket) {
                let is_there = || {
                    lane.slot(slot)
                        .table()
                        .find(core.lanes.hash(entry.key()), |other| other.is(0, entry.key()))
                        .is_some()
                };
                if present == Present::Kept && is_there() {
                    return Err(Refusal::Written(slot));
                }
                rebuild::instead(entry, level, |change| {
                    lane.apply(&Effect { key: entry.key(), change, ..clear })
                });
                (bytes, self.put) = (bytes + entry.allocated(), self.put + 1);
            }
            self.bucket += 1;
        }
        if self.bucket >= table.num_buckets() {
            from.apply(&clear);
            self.left.pop();
            self.bucket = 0;
        }
        Ok(bytes)
    }
}
