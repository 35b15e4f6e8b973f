//! The table behind a large hash, set or sorted set: keys with values, packed into pages, and an index by
//! key.
//!
//! An element's [`ElementId`] is its page and its cell in that page. It stays the same while the table grows,
//! and when the element's value changes. A new element takes a free cell if there is one.
//!
//! # Invariants
//!
//! * An id only ever decreases. A table that has become sparse moves its last elements into free cells, a few
//!   with each removal. So a scan from the highest id downwards finds every element that exists throughout.
//! * The last page is not empty.
//! * `open_pages` names every page before the last that has a free cell.
//!
//! # Why pages
//!
//! An allocation for each element would cost 8 bytes for its pointer, and up to 15 for rounding. A table of
//! pointers is also rebuilt in one step, which stalls the lane and restarts every scan and copy. In return, a
//! lookup here has one more dependent read, and a change of length moves the rest of a page, at most 16 KiB.
//! Only the list of pages and a hash's heap of deadlines still grow by doubling.
//!
//! Pages are not hash buckets: all would grow through the size classes together and leave fragments, and a
//! sorted set would store each member twice, because a split moves elements. Filling each hole at once would
//! double the cost of a removal from a sorted set.

mod index;
mod page;
#[cfg(test)]
mod tests;

pub(crate) use page::{Element, Page};

use super::Places;
use super::blocks::Relocatable;
use crate::compaction::Relocator;
use crate::hash::Hasher;
use capstan_node_resp::key::same;
use index::Index;
use page::CELLS;

/// A table gets its index when it has more elements than this. Until then a lookup compares all keys.
const UNINDEXED_MAX: usize = 16;
/// A table is sparse if it has more than this many cells for each element.
const CELLS_PER_ELEMENT_MAX: usize = 3;
/// The number of elements whose keys are prefetched together when a part of the index is rebuilt.
const REHASH_BATCH: usize = 32;
/// A table whose pages take at most this many bytes is assumed to stay in the processor's cache.
const CACHED_BYTES_MAX: usize = 256 * 1024;

/// Identifies an element within its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct ElementId(u32);

impl ElementId {
    /// Returns the id of `cell` in `page`, or `None` if it is beyond [`ELEMENTS_MAX`](super::ELEMENTS_MAX).
    fn new(page: usize, cell: usize) -> Option<Self> {
        Self::at(page * CELLS + cell)
    }

    /// Returns the id for an index of [`Places`].
    pub(super) fn at(place: usize) -> Option<Self> {
        u32::try_from(place).ok().map(Self)
    }

    /// Returns the id as an index of [`Places`].
    pub(super) const fn place(self) -> usize {
        self.0 as usize
    }

    const fn page(self) -> usize {
        self.place() / CELLS
    }

    const fn cell(self) -> usize {
        self.place() % CELLS
    }
}

/// The result of looking up a key that exists. It is valid until the table changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Found {
    pub(super) id: ElementId,
    hash: u64,
}

/// The result of looking up a key that does not exist.
#[derive(Debug, Clone, Copy)]
pub(super) struct Missing {
    hash: u64,
}

/// Reports that an element was moved to a lower id.
#[derive(Debug, Clone, Copy)]
pub(super) struct Renumbered {
    pub(super) from: ElementId,
    pub(super) to: ElementId,
}

/// An unordered table of byte strings, each with a value that may be empty.
#[derive(Debug)]
pub struct Table {
    pages: Vec<Page>,
    /// The numbers of pages that have a free cell. It may also name pages that are full or gone.
    open_pages: Vec<u32>,
    index: Option<Index>,
    hasher: Hasher,
    len: usize,
    /// The sum of `Page::memory`.
    page_bytes: usize,
    /// Identifies this table, so that a scan or copy notices when another table replaces it.
    serial: u32,
}

impl Clone for Table {
    fn clone(&self) -> Self {
        let (pages, open_pages, index) = (self.pages.clone(), self.open_pages.clone(), self.index.clone());
        Self {
            pages,
            open_pages,
            index,
            len: self.len,
            page_bytes: self.page_bytes,
            ..Self::new(&self.hasher)
        }
    }
}

impl Table {
    #[must_use]
    pub(super) fn new(hasher: &Hasher) -> Self {
        let (serial, hasher) = (hasher.next_serial(), hasher.clone());
        Self { pages: Vec::new(), open_pages: Vec::new(), index: None, hasher, len: 0, page_bytes: 0, serial }
    }

    /// Empties the table and returns its pages, for a caller that frees them a few at a time.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Page> + use<> {
        let empty = Self::new(&self.hasher);
        std::mem::replace(self, empty).pages.into_iter()
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the bytes allocated on the heap.
    #[must_use]
    pub fn memory(&self) -> usize {
        let lists = self.pages.capacity() * size_of::<Page>() + self.open_pages.capacity() * size_of::<u32>();
        lists + self.page_bytes + self.index.as_ref().map_or(0, Index::memory)
    }

    pub(super) const fn serial(&self) -> u32 {
        self.serial
    }

