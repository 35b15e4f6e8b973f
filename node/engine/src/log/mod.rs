//! A shard's log on this node: numbered batches in memory, made here by a primary or received by a replica.
//!
//! 1. Lanes record effects, tagged with the open batch (`store/log.rs`).
//! 2. [`batcher`] closes the batch, drains the lanes and seals a [`frame`].
//! 3. The frame goes to the [`ring`], the [`Journal`] and every [`follower`] that is level; then replies that wait for it may leave
//!    (`engine/release.rs`).
//!
//! A replica's log comes from its primary ([`Log::append_received`]); when it is promoted it goes on where that ended,
//! with a batch that opens its epoch (rule `batch-opens-epoch`). Invariant: while a log is wanted, or a replica follows, [`Log::last`]
//! names everything that this node's data holds; a node that has served without a log says so by beginning anew.

pub(crate) mod arena;
pub mod batcher;
pub mod contact;
pub(crate) mod follower;
pub mod in_sync;
mod required;
pub mod ring;
pub mod wal;

pub use crate::store::frame::{self, Frame, FrameError, Kind};
pub use contact::Heirs;
pub use follower::{Follower, FollowerOut, FollowerStatus};
pub use required::Required;
pub use ring::{EpochStart, Gone, NotNext};

use crate::config::Mode;
use crate::store::Lanes;
use batcher::Drain;
pub use batcher::Drained;
use capstan_proto::env::Clock;
use capstan_proto::ids::{BatchNumber, Incarnation, NodeId, Position, ShardEpoch};
use capstan_proto::rules::Rules;
use contact::Contact;
use follower::Slot;
use parking_lot::Mutex;
use ring::Ring;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::sync::Notify;
use wal::Journal;

/// Whether effects are recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Wanted {
    /// Nobody would read it: nothing is logged, unless for the disk.
    No,
    /// This node is the primary of a shard with a replica.
    Yes,
}

/// The log in memory and who follows it; one short lock.
struct Shared {
    ring: Ring,
    followers: Vec<Arc<Slot>>,
    /// The ring's budget while somebody may read it, and while nobody does.
    budgets: (usize, usize),
    /// This node makes the log, and only its disk gets it.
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
    drain: Mutex<Drain>,
    /// Taken after the drain's lock if both are.
    shared: Mutex<Shared>,
    /// The newest batch whose bytes were handed to every replica that takes them.
    sent: AtomicU64,
    /// The epoch under which this node makes the log; 0: it does not.
    leads: AtomicU64,
    /// A follower came, went, or acknowledged something.
    progress: Notify,
    required: required::Cells,
    contact: Contact,
    in_sync: in_sync::InSync,
    /// Reported of each change of the ring, under its lock.
    journal: Journal,
}

impl Log {
    /// An empty log over these lanes, of at most `budget` bytes.
    #[must_use]
    pub fn new(lanes: Arc<Lanes>, clock: Arc<dyn Clock>, rules: Rules, budget: usize) -> Self {
        Self {
            lanes,
            journal: Journal::new(clock.clone()),
            clock,
            rules,
            drain: Mutex::new(Drain::new(budget)),
            shared: Mutex::new(Shared {
                ring: Ring::new(budget),
                followers: Vec::new(),
                budgets: (budget, budget),
                is_unread: false,
            }),
            sent: AtomicU64::new(0),
            leads: AtomicU64::new(0),
            progress: Notify::new(),
            required: required::Cells::default(),
            contact: Contact::new(rules),
            in_sync: in_sync::InSync::new(rules),
        }
    }

    /// The same log on disk.
    #[inline]
    #[must_use]
    pub const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The log is what was recovered.
    pub(crate) fn restore(&self, ring: Ring) {
        self.shared.lock().ring = ring;
    }

    /// The journal is switched on or off behind the last batch; whoever makes the log records effects accordingly. Blocks.
    pub(crate) fn switch_disk(&self, mode: Mode, switch: impl FnOnce(Position)) {
        self.settled(|drain| {
            let shared = self.shared.lock();
            switch(shared.ring.last());
            drop(shared);
            if mode == Mode::Emulated || self.leads().0 != 0 {
                self.want(drain, drain.wanted);
            }
        });
    }

