//! Startup: loads the files of the previous incarnation and switches the WAL on. One thread reads and
//! validates the batches, and several threads apply them.
//!
//! The data is built in a shadow, so a refused start has exposed no data to clients and has changed no file.

use super::aside::Origin;
use super::import::{self, ImportOutcome, LogEnd, WalContents};
use super::recovery::{Recovered, RecoveryMode, StoredLog};
use super::stamp::Stamp;
use super::{Persistence, checkpoint, high_water_mark, libraries, maintenance, unread_wal};
use crate::config::{Key, Mode};
use crate::engine::offload::Offload;
use crate::log::ring::Ring;
use crate::log::wal::dir::WalDir;
use crate::log::wal::error::DiskError;
use crate::log::wal::watermarks::StreamPhase;
use crate::log::{EpochStart, Frame, UNREAD_LOG_BYTES};
use capstan_node_store::shadow::Shadow;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch, ShardId};
use capstan_proto::pairing::PairRole;
use std::sync::{Arc, mpsc};

/// Frames go to the apply threads in chunks of this size. At most `QUEUED_CHUNKS_MAX` chunks are queued per
/// thread.
const CHUNK_BYTES: usize = 512 * 1024;
const QUEUED_CHUNKS_MAX: usize = 32;
/// Compression makes the queues fill up, so they then get this fraction of `maxmemory`, but at least two chunks.
const COMPRESSING_QUEUE_DIVISOR: usize = 32;
/// Maximum number of threads that apply the stored data at startup. Each decodes every batch, so more threads
/// would mostly repeat that work.
const THREADS_MAX: usize = 16;
/// Loading a dump or Redis files advances the log position by this many batches. A replica may have received
/// batches that never reached this node's WAL, but never this many, so no position is used twice (I6).
const IMPORT_BATCHES: u64 = 1_000_000_000;

/// Files of up to this many times `repl-backlog-size` load so quickly that the node does not ask its primary first.
const SMALL_COPY_BACKLOGS: u64 = 4;

/// A copy of a shard in this node's files, which has not been loaded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredCopy {
    pub(crate) shard: ShardId,
    pub(crate) position: Position,
    pub(crate) bytes: u64,
}

/// A copy of a shard that includes everything in the node's files, and is used in their place.
#[allow(missing_debug_implementations)]
pub struct Replacement {
    pub(crate) shard: ShardId,
    /// Puts the copy into the lanes and the log. Blocking.
    pub(crate) install: Box<dyn FnOnce() -> Result<(), DiskError> + Send>,
}

/// Returns the stored copy if it is large, and if its position describes all keys in the directory. Blocking.
pub(crate) fn replaceable_copy(core: &Persistence) -> Option<StoredCopy> {
    let dir =
        WalDir::of(&core.engine.env, &core.engine.config).filter(|_| maintenance::is_wal_configured(core))?;
    let small_bytes = core.engine.config.size(Key::ReplBacklogSize).saturating_mul(SMALL_COPY_BACKLOGS);
    (dir.list().ok()?.into_values().fold(0, u64::saturating_add) > small_bytes).then_some(())?;
    let found = StoredLog::in_dir(&dir).ok()??;
    let position = found.intact_end().filter(|end| *end != Position::default())?;
    let copy = StoredCopy { shard: found.manifest.shard?, position, bytes: found.bytes() };
    (!import::may_have_other_keys(core)).then_some(copy)
}

/// Loads the data of the previous incarnation, and starts the WAL if it is configured. The data directory
/// must be locked, and no command is served yet.
pub async fn start(core: &Arc<Persistence>) -> Result<(), DiskError> {
    start_with(core, None).await
}

/// Like [`start`], but uses the `replacement`, if any, instead of the stored keys.
pub async fn start_with(core: &Arc<Persistence>, replacement: Option<Replacement>) -> Result<(), DiskError> {
    core.engine.memory.follow_compression_setting(core.engine.topology().level);
    if let Some(dir) = WalDir::of(&core.engine.env, &core.engine.config) {
        let (of, at) = (Arc::clone(core), dir.clone());
        let opened = Offload::of(&core.engine.env)
            .run(move || match replacement {
                Some(replacement) => open_replaced(&of, &at, replacement),
                None => open(&of, &at).and_then(|outcome| check_links(&of).map(|()| outcome)),
            })
            .await;
        let failed = || DiskError::Refused("loading the data has failed".into());
        let (mut outcome, of) = (opened.ok_or_else(failed)??, Arc::clone(core));
        maintenance::start(core, dir);
        if outcome.was_read && !core.engine.log.wal().until_durable(0).await {
            outcome.postpone(core);
        }
        Offload::of(&core.engine.env).run(move || outcome.finish(&of)).await.ok_or_else(failed)??;
    }
    core.engine.memory.tolerate_copied_data();
    core.opened();
    Ok(())
}

