//! Background work for the WAL: applies settings, schedules checkpoints, monitors the disk's health, and
//! syncs the data at shutdown.
//!
//! At shutdown, a checkpoint that only shortens the WAL gets five seconds. If memory holds the only copy of
//! the data, the node tries even on a failing disk, and gives up after five to ten seconds without progress.

use super::checkpoint::{self, CheckpointError};
use super::stall_detector::{StallDetector, StallVerdict, Wait};
use super::status::{Checkpoints, Progress, Trouble};
use super::{Persistence, aside, catch_up_segments, high_water_mark, unread_wal, vector_graphs, watchdog};
use crate::config::Key;
use crate::engine::awake::AwakeClock;
use crate::engine::offload::Offload;
use crate::engine::stopping::SHUTDOWN_GRACE;
use crate::log::wal::dir::WalDir;
use crate::log::wal::watermarks::{FsyncPolicy, StreamPhase, Watermarks};
use crate::log::wal::{Job, State, file_check};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks of the settings, the disk's health and the need for a checkpoint.
const TICK: Duration = Duration::from_millis(100);
/// Interval between checks that the WAL's files still exist.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Writers are slowed down while more than this many bytes are queued for the disk.
const THROTTLE_QUEUE_BYTES: usize = 64 << 20;
/// Maximum bytes queued for a failed disk. Beyond it the queue is dropped, and a new checkpoint is needed.
const FAILED_QUEUE_BYTES_MAX: usize = 256 << 20;
/// A WAL with any writes gets a checkpoint this long after the last one, so that deleted data eventually
/// leaves the disk.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_secs(6 * 3600);
/// The minimum wait between a checkpoint and the next automatic one, as a multiple of the time that the
/// checkpoint took.
const CHECKPOINT_PAUSE_FACTOR: u32 = 4;
/// The longest wait that is imposed between a checkpoint and the next automatic one. There is no wait after a
/// successful checkpoint once the WAL exceeds twice the largest of that checkpoint's size,
/// `auto-aof-rewrite-min-size` and `SKIP_PAUSE_BYTES`.
const CHECKPOINT_PAUSE_MAX: Duration = Duration::from_secs(60);
const SKIP_PAUSE_BYTES: u64 = 128 << 20;
/// A node writes a checkpoint at shutdown if its WAL is larger than both this and the last checkpoint.
const SHUTDOWN_CHECKPOINT_BYTES: u64 = 16 << 20;
/// Maximum number of tries to make the data durable at shutdown. A try is wasted if the WAL starts over
/// during it, which can happen three times when the WAL is switched off and on again.
const SHUTDOWN_ATTEMPTS_MAX: usize = 8;

/// Returns whether the settings ask for a WAL: `appendonly yes` and a data directory.
pub(super) fn is_wal_configured(core: &Persistence) -> bool {
    core.engine.config.number(Key::Appendonly) != 0 && !core.engine.config.text(Key::Dir).is_empty()
}

/// Applies the WAL settings. The fsync and write policies apply from the next reply on. A change of
/// `appendonly` follows shortly, in the background.
pub fn apply_settings(core: &Persistence) {
    let wal = core.engine.log.wal();
    wal.change(|state| {
        state.watermarks.policy = match core.engine.config.shown(Key::Appendfsync).as_str() {
            "always" => FsyncPolicy::Always,
            "no" => FsyncPolicy::No,
            _ => FsyncPolicy::EverySecond,
        };
        state.workers_write = core.engine.config.shown(Key::Appendwrite) == "inline";
    });
    wal.alarm.send_replace(());
}

/// Switches the WAL on or off between two batches. `change` receives the position of the last batch.
/// Blocking.
pub(super) fn switch(core: &Persistence, change: impl FnOnce(&mut Watermarks, Position)) {
    core.engine.log.switch_wal(core.engine.mode, |last| {
        core.engine.log.wal().change(|state| change(&mut state.watermarks, last))
    });
}

/// Stops the disk threads when the maintenance task ends, even if it is aborted.
struct StopThreadsOnDrop(Arc<Persistence>);

impl Drop for StopThreadsOnDrop {
    fn drop(&mut self) {
        self.0.engine.log.wal().change(|state| state.has_ended = true);
    }
}

