//! Validates CLUSTER SETSLOT, which opens, closes and assigns a slot whose keys move one by one.

use super::{OpenDirection, shard_led_by};
use crate::state::change::{Change, EventText};
use crate::state::injected_bugs::Planted;
use crate::state::key_moves::{Stage, Step};
use crate::state::migrations::{self, MigrationRequest};
use crate::state::outcome::Done;
use crate::state::rejection::Rejection;
use crate::state::{State, holders, slots};
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, MigrationKind};
use capstan_proto::rules::Rules;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, Row, Topology};

/// Handles SETSLOT MIGRATING, IMPORTING and STABLE.
pub(super) fn open(
    state: &State,
    asked: &NodeRow,
    slot: Slot,
    side: Option<OpenDirection>,
) -> Result<Change, Rejection> {
    let here = shard_led_by(state, asked.id)?;
    let owner = state.topology.owner(slot);
    let other = |node| shard_led_by(state, node).map(|shard| shard.id);
    let mark = match side {
        None => None,
        Some(OpenDirection::Migrating { .. }) if owner != Some(here.id) => {
            return Err(Rejection::NotOwner { slot, shard: here.id });
        }
        Some(OpenDirection::Importing { .. }) if owner == Some(here.id) => {
            return Err(Rejection::OwnsAlready { slot, shard: here.id });
        }
        Some(OpenDirection::Migrating { to }) => Some(Mark::Migrating { to: other(to)? }),
        Some(OpenDirection::Importing { from }) => Some(Mark::Importing { from: other(from)? }),
    };
    if mark.is_some_and(|mark| mark.other_shard() == here.id) {
        return Err(Rejection::OwnsAlready { slot, shard: here.id });
    }
    if let Some(migration) = state.topology.migration_of(slot) {
        return Err(Rejection::SlotMoving { slot, migration: migration.id });
    }
    let present = state.topology.open.get(&(slot, here.id)).copied();
    let rows = match mark {
        Some(mark) => opening_rows(&state.topology, slot, here.id, mark),
        None => closing_rows(&state.topology, slot, here.id),
    };
    if rows.is_empty() {
        return Ok(Change::nothing(Done::Updated));
    }
    // Clients would no longer be redirected to the keys that have moved to the first target.
    if let (Some(Mark::Migrating { to }), Some(Mark::Migrating { .. })) = (present, mark)
        && state.topology.open.contains_key(&(slot, to))
        && state.topology.level >= Level::EMPTYING_SLOTS
    {
        return Err(Rejection::SlotOpen { slot });
    }
    let what = match mark {
        None => format!("slot {slot} is not open at shard {} any more", here.number),
        Some(Mark::Migrating { .. }) => {
            format!("slot {slot} is open at shard {}: its keys leave", here.number)
        }
        Some(Mark::Importing { .. } | Mark::Emptying { .. }) => {
            format!("slot {slot} is open at shard {}: its keys come", here.number)
        }
    };
    let kind = if mark.is_some() { Kind::SlotsOpened } else { Kind::SlotClosed };
    let told = EventText::plain(kind, what, Subject::shard(here.id, &[asked.id]));
    let key_move = mark.map(|mark| match mark {
        Mark::Migrating { to } => Step { stage: Stage::Opened, source: here.id, target: to, slot },
        Mark::Importing { from } | Mark::Emptying { to: from } => {
            Step { stage: Stage::Opened, source: from, target: here.id, slot }
        }
    });
    Ok(Change { key_move, ..Change::with_event(Done::Updated, rows, told) })
}

/// Performs SETSLOT IMPORTING for many slots at once. Skips slots for which that would be rejected, and slots
/// that are already open here.
pub(super) fn keep(state: &State, asked: &NodeRow, ranges: &[SlotRange]) -> Result<Change, Rejection> {
    let (here, topology) = (shard_led_by(state, asked.id)?, &state.topology);
    let opened = |slot| {
        let from = topology.owner(slot).filter(|owner| *owner != here.id)?;
        let rests = topology.migration_of(slot).is_none() && !topology.open.contains_key(&(slot, here.id));
        rests.then_some(Row::Open { slot, shard: here.id, mark: Some(Mark::Importing { from }) })
    };
    let rows: Vec<Row> = slots::checked_slots(ranges, |_| Ok(()))?.into_iter().filter_map(opened).collect();
    if rows.is_empty() {
        return Ok(Change::nothing(Done::Updated));
    }
    let what = format!(
        "{} slots of others are open at shard {}: a file has brought keys of them",
        rows.len(),
        here.number
    );
    let told = EventText::plain(Kind::SlotsOpened, what, Subject::shard(here.id, &[asked.id]));
    Ok(Change::with_event(Done::Updated, rows, told))
}

