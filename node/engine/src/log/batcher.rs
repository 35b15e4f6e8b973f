//! The batcher closes the open batch, collects its effects from the lanes, encodes them as a frame and
//! publishes it.
//!
//! There is one task per node, woken by the first lane that records an effect. It lets the ready connections
//! run once (`yield_now`), so that one batch holds all their writes, like Redis' `beforeSleep`. If they
//! take long, another thread does its work meanwhile (`Engine::stand_in_for_batcher`). A lane's
//! recorded effects are stored outside its lock, so collecting them never waits for a long command.
//! `node/store/src/log/mod.rs` explains how each effect gets the number of the batch that will contain it.

use super::arena::Arena;
use super::follower::{FollowerState, Pushed};
use super::{Log, LogWanted, Shared};
use capstan_node_store::LaneGuard;
use capstan_node_store::frame::{BODY_MAX, Frame, Kind};
use capstan_node_store::log::{LaneBits, Part};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// The batcher's state, including the frame that it is assembling.
pub(super) struct BatcherState {
    /// The epoch that new frames get.
    pub(super) epoch: ShardEpoch,
    /// The number of the next frame.
    pub(super) next: u64,
    /// Whether data has changed without being logged since the last frame.
    pub(super) has_gap: bool,
    /// Whether other nodes read the log.
    pub(super) wanted: LogWanted,
    /// The number of backups that read the log.
    pub(super) readers: usize,
    /// Whether batch `next` is closed and its effects are being collected into a frame in `arena`.
    begun: bool,
    entries: u32,
    /// The size of the batch's body in bytes. Bytes beyond the frame limit are counted but not stored.
    body: usize,
    arena: Arena,
    targets: Vec<Arc<FollowerState>>,
}

impl BatcherState {
    pub(super) fn new(budget: usize) -> Self {
        Self {
            epoch: ShardEpoch(0),
            next: 1,
            has_gap: false,
            wanted: LogWanted::No,
            readers: 0,
            begun: false,
            entries: 0,
            body: 0,
            arena: Arena::new(budget),
            targets: Vec::new(),
        }
    }

    pub(super) fn set_budget(&mut self, budget: usize) {
        self.arena.set_budget(budget);
    }

    fn begin(&mut self) {
        if !self.begun {
            self.arena.begin();
            (self.begun, self.entries, self.body) = (true, 0, 0);
        }
    }

    fn add(&mut self, entries: u32, bytes: &[u8]) {
        self.entries = self.entries.saturating_add(entries);
        self.body += bytes.len();
        if self.body <= BODY_MAX {
            self.arena.extend(bytes);
        }
    }

    /// Finishes the batch and returns it encoded as a [`Frame`], unless it is too long. An empty batch is
    /// encoded too, because its number was already assigned.
    fn finish(&mut self) -> Finished {
        self.begun = false;
        let position = Position { epoch: self.epoch, batch: BatchNumber(self.next) };
        if self.body > BODY_MAX {
            self.arena.abandon();
            return Finished::TooLong(position);
        }
        Finished::Frame(Frame::seal(self.arena.finish(), position, Kind::Effects, self.entries))
    }
}

enum Finished {
    Frame(Frame),
    TooLong(Position),
}

/// The outcome of [`Log::drain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drained {
    /// All effects recorded before the call are in the log.
    All,
    /// Another thread holds the batcher's lock. It will schedule the batcher again when it is done.
    Busy,
}

impl Log {
    /// Collects all recorded effects from the lanes, and publishes them as batches. It never waits for a
    /// command, only for a worker thread that is copying in its effects.
    pub fn drain(&self) -> Drained {
        let Some(mut drain) = self.drain.try_lock() else { return Drained::Busy };
        loop {
            self.seal_closed(&mut drain);
            let next = drain.next;
            if self.lanes.open_batch().open() != next {
                // A change to all lanes, such as FLUSHALL, has closed further batches meanwhile. Publish
                // those first.
                continue;
            }
            match self.lanes.open_batch().close(next) {
                Some(lanes) => self.drain_lanes(&mut drain, lanes),
                None if self.lanes.open_batch().open() != next => {}
                None => return Drained::All,
            }
        }
    }

