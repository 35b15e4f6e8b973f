//! The queue of removed data that waits to be freed. The reclaim thread frees it item by item. When that
//! thread is behind, writers free some too, in proportion to what they allocate.

use super::Garbage;
use crate::entries::Entries;
use crate::labels::Tree;
use crate::object::Object;
use crate::raw::StoredEntry;
use capstan_node_datatype::command::selection::INDEX_ENTRY_BYTES;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The reclaim thread frees at most this many entries or elements before it lets other threads run.
const STEP: usize = 256;

/// The queue of garbage that waits to be freed. The counters also include garbage that has left the queue and
/// is being freed.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Locked only to add or take an item, not while an item is freed.
    queue: Mutex<Queue>,
    pub(super) bytes: AtomicUsize,
    pub(super) objects: AtomicU64,
    /// Values that have been freed since the statistics were reset.
    pub(super) freed_objects: AtomicU64,
}

#[derive(Debug, Default)]
struct Queue {
    pieces: VecDeque<Piece>,
    /// Bytes that writers were due to free but did not, because the first item is a single larger value. That
    /// value is freed once this covers its size.
    credit: usize,
}

#[derive(Debug)]
enum Piece {
    /// One value. A writer that helps the reclaim thread frees it whole or not at all.
    One(StoredEntry),
    Many(Batch),
    Labels(<Tree as IntoIterator>::IntoIter),
}

/// Entries that can be freed a few at a time.
struct Batch {
    entries: Box<dyn Iterator<Item = StoredEntry> + Send>,
    /// The memory of the remaining entries and of their tables.
    bytes: usize,
    objects: u64,
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} entries in {} bytes", self.objects, self.bytes)
    }
}

impl Piece {
    fn new(garbage: Garbage) -> Self {
        match garbage {
            Garbage::Entry(entry) => Self::One(entry),
            Garbage::Labels(tree) => Self::Labels(tree.into_iter()),
            Garbage::Entries { entries, bytes } => {
                let objects = entries.len() as u64;
                Self::Many(Batch { entries: Box::new(entries.into_iter()), bytes, objects })
            }
            Garbage::Tables { tables, bytes } => {
                let objects = tables.iter().map(|table| table.len() as u64).sum();
                let entries = Box::new(tables.into_iter().flat_map(Entries::into_entries));
                Self::Many(Batch { entries, bytes, objects })
            }
        }
    }

    /// Returns the bytes and the number of values.
    fn size(&self) -> (usize, u64) {
        match self {
            Self::One(entry) => (entry.allocated(), 1),
            Self::Many(batch) => (batch.bytes, batch.objects),
            Self::Labels(_) => (0, 0),
        }
    }
}

impl Queue {
    fn pop(&mut self) -> Option<Piece> {
        self.credit = 0;
        self.pieces.pop_front()
    }

    /// Takes the first item for a writer that is due to free `budget` bytes. A single value is taken only
    /// once the budgets of successive writers add up to its size. That gives the reclaim thread time to free
    /// a huge value without stalling any client.
    fn pop_within(&mut self, budget: &mut usize) -> Option<Piece> {
        if let Piece::One(entry) = self.pieces.front()? {
            let price = entry.allocated().saturating_sub(self.credit);
            if price > *budget {
                self.credit += std::mem::take(budget);
                return None;
            }
            *budget -= price;
        }
        self.pop()
    }
}

impl Backlog {
    pub(super) fn push(&self, garbage: Garbage) {
        let piece = Piece::new(garbage);
        let (bytes, objects) = piece.size();
        self.bytes.fetch_add(bytes, Relaxed);
        self.objects.fetch_add(objects, Relaxed);
        self.queue.lock().pieces.push_back(piece);
    }

    /// Frees the garbage that is queued now, and yields the processor between steps.
    pub(super) fn free_queued(&self) {
        let count = self.queue.lock().pieces.len();
        for _ in 0..count {
            let Some(piece) = self.queue.lock().pop() else { return };
            let (bytes, objects) = piece.size();
            match piece {
                Piece::One(entry) => free_entry(entry),
                Piece::Many(batch) => in_steps(batch.entries, free_entry),
                Piece::Labels(postings) => in_steps(postings, drop),
            }
            self.record_freed(bytes, objects);
        }
    }

    /// Frees about `budget` bytes on the calling thread, without yielding.
    pub(super) fn free_bytes(&self, mut budget: usize) {
        while budget > 0 {
            let Some(piece) = self.queue.lock().pop_within(&mut budget) else { return };
            match piece {
                Piece::One(entry) => self.record_freed(entry.allocated(), 1),
                Piece::Many(batch) => budget = budget.saturating_sub(self.free_part(batch, budget)),
                Piece::Labels(mut postings) => {
                    let freed = postings.by_ref().take(budget.div_ceil(INDEX_ENTRY_BYTES)).count();
                    budget = budget.saturating_sub(freed * INDEX_ENTRY_BYTES);
                    if postings.len() > 0 {
                        self.queue.lock().pieces.push_front(Piece::Labels(postings));
                    }
                }
            }
        }
    }

    /// Frees about `budget` bytes of the entries in `batch`, and queues the rest again. Returns the bytes
    /// freed.
    fn free_part(&self, mut batch: Batch, budget: usize) -> usize {
        let (mut bytes, mut objects) = (0, 0);
        while bytes < budget {
            let Some(entry) = batch.entries.next() else {
                // All entries are gone, so the bytes that remain in `batch.bytes` are those of the tables
                // that held them.
                self.record_freed(bytes + batch.bytes, objects);
                return bytes + batch.bytes;
            };
            let size = entry.allocated();
            (batch.bytes, batch.objects) = (batch.bytes - size, batch.objects - 1);
            if size >= Garbage::BACKGROUND_BYTES_MIN {
                self.queue.lock().pieces.push_back(Piece::One(entry));
            } else {
                (bytes, objects) = (bytes + size, objects + 1);
            }
        }
        self.record_freed(bytes, objects);
        self.queue.lock().pieces.push_front(Piece::Many(batch));
        bytes
    }

    fn record_freed(&self, bytes: usize, objects: u64) {
        self.freed_objects.fetch_add(objects, Relaxed);
        self.objects.fetch_sub(objects, Relaxed);
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}

fn free_entry(mut entry: StoredEntry) {
    match entry.plain_mut().and_then(crate::Entry::object_mut) {
        Some(Object::Hash(large) | Object::Set(large)) => in_steps(large.drain(), drop),
        Some(Object::List(_) | Object::Zset(_) | Object::Stream(_) | Object::Registered(_)) | None => {}
    }
}

fn in_steps<T>(all: impl Iterator<Item = T>, free: impl Fn(T)) {
    for (freed, one) in all.enumerate() {
        free(one);
        if (freed + 1) % STEP == 0 {
            std::thread::yield_now();
        }
    }
}
