//! The target side of a migration: the primary of the receiving shard imports what the source sends.
//!
//! Incoming data is applied to this shard's tables as ordinary effects, so it reaches the log and the
//! replicas. Clients cannot see it while the slots are staged ([`Access::Staged`]). A broken connection, a
//! promotion on either side, or a change such as FLUSHALL restarts the import, and each slot is cleared
//! first.
//!
//! The import is complete when every promotable replica has everything up to the source's end marker (rule
//! `target-has-all-data`). By then, clients that learn of the new owner before this node does are already
//! being paused.

use super::limits::Permit;
use super::room::{NoRoom, Room};
use super::{release, replica_acks};
use crate::bookmarks::origins;
use crate::engine::awake;
use crate::engine::lane_lock::{with_lane, write_in_lane};
use crate::export::yield_to_clients;
use crate::migration::Migrations;
use crate::replication::wire::migration::{MigrationMessage, MigrationRequest, Refusal};
use crate::replication::wire::{Inbox, Message, Received, Side, WireError};
use crate::replication::{ECHO_INTERVAL, LINK_TIMEOUT, apply, receiver};
use crate::view::lease::PrimaryRole;
use crate::view::report::ImportProgress;
use crate::view::slot_pause::PauseUntil;
use capstan_node_store::bookmarks::BOOKMARK_LANE;
use capstan_node_store::codec::DecodeError;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, Lane};
use capstan_proto::auth::Service;
use capstan_proto::env::Stream;
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::migration::Migration;
use capstan_proto::rpc::transport;
use capstan_proto::settings::MIGRATIONS_PER_NODE;
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Notify;

/// The first delay before retrying a failed import. It doubles with each failure.
const BACK_OFF_FIRST: Duration = Duration::from_millis(20);
const BACK_OFF_MAX: Duration = Duration::from_secs(2);
/// The longest interval between progress reports to the source.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The longest that an import queued behind `migrations-per-node` waits before it tries to start again.
const PERMIT_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Why an import failed.
#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the source closed the connection")]
    Closed,
    #[error("nothing heard from the source for {} s", LINK_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Entry(#[from] DecodeError),
    #[error("unexpected message")]
    UnexpectedMessage,
    #[error("the source refuses: {0}")]
    Refused(Refusal),
    #[error("this node does not know how to reach the primary of the source")]
    Unknown,
    #[error(transparent)]
    Memory(#[from] NoRoom),
    #[error("this node has reached maxmemory")]
    Overflow,
    #[error("this node has lost its lease, or a command such as FLUSHALL ran during the import")]
    Interrupted,
    #[error("the source has another primary")]
    OtherSource,
}

/// Runs the import, retrying after failures, until the task is aborted.
pub(super) async fn run(core: Arc<Migrations>, migration: Migration, primary_role: PrimaryRole) {
    let (mut pause, mut room) = (BACK_OFF_FIRST, Room::new(&core.engine, &migration));
    loop {
        let turn = acquire_permit(&core, &migration, primary_role).await;
        let began = core.engine.now();
        let source = core.engine.topology().shards.get(&migration.id.source).map(|shard| shard.epoch);
        let source = source.unwrap_or_default();
        let Err(error) = import(&core, &migration, primary_role, source, turn, &mut room).await;
        room.end_attempt();
        core.engine.pauses.end(PauseUntil::Migrated(migration.id));
        let mut status = ImportProgress { source, ..ImportProgress::default() };
        if matches!(error, TargetError::Refused(Refusal::Full)) {
            (status.is_queued, pause) = (true, pause.min(PERMIT_RETRY_INTERVAL));
        } else {
            tracing::warn!(migration = core.engine.topology().migration_name(migration.id), %error, "the import of slots has failed: retrying");
            status.trouble = error.to_string();
        }
        core.engine.report.set_import_progress(primary_role, migration.id, status);
        if core.engine.now().since(began) > LINK_TIMEOUT {
            pause = BACK_OFF_FIRST;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(BACK_OFF_MAX);
        until_replicas_ready(&core, &migration, primary_role).await;
    }
}

/// Waits until this shard's promotable replicas have caught up. An import cannot complete without them, so
/// retrying it earlier would only put load on the source.
async fn until_replicas_ready(core: &Migrations, migration: &Migration, primary_role: PrimaryRole) {
    let batch = core.engine.log.last().batch.0;
    while tokio::time::timeout(
        ECHO_INTERVAL,
        replica_acks::until_replicated(&core.engine, primary_role.shard, batch),
    )
    .await
    .is_err()
    {
        let trouble = match core.engine.log.in_sync().refuses_writes() {
            true => "the target has fewer in-sync replicas than min-in-sync: see `capstan shards`",
            false => "a replica of the target does not follow: see `capstan status`",
        };
        let trouble = trouble.to_owned();
        core.engine.report.set_import_progress(
            primary_role,
            migration.id,
            ImportProgress { trouble, ..ImportProgress::default() },
        );
    }
}

/// Waits for a permit under `migrations-per-node`.
async fn acquire_permit<'c>(
    core: &'c Migrations,
    migration: &Migration,
    primary_role: PrimaryRole,
) -> Permit<'c> {
    let turns = &core.limits.incoming;
    loop {
        if let Some(turn) = turns.try_acquire(core.engine.topology().setting_number(MIGRATIONS_PER_NODE)) {
            return turn;
        }
        core.engine.report.set_import_progress(
            primary_role,
            migration.id,
            ImportProgress { is_queued: true, ..ImportProgress::default() },
        );
        // Use a timeout, because `migrations-per-node` may be raised without any permit being released.
        let _ = tokio::time::timeout(PERMIT_RETRY_INTERVAL, turns.ended()).await;
    }
}

