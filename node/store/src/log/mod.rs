//! Buffers the effects of each lane until the batcher drains them into a batch.
//!
//! While a lane is locked, its effects collect in a private [`LockedEffects`]. Just before the lane is
//! released, they get a batch number and move to the lane's [`BatchBuffers`], which has its own small lock.
//! The batcher therefore never waits for a lane, however long a command holds it, and all effects from one
//! hold of the lock are in one batch.
//!
//! [`BatchBuffers`] has two buffers, selected by the parity of the open batch number, so batch n contains
//! exactly the entries tagged n, and every batch ends a prefix of what was executed. This protocol makes the
//! tags exact without a lock shared by all lanes:
//!
//! * A writer takes the small lock, sets the lane's dirty bit (SeqCst), and then reads the open number
//!   *again*. If the number has changed, it retries.
//! * The batcher first increments the number (SeqCst), then takes the dirty bits of the batch that it has
//!   closed, and then the small lock of each of those lanes.
//!
//! If the writer sees an unchanged number, the increment comes after its bit was set, so the batcher sees the
//! bit and finds the entries. A node-wide change holds every lane: it collects their effects into a closed
//! batch and takes a number of its own. While logging is off, recording an effect costs one comparison and
//! stores nothing.
//!
//! Numbering effects at the release is safe, because no client can have seen them earlier. If the first
//! effect took the number, one long transaction would delay the reply to every write on the node.

mod lane_bits;
pub(crate) mod together;

pub use lane_bits::LaneBits;

use super::codec;
use super::effect::{Effect, NodeWide};
use capstan_base::level::Level;
use lane_bits::DirtyLanes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use tokio::sync::Notify;

/// The initial capacity of a lane's buffer.
const BUFFER_INITIAL_BYTES: usize = 1024;
/// A lane's buffer of effects is copied and reused up to this capacity. A larger one is given to the batcher
/// as it is.
const BUFFER_REUSE_BYTES_MAX: usize = 64 * 1024;

/// Effects of fewer bytes from one hold of a lane do not count towards a full batch. This spares small writes
/// an update of a counter that all threads share.
const COUNTED_BYTES_MIN: usize = 1024;
/// A batch of this many bytes is full. It still fits the CPU cache while it is copied, checksummed and sent.
const FULL_BATCH_BYTES: usize = 192 * 1024;

/// Log contents that were collected while all lanes were locked, and that wait for the batcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    /// The batch number.
    pub number: u64,
    pub part: Part,
}

/// The contents of a [`Closed`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Effects on individual slots. The batcher may already have collected other effects of the same batch.
    Effects(Pending),
    /// A node-wide change, which is a batch of its own.
    NodeWide(NodeWide),
}

/// The order in which a writer marks its lane as dirty and reads the open batch number. A test uses the wrong
/// order to show why the right one is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// Set the dirty bit, then read the batch number.
    #[default]
    BitFirst,
    /// Read the batch number, then set the dirty bit. The batcher may close the batch in between and miss the
    /// effect.
    #[cfg(debug_assertions)]
    NumberFirst,
}

/// The open batch number and the lanes that have effects in it. Shared by the lanes and the batcher.
#[derive(Debug)]
pub struct OpenBatch {
    open: AtomicU64,
    newest: AtomicU64,
    /// The batch of the newest change to all lanes, or 0.
    newest_node_wide: AtomicU64,
    /// About the bytes of the large effects in the open batch.
    counted_bytes: AtomicUsize,
    dirty: [DirtyLanes; 2],
    closed: Mutex<VecDeque<Closed>>,
    scheduled: AtomicBool,
    wake: Notify,
    order: Order,
    /// The feature level that all readers of the log support.
    level: AtomicU32,
}

impl OpenBatch {
    pub(crate) fn new(order: Order) -> Self {
        Self {
            open: AtomicU64::new(1),
            newest: AtomicU64::new(0),
            newest_node_wide: AtomicU64::new(0),
            counted_bytes: AtomicUsize::new(0),
            dirty: Default::default(),
            closed: Mutex::default(),
            scheduled: AtomicBool::new(false),
            wake: Notify::new(),
            order,
            level: AtomicU32::new(Level::FIRST.0),
        }
    }