pub(super) fn start(core: &Arc<Persistence>, dir: WalDir) {
    let tended = StopThreadsOnDrop(Arc::clone(core));
    *core.maintenance_task.lock() = Some(core.engine.spawn(async move {
        tokio::select! {
            biased;
            never = run_disk_jobs(&tended.0) => match never {},
            never = monitor_disk(&tended.0) => match never {},
            never = high_water_mark::run(&tended.0.engine, &dir) => match never {},
            never = aside::review_periodically(&tended.0) => match never {},
            never = catch_up_segments::review_periodically(&tended.0, &dir) => match never {},
            never = vector_graphs::store_regularly(&tended.0) => match never {},
            never = unread_wal::mark_when_superseded(&tended.0) => match never {},
            () = checkpoints(&tended.0, &dir) => {}
        }
        drop(tended);
    }));
}

/// The state of the disk after [`close`].
#[derive(Debug, Default)]
pub struct Closed {
    /// A disk operation may still be running and change the directory.
    pub is_busy: bool,
    /// Why the disk lacks some of the data, if it does.
    failure: Option<String>,
}

impl Closed {
    /// Returns an error if not all data could be written to disk.
    pub fn result(self) -> Result<(), String> {
        let Some(why) = self.failure else { return Ok(()) };
        Err(format!("its disk may lack the last writes ({why}). Check the disk, and the warnings in the log"))
    }
}

/// Syncs all data at shutdown, after the last client has been served. Gives up if the disk takes too long.
pub async fn close(core: &Persistence) -> Closed {
    let Some(mut task) = core.maintenance_task.lock().take() else { return Closed::default() };
    let wal = core.engine.log.wal();
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, unread_wal::mark_if_superseded(core)).await;
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, until_switched_on(core)).await;
    core.engine.log.drain();
    core.close_requested.store(true, Relaxed);
    wal.change(|state| state.watermarks.policy = FsyncPolicy::Always);
    wal.alarm.send_replace(());
    if wal.disk_failure().is_none() || wal.durable().is_none() {
        // Wait for the final fsync or checkpoint. If the WAL has no checkpoint yet, nothing on disk is
        // recoverable without one, so wait for as long as it makes progress.
        let mut copied = None;
        while tokio::time::timeout(SHUTDOWN_GRACE, &mut task).await.is_err() && wal.durable().is_none() {
            let now = core.checkpoints.lock().under_way.map(|progress| progress.last_advanced);
            if std::mem::replace(&mut copied, now) == now {
                break;
            }
        }
    }
    let mut closed = Closed { is_busy: !task.is_finished(), failure: None };
    task.abort();
    if (wal.is_on() || is_wal_configured(core)) && wal.durable() < Some(core.engine.log.last().batch.0) {
        tracing::warn!(synced = wal.durable(), last = %core.engine.log.last(), "stopping although the newest writes are not on disk");
        // Report a failure only if the disk caused it. A replica in a full sync also lacks its data on disk,
        // but that is expected.
        closed.failure = match wal.disk_failure() {
            None if core.checkpoints.lock().failures > 0 => Some("no checkpoint could be written".into()),
            None if closed.is_busy => Some("the last sync or checkpoint did not end in time".into()),
            disk_failure => disk_failure,
        };
    }
    closed
}

fn perform(core: &Persistence, job: Job) {
    core.engine.log.wal().perform(job);
    // Send the replies that waited for this job from this thread, which is cheaper than waking a worker
    // thread.
    core.engine.releases.release(&core.engine, core.engine.log.sent());
}

/// Runs the WAL's disk jobs once the WAL is switched on: on two threads, or in this task if the disk is
/// simulated and never blocks.
async fn run_disk_jobs(core: &Arc<Persistence>) -> ! {
    let wal = core.engine.log.wal();
    wal.until(|wal| wal.is_on().then_some(())).await;
    while core.engine.env.disk.inline() {
        let take = wal.until(|wal| wal.state.lock().take(core.engine.now()));
        tokio::time::timeout(TICK, take).await.into_iter().for_each(|job| perform(core, job));
    }
    let thread = |core: Arc<Persistence>| {
        let run = move || {
            std::iter::from_fn(|| core.engine.log.wal().next_job()).for_each(|job| perform(&core, job))
        };
        std::thread::Builder::new().name("disk".into()).spawn(run)
    };
    for _ in 0..2 {
        while let Err(error) = thread(Arc::clone(core)) {
            tracing::error!(%error, "cannot start a WAL thread: writes may wait until it starts");
            tokio::time::sleep(10 * TICK).await;
        }
    }
    let of = Arc::clone(core);
    if let Err(error) =
        std::thread::Builder::new().name("stand-in".into()).spawn(move || watchdog::watch(&of.engine))
    {
        tracing::error!(%error, "cannot start the watchdog thread: a frozen file system may block a worker thread");
    }
    std::future::pending().await
}

