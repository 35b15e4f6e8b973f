//! Validates the commands that begin and end a slot migration (rules `owner-stops-first`,
//! `commit-ends-attempt`, `target-has-all-data`). An announced migration has both in one log entry.
//!
//! After the first commit, the source prepares to give up the slots. The second commit either changes their
//! owner or aborts the migration. A change of owner relies on reports to the leader that the source has
//! stopped serving and that the target has all the data. So the command names the leader (rule
//! `decision-names-leader`) and the epochs of those reports, and an intervening promotion invalidates it.

use super::State;
use super::change::{Change, EventText};
use super::cluster_commands::open_slots;
use super::key_moves::{Stage, Step};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Facts, Kind, Subject, legacy};
use capstan_proto::ids::{AttemptId, LeaderId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Row, ShardRow, SlotRun, SlotVersions};
use std::collections::BTreeSet;

/// The maximum number of concurrent migrations in a cluster.
pub const MIGRATIONS_MAX: usize = 1024;

/// The history's evidence for a completed migration whose keys were moved one by one.
pub(crate) const EMPTIED_EVIDENCE: &str = "its primary had stopped serving them, and no key was left";

/// A request to migrate slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationRequest {
    /// The shard that owns the slots.
    pub source: ShardId,
    /// The new owner, or `None` to leave the slots unowned.
    pub target: Option<ShardId>,
    /// The slots, as sorted and disjoint ranges.
    pub slots: Vec<SlotRange>,
    /// What happens to the keys in the slots.
    pub way: MigrationKind,
    /// As in [`Migration`]. It has no effect below feature level 11.
    pub forbids_eviction: bool,
}

/// How a migration ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationOutcome {
    /// The migration completed, and the slots belong to the target.
    Completed {
        /// The epoch in which the source stopped serving the slots (rule `owner-stops-first`).
        source: ShardEpoch,
        /// The epoch of the target shard in which its primary reported having the slots' data, or `None` if
        /// there is no target.
        target: Option<ShardEpoch>,
        /// The position from which the target's log has all the migrated data. A member whose log ends before
        /// it may not be promoted (rule `target-has-all-data`). An announced migration has both in one log
        /// entry.
        floor: Option<Position>,
        /// The evidence, for the history.
        evidence: String,
        /// Whether every node of the source was dead, so that the keys are lost. `None` in a log entry from
        /// below feature level 10, which says this only in `evidence`.
        is_source_dead: Option<bool>,
    },
    /// The migration was aborted, and the slots keep their owner.
    Aborted {
        /// The reason, for the history.
        why: String,
    },
}

impl MigrationOutcome {
    /// Returns the feature level that is needed to read this outcome.
    pub(super) const fn level(&self) -> Level {
        if matches!(self, Self::Completed { is_source_dead: Some(_), .. }) {
            Level::OBSERVATION_FIELDS
        } else {
            Level::SLOT_MIGRATION
        }
    }
}

