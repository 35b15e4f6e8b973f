//! Decides whether the slots of a migration fit on its target, with their search indexes.
//!
//! The source announces a size, in which the indexes are an estimate. So the target also watches its memory while the
//! data arrives. If that fills up, it frees the staged keys, and waits until there is room for the corrected size.

use super::limits::Permit;
use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::engine::memory::{Incoming, Staging};
use crate::engine::offload::Offload;
use capstan_node_store::Lane;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::level::Level;
use capstan_proto::migration::Migration;
use capstan_proto::search_index::Catalog;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bounds the wait for the indexes to let go of freed slots.
const REMOVAL_POLLS_MAX: usize = 6000;
/// Each attempt that overflows raises the expected size by at least this factor, so that the attempts end.
const CORRECTION_MIN: f64 = 1.02;
/// The number of keys of all slots, and at most of one, from which the saving of compression is estimated.
const SAMPLED_KEYS: usize = 65_536;
const SAMPLED_KEYS_PER_SLOT_MAX: usize = 2048;

/// Estimates the bytes that this node's search indexes need for the keys in `slots`.
pub(super) async fn estimate_indexes(engine: &Engine, slots: &SlotSet) -> u64 {
    if engine.indexes.catalog().is_empty() {
        return 0;
    }
    let (indexes, slots) = (Arc::clone(&engine.indexes), slots.clone());
    Offload::of(&engine.env).run(move || indexes.bytes_in(&slots)).await.unwrap_or(0)
}

/// Estimates the bytes that compression saves on the keys in `slots`. Returns 0 below the level that announces it.
pub(super) async fn estimate_saving(engine: &Engine, slots: &SlotSet) -> u64 {
    if engine.topology().level < Level::MIGRATED_SAVING || engine.lanes.compression().stats().saved_bytes == 0
    {
        return 0;
    }
    let sample_len = (SAMPLED_KEYS / slots.slots().count().max(1)).clamp(1, SAMPLED_KEYS_PER_SLOT_MAX);
    let mut saved_bytes = 0;
    for slot in slots.slots() {
        let estimate = |lane: &mut Lane| {
            let table = lane.slot(slot);
            let savings = table.entries().take(sample_len).map(|it| it.expanded_bytes() - it.allocated());
            savings.sum::<usize>() * table.len() / table.len().clamp(1, sample_len)
        };
        saved_bytes += with_lane(&engine.lanes, engine.lanes.of(slot), estimate).await as u64;
    }
    saved_bytes
}

#[derive(Debug, thiserror::Error)]
#[error(
    "maxmemory has room for {left} bytes more, the slots take {bytes}: raise it on the target, or cancel"
)]
pub(super) struct NoRoom {
    bytes: u64,
    left: u64,
}

/// An attempt in which the keys took more than the source had announced, as when it compresses them better.
#[derive(Debug, Clone, Copy)]
struct Overflow {
    announced_bytes: u64,
    freed_bytes: u64,
    was_compressing: bool,
}

/// The memory of one migration on its target, through all attempts.
pub(super) struct Room<'a> {
    engine: &'a Engine,
    migration: &'a Migration,
    slots: SlotSet,
    /// The sizes that the source has announced for this attempt.
    key_bytes: u64,
    index_bytes: u64,
    /// The bytes that an attempt which overflowed has needed for each byte of keys, or 0.
    measured_ratio: f64,
    overflow: Option<Overflow>,
    /// The indexes for which these measurements hold.
    catalog: Catalog,
    /// Set while data arrives for which no key may be evicted.
    staging: Option<Staging<'a>>,
    /// Whether `staging` only gives compression its chance. If the keys do not fit even then, others are evicted.
    may_evict: bool,
}

impl<'a> Room<'a> {
    pub(super) fn new(engine: &'a Engine, migration: &'a Migration) -> Self {
        let slots = SlotSet::of(&migration.slots);
        Self {
            engine,
            migration,
            slots,
            key_bytes: 0,
            index_bytes: 0,
            measured_ratio: 0.0,
            overflow: None,
            catalog: Catalog::default(),
            staging: None,
            may_evict: false,
        }
    }

