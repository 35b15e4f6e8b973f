//! What has happened to a long list, as far as somebody must know who copies it from left to right while it changes.
//!
//! The copy has the list's first elements, and applies the same changes to them. At the left end that is right. At the right
//! end it is not: pops take what the list still has, pushes add what belongs far behind. Who knows how many there were of each
//! knows which elements of the copy are still good. Once elements have come or gone in the middle nobody does.

use super::{Change, End};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Only ever compared for equality, so the order in which they are drawn changes nothing.
static LISTS: AtomicU64 = AtomicU64::new(0);

/// Counts that wrap; those of ends have the left one first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wear {
    /// No other list has this number, nor this one under another key.
    list: u64,
    pushed: [u32; 2],
    popped: [u32; 2],
    in_the_middle: u32,
}

impl Default for Wear {
    fn default() -> Self {
        Self { list: LISTS.fetch_add(1, Relaxed), pushed: [0; 2], popped: [0; 2], in_the_middle: 0 }
    }
}

impl Wear {
    /// The list changes so.
    #[inline]
    pub(super) fn note(&mut self, change: Change<'_>) {
        let (counter, count) = match change {
            Change::Push { end, .. } => (&mut self.pushed[usize::from(end == End::Right)], 1),
            Change::Pop { end, count } => (&mut self.popped[usize::from(end == End::Right)], count),
            // Its index counts from the left: in the copy it meets the same element, a spoilt one, or none.
            Change::Set { .. } => return,
            Change::Insert { .. } | Change::Remove { .. } => (&mut self.in_the_middle, 1),
        };
        *counter = counter.wrapping_add(count);
    }

    /// Of a copy that had the first `copied` elements then: how many are good now, and how many others lie behind these.
    pub(crate) fn since(self, then: Self, copied: usize) -> Option<(usize, u32)> {
        let pushed = [0, 1].map(|end| self.pushed[end].wrapping_sub(then.pushed[end]));
        let popped = [0, 1].map(|end| self.popped[end].wrapping_sub(then.popped[end]) as usize);
        // One must have stayed, or what happened at one end may have reached the other.
        let stayed = copied.checked_sub(popped[0] + popped[1]).filter(|stayed| *stayed > 0)?;
        ((self.list, self.in_the_middle) == (then.list, then.in_the_middle))
            .then_some((stayed + pushed[0] as usize, pushed[1]))
    }
}