/// The result of a loop that ends only with an error.
type Endless = Result<!, TargetError>;

async fn import(
    core: &Arc<Migrations>,
    migration: &Migration,
    primary_role: PrimaryRole,
    source: ShardEpoch,
    turn: Permit<'_>,
    room: &mut Room<'_>,
) -> Endless {
    let (stream, wanted) = dial(core, migration, primary_role, source).await?;
    let (read, write) = tokio::io::split(stream);
    let lanes = 0..core.engine.lanes.count();
    let mut swept = Vec::with_capacity(lanes.len());
    for lane in lanes {
        swept.push(with_lane(&core.engine.lanes, lane, |lane| lane.node_wide_changes()).await);
    }
    let import = Import {
        core,
        migration,
        primary_role,
        request: wanted,
        node_wide_changes: swept,
        slots: SlotSet::of(&migration.slots),
        progress: Mutex::default(),
        progressed: Notify::new(),
    };
    let mut acknowledging = std::pin::pin!(import.acknowledge(write));
    let received = tokio::select! {
        biased;
        received = import.receive(read, turn, room) => received,
        ended = &mut acknowledging => ended.map(|never| match never {}),
    };
    if matches!(received, Err(TargetError::Overflow)) || received.is_err() && room.is_overflowing().await {
        return Err(room.give_up(import.free()).await.into());
    }
    let position = received?;
    room.end_attempt();
    tracing::info!(migration = core.engine.topology().migration_name(migration.id), %position, "imported all keys: the slots can change their owner");
    // Keep the connection open, because the source would report its loss as a failed migration. If it breaks
    // anyway, ignore that: this node has all the data.
    tokio::select! {
        biased;
        ended = import.watch_source_epoch() => ended,
        _ = acknowledging => import.watch_source_epoch().await,
    }
}

/// Connects to the source's primary and sends the request for the slots.
async fn dial(
    core: &Migrations,
    migration: &Migration,
    primary_role: PrimaryRole,
    source: ShardEpoch,
) -> Result<(Stream, MigrationRequest), TargetError> {
    let view = core.engine.view_snapshot();
    let owner = view.topology().shards.get(&migration.id.source).ok_or(TargetError::Unknown)?;
    let request = MigrationRequest {
        group: view.topology().group.ok_or(TargetError::Unknown)?,
        source: owner.id,
        source_epoch: source,
        attempt: migration.id.attempt,
        target: primary_role.shard,
        target_epoch: primary_role.epoch,
        node: view.me(),
        incarnation: view.incarnation().ok_or(TargetError::Unknown)?,
    };
    let address = receiver::address(&core.replication, owner.primary).ok_or(TargetError::Unknown)?;
    let secret = core.replication.secret();
    let mut stream = transport::dial(&core.engine.env, Service::Peer, &secret, &address).await?;
    stream.write_all(&Message::Migration(MigrationMessage::Request(request.clone())).to_bytes()?).await?;
    stream.flush().await?;
    Ok((stream, request))
}

