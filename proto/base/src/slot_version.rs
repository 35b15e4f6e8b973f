//! Slot versions: when each shard last released and acquired each slot (rule `free-on-release`). Pure.
//!
//! The moves of a slot are numbered 1, 2, 3 and so on. A shard's data stores the same record for each slot,
//! so a node can distinguish keys of an earlier ownership from current ones. Because the numbers are small,
//! neighbouring slots can share a run even if they were moved one at a time.

use crate::slot::{Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The numbers of the last moves of a slot that involved one shard. 0 means that there was no such move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotVersion {
    /// The last move that took the slot's keys from the shard, or whose copy to the shard was aborted.
    pub released: u32,
    /// The move that has brought the slot to the shard since that release.
    pub acquired: u32,
}

impl SlotVersion {
    /// The version of keys imported from an external file. No release covers them.
    pub const IMPORTED: Self = Self { released: u32::MAX, acquired: 0 };

    /// Returns the number of the later of the two moves.
    #[must_use]
    pub fn number(self) -> u32 {
        self.released.max(self.acquired)
    }

    /// Returns whether keys stored under this version are covered by the release in `current`.
    #[must_use]
    pub fn is_released_by(self, current: Self) -> bool {
        self.number() < current.released
    }
}

/// The versions of one shard's slots.
///
/// *Invariant:* only slots with a non-default version are stored, as maximal runs in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardVersions(Arc<Vec<(SlotRange, SlotVersion)>>);

impl ShardVersions {
    #[must_use]
    pub fn of(&self, slot: Slot) -> SlotVersion {
        let run = self.0.get(self.0.partition_point(|(run, _)| run.last < slot));
        run.filter(|(run, _)| run.has(slot)).map(|(_, version)| *version).unwrap_or_default()
    }

    /// Returns the runs of slots that have moved, in order.
    #[must_use]
    pub fn runs(&self) -> &[(SlotRange, SlotVersion)] {
        &self.0
    }

    /// Splits `range` into the longest runs of slots that have the same [`SlotVersion`]. The runs cover all
    /// of `range`: slots that have never moved have the default value.
    #[must_use]
    pub fn within(&self, range: SlotRange) -> Vec<(SlotRange, SlotVersion)> {
        merged(range.slots().map(|slot| (SlotRange { first: slot, last: slot }, self.of(slot))))
    }

    /// Sets the version of `range`, and returns whether anything changed.
    pub fn set(&mut self, range: SlotRange, version: SlotVersion) -> bool {
        if range.first > range.last {
            return false;
        }
        // Rewrite the existing runs that overlap or adjoin the range.
        let from = self.0.partition_point(|(old, _)| old.last.index() + 1 < range.first.index());
        let to = self.0.partition_point(|(old, _)| old.first.index() <= range.last.index() + 1);
        let old = &self.0[from..to];
        let before = old.first().zip(range.first.number().checked_sub(1).and_then(Slot::new));
        let before = before.map(|((run, version), last)| (SlotRange { last, ..*run }, *version));
        let after = old.last().zip(range.last.number().checked_add(1).and_then(Slot::new));
        let after = after.map(|((run, version), first)| (SlotRange { first, ..*run }, *version));
        let parts = [before, Some((range, version)), after].into_iter().flatten();
        let mut fresh = merged(parts.filter(|(run, _)| run.first <= run.last));
        fresh.retain(|(_, version)| *version != SlotVersion::default());
        let differs = fresh != old;
        if differs {
            Arc::make_mut(&mut self.0).splice(from..to, fresh);
        }
        differs
    }
}

impl FromIterator<(SlotRange, SlotVersion)> for ShardVersions {
    fn from_iter<I: IntoIterator<Item = (SlotRange, SlotVersion)>>(runs: I) -> Self {
        let mut versions = Self::default();
        runs.into_iter().for_each(|(range, version)| _ = versions.set(range, version));
        versions
    }
}

/// Merges neighbouring runs that have the same version. The runs must be contiguous.
fn merged(runs: impl Iterator<Item = (SlotRange, SlotVersion)>) -> Vec<(SlotRange, SlotVersion)> {
    let mut all: Vec<(SlotRange, SlotVersion)> = Vec::new();
    for (run, version) in runs {
        match all.last_mut() {
            Some((last, same)) if *same == version => last.last = run.last,
            Some(_) | None => all.push((run, version)),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot::SLOTS;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn merged_runs_match_a_per_slot_array(
            base in prop::sample::select(vec![0, SLOTS - 16]),
            steps in prop::collection::vec((0..16u16, 0..16u16, 0..3u32), 0..40),
        ) {
            let (mut versions, mut cells) = (ShardVersions::default(), [SlotVersion::default(); 16]);
            let slot = |at| Slot::new(base + at).expect("a slot");
            for (one, other, released) in steps {
                let (first, last, was) = (one.min(other), one.max(other), cells);
                let version = SlotVersion { released, acquired: 0 };
                cells[usize::from(first)..=usize::from(last)].fill(version);
                prop_assert_eq!(versions.set(SlotRange { first: slot(first), last: slot(last) }, version), cells != was);
                prop_assert!((0..16).map(|at| versions.of(slot(at))).eq(cells));
                let mut fewest = versions.within(SlotRange { first: slot(0), last: slot(15) });
                fewest.retain(|(_, version)| version.released > 0);
                prop_assert_eq!(versions.runs(), fewest);
            }
        }
    }
}