/// Validates a new migration, and assigns it the source shard's next attempt number.
pub(super) fn begin(state: &State, request: &MigrationRequest, why: &str) -> Result<Change, Rejection> {
    let MigrationRequest { source, target, slots, way, forbids_eviction } = request;
    let row = state.shard(*source)?;
    let to = target.map(|target| state.shard(target)).transpose()?;
    if *target == Some(*source) {
        let slot = slots.first().map_or_else(|| Slot::of_key(b""), |range| range.first);
        return Err(Rejection::OwnsAlready { slot, shard: *source });
    }
    let named = super::slots::checked_slots(slots, |slot| {
        if state.topology.owner(slot) != Some(*source) {
            return Err(Rejection::NotOwner { slot, shard: *source });
        }
        let is_in_the_way = |(shard, _)| {
            state.topology.level >= Level::OPEN_SLOT_PROTECTION
                || [Some(*source), *target].contains(&Some(shard))
        };
        match *way == MigrationKind::Copied && state.topology.marks_of(slot).any(is_in_the_way) {
            true => Err(Rejection::SlotOpen { slot }),
            false => Ok(()),
        }
    })?;
    let first_named =
        |run: &SlotRange| named.range(run.first..).next().copied().filter(|slot| run.has(*slot));
    let clash = |other: &Migration| Some((other.slots.iter().find_map(first_named)?, other.id));
    if let Some((slot, migration)) = state.topology.migrations.values().find_map(clash) {
        return Err(Rejection::SlotMoving { slot, migration });
    }
    if state.topology.migrations.len() >= MIGRATIONS_MAX {
        return Err(Rejection::Full { what: "migrations".to_owned(), most: MIGRATIONS_MAX as u32 });
    }
    let attempt = row.last_attempt.next();
    let id = MigrationId { source: *source, attempt };
    let forbids_eviction = *forbids_eviction && state.topology.level >= Level::MIGRATION_WITHOUT_EVICTION;
    let migration =
        Migration { id, target: *target, slots: SlotRange::of(&named), way: *way, forbids_eviction };
    let what = format!(
        "began migration {attempt} of shard {}: {}",
        row.number,
        describe_slots(&migration.slots, to)
    );
    let facts = facts(Kind::MigrationBegun, &migration, to);
    let told =
        EventText { facts, what, why: why.to_owned(), evidence: String::new(), subject: subject(row, to) };
    let rows = vec![Row::Shard(ShardRow { last_attempt: attempt, ..row.clone() }), Row::Migration(migration)];
    Ok(Change::with_event(Done::MigrationBegun { migration: id }, rows, told))
}

fn facts(kind: Kind, migration: &Migration, target: Option<&ShardRow>) -> Facts {
    let (slots, target_shard) = (migration.slots.clone(), target.map(|target| target.number));
    Facts { slots, target_shard, ..Facts::in_attempt(kind, migration.id.attempt) }
}

fn subject(source: &ShardRow, target: Option<&ShardRow>) -> Subject {
    let primaries = [source.primary].into_iter().chain(target.map(|target| target.primary));
    Subject { shard: Some(source.id), nodes: primaries.collect() }
}

/// Describes the slots and their destination, for the history.
pub(super) fn describe_slots(slots: &[SlotRange], target: Option<&ShardRow>) -> String {
    let slots: Vec<String> = slots.iter().map(ToString::to_string).collect();
    match target {
        Some(target) => format!("slots {} to shard {}", slots.join(","), target.number),
        None => format!("slots {} to nobody", slots.join(",")),
    }
}

/// Validates the completion or abort of a migration.
pub(super) fn end(
    state: &State,
    id: MigrationId,
    end: &MigrationOutcome,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    let Some(migration) = state.topology.migrations.get(&id) else {
        return Err(Rejection::MigrationOver { migration: id });
    };
    let source = state.shard(id.source)?;
    let target = migration.target.map(|target| state.shard(target)).transpose()?;
    let (number, attempt, course) = (source.number, id.attempt, describe_slots(&migration.slots, target));
    let mut rows = vec![Row::MigrationGone(id)];
    let told = match end {
        MigrationOutcome::Aborted { why } => EventText {
            facts: facts(Kind::MigrationAborted, migration, target),
            what: format!("undid migration {attempt} of shard {number}: {course}"),
            why: why.clone(),
            evidence: String::new(),
            subject: subject(source, target),
        },
        MigrationOutcome::Completed { source: given, target: taken, floor, evidence, is_source_dead } => {
            if leader.is_none() {
                return Err(Rejection::LeaderUnnamed { what: "migration's end".to_owned() });
            }
            if rules.on(Rule::OwnerLetsGoFirst) {
                same_epoch(source, Some(*given))?;
            }
            if let Some(target) = target.filter(|_| rules.on(Rule::TargetIsWhole)) {
                same_epoch(target, *taken)?;
            }
            rows.extend(arrived(state, migration, target, *floor));
            let is_data_lost = is_source_dead.unwrap_or_else(|| legacy::is_source_dead(evidence));
            EventText {
                facts: Facts { is_data_lost, ..facts(Kind::MigrationCompleted, migration, target) },
                what: ended(source, attempt) + &course,
                why: String::new(),
                evidence: evidence.clone(),
                subject: subject(source, target),
            }
        }
    };
    if state.topology.level >= Level::SLOT_RELEASES {
        rows.extend(versions(&state.topology.slot_versions, migration, end));
    }
    Ok(Change { key_move: last_step(migration, end), ..Change::with_event(Done::MigrationEnded, rows, told) })
}