/// The progress of a slot migration on its target.
#[derive(Debug, Default)]
struct ReceiveProgress {
    /// Bytes of effects that were applied here.
    applied: u64,
    /// The newest batch of this shard's log that contains imported effects, or 0 if it keeps no log.
    batch: u64,
    /// Bytes that are durable here and present on every promotable replica.
    confirmed: u64,
}

struct Import<'a> {
    core: &'a Arc<Migrations>,
    migration: &'a Migration,
    primary_role: PrimaryRole,
    request: MigrationRequest,
    /// For each lane, its count of changes to all keys (such as FLUSHALL) when the import began. A later one
    /// interrupts the import.
    node_wide_changes: Vec<u32>,
    slots: SlotSet,
    progress: Mutex<ReceiveProgress>,
    progressed: Notify,
}

impl Import<'_> {
    /// Applies incoming effects up to the source's end marker, and waits until the promotable replicas have
    /// them. Returns the first position of this shard's log that includes the whole import.
    async fn receive(
        &self,
        mut read: ReadHalf<Stream>,
        mut turn: Permit<'_>,
        room: &mut Room<'_>,
    ) -> Result<Position, TargetError> {
        let mut inbox = Inbox::new(Side::Target);
        let mut status = ImportProgress { source: self.request.source_epoch, ..ImportProgress::default() };
        let (clock, mut begun) = (&self.core.engine.env.clock, SlotSet::default());
        let began = clock.boot();
        loop {
            while let Some(received) = inbox.pop()? {
                if let Received::Message(Message::Script(update)) = &received {
                    update.apply(&self.core.engine);
                    continue;
                }
                let Received::Message(Message::Migration(message)) = received else {
                    return Err(TargetError::UnexpectedMessage);
                };
                match message {
                    MigrationMessage::Refused(refusal) => return Err(TargetError::Refused(refusal)),
                    MigrationMessage::Begin { keys, bytes, index_bytes, saved_bytes } => {
                        let is_compressing = self.core.engine.lanes.compression().is_on();
                        let bytes = if is_compressing { bytes } else { bytes.saturating_add(saved_bytes) };
                        room.admit(bytes, index_bytes, &mut turn).await?;
                        tracing::info!(
                            migration = self.core.engine.topology().migration_name(self.migration.id),
                            keys,
                            bytes,
                            "importing slots"
                        );
                        (status.keys_expected, status.bytes_expected) = (keys, bytes);
                    }
                    MigrationMessage::Part { keys, effects } => {
                        self.apply(&effects, &mut begun).await?;
                        turn.consume(room.with_indexes(effects.len()));
                        (status.keys, status.bytes) = (keys, status.bytes + effects.len() as u64);
                    }
                    MigrationMessage::Keepalive => {}
                    MigrationMessage::Origin(record) => self.store_origin(&record).await?,
                    MigrationMessage::End { bytes } => return self.end(bytes, status).await,
                    MigrationMessage::Request(_) | MigrationMessage::Taken { .. } => {
                        return Err(TargetError::UnexpectedMessage);
                    }
                }
                if status.keys > 0 && room.is_overflowing().await {
                    return Err(TargetError::Overflow);
                }
                (status.slots, status.took) = (begun.count(), clock.boot().since(began));
                self.core.engine.report.set_import_progress(
                    self.primary_role,
                    self.migration.id,
                    status.clone(),
                );
                yield_to_clients().await;
            }
            match awake::timeout(LINK_TIMEOUT, read.read_buf(inbox.buffer_mut())).await {
                Err(_) => return Err(TargetError::Timeout),
                Ok(Ok(0)) => return Err(TargetError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
    }

    /// Deletes the staged keys.
    async fn free(&self) {
        let lanes = &self.core.engine.lanes;
        for slot in self.slots.slots() {
            with_lane(lanes, lanes.of(slot), |lane| self.may_change(lane, slot).then(|| lane.empty(slot)))
                .await;
        }
    }

    async fn apply(&self, effects: &[u8], begun: &mut SlotSet) -> Result<(), TargetError> {
        let applied = apply::on_primary(&self.core.engine.lanes, effects, |lane, slot| {
            begun.add(slot);
            self.slots.has(slot) && self.may_change(lane, slot)
        });
        let batch = applied.await?.ok_or(TargetError::Interrupted)?;
        let mut course = self.progress.lock();
        course.applied += effects.len() as u64;
        course.batch = course.batch.max(batch);
        drop(course);
        self.progressed.notify_one();
        Ok(())
    }

    async fn store_origin(&self, record: &[u8]) -> Result<(), TargetError> {
        let engine = &self.core.engine;
        let storing = write_in_lane(&engine.lanes, BOOKMARK_LANE, |lane| {
            self.has_lease().then(|| origins::import(engine, lane, record))
        });
        let (stored, written) = storing.await;
        let mut progress = self.progress.lock();
        progress.batch = progress.batch.max(written.batch);
        stored.ok_or(TargetError::Interrupted)
    }

    /// Returns whether this node holds a lease in the import's epoch.
    fn has_lease(&self) -> bool {
        let serving = &self.core.engine.serving;
        let now = serving.now(&*self.core.engine.env.clock);
        serving.covers(now) && serving.tenure(now).epoch == self.primary_role.epoch
    }

    /// Returns whether the import may still write to `slot`. This node must hold a lease in the import's
    /// epoch, no change such as FLUSHALL may have occurred, and the slot must be staged and not about to be
    /// freed (rule `free-on-release`). Called under the lane lock (rule `check-under-lane-lock`).
    fn may_change(&self, lane: &Lane, slot: Slot) -> bool {
        self.has_lease()
            && lane.slot(slot).access() == Access::Staged
            && !release::is_due(&self.core.engine, self.primary_role.shard, slot, lane.slot(slot))
            && self.node_wide_changes.get(lane.number()) == Some(&lane.node_wide_changes())
    }

    /// Keeps reporting to the source how many imported bytes are fsynced here and present on the promotable
    /// replicas.
    async fn acknowledge(&self, mut write: WriteHalf<Stream>) -> Endless {
        loop {
            let (applied, batch, held) = {
                let course = self.progress.lock();
                (course.applied, course.batch, course.confirmed)
            };
            let more = async {
                if applied == held {
                    self.progressed.notified().await;
                } else {
                    // Confirm the data only once it is fsynced here. Otherwise unsynced data could pile up,
                    // and the final fsync would prolong the clients' pause.
                    self.core.engine.log.wal().until_durable(batch).await;
                    replica_acks::until_replicated(&self.core.engine, self.primary_role.shard, batch).await;
                    self.progress.lock().confirmed = applied;
                }
            };
            let _ = tokio::time::timeout(PROGRESS_INTERVAL, more).await;
            let bytes = self.progress.lock().confirmed;
            write.write_all(&Message::Migration(MigrationMessage::Taken { bytes }).to_bytes()?).await?;
            write.flush().await?;
        }
    }

    /// Handles the end marker: the source has sent everything and no longer serves the slots.
    async fn end(&self, bytes: u64, status: ImportProgress) -> Result<Position, TargetError> {
        self.core.engine.expect_arrival_of(self.migration);
        let (applied, batch) = {
            let course = self.progress.lock();
            (course.applied, course.batch)
        };
        if applied != bytes {
            return Err(TargetError::UnexpectedMessage);
        }
        for slot in self.slots.slots() {
            // Check that nothing, such as FLUSHALL, has interrupted the import in any slot. With the slots
            // now paused, a later one waits until the migration ends.
            let lane = self.core.engine.lanes.of(slot);
            let is_whole = with_lane(&self.core.engine.lanes, lane, |lane| self.may_change(lane, slot));
            if !is_whole.await {
                return Err(TargetError::Interrupted);
            }
        }
        let position = replica_acks::floor(&self.core.engine, self.primary_role, batch).await;
        let whole = ImportProgress { complete_at: Some(position), ..status };
        self.core.engine.report.set_import_progress(self.primary_role, self.migration.id, whole);
        Ok(position)
    }

    /// Returns an error when the source gets a new primary, whose data for the slots may differ from what was
    /// imported. Otherwise it runs until the import task is aborted.
    async fn watch_source_epoch(&self) -> Endless {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let topology = self.core.engine.topology();
            let source = topology.shards.get(&self.migration.id.source).map(|shard| shard.epoch);
            if source != Some(self.request.source_epoch) {
                return Err(TargetError::OtherSource);
            }
        }
    }
}