    /// Returns the element with `id`, or `None` if that cell is free.
    #[inline]
    pub(super) fn element(&self, id: ElementId) -> Option<Element<'_>> {
        element(&self.pages, id)
    }

    /// Returns the key of the element with `id`, which must exist.
    #[inline]
    pub(super) fn key(&self, id: ElementId) -> &[u8] {
        self.element(id).unwrap_or_default().0
    }

    /// Prefetches the elements with `ids`, unless the table is small enough to be in the cache anyway.
    #[inline]
    pub(super) fn prefetch(&self, ids: impl Iterator<Item = ElementId> + Clone) {
        if self.page_bytes > CACHED_BYTES_MAX {
            prefetch(&self.pages, ids);
        }
    }

    /// Prefetches for elements that will be removed one at a time, in the order of `ids`.
    ///
    /// A removal needs the page's offsets, the record and the index, and each address comes from the one
    /// before. So with a call before each removal, an element passes through one stage per call.
    #[inline]
    pub(super) fn prefetch_removals(&self, mut ids: impl Iterator<Item = ElementId>) {
        let Some(index) = self.index.as_ref().filter(|_| self.page_bytes > CACHED_BYTES_MAX) else { return };
        if let Some(id) = ids.next() {
            index.prefetch(self.hasher.hash(self.key(id)));
        }
        let mut cells = ids.filter_map(|id| Some((self.pages.get(id.page())?, id.cell())));
        if let Some((page, cell)) = cells.next() {
            page.prefetch_record(cell);
        }
        if let Some((page, cell)) = cells.next() {
            page.prefetch_offsets(cell);
        }
    }

    /// Looks up `key`, and returns its value too.
    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Result<(Found, &[u8]), Missing> {
        let (hash, mut value) = (self.hasher.hash(key), &[][..]);
        let mut has_key = |id| {
            let found = self.element(id).filter(|(there, _)| same(there, key));
            found.map(|(_, there)| value = there).is_some()
        };
        let id = match &self.index {
            Some(index) => index.find(hash, has_key),
            None => (0..UNINDEXED_MAX as u32).map(ElementId).find(|id| has_key(*id)),
        };
        id.map(|id| (Found { id, hash }, value)).ok_or(Missing { hash })
    }

    /// Returns the value of `key`.
    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.find(key).ok().map(|(_, value)| value)
    }

    /// Adds an element whose key was `missing`. Returns `None` if no id is left, which commands rule out with
    /// [`ensure_room`](super::ensure_room).
    pub(super) fn insert(&mut self, missing: Missing, new: Element<'_>) -> Option<ElementId> {
        let id = self.free_id()?;
        if id.page() == self.pages.len() {
            if self.pages.is_empty() {
                // Many tables never need a second page.
                self.pages.reserve_exact(1);
            }
            self.pages.push(Page::default());
        }
        self.change_page(id, |page, cell| page.insert(cell, new));
        self.len += 1;
        let rehash = |ids: &[ElementId]| hashes(&self.pages, &self.hasher, ids);
        if let Some(index) = &mut self.index {
            index.insert(missing.hash, id, &rehash);
        } else if self.len > UNINDEXED_MAX {
            let all: Vec<_> = self.iter().map(|(id, (key, _))| (self.hasher.hash(key), id)).collect();
            self.index = Some(Index::of(&all));
        }
        Some(id)
    }

    /// Replaces the value of an element.
    pub(super) fn set_value(&mut self, found: Found, value: &[u8]) {
        self.change_page(found.id, |page, cell| page.set_value(cell, value));
    }

    /// Removes an element. Other elements may then get new ids, and `renumbered` is called after each of
    /// them.
    pub(super) fn remove(&mut self, found: Found, mut renumbered: impl FnMut(&Self, Renumbered)) {
        let page = found.id.page();
        if self.pages[page].free_cell().is_none() && page + 1 < self.pages.len() {
            self.open_pages.push(page as u32);
        }
        self.change_page(found.id, Page::remove);
        self.len -= 1;
        if let Some(index) = &mut self.index {
            index.remove(found.hash, found.id, &|ids| hashes(&self.pages, &self.hasher, ids));
        }
        self.drop_empty_pages();
        // One removal lowers the allowed number of cells by this much, so this many moves keep pace.
        for _ in 0..CELLS_PER_ELEMENT_MAX {
            let is_sparse = self.pages.len() > 1 && self.places() > self.len * CELLS_PER_ELEMENT_MAX;
            let Some(moved) = is_sparse.then(|| self.move_last_element()).flatten() else { break };
            renumbered(self, moved);
        }
    }

    /// Iterates over all elements, in the order of their ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ElementId, Element<'_>)> {
        let ids = (0..self.places()).filter_map(ElementId::at);
        ids.filter_map(|id| Some((id, self.element(id)?)))
    }

    /// Returns an id for a new element: a free cell, or else the first cell of a new page.
    #[inline]
    fn free_id(&mut self) -> Option<ElementId> {
        let in_last_page =
            |pages: &[Page]| ElementId::new(pages.len().checked_sub(1)?, pages.last()?.free_cell()?);
        self.free_id_before_last_page()
            .or_else(|| in_last_page(&self.pages))
            .or_else(|| ElementId::new(self.pages.len(), 0))
    }

    #[inline]
    fn free_id_before_last_page(&mut self) -> Option<ElementId> {
        let earlier = self.pages.split_last().map_or(&[][..], |(_, earlier)| earlier);
        loop {
            let page = *self.open_pages.last()? as usize;
            if let Some(cell) = earlier.get(page).and_then(Page::free_cell) {
                if earlier[page].has_one_free_cell() {
                    self.open_pages.pop();
                }
                return ElementId::new(page, cell);
            }
            self.open_pages.pop();
        }
    }

    /// Moves the element with the highest id into a free cell of an earlier page.
    fn move_last_element(&mut self) -> Option<Renumbered> {
        let from = ElementId::at(self.places().checked_sub(1)?)?;
        let to = self.free_id_before_last_page()?;
        let [target, source] = self.pages.get_disjoint_mut([to.page(), from.page()]).ok()?;
        self.page_bytes -= target.memory() + source.memory();
        target.move_from(to.cell(), source, from.cell());
        self.page_bytes += target.memory() + source.memory();
        let hash = self.hasher.hash(self.key(to));
        self.index.iter_mut().for_each(|index| index.renumber(hash, from, to));
        self.drop_empty_pages();
        Some(Renumbered { from, to })
    }

    /// Drops the empty pages at the end.
    #[inline]
    fn drop_empty_pages(&mut self) {
        while self.pages.pop_if(|page| page.is_empty()).is_some() {
            if self.open_pages.len() > 2 * self.pages.len() {
                self.open_pages.retain(|page| (*page as usize) < self.pages.len());
            }
            release_spare_capacity(&mut self.open_pages);
            release_spare_capacity(&mut self.pages);
        }
    }

    /// Calls `change` with the page and the cell of `id`, and updates the memory count.
    #[inline]
    fn change_page(&mut self, id: ElementId, change: impl FnOnce(&mut Page, usize)) {
        let page = &mut self.pages[id.page()];
        self.page_bytes -= page.memory();
        change(page, id.cell());
        self.page_bytes += page.memory();
    }
}

