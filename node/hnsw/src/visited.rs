//! The vertices that one search has seen. A thread reuses the bitmap, so a search costs nothing for the other vertices.

use crate::VertexId;
use std::cell::Cell;

thread_local! {
    /// All its bits are clear.
    static SPARE_BITMAP: Cell<Vec<u64>> = const { Cell::new(Vec::new()) };
}

pub(crate) struct Visited {
    bitmap: Vec<u64>,
    ids: Vec<VertexId>,
}

impl Visited {
    /// Returns an empty set for the ids below `end`.
    pub(crate) fn new(end: VertexId) -> Self {
        let mut bitmap = SPARE_BITMAP.take();
        bitmap.resize(bitmap.len().max(end.div_ceil(u64::BITS) as usize), 0);
        Self { bitmap, ids: Vec::with_capacity(256) }
    }

    /// Adds `ids`, and returns those that were new.
    #[inline]
    pub(crate) fn add(&mut self, ids: impl Iterator<Item = VertexId>) -> &[VertexId] {
        let start = self.ids.len();
        for id in ids {
            let (word, bit) = (&mut self.bitmap[(id / u64::BITS) as usize], 1 << (id % u64::BITS));
            // A branch here would be unpredictable.
            self.ids.push(id);
            self.ids.truncate(self.ids.len() - usize::from(*word & bit != 0));
            *word |= bit;
        }
        &self.ids[start..]
    }
}

impl Drop for Visited {
    fn drop(&mut self) {
        self.ids.iter().for_each(|id| self.bitmap[(id / u64::BITS) as usize] = 0);
        SPARE_BITMAP.set(std::mem::take(&mut self.bitmap));
    }
}
