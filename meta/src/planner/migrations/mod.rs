//! Decides when a migration ends. It completes once the source has stopped serving the slots and the target
//! has all their data (rules `owner-stops-first`, `target-has-all-data`).
//!
//! Level-triggered: nodes repeat their reports until the cluster state shows the end. A report counts only if
//! it comes from the shard's current primary incarnation, in the current epoch. The commit names the epochs
//! of both shards, so an intervening promotion invalidates it.
//!
//! Clients are paused from the moment the source stops serving, so a time limit applies from then on. A
//! migration that exceeds it is aborted by a commit, never just dropped (rule `commit-ends-attempt`).

pub mod announcements;

use super::planned::hold_limit;
use super::{Decision, View};
use crate::state::{EMPTIED_EVIDENCE, MigrationOutcome, Rejection};
use capstan_proto::env::BootInstant;
use capstan_proto::event::legacy::SOURCE_IS_DEAD;
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1;
use capstan_proto::rules::Break;
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// How much longer than `hold-limit` a migration may keep its slots paused before it is aborted.
const MARGIN: Duration = Duration::from_millis(500);

/// A target primary's report on a migration that it is importing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ImportReport {
    pub id: MigrationId,
    /// The epoch of the source primary that the data comes from.
    pub source: ShardEpoch,
    /// The position in the target shard's log from which its primary, and every replica that could succeed
    /// it, has all the migrated data (rule `target-has-all-data`). `None` while the import is incomplete.
    pub complete_at: Option<Position>,
}

/// When this leader first saw each stage of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationTimes {
    /// When the leader first saw the migration.
    pub begun: BootInstant,
    /// When the leader first saw that the source had stopped serving the slots.
    pub source_stopped: Option<BootInstant>,
    /// The earliest time to retry after a proposal to end the migration was rejected.
    pub not_before: BootInstant,
}

/// Returns a decision for each migration that should end now.
pub(super) fn plan(view: &View<'_>) -> Vec<Decision> {
    let paused = |migration: &&Migration| {
        view.migrations.get(&migration.id).is_some_and(|times| times.not_before > view.now)
    };
    let due = view.topology.migrations.values().filter(|migration| !paused(migration));
    let ends = due.filter_map(|migration| {
        let (end, why) = end(view, migration)?;
        Some(Decision::Migration { id: migration.id, end, why })
    });
    ends.collect()
}

/// Returns how `migration` should end now, with the reason if it is aborted, or `None` if it continues.
fn end(view: &View<'_>, migration: &Migration) -> Option<(MigrationOutcome, Option<Rejection>)> {
    let source = view.topology.shards.get(&migration.id.source)?;
    let target = migration.target.and_then(|target| view.topology.shards.get(&target));
    let slot = migration.slots.first()?.first;
    let is_source_dead = migration.way == MigrationKind::Left && all_members_dead(view, source);
    let arrived = |floor, evidence: String| {
        let (source, target, is_source_dead) =
            (source.epoch, target.map(|target| target.epoch), Some(is_source_dead));
        Some((MigrationOutcome::Completed { source, target, floor, evidence, is_source_dead }, None))
    };
    if is_source_dead {
        return arrived(None, SOURCE_IS_DEAD.to_owned());
    }
    if view.rules.is_broken(Break::MigrationCommittedEarly) && has_reported(view, target, migration.id) {
        return arrived(None, "the target has reported its import".to_owned());
    }
    let Some(keys) = keys_when_stopped(view, migration.id) else { return overdue(view, migration) };
    match migration.way {
        MigrationKind::Emptied if keys > 0 => {
            let why = Rejection::KeysLeft { slot, keys };
            Some((MigrationOutcome::Aborted { why: why.to_string() }, Some(why)))
        }
        MigrationKind::Emptied => arrived(None, EMPTIED_EVIDENCE.to_owned()),
        MigrationKind::Left
            if view.heartbeats.get(&source.primary)?.with_pinned_keys.contains(&migration.id) =>
        {
            let why = "the keys of a pinned database would stay behind, and MIGRATE cannot move them: use `capstan move-slots`";
            Some(undone(migration, why.to_owned()))
        }
        MigrationKind::Left => {
            arrived(None, format!("its primary had stopped serving them; {keys} keys stay there"))
        }
        MigrationKind::Copied => match import_complete_at(view, source, target?, migration.id) {
            Some(floor) => arrived(
                Some(floor),
                format!("its primary had stopped serving them; the target holds all of it from {floor} on"),
            ),
            None if view.heartbeats.get(&source.primary)?.broken_links.contains(&migration.id) => {
                Some(undone(
                    migration,
                    "the link to the target broke after the source had stopped serving the slots".to_owned(),
                ))
            }
            None => overdue(view, migration),
        },
    }
}