/// Waits until `alarm` signals an urgent WAL event or, while the WAL is on, at most for `TICK`.
async fn next_check(core: &Persistence, alarm: &mut watch::Receiver<()>) {
    // `core` owns the sender, so the channel cannot close.
    match core.engine.log.wal().is_on() {
        true => _ = tokio::time::timeout(TICK, alarm.changed()).await,
        false => _ = alarm.changed().await,
    }
}

/// Returns why the disk counts as failed, if it does: an operation has failed or has run for `limit` while
/// this process was awake.
fn disk_failure(state: &State, limit: Duration, clock: &AwakeClock) -> Option<String> {
    let limit = state.time_allowed(limit);
    let works: &[_] = match state.watermarks.phase {
        StreamPhase::Off | StreamPhase::Enabling => &[],
        StreamPhase::AwaitingCheckpoint => &[&state.writing, &state.syncing, &state.checkpointing],
        StreamPhase::Active => &[&state.writing, &state.syncing],
    };
    let hangs = works.iter().filter_map(|work| work.since).any(|since| clock.elapsed(since) >= limit);
    let failure = works.iter().find_map(|work| work.failure.clone());
    failure.or_else(|| hangs.then(|| format!("the disk has not answered for {} ms", limit.as_millis())))
}

/// Checks whether a primary's disk is stalled while the disks of its replicas make progress, and records
/// those replicas.
fn check_for_stall(core: &Persistence, detector: &mut StallDetector, clock: &AwakeClock) {
    let (now, patience) = (clock.now(), Duration::from_millis(core.engine.config.size(Key::DiskPatience)));
    let (wal, sent) = (core.engine.log.wal(), core.engine.log.sent());
    let (wait, patience) = {
        let state = wal.state.lock();
        let sync = state.syncing.since.filter(|_| state.watermarks.waits_for_syncs());
        let (gate, call) = (state.watermarks.gate(), sync.or(state.writing.since));
        let waits = core.engine.log.primary_epoch().0 != 0
            && state.watermarks.phase == StreamPhase::Active
            && gate < sent;
        let wait = call.filter(|_| waits).map(|since| Wait { batch: gate + 1, since: clock.discount(since) });
        (wait, state.time_allowed(patience))
    };
    let ahead = wait.map(|wait| core.engine.log.have_synced(wait.batch)).unwrap_or_default();
    let by = match detector.check(wait, ahead, patience, now) {
        StallVerdict::NoAction => Vec::new(),
        StallVerdict::RequestSync => {
            (core.urge_replicas)(&core.engine);
            Vec::new()
        }
        StallVerdict::OutrunBy(replicas) => replicas,
    };
    if by != wal.outrun().0 {
        if !by.is_empty() {
            tracing::warn!(
                "writers wait for this disk while a replica's disk responds: asking the replica to take over"
            );
        }
        wal.change(|state| (state.outrun_by, state.outrun_at) = (by, Some(now)));
        wal.health.send_modify(|_| ());
    }
}

