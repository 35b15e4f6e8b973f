//! A primary's part of a restore. A backup's effects pass through states that never were, and through expiries that are long
//! over: so they are applied in a shadow, where nobody looks and nothing expires. Until all of it is there nothing has changed.
//!
//! Then its keys enter their slots, each one whole, as writes that replicas and the disk get like any other. The shadow is freed
//! key by key.
//!
//! `engine/memory.rs` admits the backup while the shadow grows, and holds eviction back while the keys enter their slots.

use super::sums::PAUSE_MAX;
use super::wire::{Present, Reply};
use super::{Refusal, STEP_BYTES, STEP_TIME, aside, serves};
use crate::backup::Backups;
use crate::engine::memory::{Incoming, Placing};
use crate::migration::replica_acks;
use crate::store::effect::{KeyChange, TextChange};
use crate::store::log::take_logged;
use crate::store::object::{Kind, Room};
use crate::store::shadow::Shadow;
use crate::store::slot_set::SlotSet;
use crate::store::{Change, Effect, SlotTable, codec, rebuild};
use crate::view::lease::Lead;
use capstan_proto::ids::Position;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A lane is let go behind the key that passes so many bytes.
const HOLD_BYTES: usize = 64 * 1024;

pub(super) struct Restoring {
    lead: Lead,
    slots: SlotSet,
    shadow: Shadow,
    /// Slots that are still to be put, the next one last, and the next bucket of that.
    left: Vec<Slot>,
    bucket: usize,
    put: u64,
    /// From here on the log holds them.
    position: Position,
    /// The size of the largest string or element that was taken.
    largest_write_bytes: usize,
    /// Set by the first put.
    placing: Option<Placing>,
    /// Two restores at once would leave some slots of each. Dropped last, when the shadow and `placing` are gone.
    _alone: OwnedMutexGuard<()>,
}

impl Restoring {
    pub(super) async fn begin(core: &Backups, slots: SlotSet) -> Result<Self, Refusal> {
        // The verb before may have ended a moment ago.
        let turn = tokio::time::timeout(PAUSE_MAX, Arc::clone(&core.restoring).lock_owned());
        let _alone = turn.await.map_err(|_| Refusal::Restoring)?;
        let view = core.engine.view();
        let shard = view.shard().filter(|shard| view.leads(shard)).ok_or(Refusal::NotPrimary)?;
        let (lead, left) = (Lead { shard: shard.id, epoch: shard.epoch }, slots.slots().collect());
        tracing::info!(slots = slots.count(), "a backup is being restored");
        Ok(Self {
            lead,
            slots,
            shadow: Shadow::of(&core.engine.lanes),
            left,
            bucket: 0,
            put: 0,
            position: Position::default(),
            largest_write_bytes: 0,
            placing: None,
            _alone,
        })
    }

    /// Applies effects to the shadow. Takes long: not for I/O workers.
    pub(super) fn take(mut self, core: &Backups, mut load: &[u8]) -> Result<Self, Refusal> {
        while !load.is_empty() {
            let (effect, rest) = codec::decode(load)?;
            (effect.db == 0 && self.slots.has(effect.slot)).then_some(()).ok_or(Refusal::OutOfPlace)?;
            let needed = effect.change.level();
            (needed <= core.engine.lanes.tagging().level()).then_some(()).ok_or(Refusal::Level(needed))?;
            self.shadow.lane(effect.slot).apply(&effect);
            let written = written_bytes(effect.change, load.len() - rest.len());
            self.largest_write_bytes = self.largest_write_bytes.max(written);
            load = rest;
        }
        self.admit(core)?;
        Ok(self)
    }

    /// Refuses a shadow that has outgrown the room for a backup.
    fn admit(&mut self, core: &Backups) -> Result<(), Refusal> {
        let incoming = Incoming::Backup { largest_write_bytes: self.largest_write_bytes };
        let Some((limit, room)) = core.engine.memory.limit().zip(core.engine.memory.room_for(incoming))
        else {
            return Ok(());
        };
        if self.bytes() <= room.free_bytes {
            Ok(())
        } else if room.kept_bytes > 0 && core.engine.has_keys() {
            Err(Refusal::MemoryBesideKeys { limit, kept_bytes: room.kept_bytes })
        } else {
            Err(Refusal::Memory { limit })
        }
    }

    /// Returns the bytes that the shadow's keys will occupy in their slots.
    fn bytes(&mut self) -> usize {
        self.left.iter().map(|slot| bytes_of_keys(self.shadow.lane(*slot).slot(*slot))).sum()
    }

    /// How many keys the shadow has.
    pub(super) fn keys(&mut self) -> u64 {
        self.left.iter().map(|slot| self.shadow.lane(*slot).slot(*slot).len() as u64).sum()
    }

    pub(super) fn progress(&self, core: &Backups) -> Reply {
        let done = self.left.is_empty();
        let load = done.then(|| excess_warning(core)).flatten().unwrap_or_default().into_bytes();
        Reply { done, keys: self.put, position: self.position, load, ..Reply::default() }
    }

