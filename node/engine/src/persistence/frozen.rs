//! Keys as they were before a command changed several at once, kept for the dump that a node alone is writing.
//!
//! A dump takes slot after slot, and RENAME could take a key from one that is still to come to one that is written. So whatever
//! writes to several keys first leaves a copy of those that the dump has not come to: the file has none of its changes.

use crate::key::Key;
use crate::store::{Entry, Lane, Lanes, Locked, Patience};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// An I/O worker copies no more for one command.
const WORKER_BYTES: usize = 128 * 1024;
/// What a name costs beside its bytes.
const NAME_BYTES: usize = 96;
/// Names are kept within so many bytes, and what the data occupies. Values are kept once, at worst all of them.
const NAMES_BYTES: usize = 256 << 20;

/// The order in which a dump takes slots: by lane.
type Place = (usize, Slot);
/// What each name stood for, in all databases.
type Names = BTreeMap<Box<[u8]>, Vec<Entry>>;

#[derive(Debug, Default)]
struct Kept {
    /// The dump has all up to here.
    taken: Option<Place>,
    slots: BTreeMap<Place, Names>,
    bytes: usize,
}

/// For one dump at a time.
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

    /// Says whether all was kept that had to be.
    pub(super) fn end(&self) -> bool {
        let _freed_without_the_lock = self.kept.lock().take();
        self.is_wanted.swap(false, SeqCst)
    }

    /// These keys, whose lanes are held, are about to be changed as one. Nothing: that is no work for an I/O worker.
    #[inline]
    pub fn keep<'k>(
        &self,
        lanes: &Lanes,
        locked: &Locked<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        patience: Patience,
    ) -> Option<()> {
        if !self.is_wanted.load(SeqCst) {
            return Some(());
        }
        let mut room = if patience == Patience::Worker { WORKER_BYTES } else { usize::MAX };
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
            kept.bytes += NAME_BYTES + key.bytes.len();
            self.is_wanted.fetch_and(kept.bytes <= NAMES_BYTES + lanes.memory(), SeqCst);
        }
        Some(())
    }

    /// A copy of the next slot, as the dump is to have it.
    pub(crate) fn take(&self, lane: &Lane, slot: Slot) -> Vec<Entry> {
        let take = |kept: &mut Kept| {
            let names = kept.slots.remove(kept.taken.insert((lane.number(), slot)))?;
            kept.bytes -= names.keys().map(|name| NAME_BYTES + name.len()).sum::<usize>();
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
