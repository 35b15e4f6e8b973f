//! Preserves the old values of keys that a multi-key write changes while a node writes a dump, if such a
//! write can span slots: on a standalone node and in a plain group.
//!
//! A dump copies one slot after another, so RENAME could move a key from a slot not yet copied into one
//! already copied. A multi-key write therefore first saves a copy of its keys that the dump has not reached.
//! The dump then contains none of that command's changes. A replica cannot tell the commands of a batch
//! apart, so it saves every key of the batch before it applies any effect.
//!
//! One move is not covered: that of the element which a blocked BLMOVE is just receiving.

use crate::key::Key;
use crate::store::effect::KeyChange;
use crate::store::frame::Frame;
use crate::store::{Change, Entry, Lane, Lanes, Locked, WaitPolicy};
use capstan_proto::slot::Slot;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Maximum bytes of old values that a worker thread copies for one command, to preserve them for a running
/// dump.
const WORKER_COPY_BYTES_MAX: usize = 128 * 1024;
/// The bookkeeping bytes counted for each key that is preserved for a running dump, in addition to its name.
const NAME_OVERHEAD_BYTES: usize = 96;
/// The names of the keys preserved for a running dump may take this many bytes, plus the size of the node's
/// data. Their values need no limit, because each is preserved at most once.
const NAMES_BYTES_MAX: usize = 256 << 20;

/// A lane number and slot. A dump copies slots in this order.
type Place = (usize, Slot);
/// The preserved entries of each key name, across all databases.
type Names = BTreeMap<Box<[u8]>, Vec<Entry>>;

#[derive(Debug, Default)]
struct Kept {
    /// The last slot that the dump has copied.
    taken: Option<Place>,
    slots: BTreeMap<Place, Names>,
    bytes: usize,
}

/// The old values of keys that multi-key writes have changed before the running dump reached them. There is
/// one dump at a time.
#[derive(Debug, Default)]
pub struct Frozen {
    is_wanted: AtomicBool,
    kept: Mutex<Option<Kept>>,
    batches: Mutex<BatchCounts>,
    batch_ended: Condvar,
}

/// The numbers of replicated batches that have begun, and that have ended.
#[derive(Debug, Default)]
struct BatchCounts {
    begun: u64,
    ended: u64,
}

/// Keeps a dump from beginning in the middle of a replicated batch.
#[derive(Debug)]
pub(crate) struct BatchInProgress<'a>(&'a Frozen);

impl Drop for BatchInProgress<'_> {
    fn drop(&mut self) {
        self.0.batches.lock().ended += 1;
        self.0.batch_ended.notify_all();
    }
}

impl Frozen {
    /// Starts keeping old values for a dump. Blocking.
    pub(super) fn begin(&self) {
        // The current batch may still be saving values for the previous dump.
        self.wait_for_current_batch();
        *self.kept.lock() = Some(Kept::default());
        self.is_wanted.store(true, SeqCst);
        // The current batch may have saved no values.
        self.wait_for_current_batch();
    }

    fn wait_for_current_batch(&self) {
        let mut batches = self.batches.lock();
        let begun = batches.begun;
        self.batch_ended.wait_while(&mut batches, |batches| batches.ended < begun);
    }

    /// Announces a replicated batch. If `is_wanted` is true afterwards, call [`Self::keep_batch`] before
    /// applying the batch.
    pub(crate) fn begin_batch(&self) -> BatchInProgress<'_> {
        self.batches.lock().begun += 1;
        BatchInProgress(self)
    }

    /// Returns whether a running dump needs old values.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(SeqCst)
    }

    /// Saves the current values of the keys that `frame` changes. Blocking.
    pub(crate) fn keep_batch(&self, lanes: &Lanes, frame: &Frame) {
        // Applying the batch reports an entry that cannot be decoded.
        for effect in frame.entries().map_while(Result::ok).take_while(|_| self.is_wanted()) {
            let new_name =
                if let Change::Key(KeyChange::Rename { to }) = effect.change { Some(to) } else { None };
            let (lane, mut room) = (lanes.lock_long(lanes.of(effect.slot)), usize::MAX);
            for bytes in [effect.key].into_iter().chain(new_name) {
                self.keep_one(
                    lanes,
                    &lane,
                    Key { bytes, slot: effect.slot, hash: lanes.hash(bytes) },
                    &mut room,
                );
            }
        }
    }

    /// Stops keeping the old values of changed keys for the dump, and frees them. Returns `false` if the
    /// memory limit was hit, so that some old values were not kept.
    pub(super) fn end(&self) -> bool {
        let _freed_without_the_lock = self.kept.lock().take();
        self.is_wanted.swap(false, SeqCst)
    }

    /// Saves the current values of `keys` for the running dump, if any, before a command changes them. Their
    /// lanes must be locked. Returns `None` if they are too large to copy on a worker thread.
    #[inline]
    pub fn keep<'k>(
        &self,
        lanes: &Lanes,
        locked: &Locked<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        patience: WaitPolicy,
    ) -> Option<()> {
        if !self.is_wanted.load(SeqCst) {
            return Some(());
        }
        let mut room = if patience == WaitPolicy::Worker { WORKER_COPY_BYTES_MAX } else { usize::MAX };
        keys.filter_map(|key| Some((locked.lane(lanes.of(key.slot))?, key)))
            .try_for_each(|(lane, key)| self.keep_one(lanes, lane, key, &mut room))
    }

    #[cold]
    fn keep_one(&self, lanes: &Lanes, lane: &Lane, key: Key<'_>, room: &mut usize) -> Option<()> {
        let place = (lane.number(), key.slot);
        let lacks = |kept: &Kept| {
            kept.taken < Some(place)
                && kept.slots.get(&place).is_none_or(|names| !names.contains_key(key.bytes))
        };
        if !self.kept.lock().as_ref().is_some_and(lacks) {
            return Some(());
        }
        let entries = (0..lanes.databases()).filter_map(|db| lane.find(db as u8, key));
        let size = |entry: &Entry| entry.object().map_or(entry.value().len(), |object| object.memory());
        *room = room.checked_sub(entries.clone().map(size).sum())?;
        let entries = entries.map(copy).collect();
        if let Some(kept) = &mut *self.kept.lock() {
            kept.slots.entry(place).or_default().insert(key.bytes.into(), entries);
            kept.bytes += NAME_OVERHEAD_BYTES + key.bytes.len();
            self.is_wanted.fetch_and(kept.bytes <= NAMES_BYTES_MAX + lanes.memory(), SeqCst);
        }
        Some(())
    }

    /// Copies a slot for the dump, with preserved entries in place of the current ones.
    pub(crate) fn take(&self, lane: &Lane, slot: Slot) -> Vec<Entry> {
        let take = |kept: &mut Kept| {
            let names = kept.slots.remove(kept.taken.insert((lane.number(), slot)))?;
            kept.bytes -= names.keys().map(|name| NAME_OVERHEAD_BYTES + name.len()).sum::<usize>();
            Some(names)
        };
        let names = self.kept.lock().as_mut().and_then(take).unwrap_or_default();
        let mut all: Vec<_> =
            lane.slot(slot).entries().filter(|entry| !names.contains_key(entry.key())).map(copy).collect();
        all.extend(names.into_values().flatten());
        all
    }
}

fn copy(entry: &Entry) -> Entry {
    entry.copied(entry.db(), entry.key())
}
