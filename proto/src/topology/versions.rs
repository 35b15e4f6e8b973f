//! The slot versions of all shards, and the rows of the cluster state that change them. It does no I/O.

use super::Row;
use crate::ids::ShardId;
use crate::slot::SlotRange;
use capstan_base::slot_version::{ShardVersions, SlotVersion};
use std::collections::BTreeMap;
use std::sync::Arc;

/// For each shard, when it last released and acquired each slot. A shard that has never done either has no
/// entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotVersions(Arc<BTreeMap<ShardId, ShardVersions>>);

impl SlotVersions {
    /// Returns when `shard` last released and acquired each slot.
    #[must_use]
    pub fn of(&self, shard: ShardId) -> ShardVersions {
        self.0.get(&shard).cloned().unwrap_or_default()
    }

    /// Returns the sequence number for the next move of `slots`: one more than the highest that any shard has
    /// recorded for any of them.
    #[must_use]
    pub fn next(&self, slots: &[SlotRange]) -> u32 {
        let is_among = |run: &SlotRange| {
            slots.get(slots.partition_point(|it| it.last < run.first)).is_some_and(|it| it.first <= run.last)
        };
        let runs = self.0.values().flat_map(ShardVersions::runs).filter(|(run, _)| is_among(run));
        runs.map(|(_, version)| version.number()).max().unwrap_or(0).saturating_add(1)
    }

    /// Returns the rows that record that `shard` released `slots` in move `number`.
    #[must_use]
    pub fn release(shard: ShardId, slots: &[SlotRange], number: u32) -> Vec<Row> {
        let version = SlotVersion { released: number, acquired: 0 };
        slots.iter().map(|slots| Row::SlotVersion { shard, slots: *slots, version }).collect()
    }

    /// Returns the rows that record that `shard` acquired `slots` in move `number`.
    #[must_use]
    pub fn acquire(&self, shard: ShardId, slots: &[SlotRange], number: u32) -> Vec<Row> {
        let versions = self.of(shard);
        let runs = slots.iter().flat_map(|range| versions.within(*range));
        runs.map(|(slots, old)| Row::SlotVersion {
            shard,
            slots,
            version: SlotVersion { acquired: number, ..old },
        })
        .collect()
    }

    /// Returns the `SlotVersion`s of all shards as rows of the cluster state.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        self.0.iter().flat_map(|(&shard, versions)| {
            versions.runs().iter().map(move |&(slots, version)| Row::SlotVersion { shard, slots, version })
        })
    }

    pub(super) fn set(&mut self, shard: ShardId, slots: SlotRange, version: SlotVersion) -> bool {
        let versions = Arc::make_mut(&mut self.0).entry(shard).or_default();
        let differs = versions.set(slots, version);
        if versions.runs().is_empty() {
            self.remove(shard);
        }
        differs
    }

    pub(super) fn remove(&mut self, shard: ShardId) {
        Arc::make_mut(&mut self.0).remove(&shard);
    }
}
