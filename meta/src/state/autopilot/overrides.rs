//! Pauses autopilot in the same commit as an operator's change that it would undo. A change towards the
//! wanted shape, such as the replacement of a lost replica, leaves it on.

use super::super::change::Change;
use super::pausing_row;
use crate::state::replicas::replicas_of;
use capstan_proto::autopilot::Mode;
use capstan_proto::level::Level;
use capstan_proto::migration::Migration;
use capstan_proto::settings::UNFINISHED_RESTORE;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{Row, ShardRow, Topology};

/// Extends `change`, which an operator has requested, so that it pauses autopilot if that would undo it.
pub(in crate::state) fn pause_if_overridden(before: &Topology, mut change: Change) -> Change {
    if before.autopilot.mode != Mode::On || !change.rows.iter().any(|row| would_be_undone(before, row)) {
        return change;
    }
    change.rows.extend(pausing_row(&before.autopilot));
    if let Some(event) = &mut change.event {
        let separator = if event.why.is_empty() { "" } else { "; " };
        event.why = format!("{}{separator}this pauses autopilot, which would undo it", event.why);
    }
    change
}

fn would_be_undone(before: &Topology, row: &Row) -> bool {
    let autopilot = &before.autopilot;
    let (shards, wanted_shards) = (before.shards.len(), autopilot.shape.shards as usize);
    match row {
        Row::Shard(shard) => match before.shards.get(&shard.id) {
            Some(old) => moves_away_from_wanted_replicas(before, old, shard),
            None => shards >= wanted_shards,
        },
        Row::ShardGone(_) => shards <= wanted_shards,
        Row::Migration(migration) => {
            migration.target.is_none()
                || autopilot.is_rebalancing
                || shards > wanted_shards
                || empties_shard_with_a_share(before, migration)
        }
        Row::MigrationGone(id) => autopilot.migration == Some(*id),
        Row::Layout(plan) => plan.as_ref().is_some_and(|plan| plan.is_active()),
        Row::Node(_)
        | Row::NodeGone(_)
        | Row::Slots(_)
        | Row::Setting { .. }
        | Row::Cluster { .. }
        | Row::Drain { .. }
        | Row::Level(_)
        | Row::Open { .. }
        | Row::Staged { .. }
        | Row::SlotVersion { .. }
        | Row::Library(_)
        | Row::LibraryGone(_)
        | Row::SearchIndex(_)
        | Row::SearchIndexGone(_)
        | Row::User(_)
        | Row::Pairing(_)
        | Row::Lineage(_)
        | Row::Wanted(_)
        | Row::Autopilot(_) => false,
    }
}

/// Returns whether `migration` takes the last slots of a shard that autopilot would then refill. During a
/// restore autopilot moves no slots.
fn empties_shard_with_a_share(topology: &Topology, migration: &Migration) -> bool {
    let (source, moved) = (migration.id.source, migration.slots.iter().map(SlotRange::count).sum::<u32>());
    topology.level >= Level::AUTOPILOT_BALANCE
        && topology.autopilot.balance.weight(source) > 0
        && topology.setting_number(UNFINISHED_RESTORE) == 0
        && topology.slot_counts().get(&source) == Some(&moved)
}

fn moves_away_from_wanted_replicas(topology: &Topology, old: &ShardRow, new: &ShardRow) -> bool {
    let running = |shard| replicas_of(topology, shard).filter(|row| !row.is_failed()).count();
    let wanted = topology.wanted_replicas(old);
    running(new).abs_diff(wanted) > running(old).abs_diff(wanted)
}
