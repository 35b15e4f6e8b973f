//! The shard's replication log on this node: numbered batches in memory, produced by a primary or received by
//! a replica.
//!
//! 1. Lanes record effects, each with the number of the open batch (`store/log/mod.rs`).
//! 2. [`batcher`] closes the batch, collects the lanes' effects and encodes them as a [`frame`].
//! 3. The frame goes to the [`ring`], the [`Wal`] and every [`follower`] that has caught up. Then the replies
//!    that wait for it may be sent (`engine/release.rs`).
//!
//! A replica's log comes from its primary ([`Log::append_received`]). When the replica is promoted, it
//! continues that log with a batch that opens its epoch (rule `batch-opens-epoch`).
//!
//! Invariant: while the node logs its writes or follows a primary, [`Log::last`] identifies its data, except
//! for effects that are still to be appended. A primary whose log nobody needs does not log its writes. It
//! then skips a batch number when it resumes logging, or resets its position when it steps down, so that the
//! next sync is a full sync.

pub(crate) mod arena;
pub mod batcher;
pub(crate) mod follower;
pub(crate) mod holds;
pub mod in_sync;
pub mod isolation;
pub mod replica_lag;
mod required;
pub mod ring;
pub mod wal;

pub use capstan_node_store::frame::{self, Frame, FrameError, Kind};
pub use follower::{Follower, FollowerOut, FollowerStatus};
pub use isolation::Successors;
pub use required::MinReplicas;
pub use ring::{BacklogError, EpochStart, OutOfSequence};

use crate::config::Mode;
use batcher::BatcherState;
pub use batcher::Drained;
use capstan_node_store::Lanes;
use capstan_proto::env::Clock;
use capstan_proto::ids::{BatchNumber, Incarnation, NodeId, Position, ShardEpoch};
use capstan_proto::rules::Rules;
use follower::FollowerState;
use isolation::Contact;
use parking_lot::Mutex;
use ring::Ring;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::sync::Notify;
use wal::Wal;

/// How many bytes of the replication log are kept in memory while it has no reader, such as a replica.
pub const UNREAD_LOG_BYTES: usize = 1 << 20;

/// Whether other nodes need this primary's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LogWanted {
    /// No other node reads the log. Effects are recorded only if the WAL or a backup needs them.
    No,
    /// This node is the primary of a shard with a replica.
    Yes,
}

/// The backlog and the connected replicas, under one lock that is held only briefly.
struct Shared {
    ring: Ring,
    followers: Vec<Arc<FollowerState>>,
    /// The backlog's size limits in bytes: the normal one, and the one that applies while `is_unread` is set.
    budgets: (usize, usize),
    /// Whether this node produces the log, and no replica, migration or backup reads it.
    is_unread: bool,
}

impl Shared {
    fn apply_budget(&mut self) -> usize {
        let budget = if self.is_unread { self.budgets.1 } else { self.budgets.0 };
        self.ring.set_budget(budget);
        budget
    }
}

/// The log of the shard that this node belongs to.
#[allow(missing_debug_implementations)]
pub struct Log {
    lanes: Arc<Lanes>,
    clock: Arc<dyn Clock>,
    rules: Rules,
    drain: Mutex<BatcherState>,
    /// The backlog and the followers. A thread that needs both locks takes `drain` first.
    shared: Mutex<Shared>,
    /// The newest batch that was written or queued to the socket of every replica that has caught up.
    sent: AtomicU64,
    /// The epoch in which this node is the primary, or 0 if it is not.
    primary_epoch: AtomicU64,
    /// Notified when the log advances, or a follower connects, disconnects or acknowledges.
    progress: Notify,
    required: required::Cells,
    contact: Contact,
    in_sync: in_sync::InSync,
    lag: replica_lag::ReplicaLag,
    /// The WAL writer. It receives each change to the backlog while `shared` is locked, so both see the same
    /// order.
    wal: Wal,
}

impl Log {
    /// Creates an empty log over `lanes` that keeps at most `budget` bytes.
    #[must_use]
    pub fn new(lanes: Arc<Lanes>, clock: Arc<dyn Clock>, rules: Rules, budget: usize) -> Self {
        Self {
            lanes,
            wal: Wal::new(clock.clone()),
            clock,
            rules,
            drain: Mutex::new(BatcherState::new(budget)),
            shared: Mutex::new(Shared {
                ring: Ring::new(budget),
                followers: Vec::new(),
                budgets: (budget, budget),
                is_unread: false,
            }),
            sent: AtomicU64::new(0),
            primary_epoch: AtomicU64::new(0),
            progress: Notify::new(),
            required: required::Cells::default(),
            contact: Contact::new(rules),
            in_sync: in_sync::InSync::new(rules),
            lag: replica_lag::ReplicaLag::default(),
        }
    }

    #[inline]
    #[must_use]
    pub const fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Replaces the backlog with the one that recovery has rebuilt from disk.
    pub(crate) fn restore(&self, ring: Ring) {
        self.shared.lock().ring = ring;
    }