    /// Returns the feature level at which effects are encoded.
    #[must_use]
    pub fn level(&self) -> Level {
        Level(self.level.load(Relaxed))
    }

    /// Records that all readers of the log support `level`. The level never decreases.
    pub fn raise_level(&self, level: Level) {
        self.level.fetch_max(level.0, Relaxed);
    }

    /// Returns the number of the open batch, which the next recorded effect will belong to.
    #[inline]
    #[must_use]
    pub fn open(&self) -> u64 {
        self.open.load(SeqCst)
    }

    /// Returns a batch number such that every change that a client has seen is in that batch or an earlier
    /// one. The batch may still be open.
    pub fn newest(&self) -> u64 {
        self.newest.load(Relaxed).max(self.open() - 1)
    }

    /// Returns whether any effects or closed batches wait for the batcher to collect them.
    #[inline]
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.dirty.iter().any(DirtyLanes::any) || !self.closed.lock().is_empty()
    }

    /// Returns whether the open batch should be closed without waiting for further writes. This is a hint.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.counted_bytes.load(Relaxed) >= FULL_BATCH_BYTES
    }

    /// Marks `lane` as having effects in the open batch, and returns that batch's number. The caller holds
    /// the lock of the lane's buffers.
    #[inline]
    fn enter(&self, lane: usize) -> u64 {
        let mut open = self.open.load(SeqCst);
        loop {
            match self.order {
                Order::BitFirst => self.dirty[parity(open)].add(lane),
                #[cfg(debug_assertions)]
                Order::NumberFirst => {
                    std::thread::yield_now();
                    self.dirty[parity(open)].add(lane);
                    return open;
                }
            }
            let again = self.open.load(SeqCst);
            if again == open {
                return open;
            }
            open = again;
        }
    }

    /// Wakes the batcher, unless it is already scheduled.
    #[inline]
    pub fn schedule(&self) {
        if !self.scheduled.load(SeqCst) && !self.scheduled.swap(true, SeqCst) {
            self.wake.notify_one();
        }
    }

    /// Returns whether any lane has effects in a batch that is not closed.
    #[doc(hidden)]
    pub fn has_dirty_lanes(&self) -> bool {
        self.dirty.iter().any(DirtyLanes::any)
    }

    /// Waits until the batcher has been scheduled.
    pub async fn scheduled(&self) {
        self.wake.notified().await;
    }

    /// Clears the scheduled flag, so that the next writer wakes the batcher again. The batcher calls this
    /// before it collects the lanes' effects.
    #[inline]
    pub fn unschedule(&self) {
        self.scheduled.store(false, SeqCst);
    }

    /// Closes batch `number` and returns the lanes whose effects the batcher must collect for it. Returns
    /// `None` if the batch is empty or is not the open one.
    pub fn close(&self, number: u64) -> Option<LaneBits> {
        if !self.dirty[parity(number)].any() {
            return None;
        }
        // Increment the batch number before taking the dirty bits: a writer that sets its bit too late then
        // sees the new number and retries. The exchange fails if a node-wide change has already incremented
        // it.
        self.open.compare_exchange(number, number + 1, SeqCst, SeqCst).ok()?;
        self.counted_bytes.store(0, Relaxed);
        Some(self.dirty[parity(number)].take())
    }

    /// Does only the second step of [`Self::close`]: takes the set of lanes that have effects in batch
    /// `number`. A test uses it to simulate a batcher that was preempted after incrementing the batch number.
    #[doc(hidden)]
    pub fn take_late(&self, number: u64) -> LaneBits {
        self.dirty[parity(number)].take()
    }

    /// Removes and returns the oldest queued [`Closed`], if it belongs to batch `number`.
    pub fn next_closed(&self, number: u64) -> Option<Closed> {
        let mut closed = self.closed.lock();
        if closed.front()?.number != number {
            return None;
        }
        closed.pop_front()
    }

    /// Sets the open batch number. The caller holds every lane, and all their effects have been collected.
    pub fn set_open(&self, number: u64) {
        self.open.store(number, SeqCst);
        self.newest.store(0, Relaxed);
        self.newest_node_wide.store(0, SeqCst);
    }

    /// Returns whether a change to all lanes has a batch after `batch`. That is known before the batcher can publish
    /// the effects that the same transaction has recorded before the change.
    #[must_use]
    pub fn has_node_wide_change_after(&self, batch: u64) -> bool {
        self.newest_node_wide.load(SeqCst) > batch
    }

    /// Moves the effects of all lanes into closed batches and opens the next batch. A node-wide `record` gets
    /// a batch of its own, whose number is returned.
    ///
    /// The caller holds every lane and the locks of their buffers, so no other thread adds or takes effects
    /// meanwhile. If the batcher is in the middle of a batch, the rest of that batch is collected too.
    fn collect(&self, lanes: &mut [MutexGuard<'_, Buffers>], record: Option<NodeWide>) -> Option<u64> {
        let mut batches: [(u64, Pending); 2] = Default::default();
        for buffers in lanes {
            for (buffer, (number, all)) in buffers.iter_mut().zip(&mut batches) {
                if buffer.pending.entries > 0 {
                    *number = buffer.tag;
                    all.append(&mut buffer.pending);
                }
            }
        }
        // Clear the dirty bits, since all effects have been collected. A leftover bit would make `has_work`
        // true, forever if nothing else is logged.
        self.dirty.iter().for_each(|lanes| {
            lanes.take();
        });
        batches.sort_unstable_by_key(|(number, _)| *number);
        let newest = batches[1].0;
        let mut closed = self.closed.lock();
        for (number, all) in batches {
            if all.entries > 0 {
                closed.push_back(Closed { number, part: Part::Effects(all) });
            }
        }
        loop {
            // The batcher may close the open batch concurrently. The collected effects are then the remainder
            // of that batch.
            let open = self.open.load(SeqCst);
            let free = if newest == open { open + 1 } else { open };
            let next = if record.is_some() { free + 1 } else { free };
            if next == open || self.open.compare_exchange(open, next, SeqCst, SeqCst).is_ok() {
                let record = record?;
                self.newest_node_wide.store(free, SeqCst);
                closed.push_back(Closed { number: free, part: Part::NodeWide(record) });
                return Some(free);
            }
        }
    }
}