    /// Reserves memory for keys of `key_bytes` and their indexes. Fails if they do not fit under `maxmemory` beside the
    /// reservations of other migrations.
    pub(super) async fn admit(
        &mut self,
        key_bytes: u64,
        index_bytes: u64,
        permit: &mut Permit<'_>,
    ) -> Result<(), NoRoom> {
        let memory = &self.engine.memory;
        // Below feature level 11, a migration of autopilot lacks the mark.
        let forbids_eviction = self.migration.forbids_eviction
            || self.engine.topology().autopilot.migration == Some(self.migration.id);
        (self.key_bytes, self.index_bytes) = (key_bytes, index_bytes);
        if !std::mem::replace(&mut self.catalog, self.engine.indexes.catalog()).is_same(&self.catalog) {
            (self.measured_ratio, self.overflow) = (0.0, None);
        }
        self.overflow.take_if(|overflow| overflow.was_compressing != self.engine.lanes.compression().is_on());
        if memory.limit().is_none() {
            return Ok(());
        }
        let staged_bytes =
            (self.staged_key_bytes().await + estimate_indexes(self.engine, &self.slots).await) as usize;
        let incoming = match forbids_eviction {
            true => Incoming::SlotsWithoutEviction { staged_bytes },
            false => {
                let protected = self.sum_staged(|lane, slot| lane.protected_count(slot).bytes).await;
                Incoming::Slots { staged_bytes, staged_protected_bytes: protected as usize }
            }
        };
        let Some(room) = memory.room_for(incoming) else { return Ok(()) };
        let bytes = self.expected_bytes();
        permit.reserve(bytes, room.free_bytes as u64).map_err(|left| NoRoom { bytes, left })?;
        self.may_evict = !forbids_eviction && memory.evicts_any_key();
        let is_staged = !self.may_evict || self.engine.lanes.compression().is_on();
        self.staging = is_staged.then(|| memory.begin_staging());
        Ok(())
    }

    fn expected_bytes(&self) -> u64 {
        // The slots need more than the room that they have overflowed, unless they have shrunk since.
        let bytes_min = self.overflow.map_or(0.0, |overflow| {
            let remaining_share = (self.key_bytes as f64 / overflow.announced_bytes.max(1) as f64).min(1.0);
            overflow.freed_bytes as f64 * remaining_share * CORRECTION_MIN
        });
        self.key_bytes
            .saturating_add(self.index_bytes)
            .max((self.key_bytes as f64 * self.measured_ratio).max(bytes_min) as u64)
    }

    /// Returns the share of the reservation that `bytes` of uncompressed keys take up.
    pub(super) fn with_indexes(&self, bytes: usize) -> u64 {
        let stored_share = self.engine.memory.stored_share();
        (bytes as f64 * stored_share * self.expected_bytes() as f64 / self.key_bytes.max(1) as f64) as u64
    }

    pub(super) async fn is_overflowing(&mut self) -> bool {
        let Some(staging) = &self.staging else { return false };
        let queued_bytes = self.engine.indexes.queued_bytes();
        if queued_bytes > 0 && staging.is_exceeded(queued_bytes) {
            // Only the updates of new keys need memory.
            let indexes = Arc::clone(&self.engine.indexes);
            Offload::of(&self.engine.env).run(move || indexes.apply_queued_updates()).await;
        }
        if staging.is_exceeded(0) && self.engine.lanes.compression().is_on() {
            let (lanes, slots) = (Arc::clone(&self.engine.lanes), self.slots.clone());
            Offload::of(&self.engine.env).run(move || lanes.compress_arrived(&slots)).await;
        }
        let is_exceeded = staging.is_exceeded(0);
        if is_exceeded && self.may_evict {
            self.staging = None;
        }
        is_exceeded && !self.may_evict
    }

    /// Runs `free`, which deletes the staged keys, and corrects the expected size by the memory that this returns.
    pub(super) async fn give_up(&mut self, free: impl Future<Output = ()>) -> NoRoom {
        let indexes = &self.engine.indexes;
        let (key_bytes, index_bytes) = (self.staged_key_bytes().await, indexes.bytes());
        free.await;
        for _ in (0..REMOVAL_POLLS_MAX).take_while(|_| indexes.is_removing_slots()) {
            tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
        }
        let freed_bytes = key_bytes + index_bytes.saturating_sub(indexes.bytes());
        // A small part says little about the rest, so twice the room is always worth another attempt.
        let ratio = freed_bytes as f64 / key_bytes.max(self.key_bytes / 2).max(1) as f64;
        self.overflow = (key_bytes > self.key_bytes).then_some(Overflow {
            announced_bytes: self.key_bytes,
            freed_bytes,
            was_compressing: self.engine.lanes.compression().is_on(),
        });
        self.measured_ratio = self.measured_ratio.max(ratio) * CORRECTION_MIN;
        NoRoom { bytes: self.expected_bytes().max(freed_bytes), left: freed_bytes }
    }

    /// Records that no more data arrives in this attempt.
    pub(super) fn end_attempt(&mut self) {
        self.staging = None;
    }

    async fn staged_key_bytes(&self) -> u64 {
        self.sum_staged(|lane, slot| lane.slot(slot).occupied() as u64).await
    }

    async fn sum_staged(&self, bytes_of: fn(&Lane, Slot) -> u64) -> u64 {
        let (lanes, mut bytes) = (&self.engine.lanes, 0);
        for slot in self.slots.slots() {
            bytes += with_lane(lanes, lanes.of(slot), |lane| bytes_of(lane, slot)).await;
        }
        bytes
    }
}
