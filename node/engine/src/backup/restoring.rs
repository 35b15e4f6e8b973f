//! A primary's part of a restore.
//!
//! Replaying a backup's effects passes through states that never existed and expiry times that are long past.
//! They are therefore applied to a shadow, which clients cannot see and in which nothing expires. The node's
//! data does not change until the shadow is complete.
//!
//! The keys are then written into their slots, each atomically, as ordinary writes that reach the replicas
//! and the WAL. The shadow is freed key by key.
//!
//! `engine/memory/mod.rs` admits the backup while the shadow grows, and holds eviction back while the keys
//! are written.
//!
//! A restore over existing data thus needs memory for both, and is not atomic for clients. With RESTORE
//! commands instead of effects, the CLI would need a shard's worth of memory to build the values.

use super::sums::PAUSE_MAX;
use super::wire::{ExistingKeys, Reply};
use super::{Refusal, STEP_BYTES, STEP_TIME, check_serving, run_blocking};
use crate::backup::Backups;
use crate::engine::memory::{Incoming, Placing};
use crate::migration::replica_acks;
use crate::view::lease::PrimaryRole;
use capstan_node_live_indexes::TrialIndexes;
use capstan_node_store::compression::TrainingReason;
use capstan_node_store::databases::Misplaced;
use capstan_node_store::effect::{KeyChange, TextChange};
use capstan_node_store::object::{Preallocation, ValueType};
use capstan_node_store::registered::SplitLink;
use capstan_node_store::shadow::Shadow;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Change, Effect, SlotTable, Written, codec, rebuild};
use capstan_proto::ids::Position;
use capstan_proto::search_index;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A restore unlocks the lane once it has written this many bytes. It always finishes the current key.
const BYTES_PER_LOCK: usize = 64 * 1024;

pub(super) struct Restoring {
    primary_role: PrimaryRole,
    slots: SlotSet,
    shadow: Shadow,
    /// Measure the search indexes of the shadow, until its keys are written. Empty without `maxmemory`.
    indexes: TrialIndexes,
    /// The slots that remain to be written, with the next one last. The field `bucket` is the next hash table
    /// bucket to write of that slot.
    remaining: Vec<Slot>,
    bucket: usize,
    keys_written: u64,
    /// The log position that includes all keys written so far.
    position: Position,
    /// The size in bytes of the largest string or element received from the backup so far.
    largest_write_bytes: usize,
    /// A link of the backup that this cluster cannot follow. Set by the first call of `put`.
    split_link: Option<SplitLink>,
    /// Holds eviction back while the keys are written into their slots. Set by the first call of `put`.
    placing: Option<Placing>,
    /// Excludes a second restore, which would leave a mix of both backups. Dropped last, after the shadow and
    /// `placing`.
    _alone: OwnedMutexGuard<()>,
}

impl Restoring {
    /// `catalog` is the payload of [`super::wire::Request::Restore`].
    pub(super) async fn begin(
        core: &Arc<Backups>,
        slots: SlotSet,
        catalog: Vec<u8>,
    ) -> Result<Self, Refusal> {
        (!core.engine.is_following()).then_some(()).ok_or(Refusal::Following)?;
        // Wait briefly: the previous restore may have only just disconnected.
        let turn = tokio::time::timeout(PAUSE_MAX, Arc::clone(&core.restoring).lock_owned());
        let _alone = turn.await.map_err(|_| Refusal::Restoring)?;
        let indexes = run_blocking(core, move |core| trial_indexes(core, &catalog)).await?;
        let view = core.engine.view();
        let shard = view.shard().filter(|shard| view.leads(shard)).ok_or(Refusal::NotPrimary)?;
        let (primary_role, left) =
            (PrimaryRole { shard: shard.id, epoch: shard.epoch }, slots.slots().collect());
        tracing::info!(slots = slots.count(), "a backup is being restored");
        Ok(Self {
            primary_role,
            slots,
            shadow: Shadow::of(&core.engine.lanes),
            indexes,
            remaining: left,
            bucket: 0,
            keys_written: 0,
            position: Position::default(),
            largest_write_bytes: 0,
            split_link: None,
            placing: None,
            _alone,
        })
    }

