//! A snapshot yields every key as it was at one instant, while clients go on writing. It needs no fork.
//!
//! The snapshot's reader walks through the lanes and copies the keys that have not changed. A write to a key
//! that the walk has not reached first puts the old value into the snapshot's queue (`capture.rs`). The reader
//! empties that queue before it walks on, so old values do not wait for the walk, and take memory only while
//! the reader is behind. Keys therefore come in no particular order, and each comes once.
//!
//! Deletions, flushes and full syncs copy nothing: the queue takes the entries or tables that they remove.
//! A change in place copies the whole value once.
//!
//! Copying a whole slot at its first write would need no bookkeeping for each key. But nearly every write would
//! then copy a slot when the snapshot begins, and one hash tag can hold most of the data.

mod capture;

pub(crate) use capture::{Captures, Claim};

use crate::entries::Entries;
use crate::reclaim::{Garbage, Reclaimer};
use crate::{Entry, LaneGuard, Lanes, SlotTable, StoredEntry};
use capstan_base::slot::Slot;
use capture::{BucketSet, Capture};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Maximum number of snapshots at a time.
pub const SNAPSHOTS_MAX: usize = u64::BITS as usize;
/// One step of the reader ends after this many bytes of entries.
const STEP_BYTES: usize = 64 * 1024;
/// One step of the reader visits at most this many buckets and slots.
const STEP_BUCKETS: usize = 512;

/// Maps the current number of each database to its number at the snapshot's instant.
type DatabaseMap = Arc<[u8]>;

fn database_at_snapshot(databases: &DatabaseMap, entry: &StoredEntry) -> u8 {
    databases.get(usize::from(entry.db())).copied().unwrap_or_else(|| entry.db())
}

/// The table of a slot that has been emptied. It is freed in the background after its last snapshot.
#[derive(Debug)]
struct RemovedTable {
    entries: Entries,
    bytes: usize,
    reclaimer: Arc<Reclaimer>,
}

impl Drop for RemovedTable {
    fn drop(&mut self) {
        let tables = vec![std::mem::take(&mut self.entries)];
        self.reclaimer.free(Garbage::Tables { tables, bytes: self.bytes });
    }
}

/// One snapshot's walk through a removed table.
#[derive(Debug)]
struct TableWalk {
    table: Arc<RemovedTable>,
    settled: BucketSet,
    databases: DatabaseMap,
    bucket: usize,
}

/// The old values that a snapshot's reader has not taken yet. Each value of the instant enters at most once.
#[derive(Debug, Default)]
struct Preserved {
    /// Entries, each with its database at the instant.
    keys: VecDeque<(u8, Arc<StoredEntry>)>,
    tables: VecDeque<TableWalk>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    preserved: Mutex<Preserved>,
    /// Set when the snapshot is dropped. Each lane then forgets it at its next write.
    is_closed: AtomicBool,
}

impl Queue {
    fn push(&self, bytes: usize, add: impl FnOnce(&mut Preserved)) {
        let mut preserved = self.preserved.lock();
        if !self.is_closed.load(Relaxed) {
            preserved.bytes += bytes;
            add(&mut preserved);
        }
    }
}

/// The keys of a node at one instant. Dropping it frees the old values, so do not drop it on a worker thread.
#[derive(Debug)]
pub struct Snapshot {
    queue: Arc<Queue>,
    /// The lane that the walk has reached.
    lane: usize,
}

impl Snapshot {
    /// Begins a snapshot of the slots that `includes` accepts. `all` are the guards of all lanes. Returns `None`
    /// if there are [`SNAPSHOTS_MAX`] already.
    #[must_use]
    pub fn begin(all: &mut [LaneGuard<'_>], includes: impl Fn(Slot, &SlotTable) -> bool) -> Option<Self> {
        let snapshot = Self { queue: Arc::default(), lane: 0 };
        let databases: DatabaseMap = (0..=u8::MAX).collect();
        for lane in all {
            let slots = lane.slots().map(|(slot, table)| !table.is_empty() && includes(slot, table));
            let capture = Capture::new(Arc::clone(&snapshot.queue), slots, Arc::clone(&databases));
            lane.captures.add(capture)?;
        }
        Some(snapshot)
    }

    /// Returns the memory of the old values that wait for the reader.
    #[must_use]
    pub fn preserved_bytes(&self) -> usize {
        self.queue.preserved.lock().bytes
    }

    /// Calls `visit` with the next few keys and their databases, which may differ from those in the entries.
    /// Returns `false` once all keys have been visited. No lane is locked during `visit`. Blocking.
    pub fn step(&mut self, lanes: &Lanes, mut visit: impl FnMut(u8, &Entry)) -> bool {
        if self.step_preserved(&mut visit) {
            return true;
        }
        if self.lane == lanes.count() {
            return false;
        }
        let mut copies = Vec::new();
        let has_more = lanes.lock_long(self.lane).copy_unchanged(&self.queue, &mut copies);
        self.lane += usize::from(!has_more);
        copies.iter().for_each(|(db, entry)| visit(*db, &entry.expanded()));
        true
    }

    /// Like [`Self::step`], but visits only old values, and returns `false` if none is waiting.
    pub fn step_preserved(&mut self, mut visit: impl FnMut(u8, &Entry)) -> bool {
        let (mut preserved, mut keys, mut bytes) = (self.queue.preserved.lock(), Vec::new(), 0);
        while bytes < STEP_BYTES
            && let Some((db, entry)) = preserved.keys.pop_front()
        {
            bytes += entry.expanded_bytes();
            preserved.bytes -= entry.allocated();
            keys.push((db, entry));
        }
        let walk = if keys.is_empty() { preserved.tables.pop_front() } else { None };
        drop(preserved);
        keys.iter().for_each(|(db, entry)| visit(*db, &entry.expanded()));
        let Some(mut walk) = walk else { return !keys.is_empty() };
        let entries = &walk.table.entries;
        while walk.bucket < entries.num_buckets() && bytes < STEP_BYTES {
            if let Some(entry) = entries.get_bucket(walk.bucket).filter(|_| !walk.settled.has(walk.bucket)) {
                bytes += entry.expanded_bytes();
                visit(database_at_snapshot(&walk.databases, entry), &entry.expanded());
            }
            walk.bucket += 1;
        }
        if walk.bucket < entries.num_buckets() {
            self.queue.preserved.lock().tables.push_front(walk);
        } else {
            self.queue.preserved.lock().bytes -= walk.table.bytes;
        }
        true
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.queue.is_closed.store(true, Relaxed);
        let _freed_without_the_lock = std::mem::take(&mut *self.queue.preserved.lock());
    }
}

#[cfg(test)]
mod tests;
