//! Passes the allocations of evicted entries on to new entries.
//!
//! mimalloc does not allocate from a full page again until an eighth of it is free. Eviction frees blocks all
//! over the heap, so a cache would keep about a sixteenth of its pages' bytes unused.
//!
//! The state is in statics because, like the heap, it belongs to the process. No worker waits for it.

use super::{Entry, Shape, class};
use capstan_base::time::UnixMs;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The most bytes that are kept. One eviction usually frees half as many.
const SPARE_BYTES_MAX: usize = 16 * 1024;

static SPARES: Mutex<Spares> = Mutex::new(Spares { entries: VecDeque::new(), bytes: 0 });
/// Whether `SPARES` may have entries. A node that does not evict only reads this flag.
static HAS_SPARES: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_EVICTING: Cell<bool> = const { Cell::new(false) };
}

/// Deleted entries that are not shared and point to no collection.
#[derive(Default)]
struct Spares {
    /// Each entry after the size of its block, oldest first.
    entries: VecDeque<(usize, Entry)>,
    bytes: usize,
}

impl Spares {
    fn add(&mut self, entry: Entry) {
        let bytes = entry.block_bytes();
        if bytes > SPARE_BYTES_MAX || entry.is_shared() || entry.object().is_some() {
            return;
        }
        self.entries.push_back((bytes, entry));
        self.bytes += bytes;
        while self.bytes > SPARE_BYTES_MAX && self.remove(0).is_some() {}
    }

    /// Returns an entry whose block has `bytes`. If there is none, frees the oldest entry, so that useless
    /// sizes are not searched for ever.
    fn take(&mut self, bytes: usize) -> Option<Entry> {
        let found = self.entries.iter().rposition(|(size, _)| *size == bytes);
        self.remove(found.unwrap_or(0)).filter(|_| found.is_some())
    }

    fn remove(&mut self, index: usize) -> Option<Entry> {
        let (bytes, entry) = self.entries.remove(index)?;
        self.bytes -= bytes;
        Some(entry)
    }
}

/// Runs `evict`, and keeps the entries that it passes to [`offer`].
pub(crate) fn while_evicting(evict: impl FnOnce()) {
    IS_EVICTING.set(true);
    evict();
    IS_EVICTING.set(false);
}

/// Frees a deleted entry, or keeps it if it was evicted.
#[inline]
pub(crate) fn offer(entry: Entry) {
    if IS_EVICTING.get()
        && let Some(mut spares) = SPARES.try_lock()
    {
        spares.add(entry);
        HAS_SPARES.store(true, Relaxed);
    }
}

impl Entry {
    /// Like `allocate`, but prefers the block of an evicted entry. Compaction must not use this, because that
    /// block may be in a sparse page.
    #[inline]
    pub(super) fn reuse_or_allocate(shape: Shape, db: u8, expires: Option<UnixMs>) -> Self {
        let Some(mut entry) = take(class(shape.size())) else { return Self::allocate(shape, db, expires) };
        entry.write_head(shape, db, 0, expires);
        entry
    }
}

/// Returns a deleted entry that alone owns a block of exactly `bytes`, and nothing else.
#[inline]
fn take(bytes: usize) -> Option<Entry> {
    if !HAS_SPARES.load(Relaxed) {
        return None;
    }
    let mut spares = SPARES.try_lock()?;
    let taken = spares.take(bytes);
    HAS_SPARES.store(!spares.entries.is_empty(), Relaxed);
    taken
}

/// Frees all kept entries, each of which may keep a page from being returned to the system.
#[cfg(not(miri))]
pub(super) fn clear() {
    *SPARES.lock() = Spares::default();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Object, list::Chunks};

    fn string(len: usize) -> Entry {
        Entry::new(0, b"key", &vec![7; len], None)
    }

    #[test]
    fn a_block_is_reused_only_for_its_own_size() {
        let (mut spares, entries) = (Spares::default(), [10, 100, 1000].map(string));
        let (address, bytes) = (entries[1].address(), entries[1].block_bytes());
        entries.into_iter().for_each(|entry| spares.add(entry));
        assert_eq!(spares.take(bytes).map(|entry| entry.address()), Some(address));
        assert!(spares.take(bytes).is_none() && spares.take(bytes).is_none());
        assert_eq!((spares.entries.len(), spares.bytes), (0, 0), "each miss frees a block");
    }

    #[test]
    fn kept_bytes_are_bounded_and_have_no_other_owner() {
        let (mut spares, shared) = (Spares::default(), string(9000));
        let _reply = shared.share_text().expect("a long string");
        spares.add(shared);
        spares.add(Entry::large(0, b"key", Object::List(Chunks::default()), None));
        assert!(spares.entries.is_empty());
        (0..100).for_each(|_| spares.add(string(1000)));
        assert_eq!(spares.bytes, SPARE_BYTES_MAX);
    }
}
