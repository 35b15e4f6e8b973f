//! Migrations that can end: whoever serves the slots has let them go, and the target holds what was in them (rules `owner-stops-first`, `target-has-all-data`).
//!
//! Level-triggered: nodes repeat what they have done until the state shows the end. A word counts only of the life that leads
//! the shard, in the epoch that is in force; the commit names both epochs, so a promotion in between makes it void. Clients
//! wait from the moment in which the slots were let go, so from then on there is a limit: what does not get there is undone by
//! a commit, never by forgetting it (rule `commit-ends-attempt`).

use super::planned::hold_limit;
use super::{Decision, View};
use crate::state::{End, Rejection};
use capstan_proto::env::Boot;
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::migration::{Migration, MigrationId, Way};
use capstan_proto::rpc::v1;
use capstan_proto::rules::Break;
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// The owner waits for the end of a migration at most so much longer than clients do.
const MARGIN: Duration = Duration::from_millis(500);

/// What a target's primary says of what it copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TakenIn {
    /// Of which migration.
    pub id: MigrationId,
    /// From the source in this epoch.
    pub source: ShardEpoch,
    /// From here on it holds everything, and so does whoever may follow it (rule `target-has-all-data`).
    pub whole_at: Option<Position>,
}

/// Since when this leader knows of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationTimes {
    /// That it has begun.
    pub begun: Boot,
    /// That its slots were let go.
    pub let_go: Option<Boot>,
    /// Its end was refused: it is not decided again before then.
    pub not_before: Boot,
}

/// The migrations that end now.
pub(super) fn plan(view: &View<'_>) -> Vec<Decision> {
    let paused = |migration: &&Migration| {
        view.migrations.get(&migration.id).is_some_and(|course| course.not_before > view.now)
    };
    let due = view.topology.migrations.values().filter(|migration| !paused(migration));
    let ends = due.filter_map(|migration| {
        let (end, why) = end(view, migration)?;
        Some(Decision::Migration { id: migration.id, end, why })
    });
    ends.collect()
}

/// How a migration ends, if it does now; and why it came to nothing, if that is so.
fn end(view: &View<'_>, migration: &Migration) -> Option<(End, Option<Rejection>)> {
    let source = view.topology.shards.get(&migration.id.source)?;
    let target = migration.target.and_then(|target| view.topology.shards.get(&target));
    let slot = migration.slots.first()?.first;
    let arrived = |floor, evidence: String| {
        let (source, target) = (source.epoch, target.map(|target| target.epoch));
        Some((End::Arrived { source, target, floor, evidence }, None))
    };
    if migration.way == Way::Left && has_died_out(view, source) {
        return arrived(None, "every node of the source shard is dead: data lost".to_owned());
    }
    if view.rules.is_broken(Break::MigrationCommittedEarly) && has_reported(view, target, migration.id) {
        return arrived(None, "the target has reported its import".to_owned());
    }
    let Some(keys) = let_go(view, migration.id) else { return overdue(view, migration) };
    match migration.way {
        Way::Emptied if keys > 0 => {
            let why = Rejection::KeysLeft { slot, keys };
            Some((End::Undone { why: why.to_string() }, Some(why)))
        }
        Way::Emptied => arrived(None, "its primary had stopped serving them, and no key was left".to_owned()),
        Way::Left => arrived(None, format!("its primary had stopped serving them; {keys} keys stay there")),
        Way::Copied => match whole_at(view, source, target?, migration.id) {
            Some(floor) => arrived(
                Some(floor),
                format!("its primary had stopped serving them; the target holds all of it from {floor} on"),
            ),
            None if view.said.get(&source.primary)?.broken.contains(&migration.id) => Some(undone(
                migration,
                "the link to the target broke after the source had stopped serving the slots".to_owned(),
            )),
            None => overdue(view, migration),
        },
    }
}

/// Nobody is left who could let slots go, and nobody serves them: the end of the life that leads is on record (rule `death-needs-proof`).
fn has_died_out(view: &View<'_>, shard: &ShardRow) -> bool {
    let dead = |node| view.topology.nodes.get(node).filter(|row| row.dead);
    dead(&shard.primary).is_some_and(|row| row.incarnation == shard.incarnation)
        && shard.replicas.iter().all(|node| dead(node).is_some())
}

/// How many keys were in the slots when the present primary of their owner let them go.
#[must_use]
pub fn let_go(view: &View<'_>, id: MigrationId) -> Option<u64> {
    let source = view.topology.shards.get(&id.source)?;
    let said = view.said.get(&source.primary).filter(|said| said.incarnation == source.incarnation)?;
    if said.claim != Some((source.id, source.epoch)) {
        return None;
    }
    said.let_go.iter().find(|(let_go, _)| *let_go == id).map(|(_, keys)| *keys)
}

/// Whether the target has said anything of a migration.
fn has_reported(view: &View<'_>, target: Option<&ShardRow>, id: MigrationId) -> bool {
    let said = target.and_then(|target| view.said.get(&target.primary));
    said.is_some_and(|said| said.taken_in.iter().any(|taken| taken.id == id))
}

fn whole_at(view: &View<'_>, source: &ShardRow, target: &ShardRow, id: MigrationId) -> Option<Position> {
    let said = view.said.get(&target.primary).filter(|said| said.incarnation == target.incarnation)?;
    if said.claim != Some((target.id, target.epoch)) {
        return None;
    }
    said.taken_in.iter().find(|taken| taken.id == id && taken.source == source.epoch)?.whole_at
}

/// Clients of these slots have waited for too long.
fn overdue(view: &View<'_>, migration: &Migration) -> Option<(End, Option<Rejection>)> {
    if view.now < deadline(view, migration)? {
        return None;
    }
    let limit = hold_limit(view).as_millis();
    let why = match migration.way {
        Way::Copied => {
            format!(
                "the target did not catch up within {limit} ms after the source had stopped serving the slots"
            )
        }
        Way::Emptied | Way::Left => {
            format!("the source's primary did not release the slots within {limit} ms")
        }
    };
    Some(undone(migration, why))
}

fn undone(migration: &Migration, why: String) -> (End, Option<Rejection>) {
    (End::Undone { why: why.clone() }, Some(Rejection::Undone { migration: migration.id, why }))
}

/// An end with what targets have counted of its migration, for the history.
pub(crate) fn counted<'a>(
    mut end: End,
    id: MigrationId,
    mut told: impl Iterator<Item = &'a v1::TakenIn>,
) -> End {
    let id = Some(v1::MigrationId::from(&id));
    if let End::Arrived { evidence, floor: Some(_), .. } = &mut end
        && let Some(v1::TakenIn { slots, keys, bytes, took_ms: took_ms @ 1.., .. }) =
            told.find(|taken| taken.id == id && taken.whole_at.is_some())
    {
        let rate = keys.saturating_mul(1000) / took_ms;
        *evidence =
            format!("{slots} slots, {keys} keys, {bytes} bytes in {took_ms} ms, {rate} keys/s; {evidence}");
    }
    end
}

/// When a migration is undone unless it ends before.
pub(super) fn deadline(view: &View<'_>, migration: &Migration) -> Option<Boot> {
    let course = view.migrations.get(&migration.id)?;
    let since = match migration.way {
        // Copying takes as long as it takes.
        Way::Copied => course.let_go?,
        Way::Emptied | Way::Left => course.begun,
    };
    Some(since.after(hold_limit(view) + MARGIN))
}

#[cfg(test)]
mod tests;
