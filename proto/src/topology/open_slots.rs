//! The marks of open slots, and whether their shards can answer.

use super::{NodeRow, Topology};
use crate::ids::ShardId;
use crate::migration::Mark;
use crate::slot::Slot;

impl Topology {
    /// Returns the shards at which `slot` is open, with their marks.
    pub fn marks_of(&self, slot: Slot) -> impl Iterator<Item = (ShardId, Mark)> {
        let marks = self.open.range((slot, ShardId([0; 20]))..=(slot, ShardId([u8::MAX; 20])));
        marks.map(|((_, shard), mark)| (*shard, *mark))
    }

    /// Returns whether the owner of `slot` may have to wait for the keys of another shard.
    #[must_use]
    pub fn is_being_emptied(&self, slot: Slot) -> bool {
        self.marks_of(slot).any(|(_, mark)| mark.is_emptying())
    }

    /// Returns whether the owner of `slot` has marked it as migrating to `target`.
    #[must_use]
    pub fn is_migrating_to(&self, slot: Slot, target: ShardId) -> bool {
        let owners_mark = self.owner(slot).and_then(|owner| self.open.get(&(slot, owner)));
        owners_mark == Some(&Mark::Migrating { to: target })
    }

    /// Returns whether the primary of `shard` has failed, or the shard does not exist.
    #[must_use]
    pub fn has_failed_primary(&self, shard: ShardId) -> bool {
        self.shards
            .get(&shard)
            .and_then(|shard| self.nodes.get(&shard.primary))
            .is_none_or(NodeRow::is_failed)
    }
}
