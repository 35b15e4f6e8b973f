//! How full the allocator's pages are, judged from the addresses and sizes of the store's blocks. Pure.
//!
//! mimalloc keeps blocks of one size in a page, and can free a page only when all its blocks are free. It
//! cannot tell another thread how full a page is, so compaction counts for itself. A wrong count costs a
//! needless move or leaves a page in use; it never affects the data.

use hashbrown::HashMap;

/// mimalloc's kinds of pages: the largest block in each, and the size of the page, which is also its
/// alignment. A larger block has pages of its own.
const PAGE_KINDS: [(usize, usize); 3] = [(10 << 10, 64 << 10), (80 << 10, 512 << 10), (512 << 10, 4 << 20)];

/// A page is sparse if at most this many sixteenths of it are used. mimalloc does not allocate from a page
/// that is fuller than 14 sixteenths.
const SPARSE_SIXTEENTHS_MAX: usize = 13;

/// One of the allocator's pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AllocatorPage {
    start: usize,
    bytes: usize,
}

impl AllocatorPage {
    /// Returns the page of the block of `bytes` at `address`, unless the block shares no page with others.
    #[inline]
    fn of(address: usize, bytes: usize) -> Option<Self> {
        let (_, page_bytes) =
            PAGE_KINDS.into_iter().find(|(block_max, _)| (1..=*block_max).contains(&bytes))?;
        Some(Self { start: address & !(page_bytes - 1), bytes: page_bytes })
    }
}

/// The bytes in use in each page.
#[derive(Debug)]
pub(super) struct Census(HashMap<AllocatorPage, usize, foldhash::fast::FixedState>);

impl Census {
    /// Creates a census that need not grow while it counts a heap of `heap_bytes`.
    pub(super) fn new(heap_bytes: usize) -> Self {
        Self(HashMap::with_capacity_and_hasher(heap_bytes / PAGE_KINDS[0].1, Default::default()))
    }

    /// Counts the block of `bytes` at `address`.
    #[inline]
    pub(super) fn count(&mut self, address: usize, bytes: usize) {
        if let Some(page) = AllocatorPage::of(address, bytes) {
            *self.0.entry(page).or_default() += bytes;
        }
    }

    /// Ends the count. Keeps only the sparse pages, and returns their unused bytes.
    pub(super) fn select_sparse(&mut self) -> usize {
        self.0.retain(|page, used| *used <= page.bytes / 16 * SPARSE_SIXTEENTHS_MAX);
        self.0.iter().map(|(page, used)| page.bytes - used).sum()
    }

    /// Returns whether the block is in a page that is to be emptied.
    #[inline]
    pub(super) fn is_in_sparse_page(&self, address: usize, bytes: usize) -> bool {
        AllocatorPage::of(address, bytes).is_some_and(|page| self.0.contains_key(&page))
    }

    /// Records that a block has moved to `address`. The allocator fills that page before it takes the next,
    /// so the page is no longer to be emptied.
    pub(super) fn note_destination(&mut self, address: usize, bytes: usize) {
        if let Some(page) = AllocatorPage::of(address, bytes) {
            self.0.remove(&page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: usize = 64 << 10;

    #[test]
    fn a_sparse_page_is_emptied_until_it_receives_a_block() {
        let mut census = Census::new(0);
        for (page, blocks) in [(1, 64), (2, 53), (3, 52), (4, 1)] {
            (0..blocks).for_each(|block| census.count(page * SMALL + block * 1024, 1024));
        }
        assert_eq!(census.select_sparse(), (12 + 63) * 1024);
        let sparse =
            |census: &Census| [1, 2, 3, 4, 5].map(|page| census.is_in_sparse_page(page * SMALL, 1024));
        assert_eq!(sparse(&census), [false, false, true, true, false]);
        census.note_destination(3 * SMALL + 60 * 1024, 1024);
        assert_eq!(sparse(&census), [false, false, false, true, false]);
    }

    #[test]
    fn larger_blocks_are_counted_in_larger_pages_and_the_largest_in_none() {
        let mut census = Census::new(0);
        (0..8).for_each(|block| census.count((8 + block) * SMALL, SMALL));
        census.count(16 * SMALL, SMALL);
        census.count(64 * SMALL, 1 << 20);
        census.count(8, 0);
        assert_eq!(census.select_sparse(), 7 * SMALL);
        assert!(census.is_in_sparse_page(23 * SMALL, SMALL) && !census.is_in_sparse_page(15 * SMALL, SMALL));
    }
}