    /// Like [`Self::drain`], but closes only one batch, however much other threads write. The caller must
    /// schedule the batcher afterwards, which may have found its lock held.
    pub(crate) fn drain_once(&self) {
        let Some(mut drain) = self.drain.try_lock() else { return };
        self.seal_closed(&mut drain);
        if let Some(lanes) = self.lanes.open_batch().close(drain.next) {
            self.drain_lanes(&mut drain, lanes);
            self.seal_closed(&mut drain);
        }
    }

    /// Returns the newest sent batch, as a measure of progress, while the batcher has effects to collect or a
    /// worker thread is in a WAL write. Returns `None` otherwise.
    #[must_use]
    pub fn pending_work(&self) -> Option<u64> {
        (self.lanes.open_batch().has_work() || self.wal.is_blocking_a_worker())
            .then(|| self.sent.load(SeqCst))
    }

    /// Collects the effects that `lanes` have recorded for the batch that was just closed.
    fn drain_lanes(&self, drain: &mut BatcherState, mut lanes: LaneBits) {
        drain.begin();
        while let Some(lane) = lanes.first() {
            lanes.remove(lane);
            let recorded = self.lanes.recorded(lane);
            let (entries, whole) = recorded.take(drain.next, |bytes| drain.add(0, bytes));
            drain.add(entries, whole.as_deref().unwrap_or_default());
        }
    }

    /// Publishes the batch whose effects were just collected, and any batches that a change to all lanes,
    /// such as FLUSHALL, has closed.
    fn seal_closed(&self, drain: &mut BatcherState) {
        loop {
            let number = drain.next;
            match self.lanes.open_batch().next_closed(number).map(|closed| closed.part) {
                Some(Part::Effects(pending)) => {
                    drain.begin();
                    drain.add(pending.entries, &pending.bytes);
                }
                // A change to all lanes has a batch to itself, so there is no partly built frame to finish
                // first.
                Some(Part::NodeWide(record)) => {
                    let position = Position { epoch: drain.epoch, batch: BatchNumber(number) };
                    self.publish(drain, Frame::node_wide(position, record));
                }
                None if drain.begun => self.finish(drain),
                None => return,
            }
        }
    }

    fn finish(&self, drain: &mut BatcherState) {
        match drain.finish() {
            Finished::Frame(frame) => self.publish(drain, frame),
            Finished::TooLong(position) => {
                tracing::warn!(%position, "a batch exceeds the maximum frame size: replicas need a full sync");
                self.skip(drain, position);
            }
        }
    }

    /// Locks every lane, appends all recorded effects to the log, and runs `change` while still holding the
    /// locks. Blocking; not for worker threads.
    pub(super) fn with_all_sealed(&self, change: impl FnOnce(&mut BatcherState)) {
        // Lock the lanes first, so that the batcher can run while this waits for them.
        let mut all = self.lanes.lock_all();
        let mut drain = self.drain.lock();
        self.seal_all(&mut drain, &mut all);
        change(&mut drain);
        drop((all, drain));
        // Wake the batcher: it may have given up while this call held its lock, and replies may be ready to
        // send.
        self.lanes.open_batch().schedule();
    }

    /// Locks every lane and appends all recorded effects to the log. Returns the locks and the log's last
    /// position. Blocking; not for worker threads.
    pub(crate) fn lock_all_and_seal(&self) -> (Vec<LaneGuard<'_>>, Position) {
        let mut all = self.lanes.lock_all();
        self.seal_all(&mut self.drain.lock(), &mut all);
        self.lanes.open_batch().schedule();
        (all, self.last())
    }