/// Returns whether every member of `shard` is recorded as dead, the primary in the incarnation that was
/// promoted (rule `death-needs-proof`). Then no node serves the shard's slots, and none is left to report
/// that it has stopped serving them.
fn all_members_dead(view: &View<'_>, shard: &ShardRow) -> bool {
    let dead = |node| view.topology.nodes.get(node).filter(|row| row.dead);
    dead(&shard.primary).is_some_and(|row| row.incarnation == shard.incarnation)
        && shard.replicas.iter().all(|node| dead(node).is_some())
}

/// Returns the number of keys in the slots of migration `id` when the source's current primary stopped
/// serving them, or `None` if it has not reported stopping.
#[must_use]
pub fn keys_when_stopped(view: &View<'_>, id: MigrationId) -> Option<u64> {
    let source = view.topology.shards.get(&id.source)?;
    let heartbeat = view
        .heartbeats
        .get(&source.primary)
        .filter(|heartbeat| heartbeat.incarnation == source.incarnation)?;
    if heartbeat.claim != Some((source.id, source.epoch)) {
        return None;
    }
    heartbeat.stopped_serving.iter().find(|(stopped, _)| *stopped == id).map(|(_, keys)| *keys)
}

/// Returns whether the target has sent any report about migration `id`.
fn has_reported(view: &View<'_>, target: Option<&ShardRow>, id: MigrationId) -> bool {
    let heartbeat = target.and_then(|target| view.heartbeats.get(&target.primary));
    heartbeat.is_some_and(|heartbeat| heartbeat.imports.iter().any(|taken| taken.id == id))
}

fn import_complete_at(
    view: &View<'_>,
    source: &ShardRow,
    target: &ShardRow,
    id: MigrationId,
) -> Option<Position> {
    let heartbeat = view
        .heartbeats
        .get(&target.primary)
        .filter(|heartbeat| heartbeat.incarnation == target.incarnation)?;
    if heartbeat.claim != Some((target.id, target.epoch)) {
        return None;
    }
    heartbeat.imports.iter().find(|taken| taken.id == id && taken.source == source.epoch)?.complete_at
}

/// Returns an abort if `migration` has passed its deadline.
fn overdue(view: &View<'_>, migration: &Migration) -> Option<(MigrationOutcome, Option<Rejection>)> {
    if view.now < deadline(view, migration)? {
        return None;
    }
    let limit = hold_limit(view).as_millis();
    let why = match migration.way {
        MigrationKind::Copied => {
            format!(
                "the target did not catch up within {limit} ms after the source had stopped serving the slots"
            )
        }
        MigrationKind::Emptied | MigrationKind::Left => {
            format!("the source's primary did not release the slots within {limit} ms")
        }
    };
    Some(undone(migration, why))
}

fn undone(migration: &Migration, why: String) -> (MigrationOutcome, Option<Rejection>) {
    (MigrationOutcome::Aborted { why: why.clone() }, Some(Rejection::Undone { migration: migration.id, why }))
}

/// Adds the target's statistics (slots, keys, bytes and duration) to the evidence in `end`, for the history.
pub(crate) fn with_statistics<'a>(
    mut end: MigrationOutcome,
    id: MigrationId,
    mut told: impl Iterator<Item = &'a v1::TakenIn>,
) -> MigrationOutcome {
    let id = Some(v1::MigrationId::from(&id));
    if let MigrationOutcome::Completed { evidence, floor: Some(_), .. } = &mut end
        && let Some(v1::TakenIn { slots, keys, bytes, took_ms: took_ms @ 1.., .. }) =
            told.find(|taken| taken.id == id && taken.whole_at.is_some())
    {
        let rate = keys.saturating_mul(1000) / took_ms;
        *evidence =
            format!("{slots} slots, {keys} keys, {bytes} bytes in {took_ms} ms, {rate} keys/s; {evidence}");
    }
    end
}

/// Returns the instant at which `migration` is aborted unless it has ended.
pub(super) fn deadline(view: &View<'_>, migration: &Migration) -> Option<BootInstant> {
    let times = view.migrations.get(&migration.id)?;
    let since = match migration.way {
        // The copy itself has no time limit.
        MigrationKind::Copied => times.source_stopped?,
        MigrationKind::Emptied | MigrationKind::Left => times.begun,
    };
    Some(since.after(hold_limit(view) + MARGIN))
}

#[cfg(test)]
mod tests;