#[inline]
const fn parity(number: u64) -> usize {
    (number & 1) as usize
}

/// Encoded effects.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Pending {
    /// The concatenated entries.
    pub bytes: Vec<u8>,
    /// The number of entries.
    pub entries: u32,
}

impl Pending {
    /// Moves the entries of `other` to the end. If `self` is empty, swaps the buffers instead of copying.
    fn append(&mut self, other: &mut Self) {
        if self.entries == 0 {
            std::mem::swap(&mut self.bytes, &mut other.bytes);
        } else {
            self.bytes.append(&mut other.bytes);
        }
        self.entries += std::mem::take(&mut other.entries);
        if other.bytes.capacity() > BUFFER_REUSE_BYTES_MAX {
            other.bytes = Vec::new();
        }
    }
}

/// The effects that a lane has recorded since it was last locked. Protected by the lane's lock.
#[derive(Debug, Default)]
pub struct LockedEffects {
    wanted: bool,
    pending: Pending,
    newest: u64,
}

impl LockedEffects {
    /// Sets whether effects are recorded. Effects that are already buffered stay, because they have been
    /// executed.
    pub fn set_enabled(&mut self, wanted: bool) {
        self.wanted = wanted;
    }

    /// Returns whether effects are recorded.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.wanted
    }

    /// Records an effect that was just applied, if logging is enabled.
    #[inline]
    pub fn record(&mut self, effect: &Effect<'_>) {
        if self.wanted {
            self.put(effect);
        }
    }

    fn put(&mut self, effect: &Effect<'_>) {
        if self.pending.entries == 0 {
            self.pending.bytes.reserve(BUFFER_INITIAL_BYTES);
        }
        codec::encode(effect, &mut self.pending.bytes);
        self.pending.entries += 1;
    }

    /// Returns whether nothing has been recorded since the lane was locked.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.pending.entries == 0
    }

    /// Returns the newest batch with a change to this lane, or 0 if there is none. Everything that a reader
    /// of the lane sees is in the log up to that batch.
    #[must_use]
    pub const fn newest(&self) -> u64 {
        self.newest
    }
}

