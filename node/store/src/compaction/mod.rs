//! Moves entries, tables and large collections out of sparsely used pages, so that the allocator can return
//! those pages.
//!
//! A page holds blocks of one size, and stays resident while one of them is in use. Without compaction, a
//! mass deletion or values that change their sizes leave several times the data resident.
//!
//! A [`Pass`] walks all tables twice, in short steps under one lane's lock each. The first walk counts how
//! full each page is, and the second copies the blocks of sparse pages to new allocations.
//!
//! A move changes an address and nothing else. Every entry keeps its bucket, its size and its access stamp,
//! so scans, slot streams, WATCH, the expiry index and the log cannot notice it. Tables may change between
//! two steps; the pass then misses some blocks or visits them twice.
//!
//! Nothing is logged, and replicas compact by themselves. A pass needs about 0.05% of the heap for its
//! counts, and does not move the contents of streams. An allocator of our own would give exact
//! counts and finer size classes, but need much more `unsafe` code.
//!
//! Revisit the counting walk if the allocator reports the use of its pages to any thread.

mod census;

use super::Lanes;
use super::entries::TableCursor;
use super::lane::Lane;
use super::raw::{StoredEntry, class};
use capstan_node_datatype::memory;
use census::Census;

/// A step ends when it has visited this many blocks and slots.
const STEP_WORK: usize = 256;
/// Copying this many bytes counts as much as visiting one block.
const BYTES_PER_WORK: usize = 512;

/// What a [`Pass`] does with the blocks that it visits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Counting,
    Moving,
}

/// Whether a [`Pass`] needs further steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    More,
    Done,
}

/// How many blocks a [`Pass`] has considered for a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub moved: u64,
    /// Blocks that stayed where they were.
    pub kept: u64,
    /// The part of `moved` that is entries.
    pub moved_entries: u64,
    /// The part of `kept` that is entries.
    pub kept_entries: u64,
}

/// Visits blocks for a [`Pass`]: counts them in the first walk, and may move them in the second.
#[derive(Debug)]
pub(crate) struct Relocator {
    phase: Phase,
    census: Census,
    counts: Counts,
    /// The work of the current step so far.
    work: usize,
}

impl Relocator {
    /// Returns whether the current step may visit further blocks.
    pub(crate) const fn has_budget(&self) -> bool {
        self.work < STEP_WORK
    }

    /// Counts the work of passing over a place that has no block.
    pub(crate) const fn skip(&mut self) {
        self.work += 1;
    }

    /// Visits an entry, but not the large collection that it may point to.
    pub(crate) fn visit_entry(&mut self, entry: &mut StoredEntry) {
        let before = self.counts;
        self.visit(entry.address(), entry.block_bytes(), || {
            entry.relocate();
            entry.address()
        });
        self.counts.moved_entries += self.counts.moved - before.moved;
        self.counts.kept_entries += self.counts.kept - before.kept;
    }

    /// Visits the allocation of a boxed value.
    pub(crate) fn visit_box<T: Default>(&mut self, boxed: &mut Box<T>) {
        self.visit((&raw const **boxed).addr(), class(size_of::<T>()), || {
            let moved = Box::new(std::mem::take(&mut **boxed));
            drop(std::mem::replace(boxed, moved));
            (&raw const **boxed).addr()
        });
    }

    /// Visits the allocation of a boxed slice.
    pub(crate) fn visit_slice<T>(&mut self, slice: &mut Box<[T]>) {
        self.visit(slice.as_ptr().addr(), class(size_of_val(&**slice)), || {
            let mut moved = Vec::with_capacity(slice.len());
            moved.append(&mut std::mem::take(slice).into_vec());
            *slice = moved.into_boxed_slice();
            slice.as_ptr().addr()
        });
    }

    /// Visits the allocation of a vector, which keeps its capacity.
    pub(crate) fn visit_vec<T>(&mut self, items: &mut Vec<T>) {
        self.visit(items.as_ptr().addr(), class(items.capacity() * size_of::<T>()), || {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
            items.as_ptr().addr()
        });
    }

    /// Visits the block of `bytes` at `address`. `relocate` allocates a new block, then frees the old one,
    /// and returns the new address.
    #[inline]
    pub(crate) fn visit(&mut self, address: usize, bytes: usize, relocate: impl FnOnce() -> usize) {
        self.work += 1;
        match self.phase {
            Phase::Counting => self.census.count(address, bytes),
            Phase::Moving if self.census.is_in_sparse_page(address, bytes) => {
                self.census.note_destination(relocate(), bytes);
                self.counts.moved += 1;
                self.work += bytes / BYTES_PER_WORK;
            }
            Phase::Moving => self.counts.kept += 1,
        }
    }
}

impl memory::Relocator for Relocator {
    fn has_budget(&self) -> bool {
        Self::has_budget(self)
    }

    fn visit_block(&mut self, address: usize, bytes: usize, relocate: &mut dyn FnMut() -> usize) {
        self.visit(address, bytes, relocate);
    }
}

/// Where a walk continues.
#[derive(Debug, Clone, Copy, Default)]
struct Cursor {
    lane: usize,
    /// The index among the lane's slots.
    slot: usize,
    within_table: TableCursor,
}

/// One compaction of all lanes.
#[derive(Debug)]
pub struct Pass {
    relocator: Relocator,
    cursor: Cursor,
    /// Nothing is moved unless the sparse pages have at least this many unused bytes.
    gain_bytes_min: usize,
}

impl Pass {
    /// Prepares a pass over a heap of about `heap_bytes`, which moves blocks only if that may free
    /// `gain_bytes_min`.
    #[must_use]
    pub fn new(heap_bytes: usize, gain_bytes_min: usize) -> Self {
        let census = Census::new(heap_bytes);
        let relocator = Relocator { phase: Phase::Counting, census, counts: Counts::default(), work: 0 };
        Self { relocator, cursor: Cursor::default(), gain_bytes_min }
    }

    #[must_use]
    pub const fn counts(&self) -> Counts {
        self.relocator.counts
    }

    /// Works for some tens of microseconds in one lane. Skips the rest of a lane that a long command holds.
    pub fn step(&mut self, lanes: &Lanes) -> Progress {
        if self.cursor.lane < lanes.count() {
            let progress =
                lanes.enter_briefly(self.cursor.lane).map_or(Progress::Done, |mut lane| self.walk(&mut lane));
            if progress == Progress::Done {
                self.cursor = Cursor { lane: self.cursor.lane + 1, ..Cursor::default() };
            }
            return Progress::More;
        }
        if self.relocator.phase == Phase::Moving
            || self.relocator.census.select_sparse() < self.gain_bytes_min
        {
            return Progress::Done;
        }
        (self.relocator.phase, self.cursor) = (Phase::Moving, Cursor::default());
        Progress::More
    }

    /// Visits the next blocks of `lane`, and returns whether the lane has more.
    fn walk(&mut self, lane: &mut Lane) -> Progress {
        self.relocator.work = 0;
        while self.relocator.has_budget() {
            let Some(table) = lane.slots.get_mut(self.cursor.slot) else { return Progress::Done };
            self.relocator.work += 1;
            match table.entries.visit_blocks(self.cursor.within_table, &mut self.relocator) {
                Some(next) => self.cursor.within_table = next,
                None => {
                    (self.cursor.slot, self.cursor.within_table) =
                        (self.cursor.slot + 1, TableCursor::default())
                }
            }
        }
        Progress::More
    }
}

#[cfg(test)]
mod tests;