    /// Applies the encoded effects in `load` to the shadow. This is slow, so do not call it on a worker
    /// thread.
    pub(super) fn apply_to_shadow(mut self, core: &Backups, mut load: &[u8]) -> Result<Self, Refusal> {
        while !load.is_empty() {
            let (effect, rest) = codec::decode(load)?;
            self.slots.has(effect.slot).then_some(()).ok_or(Refusal::UnexpectedRequest)?;
            let databases = core.engine.lanes.layout();
            databases.check(&effect).map_err(|misplaced| match misplaced {
                Misplaced::ByName(db) => Refusal::Database(db),
                Misplaced::Pinned(db) => Refusal::PinnedDatabase(db),
            })?;
            let needed = effect.change.level().max(databases.level(effect.db));
            (needed <= core.engine.lanes.open_batch().level()).then_some(()).ok_or(Refusal::Level(needed))?;
            self.shadow.lane(effect.slot).apply(&effect);
            core.engine.lanes.compression().train(TrainingReason::Routine);
            self.indexes.note(&effect);
            let written = written_bytes(effect.change, load.len() - rest.len());
            self.largest_write_bytes = self.largest_write_bytes.max(written);
            load = rest;
        }
        self.admit(core).or_else(|_| {
            self.shadow.compress(core.engine.lanes.compression());
            self.admit(core)
        })?;
        Ok(self)
    }

    /// Fails if the shadow with its indexes has outgrown the memory available for a backup.
    fn admit(&mut self, core: &Backups) -> Result<(), Refusal> {
        let incoming = Incoming::Backup { largest_write_bytes: self.largest_write_bytes };
        let Some((limit, room)) = core.engine.memory.limit().zip(core.engine.memory.room_for(incoming))
        else {
            return Ok(());
        };
        self.indexes.measure(&mut self.shadow, room.free_bytes);
        let what =
            if self.indexes.bytes() == 0 { "the backup" } else { "the backup with its search indexes" };
        if self.bytes() <= room.free_bytes {
            Ok(())
        } else if room.kept_bytes > 0 && core.engine.has_keys() {
            Err(Refusal::MemoryBesideKeys { what, limit, kept_bytes: room.kept_bytes })
        } else {
            Err(Refusal::Memory { what, limit })
        }
    }

    /// Returns the bytes that the shadow's keys and their indexes will occupy in the node's slots.
    fn bytes(&mut self) -> usize {
        let keys = self.remaining.iter().map(|slot| bytes_of_keys(self.shadow.lane(*slot).slot(*slot)));
        keys.sum::<usize>() + self.indexes.bytes()
    }

    /// Returns the number of keys in the shadow.
    pub(super) fn keys(&mut self) -> u64 {
        self.remaining.iter().map(|slot| self.shadow.lane(*slot).slot(*slot).len() as u64).sum()
    }

    pub(super) fn progress(&self, core: &Backups) -> Reply {
        let done = self.remaining.is_empty();
        let lost_rules = self.split_link.iter().map(|link| {
            format!(
                "{link}. Such rules have no effect in a sharded cluster: create them again on keys with the same hash \
                 tag, or restore into a plain group"
            )
        });
        let warnings =
            done.then(|| Vec::from_iter(excess_warning(core).into_iter().chain(lost_rules)).join("; "));
        let load = warnings.unwrap_or_default().into_bytes();
        Reply { done, keys: self.keys_written, position: self.position, payload: load, ..Reply::default() }
    }

    /// Orders the slots so that those that the restore makes smaller are written before those that it makes
    /// larger. Wherever the restore is interrupted, the data then never exceeds the larger of the old keys
    /// and the backup. Blocking.
    fn order_slots(&mut self, core: &Backups) {
        self.remaining.sort_by_cached_key(|slot| {
            let present = bytes_of_keys(core.engine.lanes.lock(core.engine.lanes.of(*slot)).slot(*slot));
            present > bytes_of_keys(self.shadow.lane(*slot).slot(*slot))
        });
    }

    /// Writes the next keys from the shadow into their slots. Returns when the disk and every replica that
    /// may be promoted have them.
    pub(super) async fn put(mut self, core: &Arc<Backups>, present: ExistingKeys) -> Result<Self, Refusal> {
        let putting = run_blocking(core, move |core| {
            if self.placing.is_none() {
                self.order_slots(core);
                let mut slots = self.remaining.iter().filter(|_| core.engine.is_sharded);
                self.split_link =
                    slots.find_map(|slot| self.shadow.lane(*slot).slot(*slot).split_links(*slot).pop());
                self.placing = Some(core.engine.memory.begin_placing(self.bytes()));
                self.indexes = TrialIndexes::default();
            }
            let (mut bytes, until) = (0, core.engine.now().after(STEP_TIME));
            let mut batch = 0;
            while let Some(&slot) =
                self.remaining.last().filter(|_| bytes < STEP_BYTES && core.engine.now() < until)
            {
                let (put_bytes, written) = self.put_some(core, slot, present)?;
                bytes += put_bytes;
                batch = written.batch.max(batch);
            }
            Ok((self, batch))
        });
        let (this, batch) = putting.await?;
        let mut kept = std::pin::pin!(replica_acks::floor(&core.engine, this.primary_role, batch));
        loop {
            let floor = tokio::time::timeout(STEP_TIME, &mut kept).await;
            (core.engine.log.primary_epoch() == this.primary_role.epoch)
                .then_some(())
                .ok_or(Refusal::NotPrimary)?;
            if let Ok(position) = floor {
                return Ok(Self { position, ..this });
            }
        }
    }

