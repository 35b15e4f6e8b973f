//! The write-ahead log (WAL) writer. Frames go in, and a gate reports the newest batch that may be
//! acknowledged.
//!
//! There are two jobs, writing and fsyncing. Each is done by one thread at a time, and never under a lock. A
//! write to the page cache costs less than waking a thread, so the worker thread that has the frames writes
//! them, unless the disk has recently been slow. Two background threads do everything else. A failed write is
//! retried. A failed fsync has lost pages for good, so a new WAL stream begins.

pub(crate) mod dir;
pub mod error;
pub(crate) mod file_check;
pub(crate) mod format;
mod segments;
pub(crate) mod watermarks;

use crate::log::Frame;
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::{NodeId, Position, ShardId};
use dir::WalDir;
use parking_lot::{Condvar, Mutex};
use segments::{Appender, Syncer, Unsynced};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use watermarks::{FsyncPolicy, Run, StreamPhase, SyncRound, Watermarks};

/// A disk call that takes longer than this marks the disk as slow.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_millis(10);
/// After a slow or failed WAL write, worker threads leave writing to the background threads for this long.
const INLINE_WRITE_BACKOFF: Duration = Duration::from_secs(2);
/// A worker thread writes to the WAL itself only if at most this many bytes are queued.
const INLINE_BYTES_MAX: usize = 1 << 20;
/// A disk call may take one more timeout for each this many bytes of its largest frame.
const BYTES_PER_TIMEOUT: usize = 32 << 20;
/// The delay before a failed write or fsync is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// When this many WAL segments have data that is not fsynced, they are fsynced whatever `appendfsync` says.
const UNSYNCED_SEGMENTS_MAX: usize = 16;

/// The status of one kind of disk operation.
#[derive(Debug, Clone, Default)]
pub(crate) struct IoStatus {
    /// The start of the call in progress, if any.
    pub(crate) since: Option<BootInstant>,
    /// The size of the largest frame that the call in progress writes or fsyncs.
    pub(crate) largest_frame_bytes: usize,
    /// The error of the last call, if it failed.
    pub(crate) failure: Option<String>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) watermarks: Watermarks,
    /// The objects that write and fsync the WAL's files. Each is `None` while a thread is using it.
    appender: Option<Appender>,
    syncer: Option<Syncer>,
    unsynced: Unsynced,
    pub(crate) writing: IoStatus,
    pub(crate) syncing: IoStatus,
    /// The status of checkpoint I/O. It also keeps the error of a failed WAL write or fsync that only a new
    /// checkpoint can repair.
    pub(crate) checkpointing: IoStatus,
    /// Whether `appendwrite` lets worker threads write to the WAL themselves.
    pub(crate) workers_write: bool,
    /// Whether a worker thread is inside a WAL write, and the watchdog thread has not started a replacement
    /// batcher.
    pub(crate) worker_is_writing: bool,
    /// The start time of the last WAL write that blocked a worker thread for so long that the watchdog thread
    /// ran a replacement batcher.
    pub(crate) replaced_write_since: Option<BootInstant>,
    /// The replicas that have already fsynced batches that still wait for this node's stalled disk
    /// (`persistence/stall_detector.rs`). `outrun_at` is when this list last changed.
    pub(crate) outrun_by: Vec<NodeId>,
    pub(crate) outrun_at: Option<BootInstant>,
    /// The longest write or fsync that has ended since [`Wal::take_longest_call`].
    longest_call: Option<Duration>,
    no_inline_until: BootInstant,
    retry_at: BootInstant,
    pub(crate) has_ended: bool,
}

pub(crate) enum Job {
    Write(Appender, Run, BootInstant),
    Sync(Syncer, SyncRound, Unsynced),
}

impl State {
    fn write_due(&self) -> Option<BootInstant> {
        // Under `appendfsync always`, frames that arrive during an fsync are written together after it.
        let gathers = self.watermarks.policy == FsyncPolicy::Always && self.syncer.is_none();
        (self.appender.is_some() && self.watermarks.next_begins().is_some() && !gathers)
            .then_some(self.retry_at)
    }

    fn sync_due(&self) -> Option<BootInstant> {
        let due = if self.unsynced.files.len() >= UNSYNCED_SEGMENTS_MAX {
            Some(BootInstant(0))
        } else {
            self.watermarks.sync_due()
        };
        self.syncer.as_ref().and(due).map(|due| due.max(self.retry_at))
    }

