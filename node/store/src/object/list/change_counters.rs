//! What has happened to a long list, as far as somebody must know who copies it from left to right while it changes.
//!
//! The copy has the list's first elements, and applies the same changes to them. At the left end that is right. At the right
//! end it is not: pops take what the list still has, pushes add what belongs far behind. Who knows how many there were of each
//! knows which elements of the copy are still good. Indices in the middle count from the left, so they are right among the good
//! elements and do no harm behind them. Which of the two it was is not kept: each that went is taken for a good one, none that came.

use super::{Change, End};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Only ever compared for equality, so the order in which they are drawn changes nothing.
static LISTS: AtomicU64 = AtomicU64::new(0);

/// Counts that wrap; those of ends have the left one first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeCounters {
    /// No other list has this number, nor this one under another key.
    list: u64,
    pushed: [u32; 2],
    popped: [u32; 2],
    /// In the middle.
    inserted: u32,
    removed: u32,
}

/// How many elements lie behind the good ones of a copy.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Spoilt {
    Exactly(u32),
    AtMost(usize),
}

impl Default for ChangeCounters {
    fn default() -> Self {
        Self { list: LISTS.fetch_add(1, Relaxed), pushed: [0; 2], popped: [0; 2], inserted: 0, removed: 0 }
    }
}

impl ChangeCounters {
    /// The list changes so.
    #[inline]
    pub(super) fn note(&mut self, change: Change<'_>) {
        let (counter, count) = match change {
            Change::Push { end, .. } => (&mut self.pushed[usize::from(end == End::Right)], 1),
            Change::Pop { end, count } => (&mut self.popped[usize::from(end == End::Right)], count),
            // Its index counts from the left: in the copy it meets the same element, a spoilt one, or none.
            Change::Set { .. } => return,
            Change::Insert { .. } => (&mut self.inserted, 1),
            Change::Remove { indices } => (&mut self.removed, indices.iter().count() as u32),
        };
        *counter = counter.wrapping_add(count);
    }

    /// Of a copy that had the first `copied` elements then: how many are good now, and how many others lie behind these.
    pub(crate) fn since(self, then: Self, copied: usize) -> Option<(usize, Spoilt)> {
        let pushed = [0, 1].map(|end| self.pushed[end].wrapping_sub(then.pushed[end]));
        let popped = [0, 1].map(|end| self.popped[end].wrapping_sub(then.popped[end]) as usize);
        let removed = self.removed.wrapping_sub(then.removed) as usize;
        let spoilt = match removed + self.inserted.wrapping_sub(then.inserted) as usize {
            0 => Spoilt::Exactly(pushed[1]),
            in_the_middle => Spoilt::AtMost(pushed[1] as usize + in_the_middle),
        };
        // One must have stayed, or what happened at one end may have reached the other.
        let stayed = copied.checked_sub(popped[0] + popped[1] + removed).filter(|stayed| *stayed > 0)?;
        (self.list == then.list).then_some((stayed + pushed[0] as usize, spoilt))
    }
}
