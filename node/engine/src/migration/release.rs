//! Frees keys only after a committed release of their slot (rule `free-on-release`).
//!
//! The cluster state and the data each have a version for every slot. A primary compares them whenever it
//! first locks a lane under a new state (`store/access_table.rs`), before any command runs there, and logs
//! the result for its replicas and its WAL.
//!
//! Below feature level 6 the state records no releases. A node then frees the slots of the copying migrations
//! that it has seen end.
//!
//! The deletion and the new version are one batch, so a slot is never served with old keys. This needs no
//! lease, because a committed release stays true. It waits only during a planned failover, when the log may
//! be closed. Replicas free nothing by their own copy of the state, because their data would then differ from
//! the log.

use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::view::lease::PrimaryRole;
use capstan_node_store::{Access, Lane, SlotTable};
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rules::Rule;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns whether the newest cluster state records a release of `slot` from `shard` that the slot's `table`
/// has not applied yet, so that its keys are about to be freed.
pub fn is_due(core: &Engine, shard: ShardId, slot: Slot, table: &SlotTable) -> bool {
    core.env.rules.on(Rule::KeysGoByRelease)
        && table.version.is_released_by(core.topology().slot_versions.of(shard).of(slot))
}

/// Returns whether `shard` has a reason to hold keys in `slot`: it owns the slot, has it open, or is the
/// target of its migration.
pub fn is_explained(topology: &Topology, shard: ShardId, slot: Slot) -> bool {
    topology.owner(slot) == Some(shard)
        || topology.open.contains_key(&(slot, shard))
        || topology.migration_of(slot).is_some_and(|migration| migration.target == Some(shard))
}

/// The slots that this node has seen migrate to or from its shard while the cluster is below feature level 6.
/// The cluster state records no releases at those levels, so this set decides which leftover keys may be
/// freed.
#[derive(Debug, Default)]
pub struct Unrecorded {
    /// The shard that `slots` refers to, and the generation of its meta group. A new generation clears
    /// `slots`, because adoption by a new group may undo migrations that had ended.
    of: Option<(ShardId, u64)>,
    slots: BTreeSet<Slot>,
}

impl Unrecorded {
    /// Updates the set from a new cluster state.
    pub fn follow(&mut self, topology: &Topology, shard: Option<ShardId>) {
        let of = shard.map(|shard| (shard, topology.version.generation));
        if self.of != of {
            *self = Self { of, slots: BTreeSet::new() };
        }
        let Some(shard) = shard else { return };
        self.slots.retain(|slot| !is_explained(topology, shard, *slot));
        let copied = topology
            .migrations
            .values()
            .filter(|it| it.way == MigrationKind::Copied && topology.level < Level::SLOT_RELEASES);
        let ours = copied.filter(|it| it.id.source == shard || it.target == Some(shard));
        self.slots.extend(ours.flat_map(|it| it.slots.iter().flat_map(SlotRange::slots)));
    }

    /// Returns the tracked slots whose migration has ended without leaving them at `shard`, so that their
    /// keys can be freed.
    pub fn ended(&self, topology: &Topology, shard: ShardId) -> BTreeSet<Slot> {
        self.slots.iter().copied().filter(|slot| !is_explained(topology, shard, *slot)).collect()
    }

    /// Records that `slots` were freed.
    pub fn freed(&mut self, topology: &Topology, shard: ShardId, slots: &BTreeSet<Slot>) {
        self.slots.retain(|slot| !slots.contains(slot) || is_explained(topology, shard, *slot));
    }
}

/// Frees the keys that ended migrations left behind in `slots` (see [`Unrecorded`]), one slot at a time.
/// Returns `None` if this node may not write at present, and the call must be retried.
pub async fn free(core: Arc<Engine>, primary_role: PrimaryRole, slots: BTreeSet<Slot>) -> Option<()> {
    for slot in slots {
        with_lane(&core.lanes, core.lanes.of(slot), |lane| empty(&core, primary_role, lane, slot)).await?;
    }
    // Request an fsync of the deletions. If a crash brought these keys back, the node would no longer know
    // that they may be freed.
    core.log.wal().request_fsync(core.lanes.open_batch().newest());
    Some(())
}

/// Deletes the keys of `slot`, unless the shard owns the slot again, has it open or is importing it. Returns
/// `None` if this node may not write at present.
fn empty(core: &Engine, primary_role: PrimaryRole, lane: &mut Lane, slot: Slot) -> Option<()> {
    if lane.slot(slot).is_empty() || is_explained(&core.topology(), primary_role.shard, slot) {
        return Some(());
    }
    let now = core.serving.now(&*core.env.clock);
    let leads = core.serving.covers(now) && core.serving.tenure(now).epoch == primary_role.epoch;
    (leads && matches!(lane.slot(slot).access(), Access::Elsewhere | Access::Unassigned))
        .then(|| lane.empty(slot))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{cluster, node, slot};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::migration::{Migration, MigrationId};
    use capstan_proto::topology::{Row, SlotRun};

    /// Returns whether the first shard frees a slot that left it by `way`, and was then owned by the shards
    /// of the nodes `owners` in turn (0 for no owner).
    fn is_freed_after(level: Level, way: MigrationKind, owners: &[u8]) -> bool {
        let (mut topology, mut seen, slot) = (cluster(), Unrecorded::default(), slot(200));
        topology.level = level;
        let ours = topology.owner(slot).expect("it is owned");
        let id = MigrationId { source: ours, attempt: AttemptId(1) };
        let target = topology.led_by(node(owners[0])).map(|shard| shard.id);
        let slots = vec![SlotRange { first: slot, last: slot }];
        topology.set(Row::Migration(Migration { id, target, slots, way, forbids_eviction: false }));
        seen.follow(&topology, Some(ours));
        topology.set(Row::MigrationGone(id));
        for byte in owners {
            let owner = topology.led_by(node(*byte)).map(|shard| shard.id);
            topology.set(Row::Slots(SlotRun { first: slot, last: slot, owner }));
            seen.follow(&topology, Some(ours));
        }
        seen.ended(&topology, ours).contains(&slot)
    }

    #[test]
    fn below_the_sixth_level_only_a_slot_that_was_seen_being_copied_away_is_freed() {
        assert!(is_freed_after(Level::FIFTH, MigrationKind::Copied, &[2]));
        assert!(is_freed_after(Level::FIFTH, MigrationKind::Copied, &[2, 0]), "DELSLOTS at its new owner");
        assert!(!is_freed_after(Level::FIFTH, MigrationKind::Copied, &[2, 1]));
        assert!(
            !is_freed_after(Level::FIFTH, MigrationKind::Left, &[0]),
            "ADDSLOTS finds the keys that DELSLOTS has left"
        );
        assert!(!is_freed_after(Level::FIFTH, MigrationKind::Left, &[2]));
        assert!(!is_freed_after(Level::SIXTH, MigrationKind::Copied, &[2]), "only a release frees it");
    }
}
