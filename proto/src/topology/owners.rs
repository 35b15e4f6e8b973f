//! The owners of the slots, stored as slot ranges, as on the wire. Clones of a topology share the ranges
//! until a slot changes owner.

use crate::ids::ShardId;
use crate::slot::{SLOTS, Slot};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A range of consecutive slots with one owner, or with none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotRun {
    pub first: Slot,
    /// The last slot, not before the first.
    pub last: Slot,
    pub owner: Option<ShardId>,
}

/// Returns the slots `from..before` with `owner`, or `None` if that range is empty.
fn between(from: u16, before: u16, owner: Option<ShardId>) -> Option<SlotRun> {
    let (first, last) = (Slot::new(from)?, Slot::new(before.checked_sub(1)?)?);
    (first <= last).then_some(SlotRun { first, last, owner })
}

/// The slot ranges that have an owner.
///
/// *Invariant:* the ranges are sorted, and adjacent ranges with the same owner are merged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Owners(Arc<Vec<SlotRun>>);

impl Owners {
    pub(super) fn of(&self, slot: Slot) -> Option<ShardId> {
        let run = self.0.get(self.0.partition_point(|run| run.last < slot))?;
        run.owner.filter(|_| run.first <= slot)
    }

    pub(super) fn owned(&self) -> &[SlotRun] {
        &self.0
    }

    /// Returns all slot ranges in order, including the unowned gaps.
    pub(super) fn all(&self) -> Vec<SlotRun> {
        let (mut runs, mut next) = (Vec::new(), 0);
        for run in self.owned() {
            runs.extend(between(next, run.first.number(), None));
            runs.push(*run);
            next = run.last.number() + 1;
        }
        runs.extend(between(next, SLOTS, None));
        runs
    }

    /// Sets the owner of a range of slots, and returns whether anything changed. An invalid range is ignored.
    pub(super) fn set(&mut self, run: SlotRun) -> bool {
        if run.first > run.last || run.last.number() >= SLOTS {
            return false;
        }
        let (begin, end) = (run.first.number(), run.last.number() + 1);
        // Rewrite the stored ranges that overlap or adjoin the new one.
        let from = self.0.partition_point(|old| old.last.number() + 1 < begin);
        let to = self.0.partition_point(|old| old.first.number() <= end);
        let old = &self.0[from..to];
        let before = old.first().and_then(|old| between(old.first.number(), begin, old.owner));
        let after = old.last().and_then(|old| between(end, old.last.number() + 1, old.owner));
        let mut fresh: Vec<SlotRun> = Vec::new();
        for part in [before, Some(run), after].into_iter().flatten() {
            match fresh.last_mut() {
                Some(last) if last.owner == part.owner => last.last = part.last,
                Some(_) | None => fresh.push(part),
            }
        }
        fresh.retain(|part| part.owner.is_some());
        let differs = fresh != old;
        if differs {
            Arc::make_mut(&mut self.0).splice(from..to, fresh);
        }
        differs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn merged_runs_match_a_per_slot_array(
            base in prop::sample::select(vec![0, SLOTS - 16]),
            steps in prop::collection::vec((0..16u16, 0..=16u16, prop::option::of(0..3u8)), 0..40),
        ) {
            let (mut owners, mut cells) = (Owners::default(), [None; 16]);
            for (from, before, owner) in steps {
                let (owner, was) = (owner.map(|byte| ShardId([byte; 20])), cells);
                let Some(run) = between(base + from, base + before, owner) else { continue };
                cells[usize::from(from)..usize::from(before)].fill(owner);
                prop_assert_eq!(owners.set(run), cells != was);
                prop_assert!((base..base + 16).filter_map(Slot::new).map(|slot| owners.of(slot)).eq(cells));
                let all = owners.all();
                prop_assert!(all.windows(2).all(|two| two[0].owner != two[1].owner && two[0].last < two[1].first));
                prop_assert_eq!(all.iter().map(|run| run.last.number() + 1 - run.first.number()).sum::<u16>(), SLOTS);
            }
        }
    }
}