/// Returns the last step of a key-by-key slot move, if `end` completes one.
fn last_step(migration: &Migration, end: &MigrationOutcome) -> Option<Step> {
    let [SlotRange { first: slot, last }] = migration.slots[..] else { return None };
    let is_completed = matches!(end, MigrationOutcome::Completed { .. });
    let (stage, source, target) =
        (Stage::Ended(migration.id.attempt), migration.id.source, migration.target?);
    (is_completed && migration.way == MigrationKind::Emptied && slot == last).then_some(Step {
        stage,
        source,
        target,
        slot,
    })
}

/// Returns the rows that record which shard releases the slots and which acquires them. Only a release allows
/// a node to free keys (rule `free-on-release`).
fn versions(versions: &SlotVersions, migration: &Migration, end: &MigrationOutcome) -> Vec<Row> {
    let (slots, number) = (&migration.slots, versions.next(&migration.slots));
    match (end, migration.way, migration.target) {
        (
            MigrationOutcome::Completed { .. },
            MigrationKind::Copied | MigrationKind::Emptied,
            Some(target),
        ) => {
            let released = SlotVersions::release(migration.id.source, slots, number);
            [released, versions.acquire(target, slots, number)].concat()
        }
        (MigrationOutcome::Aborted { .. }, MigrationKind::Copied, Some(target)) => {
            SlotVersions::release(target, slots, number)
        }
        // Record no release, so that no node frees keys. Keys that stay at the source, or were moved one by
        // one before an abort, exist nowhere else.
        (MigrationOutcome::Completed { .. }, MigrationKind::Left, _)
        | (MigrationOutcome::Aborted { .. }, MigrationKind::Emptied | MigrationKind::Left, _)
        | (_, _, None) => Vec::new(),
    }
}

/// Returns the text with which the history event of a completed migration begins.
pub(super) fn ended(source: &ShardRow, attempt: AttemptId) -> String {
    format!("ended migration {attempt} of shard {}: ", source.number)
}

fn same_epoch(shard: &ShardRow, seen: Option<ShardEpoch>) -> Result<(), Rejection> {
    match seen == Some(shard.epoch) {
        true => Ok(()),
        false => Err(Rejection::StaleEpoch {
            shard: shard.id,
            expected: seen.unwrap_or_default(),
            current: shard.epoch,
        }),
    }
}

/// Returns the rows that assign the slots to their new owner, all in one commit (I9).
fn arrived(
    state: &State,
    migration: &Migration,
    target: Option<&ShardRow>,
    floor: Option<Position>,
) -> Vec<Row> {
    let owner = migration.target;
    let given = migration.slots.iter().map(|run| SlotRun { first: run.first, last: run.last, owner });
    let mut rows: Vec<Row> = given.map(Row::Slots).collect();
    // Close the slots' MIGRATING and IMPORTING marks at the source and the target. A mark at a third shard
    // stays, because that shard still has keys in the slot. Below feature level 6 all marks are closed, as
    // older releases do.
    let closes = |shard| {
        state.topology.level < Level::OPEN_SLOT_PROTECTION
            || shard == migration.id.source
            || Some(shard) == owner
    };
    let marks_in = |run: &SlotRange| {
        let (from_first, last) = (state.topology.open.range((run.first, ShardId([0; 20]))..), run.last);
        from_first.map(|(key, _)| *key).take_while(move |(slot, _)| *slot <= last)
    };
    let marks = migration.slots.iter().flat_map(marks_in).filter(|(_, shard)| closes(*shard));
    rows.extend(marks.map(|(slot, shard)| Row::Open { slot, shard, mark: None }));
    if let Some(owner) = owner.filter(|_| migration.way == MigrationKind::Left) {
        let open_slots = BTreeSet::from_iter(migration.slots.iter().flat_map(marks_in).map(|(slot, _)| slot));
        for slot in open_slots {
            rows.extend(open_slots::claiming_rows(&state.topology, slot, owner, migration.id.source));
        }
    } else if let Some(owner) = owner {
        // The new owner takes over the wait for a third shard, also if the former owner is then removed.
        let staying = migration.slots.iter().flat_map(marks_in).filter(|(_, shard)| !closes(*shard));
        let emptying =
            staying.filter(|place| state.topology.open.get(place).is_some_and(|mark| mark.is_emptying()));
        rows.extend(emptying.map(|(slot, shard)| Row::Open {
            slot,
            shard,
            mark: Some(Mark::Emptying { to: owner }),
        }));
    }
    if let (Some(target), Some(floor)) = (target, floor) {
        let floor = Some(target.floor.map_or(floor, |before| before.max(floor)));
        rows.push(Row::Shard(ShardRow { floor, ..target.clone() }));
    }
    rows
}

