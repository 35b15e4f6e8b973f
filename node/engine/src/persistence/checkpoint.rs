//! Writes a checkpoint: the slot stream of all lanes in one file. It is taken between clients' commands, with
//! about a megabyte of memory.
//!
//! A replica cannot put markers into its shard's log, so each piece carries its own position (rule
//! `marker-begins-copy`). A piece is taken while its lane holds exactly the batches up to some number, and is
//! stored as a frame with that number. Recovery applies it right after that batch. Each slot starts with an
//! effect that clears it.

use super::Persistence;
use crate::engine::flush;
use crate::engine::offload::Offload;
use crate::log::wal::State;
use crate::log::wal::dir::WalDir;
use crate::log::wal::error::Safeguard;
use crate::log::wal::format::{FileName, Manifest};
use crate::log::wal::watermarks::{SEGMENT_BYTES, StreamPhase};
use crate::log::{Drained, Frame, Kind};
use bytes::{Bytes, BytesMut};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::frame::{BODY_MAX, FRAME_HEADER_BYTES};
use capstan_node_store::slot_stream::{self, Budget, SlotPiece, StreamCursor};
use capstan_node_store::{Change, Effect, Lane, codec};
use capstan_proto::env::{BootInstant, File};
use capstan_proto::ids::Position;
use capstan_proto::level::Level;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Pieces are written once this many bytes have accumulated.
const WRITE_BYTES: u64 = 1 << 20;
/// The checkpoint is fsynced each time this many bytes have been written, so that the WAL's fsyncs never
/// queue behind much more.
const SYNC_BYTES: u64 = 8 << 20;
/// While clients are active, the checkpoint alternates between working for `WORK_SLICE` and sleeping for
/// `REST_SLICE`.
const WORK_SLICE: Duration = Duration::from_micros(500);
const REST_SLICE: Duration = Duration::from_millis(1);
/// Maximum number of obsolete segments kept for reuse.
const SPARES_MAX: usize = 16;

/// Why a checkpoint was not completed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckpointError {
    #[error("its WAL stream has ended or is about to, or the node is stopping")]
    Cancelled,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes a checkpoint, commits its manifest, and deletes obsolete files. Only one call may run at a time.
pub(super) async fn write(core: &Arc<Persistence>, dir: &WalDir) -> Result<Manifest, CheckpointError> {
    let written = attempt(core, dir).await;
    if matches!(written, Err(CheckpointError::Io(_))) {
        // If the WAL has no checkpoint yet, start it over so that its segments can be deleted. The next
        // checkpoint will not need them.
        core.engine.log.wal().change(|State { watermarks: ledger, .. }| {
            ledger.durable().is_none().then(|| ledger.restart_stream(ledger.current.last))
        });
    }
    // After a failure the disk may be full, so keep no spare segments.
    let spares_max = if written.is_ok() { SPARES_MAX } else { 0 };
    let (of, dir) = (Arc::clone(core), dir.clone());
    if let Err(error) = core.engine.env.on_disk(move |_| delete_obsolete(&of, &dir, spares_max)).await {
        tracing::debug!(%error, "old files stay until the next checkpoint");
    }
    written
}