    /// Turns the WAL on or off between two batches, by calling `switch` with the log's last position. A
    /// primary or standalone node then starts or stops recording effects accordingly. Blocking.
    pub(crate) fn switch_wal(&self, mode: Mode, switch: impl FnOnce(Position)) {
        self.with_all_sealed(|drain| {
            let shared = self.shared.lock();
            switch(shared.ring.last());
            drop(shared);
            if mode == Mode::Emulated || self.primary_epoch().0 != 0 {
                self.update_recording(drain, drain.wanted);
            }
        });
    }

    /// Returns the position of the newest batch.
    #[must_use]
    pub fn last(&self) -> Position {
        self.shared.lock().ring.last()
    }

    /// Returns the position of the newest batch, and the total bytes ever appended.
    pub fn last_and_total_bytes(&self) -> (Position, u64) {
        let shared = self.shared.lock();
        (shared.ring.last(), shared.ring.total_bytes)
    }

    /// Returns the start of each epoch that the log remembers, oldest first.
    #[must_use]
    pub fn epochs(&self) -> Vec<EpochStart> {
        self.shared.lock().ring.starts()
    }

    /// Returns the epoch in which this node is the primary, or 0 if it is not.
    #[must_use]
    pub fn primary_epoch(&self) -> ShardEpoch {
        ShardEpoch(self.primary_epoch.load(SeqCst))
    }

    /// Returns whether the batch that this node once wrote at `position` is still part of the log. After a
    /// failover it may not be: a new primary that never received the batch reuses its number. The batch may still
    /// be open, so check a position from elsewhere with [`Self::has_prefix`].
    #[must_use]
    pub fn holds(&self, position: Position) -> bool {
        position.epoch == self.primary_epoch() || self.has_prefix(position)
    }

    /// Returns whether the log has reached `position`, and has not diverged from it ([`Ring::has_prefix`]).
    #[must_use]
    pub fn has_prefix(&self, position: Position) -> bool {
        self.shared.lock().ring.has_prefix(position)
    }

    /// Returns the oldest position in the backlog that lies at most `bytes_max` bytes before `position`.
    #[must_use]
    pub fn position_before(&self, position: Position, bytes_max: u64) -> Position {
        self.shared.lock().ring.position_before(position, bytes_max)
    }

    /// Returns whether a replica whose log ends at `position` can continue from there ([`Ring::continues`],
    /// rule `rewind-diverged-log`).
    #[must_use]
    pub fn continues(&self, position: Position) -> bool {
        self.shared.lock().ring.continues(position, self.rules)
    }

    /// Returns the frames after `position`, oldest first, up to `bytes_max` bytes. The first frame is
    /// returned whatever its size.
    pub fn read_after(&self, position: Position, bytes_max: usize) -> Result<Vec<Frame>, BacklogError> {
        self.shared.lock().ring.read_after(position, bytes_max)
    }

    /// Returns the number of the oldest frame in the backlog, and the backlog's size in bytes.
    #[must_use]
    pub fn backlog(&self) -> (u64, usize) {
        let shared = self.shared.lock();
        (shared.ring.first(), shared.ring.bytes())
    }

    /// Appends a frame that this replica has received from its primary to the backlog and the WAL. Fails
    /// unless the frame has the next batch number, and an epoch no older than the last frame's (I5).
    pub fn append_received(&self, frame: &Frame) -> Result<(), OutOfSequence> {
        let mut shared = self.shared.lock();
        shared.ring.append(frame.clone()).map(|()| self.wal.push(frame))?;
        drop(shared);
        self.progress.notify_waiters();
        Ok(())
    }

    /// Empties the log and continues it from position `at`, after a full sync. `epochs` says where each
    /// earlier epoch began.
    pub fn start_over(&self, at: Position, epochs: Vec<EpochStart>) {
        let mut shared = self.shared.lock();
        shared.ring.start_over(at, epochs);
        self.wal.restart_stream(at);
    }

    /// Sets the size of the backlog in bytes (`repl-backlog-size`).
    pub fn set_budget(&self, budget: usize) {
        self.set_budgets(budget, budget);
    }

    /// Sets the size of the backlog in bytes: `unread` while no replica, migration or backup reads the log,
    /// and otherwise `budget`.
    pub fn set_budgets(&self, budget: usize, unread: usize) {
        let mut shared = self.shared.lock();
        shared.budgets = (budget, unread.min(budget));
        let budget = shared.apply_budget();
        drop(shared);
        // Also resize the memory kept for new frames, unless the batcher holds its lock. The next call will
        // then do it.
        if let Some(mut drain) = self.drain.try_lock() {
            drain.set_budget(budget);
        }
    }

    fn set_unread(&self, is_unread: bool) {
        let mut shared = self.shared.lock();
        shared.is_unread = is_unread;
        shared.apply_budget();
    }