    /// Puts the slots that shrink ahead of those that grow. The data is then never larger than both the old keys and the
    /// backup, wherever the restore is interrupted. Blocks.
    fn order_slots(&mut self, core: &Backups) {
        self.left.sort_by_cached_key(|slot| {
            let present = bytes_of_keys(core.engine.lanes.lock(core.engine.lanes.of(*slot)).slot(*slot));
            present > bytes_of_keys(self.shadow.lane(*slot).slot(*slot))
        });
    }

    /// Puts the next keys into their slots; returns when the disk has them, and every replica that may be promoted.
    pub(super) async fn put(mut self, core: &Arc<Backups>, present: Present) -> Result<Self, Refusal> {
        let putting = aside(core, move |core| {
            if self.placing.is_none() {
                self.order_slots(core);
                self.placing = Some(core.engine.memory.begin_placing(self.bytes()));
            }
            let (mut bytes, until) = (0, core.engine.now().after(STEP_TIME));
            take_logged();
            while let Some(&slot) =
                self.left.last().filter(|_| bytes < STEP_BYTES && core.engine.now() < until)
            {
                bytes += self.put_some(core, slot, present)?;
            }
            Ok((self, take_logged()))
        });
        let (this, batch) = putting.await?;
        let mut kept = std::pin::pin!(replica_acks::floor(&core.engine, this.lead, batch));
        loop {
            let floor = tokio::time::timeout(STEP_TIME, &mut kept).await;
            (core.engine.log.leads() == this.lead.epoch).then_some(()).ok_or(Refusal::NotPrimary)?;
            if let Ok(position) = floor {
                return Ok(Self { position, ..this });
            }
        }
    }

    /// One hold's worth of a slot; says how many bytes that were.
    fn put_some(&mut self, core: &Backups, slot: Slot, present: Present) -> Result<usize, Refusal> {
        let clear = Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) };
        // Declared before the lane, so that the shadow's entries are freed after the lane is released.
        let mut copied = Vec::new();
        let mut lane = core.engine.lanes.lock_long(core.engine.lanes.of(slot));
        serves(core, &lane, slot)?;
        if lane.is_stale() {
            // The lease may know of what the lane does not: taken again, it does.
            return Ok(0);
        }
        if self.bucket == 0 && !lane.slot(slot).is_empty() {
            (present == Present::Replaced).then_some(()).ok_or(Refusal::Written(slot))?;
            lane.apply(&clear);
        }
        let (level, mut bytes) = (core.engine.lanes.tagging().level(), 0);
        let buckets = self.shadow.lane(slot).slot(slot).table().num_buckets();
        while self.bucket < buckets && bytes < HOLD_BYTES {
            if let Some(entry) = self.shadow.remove(slot, self.bucket) {
                let key = entry.key();
                let is_there = || {
                    lane.slot(slot)
                        .table()
                        .find(core.engine.lanes.hash(key), |other| other.is(0, key))
                        .is_some()
                };
                if present == Present::Kept && is_there() {
                    return Err(Refusal::Written(slot));
                }
                rebuild::instead(&entry, level, |change| lane.apply(&Effect { key, change, ..clear }));
                (bytes, self.put) = (bytes + entry.allocated(), self.put + 1);
                copied.push(entry);
            }
            self.bucket += 1;
        }
        if self.bucket >= buckets {
            self.shadow.lane(slot).apply(&clear);
            self.left.pop();
            self.bucket = 0;
        }
        Ok(bytes)
    }
}

/// Returns the bytes of a slot's keys and their table. An empty slot counts as 0, even if its table is still allocated.
fn bytes_of_keys(table: &SlotTable) -> usize {
    if table.is_empty() { 0 } else { table.occupied() }
}

/// Estimates the size of the client write that produced `change`. A long string arrives as a `Room` (its full length) and then
/// in parts, so its length counts instead of the encoded size.
fn written_bytes(change: Change<'_>, encoded_bytes: usize) -> usize {
    if let Change::Key(KeyChange::Room(Room { kind: Kind::Text, size, .. })) = change {
        size as usize
    } else if let Change::Text(TextChange::Write { offset, bytes }) = change {
        offset as usize + bytes.len()
    } else {
        encoded_bytes
    }
}

/// Says what will happen to a node that the restore has left above `maxmemory`.
fn excess_warning(core: &Backups) -> Option<String> {
    let memory = &core.engine.memory;
    let limit = memory.limit()?;
    let consequence = match crate::config::memory::policy(&core.engine.config) {
        Some(_) if memory.counted() > memory.usual_threshold(limit) => "the next write evicts keys",
        None if memory.is_full() => "writes that need memory are refused",
        Some(_) | None => return None,
    };
    let bytes = memory.counted();
    Some(format!(
        "its keys take {bytes} bytes and maxmemory is {limit}, so {consequence} unless you raise it"
    ))
}
