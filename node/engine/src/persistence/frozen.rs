//! Preserves the old values of keys that a multi-key write changes while a node writes a dump, if such a write
//! can span slots: on a standalone node and in a plain group.
//!
//! A dump copies one slot after another, so RENAME could move a key from a slot not yet copied into one
//! already copied. A multi-key write therefore first saves a copy of its keys that the dump has not reached.
//! The dump then contains none of that command's changes.

use crate::key::Key;
use crate::store::{Entry, Lane, Lanes, Locked, WaitPolicy};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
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
}

impl Frozen {
    pub(super) fn begin(&self) {
        *self.kept.lock() = Some(Kept::default());
        self.is_wanted.store(true, SeqCst);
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