    /// Locks the lane once and writes the next keys of `slot`, about `BYTES_PER_LOCK` at most. Returns their
    /// size in bytes, and their batch.
    fn put_some(
        &mut self,
        core: &Backups,
        slot: Slot,
        present: ExistingKeys,
    ) -> Result<(usize, Written), Refusal> {
        let clear = Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) };
        // Declared before the lane, so that the shadow's entries are freed after the lane is released.
        let mut copied = Vec::new();
        let mut lane = core.engine.lanes.lock_long(core.engine.lanes.of(slot));
        check_serving(core, &lane, slot)?;
        if lane.is_stale() {
            // The lane has not applied the newest view yet, and the lease just checked may depend on that
            // view. Write nothing now: the lane applies it when it is next locked.
            return Ok((0, Written::default()));
        }
        if self.bucket == 0 && !lane.slot(slot).is_empty() {
            (present == ExistingKeys::Replaced).then_some(()).ok_or(Refusal::Written(slot))?;
            lane.apply(&clear);
        }
        let (level, mut bytes) = (core.engine.lanes.open_batch().level(), 0);
        let buckets = self.shadow.lane(slot).slot(slot).table().num_buckets();
        while self.bucket < buckets && bytes < BYTES_PER_LOCK {
            if let Some(entry) = self.shadow.remove(slot, self.bucket) {
                let (db, key) = (entry.db(), entry.key());
                let is_there = || {
                    lane.slot(slot)
                        .table()
                        .find(core.engine.lanes.hash(key), |other| other.is(db, key))
                        .is_some()
                };
                if present == ExistingKeys::Kept && is_there() {
                    return Err(Refusal::Written(slot));
                }
                rebuild::replace(&entry.expanded(), level, |change| {
                    lane.apply(&Effect { slot, db, key, change })
                });
                (bytes, self.keys_written) = (bytes + entry.expanded_bytes(), self.keys_written + 1);
                copied.push(entry);
            }
            self.bucket += 1;
        }
        if self.bucket >= buckets {
            self.shadow.lane(slot).apply(&clear);
            self.remaining.pop();
            self.bucket = 0;
        }
        Ok((bytes, lane.release()))
    }
}

fn trial_indexes(core: &Backups, catalog: &[u8]) -> Result<TrialIndexes, Refusal> {
    Ok(match (core.engine.memory.limit(), catalog) {
        (None, _) => TrialIndexes::default(),
        (Some(_), []) => TrialIndexes::new(&core.engine.indexes.catalog()),
        (Some(_), _) => {
            TrialIndexes::new(&search_index::decode(catalog).or(Err(Refusal::UnexpectedRequest))?)
        }
    })
}

/// Returns the bytes of a slot's keys and their table. An empty slot counts as 0, even if its table is still
/// allocated.
fn bytes_of_keys(table: &SlotTable) -> usize {
    if table.is_empty() { 0 } else { table.occupied() }
}

/// Estimates the size of the client write that produced `change`. A long string arrives as a `Room`, which
/// announces its full length, and then in parts. So for strings the length counts, instead of the encoded
/// size of one effect.
fn written_bytes(change: Change<'_>, encoded_bytes: usize) -> usize {
    if let Change::Key(KeyChange::Preallocate(Preallocation { value_type: ValueType::TEXT, size, .. })) =
        change
    {
        size as usize
    } else if let Change::Text(TextChange::Write { offset, bytes }) = change {
        offset as usize + bytes.len()
    } else {
        encoded_bytes
    }
}

/// Returns a warning about the consequences if the restore has left the node above `maxmemory`.
fn excess_warning(core: &Backups) -> Option<String> {
    let memory = &core.engine.memory;
    let (limit, bytes) = (memory.limit()?, memory.counted_after_restore());
    let untolerated_bytes = bytes.saturating_sub(memory.tolerance(limit));
    let consequence = match crate::config::memory::policy(&core.engine.config) {
        Some(_) if untolerated_bytes > memory.usual_threshold(limit) => "the next write evicts keys",
        None if untolerated_bytes > memory.usable(limit) => "writes that need memory are refused",
        Some(_) | None => return None,
    };
    Some(format!(
        "its keys take {bytes} bytes and maxmemory is {limit}, so {consequence} unless you raise it"
    ))
}