    /// The newest batch of this node's own log.
    #[must_use]
    pub fn last(&self) -> Position {
        self.shared.lock().ring.last()
    }

    /// The same, and how many bytes the log has taken up to there.
    pub fn grown(&self) -> (Position, u64) {
        let shared = self.shared.lock();
        (shared.ring.last(), shared.ring.grown)
    }

    /// Every epoch that the log holds or has passed, oldest first; bounded.
    #[must_use]
    pub fn epochs(&self) -> Vec<EpochStart> {
        self.shared.lock().ring.starts()
    }

    /// The epoch under which this node makes the log; 0: it does not.
    #[must_use]
    pub fn leads(&self) -> ShardEpoch {
        ShardEpoch(self.leads.load(SeqCst))
    }

    /// Whether what this node once wrote there is in the log. It is not if the next primary had not got it: then its number
    /// stands for something else by now.
    #[must_use]
    pub fn holds(&self, position: Position) -> bool {
        position.epoch == self.leads() || self.shared.lock().ring.agrees(position)
    }

    /// Whether a replica whose log ends at `position` goes on from there ([`Ring::continues`], rule `rewind-diverged-log`).
    #[must_use]
    pub fn continues(&self, position: Position) -> bool {
        self.shared.lock().ring.continues(position, self.rules)
    }

    /// The frames behind a position, oldest first: up to `bytes_max` bytes, one at least if there is one.
    pub fn read_after(&self, position: Position, bytes_max: usize) -> Result<Vec<Frame>, Gone> {
        self.shared.lock().ring.read_after(position, bytes_max)
    }

    /// The number of the oldest frame that is held, and the bytes of all: for INFO.
    #[must_use]
    pub fn held(&self) -> (u64, usize) {
        let shared = self.shared.lock();
        (shared.ring.first(), shared.ring.bytes())
    }

    /// A replica received the next batch: number = previous + 1, epoch not older (I5). Its bytes are kept unchanged.
    pub fn append_received(&self, frame: &Frame) -> Result<(), NotNext> {
        let mut shared = self.shared.lock();
        shared.ring.append(frame.clone()).map(|()| self.journal.push(frame))
    }

    /// A replica was copied whole: its log begins behind `at`.
    pub fn start_over(&self, at: Position, epochs: Vec<EpochStart>) {
        let mut shared = self.shared.lock();
        shared.ring.start_over(at, epochs);
        self.journal.break_off(at);
    }

    /// This many bytes are kept from now on (`repl-backlog-size`).
    pub fn set_budget(&self, budget: usize) {
        self.set_budgets(budget, budget);
    }

    /// The same, with a smaller budget for a log that only the disk gets: no replica, migration or backup reads it.
    pub fn set_budgets(&self, budget: usize, unread: usize) {
        let mut shared = self.shared.lock();
        shared.budgets = (budget, unread.min(budget));
        let budget = shared.apply_budget();
        drop(shared);
        // While somebody drains the memory is in use: the next call comes soon.
        if let Some(mut drain) = self.drain.try_lock() {
            drain.set_budget(budget);
        }
    }

    fn set_unread(&self, is_unread: bool) {
        let mut shared = self.shared.lock();
        shared.is_unread = is_unread;
        shared.apply_budget();
    }

    /// A new primary opens its epoch with a batch before it serves ([`ring::opening`], rule `batch-opens-epoch`). Waits for no lane: until now
    /// this node was no primary, or it has stepped down, so nothing is recorded anywhere, and a long read may go on.
    pub fn open_epoch(&self, epoch: ShardEpoch) {
        let mut drain = self.drain.lock();
        drain.epoch = epoch;
        self.leads.store(epoch.0, SeqCst);
        self.go_on(&mut drain);
        if let Some(position) = ring::opening(epoch, BatchNumber(drain.next), self.rules) {
            self.publish(&mut drain, Frame::epoch_opened(position));
            self.lanes.tagging().set_open(drain.next);
        }
        drop(drain);
        self.lanes.tagging().schedule();
    }