    /// Returns when the next job is due, if there is one.
    pub(super) fn due(&self) -> Option<BootInstant> {
        self.write_due().into_iter().chain(self.sync_due()).min()
    }

    fn can_write_inline(&self, now: BootInstant) -> bool {
        self.workers_write
            && self.watermarks.policy != FsyncPolicy::Always
            && self.watermarks.next_begins() == Some(false)
            && self.watermarks.current.queued <= INLINE_BYTES_MAX
            && now >= self.no_inline_until
            && [&self.syncing, &self.checkpointing]
                .iter()
                .all(|work| work.since.is_none_or(|since| now.since(since) < SLOW_CALL_THRESHOLD))
    }

    fn take_write(&mut self, now: BootInstant) -> Option<Job> {
        self.write_due().filter(|due| *due <= now)?;
        self.writing.since = Some(now);
        let (appender, run) = (self.appender.take()?, self.watermarks.take_run()?);
        self.writing.largest_frame_bytes = run.largest_frame_bytes();
        Some(Job::Write(appender, run, now))
    }

    pub(crate) fn take(&mut self, now: BootInstant) -> Option<Job> {
        if self.sync_due().is_none_or(|due| due > now) {
            return self.take_write(now);
        }
        self.syncing.since = Some(now);
        self.syncing.largest_frame_bytes = self.unsynced.largest_frame_bytes;
        Some(Job::Sync(self.syncer.take()?, self.watermarks.take_round(), std::mem::take(&mut self.unsynced)))
    }

    /// Extends `limit`, the time after which a disk call counts as hung, if a huge frame is being written or
    /// fsynced. That takes long on a healthy disk, and delays the other call too.
    pub(crate) fn time_allowed(&self, limit: Duration) -> Duration {
        let in_progress = [&self.writing, &self.syncing].into_iter().filter(|call| call.since.is_some());
        let bytes = in_progress.map(|call| call.largest_frame_bytes).max().unwrap_or(0);
        limit.saturating_mul(u32::try_from(1 + bytes / BYTES_PER_TIMEOUT).unwrap_or(u32::MAX))
    }

    fn back_off(&mut self, now: BootInstant) {
        (self.retry_at, self.no_inline_until) = (now.after(RETRY_DELAY), now.after(INLINE_WRITE_BACKOFF));
    }
}

/// The WAL writer.
#[allow(missing_debug_implementations)]
pub struct Wal {
    clock: Arc<dyn Clock>,
    /// The writer's state. A thread that also needs locks of the in-memory `Log` must take those first.
    pub(crate) state: Mutex<State>,
    /// Whether the WAL is enabled. This and `gate` are copies from `state`, for reading without its lock.
    on: AtomicBool,
    gate: AtomicU64,
    jobs: Condvar,
    /// Notified on every change.
    progress: Notify,
    /// Wakes `persistence/maintenance.rs` for an event that it must handle immediately.
    pub(crate) alarm: watch::Sender<()>,
    pub(crate) health: watch::Sender<Option<String>>,
}