/// Handles SETSLOT NODE. If another shard owns the slot, begins a migration that completes only if no keys
/// are left there. When a client then repeats the command on other nodes, the slot already has its owner, and
/// at most that shard's open mark is cleared.
pub(super) fn own(
    state: &State,
    asked: &NodeRow,
    slot: Slot,
    owner: NodeId,
    planted: Planted,
) -> Result<Change, Rejection> {
    let (here, next) = (shard_led_by(state, asked.id)?, shard_led_by(state, owner)?);
    let closed = Row::Open { slot, shard: here.id, mark: None };
    let slots = vec![SlotRange { first: slot, last: slot }];
    match state.topology.owner(slot) {
        Some(present) if present == next.id => Ok(Change {
            rows: closing_rows(&state.topology, slot, here.id),
            ..Change::nothing(Done::Updated)
        }),
        Some(present) => match state.topology.migration_of(slot) {
            Some(under_way) if under_way.target == Some(next.id) && under_way.slots == slots => {
                Ok(Change::nothing(Done::MigrationBegun { migration: under_way.id }))
            }
            Some(_) | None => {
                let request = MigrationRequest {
                    source: present,
                    target: Some(next.id),
                    slots,
                    way: MigrationKind::Emptied,
                    forbids_eviction: false,
                };
                let begun = migrations::begin(state, &request, "its keys were moved one by one")?;
                let step = Step { stage: Stage::Begun, source: present, target: next.id, slot };
                Ok(Change { key_move: Some(step), ..begun })
            }
        },
        None => {
            let given = slots::add_slots(state, next.id, &slots, planted)?;
            Ok(Change {
                rows: given.rows.into_iter().chain([closed]).collect(),
                done: Done::Updated,
                ..given
            })
        }
    }
}

/// Returns the rows that make `owner`, which has claimed the open `slot`, wait for the keys at its `former_owner` and
/// at the other shards where it is open.
pub(in crate::state) fn claiming_rows(
    topology: &Topology,
    slot: Slot,
    owner: ShardId,
    former_owner: ShardId,
) -> Vec<Row> {
    let marked = topology.marks_of(slot).map(|(shard, _)| shard).filter(|shard| *shard != former_owner);
    // A claim of a slot whose owner is down is the operator's decision to go on without that shard.
    let running_owner = Some(former_owner).filter(|shard| !topology.has_failed_primary(*shard));
    let others = marked.filter(|shard| !is_lost(topology, *shard)).chain(running_owner);
    let awaited = others.filter(|shard| *shard != owner && topology.level >= Level::EMPTYING_SLOTS);
    awaited.map(|shard| Row::Open { slot, shard, mark: Some(Mark::Emptying { to: owner }) }).collect()
}

/// Returns whether the primary of `shard` is declared lost, and no other node may have the shard's keys.
fn is_lost(topology: &Topology, shard: ShardId) -> bool {
    topology
        .shards
        .get(&shard)
        .is_none_or(|shard| holders::has_no_copy(topology, shard, Rules::ALL, |_| false))
}

/// Returns the rows that close `slot` at the shard `here`.
///
/// If that is the owner, it stops redirecting clients, and so has to wait for the keys that have left, unless they are lost.
fn closing_rows(topology: &Topology, slot: Slot, here: ShardId) -> Vec<Row> {
    let closed = |shard| Row::Open { slot, shard, mark: None };
    let own_mark = topology.open.get(&(slot, here));
    let mut rows = Vec::from_iter(own_mark.map(|_| closed(here)));
    if topology.owner(slot) != Some(here) || topology.level < Level::EMPTYING_SLOTS {
        return rows;
    }
    let was_migrating = matches!(own_mark, Some(Mark::Migrating { .. }));
    for (shard, mark) in topology.marks_of(slot).filter(|(shard, _)| *shard != here) {
        let is_awaited = was_migrating || mark.is_emptying();
        if is_awaited && is_lost(topology, shard) {
            rows.push(closed(shard));
        } else if was_migrating {
            rows.push(Row::Open { slot, shard, mark: Some(Mark::Emptying { to: here }) });
        }
    }
    rows
}

/// Returns the rows that set `mark` at the shard `here`.
fn opening_rows(topology: &Topology, slot: Slot, here: ShardId, mark: Mark) -> Vec<Row> {
    let is_emptying = |shard| matches!(topology.open.get(&(slot, shard)), Some(Mark::Emptying { .. }));
    // `redis-cli --cluster fix` sends IMPORTING to a shard before it fetches that shard's keys.
    if topology.open.get(&(slot, here)) == Some(&mark)
        || matches!(mark, Mark::Importing { .. }) && is_emptying(here)
    {
        return Vec::new();
    }
    let mut rows = vec![Row::Open { slot, shard: here, mark: Some(mark) }];
    if let Mark::Migrating { to } = mark
        && is_emptying(to)
    {
        // The move goes on, so clients reach the target's keys again.
        rows.push(Row::Open { slot, shard: to, mark: Some(Mark::Importing { from: here }) });
    }
    rows
}
