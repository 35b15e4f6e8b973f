//! The batcher: closes the open batch, drains the lanes that have something in it, seals it, hands it on.
//!
//! One task per node, woken by the first lane that becomes dirty; it lets the connections that are ready run once
//! (`yield_now`), so that a batch holds what all of them did, like Redis' beforeSleep. What a lane has recorded lies beside
//! its lock: the drain waits for nobody, whatever a long command does meanwhile. The order of raising and taking, and why
//! tags are exact, stand in `store/log.rs`.

use super::arena::Arena;
use super::follower::{Pushed, Slot};
use super::{Log, Shared, Wanted};
use crate::store::Held;
use crate::store::frame::{BODY_MAX, Frame, Kind};
use crate::store::log::{LaneBits, Part};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// What the drain remembers between two visits.
pub(super) struct Drain {
    /// The epoch of what is sealed.
    pub(super) epoch: ShardEpoch,
    /// The number of the next frame.
    pub(super) next: u64,
    /// Data has changed without a log since the last frame.
    pub(super) has_gap: bool,
    /// Whether other nodes read the log.
    pub(super) wanted: Wanted,
    /// How many backups do.
    pub(super) readers: usize,
    /// `next` is closed and being drained; else the arena is empty.
    begun: bool,
    entries: u32,
    /// Bytes of it: more than fit into a frame are counted only.
    body: usize,
    arena: Arena,
    targets: Vec<Arc<Slot>>,
}