/// Returns the rows that clear the MIGRATING and IMPORTING marks that the removed shard `gone` has, or that
/// name it.
pub(super) fn marks_to(state: &State, gone: ShardId) -> impl Iterator<Item = Row> {
    let open =
        state.topology.open.iter().filter(move |((_, at), mark)| *at == gone || mark.other_shard() == gone);
    open.map(|((slot, shard), _)| Row::Open { slot: *slot, shard: *shard, mark: None })
}

impl From<&MigrationRequest> for v1::Migration {
    fn from(request: &MigrationRequest) -> Self {
        let id = MigrationId { source: request.source, attempt: AttemptId(0) };
        let (target, way) = (request.target, request.way);
        (&Migration {
            id,
            target,
            slots: request.slots.clone(),
            way,
            forbids_eviction: request.forbids_eviction,
        })
            .into()
    }
}

impl TryFrom<v1::Migration> for MigrationRequest {
    type Error = BadMessage;

    fn try_from(read: v1::Migration) -> Result<Self, BadMessage> {
        let Migration { id, target, slots, way, forbids_eviction } = read.try_into()?;
        Ok(Self { source: id.source, target, slots, way, forbids_eviction })
    }
}

/// Encodes the end of a migration for the Raft log.
pub(super) fn write_end(id: MigrationId, end: &MigrationOutcome) -> v1::MigrationEnd {
    use v1::migration_end::End as Wire;
    let end = match end {
        MigrationOutcome::Aborted { why } => Wire::Undone(why.clone()),
        MigrationOutcome::Completed { source, target, floor, evidence, is_source_dead } => {
            Wire::Arrived(v1::MigrationArrival {
                source_epoch: source.0,
                target_epoch: target.map(|epoch| epoch.0),
                floor: floor.as_ref().map(Into::into),
                evidence: evidence.clone(),
                is_source_dead: *is_source_dead,
            })
        }
    };
    v1::MigrationEnd { id: Some((&id).into()), end: Some(end) }
}

pub(super) fn read_end(read: v1::MigrationEnd) -> Result<(MigrationId, MigrationOutcome), BadMessage> {
    use v1::migration_end::End as Wire;
    let end = match read.end.ok_or(BadMessage::Missing("an end that this version knows"))? {
        Wire::Undone(why) => MigrationOutcome::Aborted { why },
        Wire::Arrived(v1::MigrationArrival {
            source_epoch,
            target_epoch,
            floor,
            evidence,
            is_source_dead,
        }) => MigrationOutcome::Completed {
            source: ShardEpoch(source_epoch),
            target: target_epoch.map(ShardEpoch),
            floor: floor.map(Position::try_from).transpose()?,
            evidence,
            is_source_dead,
        },
    };
    Ok((read.id.ok_or(BadMessage::Missing("migration"))?.try_into()?, end))
}