#[inline]
fn element(pages: &[Page], id: ElementId) -> Option<Element<'_>> {
    pages.get(id.page())?.get(id.cell())
}

/// Prefetches the records of `ids` in two stages, so that the cache misses of each stage overlap.
#[inline]
fn prefetch(pages: &[Page], ids: impl Iterator<Item = ElementId> + Clone) {
    let cells = ids.filter_map(|id| Some((pages.get(id.page())?, id.cell())));
    cells.clone().for_each(|(page, cell)| page.prefetch_offsets(cell));
    cells.for_each(|(page, cell)| page.prefetch_record(cell));
}

/// Returns the hashes of the keys of `ids`.
fn hashes(pages: &[Page], hasher: &Hasher, ids: &[ElementId]) -> Vec<u64> {
    let mut hashes = Vec::with_capacity(ids.len());
    for batch in ids.chunks(REHASH_BATCH) {
        prefetch(pages, batch.iter().copied());
        hashes.extend(batch.iter().map(|id| hasher.hash(element(pages, *id).unwrap_or_default().0)));
    }
    hashes
}

/// Shrinks a vector that uses less than a quarter of its capacity.
pub(super) fn release_spare_capacity<T>(items: &mut Vec<T>) {
    if items.len() < items.capacity() / 4 {
        items.shrink_to(items.len() + items.len() / 2);
    }
}

impl Relocatable for Table {
    fn steps(&self) -> usize {
        self.pages.len() + self.index.as_ref().map_or(0, Index::steps)
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        if step == 0 {
            relocator.visit_vec(&mut self.pages);
            relocator.visit_vec(&mut self.open_pages);
        }
        match step.checked_sub(self.pages.len()).zip(self.index.as_mut()) {
            Some((segment, index)) => index.visit_step(segment, relocator),
            None => self.pages[step].visit(relocator),
        }
    }
}

impl<'a> Places for &'a Table {
    type Item = Element<'a>;

    fn count(self) -> usize {
        self.len
    }

    #[inline]
    fn places(self) -> usize {
        let last_cell = self.pages.last().and_then(Page::last_cell);
        last_cell.map_or(0, |cell| (self.pages.len() - 1) * CELLS + cell + 1)
    }

    #[inline]
    fn at_place(self, place: usize) -> Option<Element<'a>> {
        let id = ElementId::at(place)?;
        let page = self.pages.get(id.page())?;
        page.prefetch_likely_record(id.cell());
        page.get(id.cell())
    }

    fn each(self, show: impl FnMut(Self::Item)) {
        self.iter().map(|(_, element)| element).for_each(show);
    }

    /// Returns a number that changes when another table replaces this one, which tells a scan that its cursor
    /// is stale. It also differs between processes, because after a failover a client may continue its scan
    /// on the new primary, whose table has another order.
    fn layout_tag(self) -> Option<u16> {
        Some(self.hasher.tag(self.serial))
    }
}