async fn attempt(core: &Arc<Persistence>, dir: &WalDir) -> Result<Manifest, CheckpointError> {
    let (wal, checkpoint) = (core.engine.log.wal(), core.engine.env.random.u64());
    let (files, path) = (Arc::clone(&dir.files), dir.path(FileName::Checkpoint(checkpoint)));
    let of = Arc::clone(core);
    let file = monitored_io(core, move || {
        super::libraries::sync(&of)
            .and_then(|()| super::search_indexes::sync(&of))
            .and_then(|()| files.write(&path))
    })
    .await?;
    let start = wal.change(|State { watermarks: ledger, .. }| {
        ledger.end_segment();
        let history = &ledger.current;
        (ledger.phase != StreamPhase::Off).then_some((
            history.stream,
            ledger.shard,
            history.last,
            history.bytes_since_checkpoint,
        ))
    });
    // The WAL may have been disabled while the file was being created.
    let (stream, shard, from, needless) = start.ok_or(CheckpointError::Cancelled)?;
    let epochs = core.engine.log.epochs().iter().map(|start| (start.epoch.0, start.first.0)).collect();
    let (to, began) = (from.batch.0, core.engine.wall_time());
    let manifest = Manifest { stream, shard, from, to, epochs, checkpoint, began, ..Manifest::default() };
    let waiting = vec![FileName::Checkpoint(checkpoint).header().into()];
    let mut writing =
        CheckpointWriter { core, file, manifest, waiting, written: 0, rested: (core.engine.now(), 0) };
    writing.copy().await?;
    let CheckpointWriter { file, manifest, .. } = writing;
    monitored_io(core, move || file.sync()).await?;
    // The pieces were copied at different times, and are consistent only together with the WAL up to the last
    // of them. So fsync that much of the WAL before writing the manifest.
    wal.request_fsync(manifest.to);
    let logged = wal.until(|wal| {
        let state = wal.state.lock();
        match (&state.watermarks.current, &state.writing.failure) {
            (history, _) if history.stream != stream => Some(Err(CheckpointError::Cancelled)),
            (history, _) if history.synced >= manifest.to || !Safeguard::AwaitLog.is_enabled() => {
                Some(Ok(()))
            }
            // If a WAL write has failed, abort the checkpoint, because it may have taken the disk space that
            // the WAL needs.
            (_, failure) => failure.clone().map(|why| Err(io::Error::other(why).into())),
        }
    });
    logged.await?;
    let dir = dir.clone();
    let (manifest, confirmed) =
        monitored_io(core, move || dir.commit(&manifest).map(|()| (manifest, dir.confirm()))).await?;
    wal.change(|State { watermarks: ledger, .. }| {
        (ledger.current.stream == stream).then(|| ledger.current.needed.set_manifest(&manifest))
    });
    confirmed?;
    if !core.pending_renames.lock().is_empty() {
        let of = Arc::clone(core);
        Offload::of(&core.engine.env).run(move || super::import::rename_postponed(&of)).await;
    }
    wal.change(|state| {
        state.watermarks.commit(stream, manifest.to, needless);
        state.checkpointing.failure.take_if(|_| state.watermarks.phase == StreamPhase::Active);
    });
    // Wake the batcher to send the replies that waited for the checkpoint.
    core.engine.lanes.open_batch().schedule();
    Ok(manifest)
}

/// Runs a disk call, recording its start time so that a stalled disk is detected.
async fn monitored_io<T: Send + 'static>(
    core: &Persistence,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let state = &core.engine.log.wal().state;
    state.lock().checkpointing.since = Some(core.engine.now());
    let done = core.engine.env.on_disk(|_| call()).await;
    state.lock().checkpointing.since = None;
    done
}

/// Deletes obsolete checkpoints and WAL segments. Keeps the segments that a member may catch up from, those
/// that `log-retention` covers, and up to `spares_max` others whose files can be reused. Blocking.
pub(super) fn delete_obsolete(core: &Persistence, dir: &WalDir, spares_max: usize) -> io::Result<()> {
    let state = &core.engine.log.wal().state;
    let mut kept = core.catch_up.kept.lock();
    let mut needless = dir.obsolete_files(|| state.lock().watermarks.current.stream)?;
    *kept = super::catch_up_segments::select(core, dir, &mut needless);
    super::retention::retain_obsolete(core, dir, &mut needless)?;
    {
        let history = &mut state.lock().watermarks.current;
        // Readers must not begin in a spare: it may be overwritten, and the segments after it deleted.
        let dropped = needless.keys().filter_map(|name| name.first_batch_in(history.stream));
        history.readable_from =
            dropped.fold(history.readable_from, |from, first| from.max(first.saturating_add(1)));
        let own = |first| FileName::Segment { stream: history.stream, first };
        let own = own(history.inherited + 1)..=own(u64::MAX);
        let spares = needless.extract_if(own, |_, len| (SEGMENT_BYTES..2 * SEGMENT_BYTES).contains(len));
        history.spares = spares.take(spares_max).map(|(name, _)| name).collect();
    }
    needless.into_keys().try_for_each(|name| dir.files.remove(&dir.path(name)))
}

struct CheckpointWriter<'a> {
    core: &'a Arc<Persistence>,
    file: Arc<dyn File>,
    manifest: Manifest,
    waiting: Vec<Bytes>,
    written: u64,
    /// When the writer last had a chance to sleep, and the node's count of processed commands then. A changed
    /// count means that clients are active.
    rested: (BootInstant, u64),
}

/// A lane's next piece (`None` if the lane is finished), with the WAL's stream id and last position when the
/// piece was copied.
type Piece = (Option<SlotPiece>, u64, Position);

/// Copies a lane's next piece, once all of the lane's effects are in the log. Returns `None` if another
/// thread is still appending them, and the caller must retry.
fn take(core: &Persistence, lane: &mut Lane, place: &mut StreamCursor, budget: Budget) -> Option<Piece> {
    if lane.gathered().newest() > core.engine.log.last().batch.0 {
        let drained = core.engine.log.drain();
        core.engine.lanes.open_batch().schedule();
        (drained == Drained::All).then_some(())?;
    }
    let level = core.engine.topology().level.max(Level::PERSISTENCE);
    let taken = slot_stream::next_piece(lane, place, budget, level, |_| true);
    let history = &core.engine.log.wal().state.lock().watermarks.current;
    Some((taken, history.stream, history.last))
}