/// Fails if a node of a sharded cluster has loaded the WAL of a standalone node, with a link that it cannot follow. An
/// import of other files reports such links itself. Blocking.
fn check_links(core: &Persistence) -> Result<(), DiskError> {
    let was_standalone = core.engine.is_sharded && core.recovered().is_some_and(|log| log.shard.is_none());
    match was_standalone.then(|| core.engine.lanes.find_split_link()).flatten() {
        None => Ok(()),
        Some(link) => Err(DiskError::Refused(format!(
            "{link}, which a sharded cluster does not allow: start this node without --meta, and RENAME the keys of each \
             rule so that they have the same hash tag"
        ))),
    }
}

/// Returns the shard that this node was the primary of, and the epoch, according to its saved cluster state.
fn led_shard(core: &Persistence) -> Option<(ShardId, ShardEpoch)> {
    core.engine.topology().led_by(*core.engine.id()?).map(|shard| (shard.id, shard.epoch))
}

/// Returns the shard and log position after which imported data (a dump or Redis files) can be placed, as the
/// last write of the epoch in which this node was the primary.
///
/// That is allowed only if no other node has more writes of that epoch, as for a dump that this node wrote at
/// shutdown, or for Redis files in a shard that was empty.
fn import_follows(
    core: &Persistence,
    dir: &WalDir,
    outcome: &ImportOutcome,
    log: Option<&Recovered>,
) -> Option<Origin> {
    // Imported data has no bookmarks, so it must not pass for the WAL of a standby.
    let is_standby =
        core.engine.topology().pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Standby);
    let (shard, epoch) = led_shard(core).filter(|_| core.engine.mode == Mode::Cluster && !is_standby)?;
    let origin = match (&outcome.stamp, log) {
        (Some(stamp), Some(_)) => stamp.origin().filter(|_| stamp.has("last")),
        (Some(_), None) => None,
        (None, Some(log)) => log.shard.filter(|_| log.complete).map(|shard| (shard, log.position)),
        (None, None) => high_water_mark::was_empty(dir, shard).map(|position| (shard, position)),
    };
    origin.filter(|(of, position)| (*of, position.epoch) == (shard, epoch))
}

/// Records the log position of the loaded dump, so that a later full sync need not set the keys aside if the
/// primary's log contains that position. A standalone node records none, because its own writes would soon
/// make the position wrong.
fn remember_origin(core: &Persistence, outcome: &ImportOutcome) {
    let origin = outcome.stamp.as_ref().and_then(Stamp::origin);
    core.aside.remember(origin.filter(|_| core.engine.mode == Mode::Cluster));
}

/// Lets a primary without a WAL continue its epoch, if the dump that it has loaded is the one that it wrote
/// at shutdown. That dump has every write that the replicas have, so they need not set their keys aside.
fn continue_epoch(core: &Persistence, outcome: &ImportOutcome) {
    let last = outcome.stamp.as_ref().filter(|stamp| stamp.has("last")).and_then(Stamp::origin);
    let Some((shard, mut position)) = last.filter(|(shard, at)| {
        core.engine.mode == Mode::Cluster && led_shard(core) == Some((*shard, at.epoch))
    }) else {
        return remember_origin(core, outcome);
    };
    position.batch.0 = position.batch.0.saturating_add(IMPORT_BATCHES);
    core.engine.log.start_over(position, vec![EpochStart { epoch: position.epoch, first: BatchNumber(1) }]);
    core.engine.log.wal().set_shard(shard);
    core.engine.set_log_shard(shard);
}

/// Assigns a log position to imported data that replaces the recovered `log`. If the data is not known to be
/// the shard's newest (`import_follows`), the log starts empty, so a promotion prefers any other copy.
fn place_import(core: &Persistence, dir: &WalDir, outcome: &ImportOutcome, log: Option<Recovered>) {
    let Some((shard, mut position)) = import_follows(core, dir, outcome, log.as_ref()) else {
        if led_shard(core).is_some() {
            tracing::warn!(
                "the files are not known to be newer than the other copies of this shard: if one of those is promoted, \
                 their keys are set aside"
            );
        }
        remember_origin(core, outcome);
        return core.engine.log.start_over(Position::default(), Vec::new());
    };
    position.batch.0 = position.batch.0.saturating_add(IMPORT_BATCHES);
    // If there was no WAL, the log knows no earlier epochs. A replica that has keys then finds no prefix in
    // common with this log, and sets its keys aside.
    core.engine.log.start_over(position, core.engine.log.epochs());
    core.engine.log.wal().set_shard(shard);
    core.engine.set_log_shard(shard);
    let recovered = Recovered {
        shard: Some(shard),
        position,
        keys: core.engine.lanes.by_database().iter().map(|database| database.keys).sum(),
        complete: log.is_some(),
        stale: false,
        cut: None,
        checkpoint: position,
        batches: 0,
        bytes: 0,
    };
    core.set_recovered(recovered, 0);
}