#[derive(Debug, Default)]
struct Buffer {
    /// The batch number of the entries, if there are any.
    tag: u64,
    pending: Pending,
}

type Buffers = [Buffer; 2];

/// The effects of a lane that have not been collected into a batch yet. They have their own lock, separate
/// from the lane's, which is held only briefly.
#[derive(Debug)]
pub struct BatchBuffers {
    open_batch: Arc<OpenBatch>,
    lane: usize,
    buffers: Mutex<Buffers>,
}

impl BatchBuffers {
    pub(super) fn new(lane: usize, open_batch: Arc<OpenBatch>) -> Self {
        Self { open_batch, lane, buffers: Mutex::default() }
    }

    /// Assigns the effects in `gathered`, which must not be empty, to the open batch and moves them here.
    /// Called before the lane is released, so a command that sees these changes logs its own effects after
    /// them. Returns the number of the batch.
    pub(super) fn take_over(&self, gathered: &mut LockedEffects) -> u64 {
        let mut buffers = self.buffers.lock();
        let tag = self.open_batch.enter(self.lane);
        let buffer = &mut buffers[parity(tag)];
        if buffer.pending.entries == 0 {
            buffer.tag = tag;
            if self.open_batch.newest.load(Relaxed) < tag {
                self.open_batch.newest.fetch_max(tag, Relaxed);
            }
        }
        if gathered.pending.bytes.len() >= COUNTED_BYTES_MIN {
            self.open_batch.counted_bytes.fetch_add(gathered.pending.bytes.len(), Relaxed);
        }
        buffer.pending.append(&mut gathered.pending);
        drop(buffers);
        gathered.newest = tag;
        self.open_batch.schedule();
        tag
    }

    /// Takes this lane's effects for the closed batch `number`, and returns their count. If their buffer is
    /// small, its bytes are passed to `copy` and it is reused; a large buffer is returned instead.
    pub fn take(&self, number: u64, copy: impl FnOnce(&[u8])) -> (u32, Option<Vec<u8>>) {
        let Buffer { tag, pending } = &mut self.buffers.lock()[parity(number)];
        if pending.entries == 0 || *tag > number {
            // A node-wide change has already collected this batch, so any effects here belong to a later one.
            // The batcher may have cleared their dirty bit along with those of the closed batch, so set it
            // again.
            if pending.entries > 0 {
                self.open_batch.dirty[parity(*tag)].add(self.lane);
                self.open_batch.schedule();
            }
            return (0, None);
        }
        debug_assert_eq!(*tag, number, "lane {}: an entry missed its batch", self.lane);
        let entries = std::mem::take(&mut pending.entries);
        if pending.bytes.capacity() > BUFFER_REUSE_BYTES_MAX {
            return (entries, Some(std::mem::take(&mut pending.bytes)));
        }
        copy(&pending.bytes);
        pending.bytes.clear();
        (entries, None)
    }

    /// Takes all recorded effects, for use without a batcher.
    #[doc(hidden)]
    pub fn take_all(&self) -> Vec<u8> {
        let mut all = Pending::default();
        let mut buffers = self.buffers.lock();
        buffers.sort_by_key(|buffer| buffer.tag);
        buffers.iter_mut().for_each(|buffer| all.append(&mut buffer.pending));
        all.bytes
    }
}

/// Closes the open batch while all lanes are held, so that no more effects enter it. The node-wide `record`,
/// if any, follows under its own batch number, which is returned.
pub(super) fn close<'a>(
    open_batch: &OpenBatch,
    lanes: impl Iterator<Item = (&'a BatchBuffers, &'a mut LockedEffects)>,
    record: Option<NodeWide>,
) -> Option<u64> {
    let (recorded, mut gathered): (Vec<_>, Vec<_>) = lanes.unzip();
    for (recorded, gathered) in recorded.iter().zip(&mut gathered) {
        if !gathered.is_empty() {
            recorded.take_over(gathered);
        }
    }
    let mut buffers: Vec<_> = recorded.iter().map(|recorded| recorded.buffers.lock()).collect();
    let number = open_batch.collect(&mut buffers, record);
    drop(buffers);
    if let Some(number) = number {
        gathered.iter_mut().for_each(|gathered| gathered.newest = number);
    }
    open_batch.schedule();
    number
}