impl CheckpointWriter<'_> {
    async fn copy(&mut self) -> Result<(), CheckpointError> {
        let mut lanes: VecDeque<_> =
            (0..self.core.engine.lanes.count()).map(|lane| (lane, StreamCursor::default())).collect();
        while let Some((lane, mut place)) = lanes.pop_front() {
            let (taken, stream, at) = self.next(lane, &mut place).await?;
            let can_wait =
                self.core.close_requested.load(Relaxed) && self.core.engine.log.wal().durable().is_some();
            if stream != self.manifest.stream || can_wait || self.core.is_checkpoint_wasted() {
                return Err(CheckpointError::Cancelled);
            }
            let Some(taken) = taken else { continue };
            // Alternate between lanes, so that recovery can apply consecutive pieces on different cores. Stay
            // on this lane while it continues a slot that spans several pieces.
            lanes.insert(if taken.begins.is_empty() { 0 } else { lanes.len() }, (lane, place));
            self.add(&taken, at)?;
            if self.manifest.tally.bytes >= self.written + WRITE_BYTES {
                self.write().await?;
            }
            self.rest().await;
        }
        Ok(self.write().await?)
    }

    async fn next(&self, number: usize, place: &mut StreamCursor) -> Result<Piece, CheckpointError> {
        let core = self.core;
        loop {
            let between = core.between_batches().await;
            let mut piece = core
                .engine
                .lanes
                .enter(number)
                .map(|mut lane| take(core, &mut lane, place, Budget::STANDARD));
            if matches!(&piece, Ok(Some((Some(taken), ..))) if taken.needs_long_budget()) {
                let (of, mut there) = (Arc::clone(core), place.clone());
                let long = Offload::of(&core.engine.env).run(move || {
                    let budget = Budget { long: true, ..Budget::STANDARD };
                    (Ok(take(&of, &mut of.engine.lanes.lock_long(number), &mut there, budget)), there)
                });
                (piece, *place) = long.await.ok_or(CheckpointError::Cancelled)?;
            }
            drop(between);
            match piece {
                Ok(Some(piece)) => return Ok(piece),
                Ok(None) => tokio::task::yield_now().await,
                Err(busy) => core.engine.lanes.turn(busy).await,
            }
        }
    }

    fn add(&mut self, taken: &SlotPiece, at: Position) -> io::Result<()> {
        let mut bytes = vec![0; FRAME_HEADER_BYTES];
        // Start each slot with an effect that clears it. Omit that if no batch was logged since the
        // checkpoint began, because recovery then finds the slot empty anyway.
        for &slot in taken.begins.iter().filter(|_| at != self.manifest.from) {
            codec::encode(
                &Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) },
                &mut bytes,
            );
        }
        bytes.extend_from_slice(&taken.effects);
        if bytes.len() - FRAME_HEADER_BYTES > BODY_MAX {
            return Err(io::Error::other(
                "a slot of more than 4 GiB changes too quickly to be taken in pieces",
            ));
        }
        if bytes.len() > FRAME_HEADER_BYTES {
            let piece = Frame::seal(BytesMut::from(Bytes::from(bytes)), at, Kind::Effects, 0);
            self.manifest.tally.add(piece.bytes());
            self.waiting.push(piece.bytes().clone());
        }
        self.manifest.to = at.batch.0;
        self.manifest.keys += taken.keys;
        self.core.copied(taken.keys);
        Ok(())
    }

    async fn write(&mut self) -> io::Result<()> {
        let (file, pieces, offset) =
            (Arc::clone(&self.file), std::mem::take(&mut self.waiting), self.written);
        self.written += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let syncs = self.written / SYNC_BYTES > offset / SYNC_BYTES;
        monitored_io(self.core, move || {
            file.write_at(&mut pieces.iter().map(|piece| IoSlice::new(piece)).collect::<Vec<_>>(), offset)?;
            if syncs { file.sync() } else { Ok(()) }
        })
        .await
    }

    /// Yields to other tasks. Also sleeps to leave most of the CPU to active clients, unless their replies
    /// wait for this checkpoint.
    async fn rest(&mut self) {
        tokio::task::yield_now().await;
        flush::flush_gathered();
        let (clock, processed) = (&self.core.engine.env.clock, &self.core.engine.stats.processed);
        if clock.boot().since(self.rested.0) >= WORK_SLICE {
            let is_awaited =
                self.core.engine.log.wal().state.lock().watermarks.phase == StreamPhase::AwaitingCheckpoint;
            let before = processed.load(Relaxed);
            if before != self.rested.1 && !is_awaited {
                tokio::time::sleep(REST_SLICE).await;
            }
            self.rested = (clock.boot(), before);
        }
    }
}