/// Switches the WAL on or off according to `appendonly`, and publishes the disk's health.
async fn monitor_disk(core: &Arc<Persistence>) -> ! {
    let (wal, mut alarm) = (core.engine.log.wal(), core.engine.log.wal().alarm.subscribe());
    let mut clock = AwakeClock::new(3 * TICK, core.engine.now());
    let (mut detector, mut was_shut) = (StallDetector::default(), false);
    loop {
        if is_wal_configured(core) != wal.is_on() {
            let (of, phase) =
                (Arc::clone(core), if wal.is_on() { StreamPhase::Off } else { StreamPhase::Enabling });
            if phase == StreamPhase::Off && wal.disk_failure().is_none() {
                // The WAL is about to be switched off, so first update the sync mark to stop guaranteeing
                // that the WAL holds every acknowledged write.
                wal.change(|state| state.watermarks.withdraw_promise());
                let said = wal.until(|wal| (!wal.state.lock().watermarks.is_mark_outdated()).then_some(()));
                let _ = tokio::time::timeout(SHUTDOWN_GRACE, said).await;
            }
            Offload::of(&core.engine.env)
                .run(move || switch(&of, |ledger, last| ledger.begin(phase, last)))
                .await;
        }
        clock.tick(core.engine.now());
        let limit = Duration::from_millis(core.engine.config.size(Key::DiskTimeout));
        let (failure, fails, queued) = {
            let mut state = wal.state.lock();
            // While `worker_is_writing` is set, the batcher counts as stalled, which can cost the node its
            // lease. Clear it once the watchdog thread has started a replacement batcher for this write. That
            // this task runs shows that another worker thread is free.
            state.worker_is_writing &= state.replaced_write_since != state.writing.since;
            (
                disk_failure(&state, limit, &clock),
                state.writing.failure.is_some(),
                state.watermarks.current.queued,
            )
        };
        check_for_stall(core, &mut detector, &clock);
        let is_shut = wal.gate() == 0;
        wal.health.send_if_modified(|_| std::mem::replace(&mut was_shut, is_shut) != is_shut);
        let is_stuck = fails || failure.is_some();
        core.set(Trouble::BEHIND, queued > THROTTLE_QUEUE_BYTES && !is_stuck);
        core.set(Trouble::DISK_FAILED, failure.is_some());
        if failure != wal.disk_failure() {
            match &failure {
                Some(why) => {
                    tracing::error!(why, "the log cannot be written: writes are refused until it can")
                }
                None => tracing::info!("writes are accepted again"),
            }
            wal.health.send_replace(failure.clone());
        }
        if failure.is_some() {
            core.engine.releases.abandon(&core.engine);
        }
        // Drop the queue of a failed disk if it has grown too large. Even if not, `change` wakes the disk
        // threads, which then write any frames that a broken replication connection left queued. No disk I/O
        // happens here.
        if is_stuck || queued > 0 {
            wal.change(|State { watermarks: ledger, .. }| {
                (is_stuck && queued > FAILED_QUEUE_BYTES_MAX)
                    .then(|| ledger.restart_stream(ledger.current.last))
            });
        }
        core.engine.releases.release(&core.engine, core.engine.log.sent());
        next_check(core, &mut alarm).await;
    }
}

/// Returns whether a checkpoint should start now.
fn is_due(
    watermarks: &Watermarks,
    last: &Checkpoints,
    percentage: u64,
    size_min: u64,
    now: BootInstant,
) -> bool {
    let (rested, took, grown) =
        (now.since(last.ended), last.took.unwrap_or_default(), watermarks.current.bytes_since_checkpoint);
    let is_long = percentage > 0
        && last.bytes + grown >= size_min
        && grown.saturating_mul(100) > last.bytes.saturating_mul(percentage);
    let is_old = percentage > 0 && grown > 0 && rested >= CHECKPOINT_AGE_MAX;
    let rest = match last.failures {
        0 if grown / 2 > last.bytes.max(size_min).max(SKIP_PAUSE_BYTES) => Duration::ZERO,
        // Back off after failures: on a nearly full disk, each attempt briefly takes the space that the WAL
        // needs.
        failures => (CHECKPOINT_PAUSE_FACTOR * took).max(TICK) * (1 << failures.min(10)),
    };
    match watermarks.phase {
        StreamPhase::Off => false,
        StreamPhase::Enabling | StreamPhase::AwaitingCheckpoint => {
            last.failures == 0 || rested >= took.clamp(2 * TICK, 10 * TICK)
        }
        StreamPhase::Active => {
            last.is_requested
                || (is_long || is_old || watermarks.current.needs_unreadable_batch())
                    && rested >= rest.min(CHECKPOINT_PAUSE_MAX)
        }
    }
}

/// Writes checkpoints when they are due. At shutdown, makes all data durable and returns.
async fn checkpoints(core: &Arc<Persistence>, dir: &WalDir) {
    let (wal, mut alarm) = (core.engine.log.wal(), core.engine.log.wal().alarm.subscribe());
    let check_files = || {
        let (of, dir) = (Arc::clone(core), dir.clone());
        Offload::of(&core.engine.env).run(move || file_check::verify(of.engine.log.wal(), &dir))
    };
    let mut called = core.engine.now();
    while !core.close_requested.swap(false, Relaxed) {
        if core.engine.now().since(called) >= FILE_CHECK_INTERVAL {
            check_files().await;
            called = core.engine.now();
        }
        let percentage = core.engine.config.size(Key::AutoAofRewritePercentage);
        let size_min = core.engine.config.size(Key::AutoAofRewriteMinSize);
        let last = *core.checkpoints.lock();
        if !core.is_checkpoint_wasted()
            && is_due(&wal.state.lock().watermarks, &last, percentage, size_min, core.engine.now())
        {
            run_checkpoint(core, dir).await;
        } else {
            next_check(core, &mut alarm).await;
        }
    }
    check_files().await;
    make_durable(core, dir).await;
    // Ignore a failure to record how far the WAL is durable, because the previously recorded position is
    // still true.
    let _ = high_water_mark::persist(&core.engine, dir).await;
}

