//! Slot versions: when each shard last released and acquired each slot (rule `free-on-release`). It does no
//! I/O.
//!
//! The moves of a slot are numbered 1, 2, 3 and so on. A shard's data stores the same record for each slot,
//! so a node can distinguish keys of an earlier ownership from current ones. Because the numbers are small,
//! neighbouring slots can be stored as one range even if they were moved one at a time. The state's version
//! would leave one row for each slot. The rows stay until their shard is removed.
//!
//! Keys in a slot that a shard does not own may be leftovers of a migration, which must never be served
//! again, or the only copy, after an import or DELSLOTS. A timer would free the only copy, and be too late
//! for a slot that returns. Open slots are no record either, because any tool can close one.
//!
//! Revisit the rows if they come to dominate the cluster state. They could be dropped once every member has
//! confirmed them, and old dumps refused.

use crate::slot::{Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Records when one shard last lost and last gained a slot. A slot's moves between shards are numbered from
/// 1; each field is such a number, or 0 if there was no such move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotVersion {
    /// The number of the last move that took the slot's keys from the shard, or that was aborted while
    /// copying them to the shard.
    pub released: u32,
    /// The number of the move that brought the slot to the shard after the move in `released`.
    pub acquired: u32,
}

impl SlotVersion {
    /// The slot version of keys imported from an external file. It is the highest possible, so no release of
    /// the slot frees these keys.
    pub const IMPORTED: Self = Self { released: u32::MAX, acquired: 0 };

    /// Returns the number of the later of the two moves.
    #[must_use]
    pub fn number(self) -> u32 {
        self.released.max(self.acquired)
    }

    /// Returns whether keys stored under this slot version may be freed: `current`, the slot's version in the
    /// cluster state, records a later release.
    #[must_use]
    pub fn is_released_by(self, current: Self) -> bool {
        self.number() < current.released
    }
}

/// The [`SlotVersion`] of each slot, for one shard.
///
/// *Invariant:* only slots with a non-default value are stored, as sorted ranges. Adjacent ranges with equal
/// values are merged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardVersions(Arc<Vec<(SlotRange, SlotVersion)>>);

impl ShardVersions {
    #[must_use]
    pub fn of(&self, slot: Slot) -> SlotVersion {
        let run = self.0.get(self.0.partition_point(|(run, _)| run.last < slot));
        run.filter(|(run, _)| run.has(slot)).map(|(_, version)| *version).unwrap_or_default()
    }

    /// Returns the ranges of slots that the shard has ever released or acquired, in order, each with its
    /// `SlotVersion`.
    #[must_use]
    pub fn runs(&self) -> &[(SlotRange, SlotVersion)] {
        &self.0
    }

    /// Splits `range` into the longest subranges whose slots have the same [`SlotVersion`]. They cover all of
    /// `range`: slots that have never moved have the default value.
    #[must_use]
    pub fn within(&self, range: SlotRange) -> Vec<(SlotRange, SlotVersion)> {
        merged(range.slots().map(|slot| (SlotRange { first: slot, last: slot }, self.of(slot))))
    }

    /// Sets the `SlotVersion` of the slots in `range`, and returns whether anything changed.
    pub fn set(&mut self, range: SlotRange, version: SlotVersion) -> bool {
        if range.first > range.last {
            return false;
        }
        // Rewrite the stored ranges that overlap or adjoin `range`.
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

/// Merges neighbouring slot ranges that have the same `SlotVersion`. `runs` must be in order, without gaps.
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