/// Opens everything but the keys. Blocking.
fn prepare(core: &Persistence, dir: &WalDir) -> Result<(), DiskError> {
    core.engine.log.wal().prepare(dir, core.engine.env.random.u64());
    maintenance::apply_settings(core);
    libraries::open(core)?;
    super::vector_graphs::open(core, dir);
    super::search_indexes::open(core)?;
    Ok(())
}

/// Installs `replacement`, and begins a new WAL stream for it. Blocking.
fn open_replaced(
    core: &Persistence,
    dir: &WalDir,
    replacement: Replacement,
) -> Result<ImportOutcome, DiskError> {
    prepare(core, dir)?;
    (replacement.install)()?;
    core.engine.log.wal().set_shard(replacement.shard);
    core.engine.set_log_shard(replacement.shard);
    core.copied_shard.get_or_init(|| replacement.shard);
    maintenance::switch(core, |watermarks, last| watermarks.begin(StreamPhase::AwaitingCheckpoint, last));
    Ok(ImportOutcome::default())
}

/// Recovers the WAL, imports other files if needed, and prepares the WAL for new batches. Blocking.
pub(super) fn open(core: &Persistence, dir: &WalDir) -> Result<ImportOutcome, DiskError> {
    let (wal, is_wanted) = (core.engine.log.wal(), maintenance::is_wal_configured(core));
    prepare(core, dir)?;
    let mut loaded = load(core, dir)?;
    let own = match &loaded {
        Some((_, recovered)) if recovered.keys > 0 => WalContents::Keys,
        Some(_) => WalContents::Empty,
        None if is_wanted => WalContents::Missing,
        None => WalContents::Off,
    };
    let is_stale = loaded.as_ref().is_some_and(|(_, recovered)| recovered.stale);
    let outcome = import::read(core, own, &dir.root, if is_stale { LogEnd::Short } else { LogEnd::Intact })?;
    led_shard(core).into_iter().for_each(|(shard, epoch)| core.aside.record_primary(shard, epoch));
    match (outcome.was_read, is_wanted) {
        (true, true) => place_import(core, dir, &outcome, loaded.take().map(|(_, recovered)| recovered)),
        (true, false) => continue_epoch(core, &outcome),
        (false, _) => {}
    }
    if is_stale && !outcome.was_read {
        tracing::warn!(
            "the WAL lacks any writes that were made after it was turned off or cut short: if no other node has them, \
             their keys have older values again"
        );
    }
    let Some((found, mut recovered)) = loaded else {
        if is_wanted {
            maintenance::switch(core, |watermarks, last| {
                watermarks.begin(StreamPhase::AwaitingCheckpoint, last)
            });
        }
        return Ok(outcome);
    };
    let end = recovered.position.batch.0;
    // If the WAL may lack acknowledged writes (`stale`), record that on disk. It stays true after a restart,
    // and the next incarnation can learn it only from the files.
    let ended = found
        .truncate_after(end)
        .and_then(|()| if recovered.stale { found.mark_incomplete(end) } else { Ok(()) });
    maintenance::switch(core, |watermarks, last| {
        watermarks.shard = recovered.shard;
        watermarks.resume(found.manifest.stream, last, recovered.bytes - found.manifest.tally.bytes);
        watermarks.current.needed = found.needed.take();
        watermarks.current.needed.set_manifest(&found.manifest);
    });
    if let Err(error) = &ended {
        tracing::warn!(%error, "cannot append to the recovered log: writing a checkpoint first");
        wal.change(|state| state.watermarks.abandon_stream(found.synced()));
    }
    match recovered.shard {
        Some(shard) if core.engine.mode == Mode::Cluster => _ = core.engine.set_log_shard(shard),
        // Positions from standalone mode are meaningless in a cluster, and the reverse.
        shard
            if shard.is_some()
                || core.engine.mode == Mode::Cluster && recovered.position != Position::default() =>
        {
            (recovered.shard, recovered.position) = (None, Position::default());
            core.engine.log.start_over(recovered.position, Vec::new());
            maintenance::switch(core, |watermarks, _| watermarks.shard = None);
        }
        Some(_) | None => {}
    }
    // Files that cannot be removed now are removed after the next checkpoint.
    let _ = checkpoint::delete_obsolete(core, dir, 0);
    core.set_recovered(recovered, found.manifest.tally.bytes);
    Ok(outcome)
}