    /// Locks every lane and runs `replace`, which returns whether it has changed data without effects. If so, the
    /// log gets a gap, and every replica needs a full sync. Blocking; not for worker threads.
    pub(crate) fn replace_data(&self, replace: impl FnOnce(&mut [LaneGuard<'_>]) -> bool) -> bool {
        let mut all = self.lanes.lock_all();
        let mut drain = self.drain.lock();
        self.seal_all(&mut drain, &mut all);
        let is_replaced = replace(&mut all);
        if is_replaced {
            let position = Position { epoch: drain.epoch, batch: BatchNumber(drain.next) };
            self.skip(&mut drain, position);
            self.lanes.open_batch().set_open(drain.next);
        }
        drop((all, drain));
        self.lanes.open_batch().schedule();
        is_replaced
    }

    /// Appends all recorded effects to the log as frames. The caller holds every lane, so no more can be
    /// recorded.
    fn seal_all(&self, drain: &mut BatcherState, all: &mut [LaneGuard<'_>]) {
        self.lanes.close_batch(all);
        self.seal_closed(drain);
        self.resume_numbering(drain);
    }

    /// Continues batch numbering from the end of the backlog, which may have advanced or been reset while
    /// this node was a replica. No effects may be recorded concurrently.
    pub(super) fn resume_numbering(&self, drain: &mut BatcherState) {
        drain.next = self.shared.lock().ring.last().batch.0 + 1;
        self.lanes.open_batch().set_open(drain.next);
        self.sent.store(drain.next - 1, SeqCst);
    }

    /// Appends a frame to the backlog and the WAL, and sends it to the followers that have caught up. Wakes
    /// the task of each follower that could not be sent all of it.
    pub(super) fn publish(&self, drain: &mut BatcherState, frame: Frame) {
        let (number, mut has_woken) = (frame.number(), false);
        let mut targets = std::mem::take(&mut drain.targets);
        {
            let mut shared = self.shared.lock();
            let Shared { ring, followers, .. } = &mut *shared;
            if let Err(error) = ring.append(frame.clone()) {
                // Should be unreachable, since numbers are assigned here. Record a gap, so that no follower
                // continues across it.
                tracing::error!(%error, "a locally sealed frame is out of sequence");
                ring.skip_to(frame.position());
                self.wal.restart_stream(frame.position());
            } else {
                self.wal.push(&frame);
            }
            targets.extend(followers.iter().cloned());
        }
        // The backlog's lock is no longer needed: holding `drain` keeps the frames to each follower in order.
        for slot in targets.drain(..) {
            match slot.push(&frame) {
                Pushed::Written => self.lag.record_written(number),
                Pushed::NotStreaming | Pushed::Blocked | Pushed::FellBehind => {
                    slot.wake();
                    has_woken = true;
                }
            }
        }
        drain.targets = targets;
        drain.next = number + 1;
        self.expect_ack(number);
        self.sent.store(number, SeqCst);
        self.lag.check_written(number);
        self.progress.notify_waiters();
        if has_woken && self.wal.is_on() {
            // This worker thread writes the WAL next, which may hang. Let other threads run the follower's
            // task that was just woken, because a handover needs that task.
            displace_lifo_task();
        }
    }

    /// Advances the log to `position` without a frame. Any follower before that position needs a full sync.
    pub(super) fn skip(&self, drain: &mut BatcherState, position: Position) {
        let mut shared = self.shared.lock();
        shared.ring.skip_to(position);
        self.wal.restart_stream(position);
        shared.followers.iter().for_each(|slot| slot.stop_streaming());
        drop(shared);
        drain.next = position.batch.0 + 1;
        self.sent.store(position.batch.0, SeqCst);
        self.progress.notify_waiters();
    }
}

/// Moves the most recently woken task out of tokio's LIFO slot, where other worker threads cannot steal it,
/// by spawning an empty task.
pub(crate) fn displace_lifo_task() {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(async {});
    }
}