impl Wal {
    /// Creates a disabled WAL.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            state: Mutex::default(),
            on: AtomicBool::new(false),
            gate: AtomicU64::new(u64::MAX),
            jobs: Condvar::new(),
            progress: Notify::new(),
            alarm: watch::Sender::new(()),
            health: watch::Sender::new(None),
        }
    }

    /// Sets the directory to write to once the WAL is enabled. `stream` is a random number from which the ids
    /// of WAL streams (gapless sequences of segments) are counted.
    pub(crate) fn prepare(&self, dir: &WalDir, stream: u64) {
        let mut state = self.state.lock();
        (state.appender, state.syncer) = (Some(Appender::new(dir.clone())), Some(Syncer::new(dir.clone())));
        state.watermarks.next_stream = stream;
    }

    /// Returns whether the WAL is enabled.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.on.load(SeqCst)
    }

    /// Returns the newest batch that may be acknowledged, as far as the disk is concerned.
    #[inline]
    #[must_use]
    pub fn gate(&self) -> u64 {
        self.gate.load(SeqCst)
    }

    /// Returns the newest batch that would survive a power failure. Returns `None` if the WAL is off, or is
    /// waiting for the checkpoint without which it cannot be recovered.
    #[must_use]
    pub fn durable(&self) -> Option<u64> {
        self.state.lock().watermarks.durable()
    }

    /// Returns why the disk currently counts as failed, or `None` if it is healthy.
    #[must_use]
    pub fn disk_failure(&self) -> Option<String> {
        self.health.borrow().clone()
    }

    /// Subscribes to [`Self::disk_failure`]. The channel also fires for other disk events that the meta group
    /// should learn of immediately.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Option<String>> {
        self.health.subscribe()
    }

    /// Returns the replicas that have fsynced batches that still wait for this node's stalled disk, and the
    /// time at which that list last changed.
    pub fn outrun(&self) -> (Vec<NodeId>, Option<BootInstant>) {
        let state = self.state.lock();
        (state.outrun_by.clone(), state.outrun_at)
    }

    /// Returns the time of the longest write or fsync since the previous call, including those in progress,
    /// or `None` if there was none.
    pub fn take_longest_call(&self) -> Option<Duration> {
        let (now, mut state) = (self.clock.boot(), self.state.lock());
        let oldest_start = [state.writing.since, state.syncing.since].into_iter().flatten().min();
        state.longest_call.take().max(oldest_start.map(|since| now.since(since)))
    }

    /// Returns whether a worker thread is inside a WAL write, and no replacement batcher has taken over from
    /// it.
    pub(crate) fn is_blocking_a_worker(&self) -> bool {
        self.state.lock().worker_is_writing
    }

    /// Records that the WAL belongs to `shard`. If that is a change, the WAL starts over with a new
    /// checkpoint, whose manifest names the shard.
    pub fn set_shard(&self, shard: ShardId) {
        self.change(|State { watermarks: ledger, .. }| {
            if ledger.shard.replace(shard) != Some(shard) {
                ledger.restart_stream(ledger.current.last);
            }
        });
    }

    /// Queues the next frame of the log. The caller must then call [`Self::flush`].
    #[inline]
    pub(crate) fn push(&self, frame: &Frame) {
        if self.is_on() {
            self.update(|state| state.watermarks.push(frame));
        }
    }

    /// Starts the WAL over after position `last`, with a new checkpoint. Called when replaying the existing
    /// WAL would not produce the data at that position.
    pub(crate) fn restart_stream(&self, last: Position) {
        self.change(|state| state.watermarks.restart_stream(last));
    }

    /// Gets the queued frames written: on this thread if the disk is fast, and otherwise by a background
    /// thread.
    #[inline]
    pub(crate) fn flush(&self, send_replies: fn()) {
        if self.is_on() {
            // The write may hang, so first send the replies that this thread has gathered.
            send_replies();
            self.write_or_wake();
        }
    }

    fn write_or_wake(&self) {
        let (now, mut state) = (self.clock.boot(), self.state.lock());
        let sync_was_due = state.sync_due();
        if state.can_write_inline(now)
            && let Some(job) = state.take_write(now)
        {
            state.worker_is_writing = true;
            drop(state);
            self.perform(job);
            state = self.state.lock();
        }
        // Wake a background thread if a job is due now, or the time of the next fsync has changed. An fsync
        // can have been due before this call, because pushing a batch that opens an epoch requires one.
        let is_news = state.write_due().is_some()
            || state.sync_due().is_some_and(|due| due <= now || Some(due) != sync_was_due);
        drop(state);
        if is_news {
            self.jobs.notify_one();
            self.progress.notify_waiters();
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let stream = state.watermarks.current.stream;
        let done = change(&mut state);
        self.gate.store(state.watermarks.gate(), SeqCst);
        if stream != state.watermarks.current.stream {
            self.on.store(state.watermarks.phase != StreamPhase::Off, SeqCst);
            // The WAL has started over and dropped its queue, so no retry would clear an earlier write error.
            // Move that error to the checkpoint's status, where a successful checkpoint clears it.
            state.checkpointing.failure = state.writing.failure.take().or(state.checkpointing.failure.take());
            self.alarm.send_replace(());
        }
        done
    }

    /// Applies an infrequent change to the state, and wakes all threads and waiters.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let done = self.update(change);
        self.jobs.notify_all();
        self.progress.notify_waiters();
        done
    }

    /// Blocks a background thread until a job is due. Returns `None` at shutdown.
    pub(crate) fn next_job(&self) -> Option<Job> {
        let mut state = self.state.lock();
        while !state.has_ended {
            let now = self.clock.boot();
            match (state.take(now), state.due()) {
                (Some(job), other) => {
                    if other.is_some_and(|due| due <= now) {
                        self.jobs.notify_one();
                    }
                    return Some(job);
                }
                (None, Some(due)) => _ = self.jobs.wait_for(&mut state, due.since(now)),
                (None, None) => self.jobs.wait(&mut state),
            }
        }
        None
    }

    /// Runs a job. Blocking.
    pub(crate) fn perform(&self, job: Job) {
        match job {
            Job::Write(appender, run, began) => self.write(appender, run, began),
            Job::Sync(syncer, round, unsynced) => self.sync(syncer, round, unsynced),
        }
        self.progress.notify_waiters();
    }

    fn write(&self, mut appender: Appender, run: Run, began: BootInstant) {
        let written = appender.append(&run);
        let now = self.clock.boot();
        self.update(|state| {
            (state.appender, state.writing, state.worker_is_writing) =
                (Some(appender), IoStatus::default(), false);
            state.longest_call = state.longest_call.max(Some(now.since(began)));
            if now.since(began) > SLOW_CALL_THRESHOLD {
                state.no_inline_until = now.after(INLINE_WRITE_BACKOFF);
            }
            match written {
                Ok(file) => {
                    state.unsynced.add(file, &run);
                    state.watermarks.wrote(&run, began);
                }
                Err(_) if run.stream != state.watermarks.current.stream => {}
                Err(error) => {
                    state.writing.failure = Some(error.to_string());
                    state.watermarks.put_back(run);
                    state.back_off(now);
                    self.alarm.send_replace(());
                }
            }
        });
    }

    fn sync(&self, mut syncer: Syncer, round: SyncRound, unsynced: Unsynced) {
        let synced = syncer.sync(unsynced).map(|()| syncer.mark(round));
        let now = self.clock.boot();
        self.update(|state| {
            state.longest_call = state.longest_call.max(state.syncing.since.map(|since| now.since(since)));
            (state.syncer, state.syncing) = (Some(syncer), IoStatus::default());
            match synced {
                Ok(Ok(())) => return state.watermarks.synced(round, true),
                Ok(Err(error)) => {
                    state.syncing.failure = Some(error.to_string());
                    state.watermarks.synced(round, false);
                }
                Err(error) => {
                    state.checkpointing.failure = Some(error.to_string());
                    state.watermarks.restart_stream(state.watermarks.current.last);
                }
            }
            state.back_off(now);
        });
        // This thread sends replies next, so wake the other background thread to do the pending write.
        if self.state.lock().write_due().is_some() {
            self.jobs.notify_one();
        }
    }

    /// Waits until `condition` returns a value, re-evaluating it after each change.
    pub async fn until<T>(&self, mut condition: impl FnMut(&Self) -> Option<T>) -> T {
        loop {
            // Create the future before checking, so that no change in between is missed.
            let changed = self.progress.notified();
            if let Some(found) = condition(self) {
                return found;
            }
            changed.await;
        }
    }

    /// Requests an fsync as soon as `batch` is written, whatever `appendfsync` says.
    pub(crate) fn request_fsync(&self, batch: u64) {
        if self.state.lock().watermarks.current.fsync_requested < batch {
            self.change(|state| {
                state.watermarks.current.fsync_requested = state.watermarks.current.fsync_requested.max(batch)
            });
        }
    }

    /// Requests an fsync of `batch`, and waits until it is durable. Returns `false` if the WAL is disabled.
    pub async fn until_durable(&self, batch: u64) -> bool {
        self.until(|wal| {
            wal.request_fsync(batch);
            if wal.is_on() { (wal.durable() >= Some(batch)).then_some(true) } else { Some(false) }
        })
        .await
    }

    /// Waits until the replies of `batch` no longer wait for the disk: the batch has passed the gate, or the
    /// disk has failed or stalled.
    pub async fn until_passed(&self, batch: u64) {
        let is_given_up = || self.disk_failure().is_some() || !self.outrun().0.is_empty();
        self.until(|wal| (wal.gate() >= batch || is_given_up()).then_some(())).await;
    }
}