    /// Whether a new primary records effects: each lane learns of it before anything is written there, and none is waited
    /// for. Comes behind [`Self::open_epoch`], and before the node serves.
    pub fn begin(&self, wanted: Wanted) {
        self.want(&mut self.drain.lock(), wanted);
        self.may_be_left_alone(wanted);
    }

    /// Whether a primary that serves records effects from now on. Blocks until no lane is held: not for I/O workers.
    pub fn set_wanted(&self, wanted: Wanted) {
        self.settled(|drain| self.want(drain, wanted));
        self.may_be_left_alone(wanted);
    }

    /// A backup begins or ends to read the log, which is kept for it if for nobody else. Blocks: not for I/O workers.
    pub(crate) fn count_readers(&self, more: isize) {
        self.settled(|drain| {
            drain.readers = drain.readers.saturating_add_signed(more);
            if self.leads().0 != 0 {
                self.want(drain, drain.wanted);
            } else {
                self.set_unread(false);
            }
        });
    }

    /// A log that goes on after a time without one has a gap, which sends every replica to a whole copy.
    fn want(&self, drain: &mut Drain, wanted: Wanted) {
        drain.wanted = wanted;
        self.set_unread(wanted == Wanted::No && drain.readers == 0);
        let wanted = wanted == Wanted::Yes || self.journal.is_on() || drain.readers > 0;
        if wanted && drain.has_gap {
            let position = Position { epoch: drain.epoch, batch: BatchNumber(drain.next) };
            self.skip(drain, position);
            self.lanes.tagging().set_open(drain.next);
        }
        drain.has_gap = !wanted;
        self.lanes.put_wanted_in_force(wanted);
    }

    /// This node is no primary any more: nothing is recorded, nobody follows it, and its log ends with what its data
    /// holds. Without a log the data has no position: it begins anew. Blocks: not for I/O workers.
    pub fn step_down(&self) {
        self.settled(|drain| {
            self.lanes.put_wanted_in_force(false);
            self.leads.store(0, SeqCst);
            self.set_unread(false);
            let mut shared = self.shared.lock();
            shared.followers.drain(..).for_each(|slot| slot.end());
            if std::mem::take(&mut drain.has_gap) {
                shared.ring.start_over(Position::default(), Vec::new());
            }
        });
        self.may_be_left_alone(Wanted::No);
        self.progress.notify_waiters();
    }

    /// Everything that was recorded so far is sealed; says where the log ends then. Blocks: not for I/O workers.
    #[must_use]
    pub fn seal(&self) -> Position {
        self.settled(|_| ());
        self.last()
    }

    /// Whether everything up to this batch was handed to the replicas that take it: the gate of asynchronous replies.
    #[inline]
    #[must_use]
    pub fn is_sent(&self, batch: u64) -> bool {
        batch <= self.sent.load(SeqCst)
    }

    /// Up to which batch replies may leave now: what was sent, is on disk and, in strict mode, at the in-sync set; or only those of no batch while nobody hears this primary.
    #[inline]
    #[must_use]
    pub fn leaves_up_to(&self) -> u64 {
        if self.contact.is_lost() { 0 } else { self.sent().min(self.journal.gate()).min(self.in_sync.gate()) }
    }

    /// Registers a replica for direct sends. It gets nothing from the batcher before [`Follower::level_from`]. Dropped,
    /// it is gone.
    pub fn follow(self: &Arc<Self>, who: NodeId, incarnation: Incarnation, out: FollowerOut) -> Follower {
        let slot = Arc::new(Slot::new(who, incarnation, out));
        let mut shared = self.shared.lock();
        // One that came back before its old connection was given up counts once.
        shared.followers.extract_if(.., |earlier| earlier.is_of(who)).for_each(|earlier| earlier.end());
        shared.followers.push(slot.clone());
        drop(shared);
        self.progress.notify_waiters();
        Follower::new(self.clone(), slot)
    }
}

#[cfg(test)]
mod tests;