impl Drain {
    pub(super) fn new(budget: usize) -> Self {
        Self {
            epoch: ShardEpoch(0),
            next: 1,
            has_gap: false,
            wanted: Wanted::No,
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

    /// The batch as a frame, if it is not longer than a frame can be. A number was given away for it: an empty batch is
    /// a frame too.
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

/// How far a drain came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drained {
    /// Everything that was recorded before is in the log.
    All,
    /// Somebody else is draining, who will schedule the batcher again.
    Taken,
}

impl Log {
    /// Drains until nothing waits. Never blocks for more than a worker's copy of what it has changed.
    pub fn drain(&self) -> Drained {
        let Some(mut drain) = self.drain.try_lock() else { return Drained::Taken };
        loop {
            self.seal_closed(&mut drain);
            let next = drain.next;
            if self.lanes.tagging().open() != next {
                // A change of the whole node came in between: its batches are closed now.
                continue;
            }
            match self.lanes.tagging().close(next) {
                Some(lanes) => self.visit(&mut drain, lanes),
                None if self.lanes.tagging().open() != next => {}
                None => return Drained::All,
            }
        }
    }

    /// The newest batch that was sent, if there is more to do.
    #[must_use]
    pub fn work(&self) -> Option<u64> {
        (self.lanes.tagging().has_work() || self.journal.holds_a_worker()).then(|| self.sent.load(SeqCst))
    }

    /// Takes what these lanes have of the batch that was just closed.
    fn visit(&self, drain: &mut Drain, mut lanes: LaneBits) {
        drain.begin();
        while let Some(lane) = lanes.first() {
            lanes.remove(lane);
            let recorded = self.lanes.recorded(lane);
            let (entries, whole) = recorded.take(drain.next, |bytes| drain.add(0, bytes));
            drain.add(entries, whole.as_deref().unwrap_or_default());
        }
    }

    /// Ends the batch that was drained, and those that a change of the whole node has closed.
    fn seal_closed(&self, drain: &mut Drain) {
        loop {
            let number = drain.next;
            match self.lanes.tagging().next_closed(number).map(|closed| closed.part) {
                Some(Part::Effects(pending)) => {
                    drain.begin();
                    drain.add(pending.entries, &pending.bytes);
                }
                // It stands alone under its number: nothing of a batch can have been begun.
                Some(Part::NodeWide(record)) => {
                    let position = Position { epoch: drain.epoch, batch: BatchNumber(number) };
                    self.publish(drain, Frame::node_wide(position, record));
                }
                None if drain.begun => self.finish(drain),
                None => return,
            }
        }
    }

    fn finish(&self, drain: &mut Drain) {
        match drain.finish() {
            Finished::Frame(frame) => self.publish(drain, frame),
            Finished::TooLong(position) => {
                tracing::warn!(%position, "a batch is longer than a frame can be: replicas are copied anew");
                self.skip(drain, position);
            }
        }
    }

    /// Makes a change that needs every lane, with everything that was recorded sealed before it. Blocks: not for I/O
    /// workers.
    pub(super) fn settled(&self, change: impl FnOnce(&mut Drain)) {
        // The lanes first: the batcher goes on while they are waited for.
        let mut all = self.lanes.lock_all();
        let mut drain = self.drain.lock();
        self.settle(&mut drain, &mut all);
        change(&mut drain);
        drop((all, drain));
        // The batcher may have come by meanwhile and found the drain taken; and replies may leave.
        self.lanes.tagging().schedule();
    }

    /// Takes every lane, and says where the log ends with all that they hold. Blocks: not for I/O workers.
    pub(crate) fn stand_still(&self) -> (Vec<Held<'_>>, Position) {
        let mut all = self.lanes.lock_all();
        self.settle(&mut self.drain.lock(), &mut all);
        self.lanes.tagging().schedule();
        (all, self.last())
    }

    /// Everything that was recorded becomes frames. The caller holds every lane, so nothing more can be.
    fn settle(&self, drain: &mut Drain, all: &mut [Held<'_>]) {
        self.lanes.close_batch(all);
        self.seal_closed(drain);
        self.go_on(drain);
    }

    /// Whatever this node was meanwhile, its log goes on where it ends: a replica's was received, or copied. Nothing is being
    /// recorded.
    pub(super) fn go_on(&self, drain: &mut Drain) {
        drain.next = self.shared.lock().ring.last().batch.0 + 1;
        self.lanes.tagging().set_open(drain.next);
        self.sent.store(drain.next - 1, SeqCst);
    }

    /// The log gets a new end: everybody who takes frames directly is sent it, the others are told.
    pub(super) fn publish(&self, drain: &mut Drain, frame: Frame) {
        let (number, mut has_woken) = (frame.number(), false);
        let mut targets = std::mem::take(&mut drain.targets);
        {
            let mut shared = self.shared.lock();
            let Shared { ring, followers, .. } = &mut *shared;
            if let Err(error) = ring.append(frame.clone()) {
                // Cannot be: numbers are given here. Whoever follows must not go on from a hole.
                tracing::error!(%error, "the log's own frame does not follow");
                ring.skip_to(frame.position());
                self.journal.break_off(frame.position());
            } else {
                self.journal.push(&frame);
            }
            targets.extend(followers.iter().cloned());
        }
        // The order in which a follower gets frames is kept by the drain's lock, not by that of the log.
        for slot in targets.drain(..) {
            match slot.push(&frame) {
                Pushed::Taken => {}
                Pushed::NotLevel | Pushed::Blocked | Pushed::Fallen => {
                    slot.tell();
                    has_woken = true;
                }
            }
        }
        drain.targets = targets;
        drain.next = number + 1;
        self.asks(number);
        self.sent.store(number, SeqCst);
        self.progress.notify_waiters();
        if has_woken && self.journal.is_on() {
            // This worker writes next. Were a session caught with it, no hand-over could end.
            share_woken();
        }
    }

    /// A number without a frame: whoever is not past it needs a copy.
    pub(super) fn skip(&self, drain: &mut Drain, position: Position) {
        let mut shared = self.shared.lock();
        shared.ring.skip_to(position);
        self.journal.break_off(position);
        shared.followers.iter().for_each(|slot| slot.fall());
        drop(shared);
        drain.next = position.batch.0 + 1;
        self.sent.store(position.batch.0, SeqCst);
        self.progress.notify_waiters();
    }
}

/// The task that a worker has woken last waits where no other can take it (Tokio's LIFO slot): an empty one takes that place.
pub(crate) fn share_woken() {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(async {});
    }
}
