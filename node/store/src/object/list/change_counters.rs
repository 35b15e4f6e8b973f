//! Counts the changes to a large list, so that it can be copied from left to right while it changes.
//!
//! The copy has a prefix of the list and applies the same changes to it. That is correct at the left end, but
//! not at the right: there a pop removes an element that the list still has, and a push adds one that belongs
//! much further right. The numbers of pushes and pops show which elements of the copy are still valid.
//!
//! Indexes in the middle count from the left, so they are correct within the valid prefix and harmless beyond
//! it. The counters do not record which case applied, so they are conservative: every removed element is
//! assumed to have been valid, and no inserted one is.

use super::{Change, End};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The source of list ids. Ids are only compared for equality, so their order does not matter.
static NEXT_LIST_ID: AtomicU64 = AtomicU64::new(0);

/// Wrapping counters of a list's changes, which let a copy in progress tell which of its elements are still
/// right. The arrays are `[left, right]`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeCounters {
    /// A unique id. A list gets a new one when it moves to another key.
    list: u64,
    pushed: [u32; 2],
    popped: [u32; 2],
    /// The number of elements inserted by index. `removed` is the number removed by index.
    inserted: u32,
    removed: u32,
}

/// The number of wrong elements at the end of a partly copied list, which changes during the copy have put
/// there. They must be removed before the copy continues.
#[derive(Debug, Clone, Copy)]
pub(crate) enum InvalidTail {
    Exactly(u32),
    AtMost(usize),
}

impl Default for ChangeCounters {
    fn default() -> Self {
        Self {
            list: NEXT_LIST_ID.fetch_add(1, Relaxed),
            pushed: [0; 2],
            popped: [0; 2],
            inserted: 0,
            removed: 0,
        }
    }
}

impl ChangeCounters {
    /// Counts `change`.
    #[inline]
    pub(super) fn note(&mut self, change: Change<'_>) {
        let (counter, count) = match change {
            Change::Push { end, .. } => (&mut self.pushed[usize::from(end == End::Right)], 1),
            Change::Pop { end, count } => (&mut self.popped[usize::from(end == End::Right)], count),
            // No count is needed: the index is from the left, so in a partial copy of the list it hits the
            // same element, one that will be removed anyway, or none.
            Change::Set { .. } => return,
            Change::Insert { .. } => (&mut self.inserted, 1),
            Change::Remove { indices } => (&mut self.removed, indices.iter().count() as u32),
        };
        *counter = counter.wrapping_add(count);
    }

    /// Works out the state of a partial copy, which had the list's first `copied` elements when the counters
    /// were `then`, and has applied all changes since. Returns how many of its leading elements are right and
    /// how many wrong ones follow, or `None` if the copy must start again.
    pub(crate) fn since(self, then: Self, copied: usize) -> Option<(usize, InvalidTail)> {
        let pushed = [0, 1].map(|end| self.pushed[end].wrapping_sub(then.pushed[end]));
        let popped = [0, 1].map(|end| self.popped[end].wrapping_sub(then.popped[end]) as usize);
        let removed = self.removed.wrapping_sub(then.removed) as usize;
        let spoilt = match removed + self.inserted.wrapping_sub(then.inserted) as usize {
            0 => InvalidTail::Exactly(pushed[1]),
            in_the_middle => InvalidTail::AtMost(pushed[1] as usize + in_the_middle),
        };
        // At least one copied element must remain. Otherwise the pops at one end of the copy may have removed
        // elements that were pushed at the other.
        let stayed = copied.checked_sub(popped[0] + popped[1] + removed).filter(|stayed| *stayed > 0)?;
        (self.list == then.list).then_some((stayed + pushed[0] as usize, spoilt))
    }
}