/// Makes all data durable at shutdown: with an fsync, and with a checkpoint if there is none or the WAL is
/// long.
///
/// The WAL may start over at any step, because it is still being switched on or off, or an fsync fails. It
/// then needs a new checkpoint, so this retries.
pub(super) async fn make_durable(core: &Arc<Persistence>, dir: &WalDir) {
    let wal = core.engine.log.wal();
    for _ in 0..SHUTDOWN_ATTEMPTS_MAX {
        until_switched_on(core).await;
        let grown = wal.state.lock().watermarks.current.bytes_since_checkpoint;
        let is_long = grown > SHUTDOWN_CHECKPOINT_BYTES.max(core.checkpoints.lock().bytes);
        let is_due = wal.is_on() && (wal.durable().is_none() || is_long);
        let has_failed = is_due && !run_checkpoint(core, dir).await;
        wal.until(|wal| wal.state.lock().watermarks.is_settled().then_some(())).await;
        if has_failed || !is_wal_configured(core) || wal.durable().is_some() {
            return;
        }
    }
}

/// Waits until the WAL is on. Returns at once if no WAL is configured.
async fn until_switched_on(core: &Persistence) {
    core.engine.log.wal().until(|wal| (wal.is_on() || !is_wal_configured(core)).then_some(())).await;
}

/// Writes a checkpoint and records the outcome. Returns `false` after an I/O error.
async fn run_checkpoint(core: &Arc<Persistence>, wal_dir: &WalDir) -> bool {
    let (began, keys) = (core.engine.now(), core.engine.lanes.by_database().iter().map(|it| it.keys).sum());
    core.checkpoints.lock().under_way = Some(Progress::new(keys, began));
    let written = checkpoint::write(core, wal_dir).await;
    let (ended, mut last) = (core.engine.now(), *core.checkpoints.lock());
    let (took, has_failed) = (ended.since(began), matches!(written, Err(CheckpointError::Io(_))));
    match written {
        Ok(manifest) => {
            (last.count, last.failures, last.bytes) = (last.count + 1, 0, manifest.tally.bytes);
            let (keys, seconds) = (manifest.keys, took.as_secs_f64());
            tracing::info!(keys, bytes = last.bytes, from = %manifest.from, seconds, "checkpoint written");
        }
        Err(CheckpointError::Cancelled) => {}
        Err(CheckpointError::Io(error)) => {
            last.failures = last.failures.saturating_add(1);
            if last.failures.is_power_of_two() {
                tracing::warn!(%error, dir = %wal_dir.root.display(), tries = last.failures, "no checkpoint was written");
            }
            let mut state = core.engine.log.wal().state.lock();
            state.checkpointing.failure =
                (state.watermarks.phase == StreamPhase::AwaitingCheckpoint).then(|| error.to_string());
        }
    }
    *core.checkpoints.lock() =
        Checkpoints { is_requested: false, under_way: None, took: Some(took), ended, ..last };
    core.engine.log.wal().alarm.send_replace(());
    !has_failed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second, among `checks`, at which a write that began at second 0 counts as hung.
    fn fails_at(frame_bytes: usize, mut checks: impl Iterator<Item = u64>) -> Option<u64> {
        let (mut state, mut clock) =
            (State::default(), AwakeClock::new(Duration::from_secs(1), BootInstant(0)));
        state.watermarks.phase = StreamPhase::Active;
        (state.writing.since, state.writing.largest_frame_bytes) = (Some(BootInstant(0)), frame_bytes);
        checks.find(|second| {
            clock.tick(BootInstant(0).after(Duration::from_secs(*second)));
            disk_failure(&state, Duration::from_secs(5), &clock).is_some()
        })
    }

    #[test]
    fn disk_is_blamed_neither_for_a_suspension_nor_for_a_huge_value() {
        assert_eq!(fails_at(100, 1..200), Some(5));
        assert_eq!(fails_at(100, (1..3).chain(100..200)), Some(102));
        assert_eq!(fails_at(500 << 20, 1..200), Some(80));
    }
}