    /// Appends the batch that opens a new primary's epoch, before the node serves ([`ring::opening`], rule
    /// `batch-opens-epoch`). It locks no lane, so a long read cannot delay it. That is safe because the node
    /// was not a primary until now, so no lane has recorded effects.
    pub fn open_epoch(&self, epoch: ShardEpoch) {
        let mut drain = self.drain.lock();
        drain.epoch = epoch;
        self.primary_epoch.store(epoch.0, SeqCst);
        self.resume_numbering(&mut drain);
        if let Some(position) = ring::opening(epoch, BatchNumber(drain.next), self.rules) {
            self.publish(&mut drain, Frame::epoch_opened(position));
            self.lanes.open_batch().set_open(drain.next);
        }
        drop(drain);
        self.lanes.open_batch().schedule();
    }

    /// Sets whether a new primary records effects. Each lane sees the change before its next write, so this
    /// waits for no lane. Call it after [`Self::open_epoch`] and before the node serves.
    pub fn begin(&self, wanted: LogWanted) {
        self.update_recording(&mut self.drain.lock(), wanted);
        self.reset_lag();
        self.reset_contact(wanted);
    }

    /// Sets whether other nodes need the log of this serving primary, and starts or stops recording effects
    /// accordingly. Blocks until all lanes are free, so worker threads must not call it.
    pub fn set_wanted(&self, wanted: LogWanted) {
        self.with_all_sealed(|drain| self.update_recording(drain, wanted));
        self.reset_contact(wanted);
    }

    /// Adds `more`, which may be negative, to the number of backups and feeds that read the log. Effects are
    /// recorded while that number is above zero. Blocking; not for worker threads.
    pub(crate) fn adjust_readers(&self, mode: Mode, more: isize) {
        self.with_all_sealed(|drain| {
            drain.readers = drain.readers.saturating_add_signed(more);
            if mode == Mode::Emulated || self.primary_epoch().0 != 0 {
                self.update_recording(drain, drain.wanted);
            } else {
                self.set_unread(false);
            }
        });
    }

    /// Starts or stops recording effects. Resuming after a period without recording leaves a gap in the log,
    /// which forces a full sync of every replica.
    fn update_recording(&self, drain: &mut BatcherState, wanted: LogWanted) {
        drain.wanted = wanted;
        self.set_unread(wanted == LogWanted::No && drain.readers == 0);
        let wanted = wanted == LogWanted::Yes || self.wal.is_on() || drain.readers > 0;
        if wanted && drain.has_gap {
            let position = Position { epoch: drain.epoch, batch: BatchNumber(drain.next) };
            self.skip(drain, position);
            self.lanes.open_batch().set_open(drain.next);
        }
        drain.has_gap = !wanted;
        self.lanes.set_logging(wanted);
    }

    /// Ends this node's role as primary: appends the recorded effects to the log, stops recording and
    /// disconnects the followers. If the node has served without recording effects, no position describes its
    /// data, so the log is reset. Blocking; not for worker threads.
    pub fn step_down(&self) {
        self.with_all_sealed(|drain| {
            self.lanes.set_logging(false);
            self.primary_epoch.store(0, SeqCst);
            self.shared.lock().ring.readers.clear();
            self.set_unread(false);
            let mut shared = self.shared.lock();
            shared.followers.drain(..).for_each(|slot| slot.end());
            if std::mem::take(&mut drain.has_gap) {
                shared.ring.start_over(Position::default(), Vec::new());
            }
        });
        self.reset_contact(LogWanted::No);
        self.progress.notify_waiters();
    }

    /// Appends all recorded effects to the log as batches, and returns its last position. Blocking; not for
    /// worker threads.
    #[must_use]
    pub fn seal(&self) -> Position {
        self.with_all_sealed(|_| ());
        self.last()
    }

    /// Returns whether all batches up to `batch` were written or queued to the sockets of the replicas that
    /// have caught up. Replies wait for this in asynchronous mode.
    #[inline]
    #[must_use]
    pub fn is_sent(&self, batch: u64) -> bool {
        batch <= self.sent.load(SeqCst)
    }

    /// Returns the newest batch whose replies may be sent. It must be in a replica's socket unless a lag is
    /// recorded, be on disk as `appendfsync` requires and, in strict mode, be acknowledged by the in-sync
    /// set. Returns 0 while the primary can reach neither its replicas nor the meta group.
    #[inline]
    #[must_use]
    pub fn reply_gate(&self) -> u64 {
        if self.contact.is_lost() {
            return 0;
        }
        self.sent().min(self.wal.gate()).min(self.in_sync.gate()).min(self.lag.gate())
    }

    /// Registers a replica. The batcher sends it nothing before [`Follower::start_streaming`]. Dropping the
    /// result unregisters it.
    pub fn follow(self: &Arc<Self>, node: NodeId, incarnation: Incarnation, out: FollowerOut) -> Follower {
        let slot = Arc::new(FollowerState::new(node, incarnation, out));
        let mut shared = self.shared.lock();
        // A replica that reconnects before its old connection has closed must count only once.
        shared.followers.extract_if(.., |earlier| earlier.is_of(node)).for_each(|earlier| earlier.end());
        shared.followers.push(slot.clone());
        drop(shared);
        self.progress.notify_waiters();
        Follower::new(self.clone(), slot)
    }
}

#[cfg(test)]
mod tests;