/// Loads the checkpoint and WAL into the lanes. Returns `None` if there are none, or if the WAL is off.
fn load(core: &Persistence, wal_dir: &WalDir) -> Result<Option<(StoredLog, Recovered)>, DiskError> {
    if !maintenance::is_wal_configured(core) {
        unread_wal::note_unread(core, wal_dir);
        return Ok(None);
    }
    let Some(found) = StoredLog::in_dir(wal_dir)? else { return Ok(None) };
    unread_wal::check_may_load(core, &found)?;
    let began = core.engine.now();
    core.begin_loading(found.bytes());
    let backlog_bytes = usize::try_from(core.engine.config.size(Key::ReplBacklogSize)).unwrap_or(usize::MAX);
    // A standalone node has no replica that could continue from a long backlog.
    let mut ring = found.ring(if core.engine.mode == Mode::Emulated {
        backlog_bytes.min(UNREAD_LOG_BYTES)
    } else {
        backlog_bytes
    });
    let mut shadow = Shadow::of(&core.engine.lanes);
    let mut recovered = replay(core, &found, &mut ring, &mut shadow)?;
    shadow.swap_into(&core.engine.lanes, || core.engine.log.restore(ring));
    recovered.keys = core.engine.lanes.by_database().iter().map(|database| database.keys).sum();
    let Recovered { keys, position, batches, bytes, complete, .. } = recovered;
    if let Some(cut) = &recovered.cut {
        tracing::warn!(%cut, last = %position, "the end of the WAL is incomplete: recovered up to the last complete batch");
    }
    let seconds = core.engine.now().since(began).as_secs_f64();
    tracing::info!(keys, %position, batches, bytes, seconds, complete, "the data is recovered");
    Ok(Some((found, recovered)))
}

fn replay(
    core: &Persistence,
    found: &StoredLog,
    ring: &mut Ring,
    shadow: &mut Shadow,
) -> Result<Recovered, DiskError> {
    let consent = if core.engine.config.shown(Key::Recover) == "strict" {
        RecoveryMode::Strict
    } else {
        RecoveryMode::TruncateTail
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let limit = core.engine.memory.limit().filter(|_| core.engine.lanes.compression().is_on());
    let queue_len = limit
        .map_or(usize::MAX, |limit| limit / COMPRESSING_QUEUE_DIVISOR / CHUNK_BYTES)
        .clamp(2, QUEUED_CHUNKS_MAX);
    std::thread::scope(|scope| {
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for mut share in shadow.shares(cores.min(THREADS_MAX)) {
            let (queue, chunks) = mpsc::sync_channel::<Arc<Vec<Frame>>>(queue_len);
            let apply = move || chunks.into_iter().try_for_each(|parcel| share.apply(&parcel));
            let thread = std::thread::Builder::new().name("recovery".into()).spawn_scoped(scope, apply);
            threads.push(thread.map_err(|error| found.load_error(error))?);
            queues.push(queue);
        }
        let hand_out = move |parcel: Vec<Frame>| {
            let parcel = Arc::new(parcel);
            let taken = queues.iter().all(|queue| queue.send(Arc::clone(&parcel)).is_ok());
            (taken && !core.engine.stopping.has_begun())
                .then_some(())
                .ok_or_else(|| found.load_error("the node is shutting down"))
        };
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        let read = found.read(consent, ring, |frame| {
            chunk.push(frame.clone());
            bytes += frame.bytes().len();
            if bytes < CHUNK_BYTES {
                return Ok(());
            }
            core.loaded(bytes as u64);
            // Follow an oversized chunk with empty ones, so that the queue's length limit also limits its
            // bytes.
            (0..(std::mem::take(&mut bytes) / CHUNK_BYTES).min(queue_len))
                .try_for_each(|_| hand_out(std::mem::take(&mut chunk)))
        });
        let read = read.and_then(move |recovered| hand_out(chunk).map(|()| recovered));
        // If an apply thread failed, reading failed only as a consequence, so return the thread's error.
        for thread in threads {
            thread
                .join()
                .map_err(|_| found.load_error("a thread has failed"))?
                .map_err(|why| found.load_error(why))?;
        }
        read
    })
}
