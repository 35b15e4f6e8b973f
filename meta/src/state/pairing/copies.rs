//! Records what the shards of a standby have copied from the source.
//!
//! Each report raises the shard's floor, so that a member without the reported data is not promoted as if it
//! had it. A report names the epoch of its primary, so a promotion in between invalidates it.

use super::{check_standby, event, refusal, row, switchover, unchanged};
use crate::state::change::Change;
use crate::state::rejection::Rejection;
use crate::state::{SHARDS_MAX, State};
use capstan_proto::event::Kind;
use capstan_proto::ids::Position;
use capstan_proto::pairing::{Handover, LogEnd, Pairing};
use capstan_proto::slot::SlotRange;
use capstan_proto::slot_set::SlotSet;
use capstan_proto::topology::{Row, ShardRow};
use std::collections::BTreeMap;

/// The maximum number of the source's ends in a switchover. A shard has one for each of its epochs.
const SOURCE_ENDS_MAX: usize = 2 * SHARDS_MAX;

/// Removes `end.slots` from the slots without a copy.
pub(super) fn copied(state: &State, present: &Pairing, end: &LogEnd) -> Result<Change, Rejection> {
    check_standby(present, "copy slots")?;
    let shard = reporting_shard(state, end)?;
    let mut uncopied = SlotSet::of(&present.uncopied);
    uncopied.remove_all(&SlotSet::of(&end.slots));
    let is_last = uncopied.is_empty() && !present.uncopied.is_empty();
    let event = is_last.then(|| event(Kind::StandbyCopied, "completed the copy of all slots".to_owned()));
    let pairing = Pairing { uncopied: uncopied.ranges(), ..present.clone() };
    Ok(Change { rows: vec![raise_floor(shard, end.position), row(pairing)], event, ..unchanged() })
}

/// Adds a shard's log ends to the switchover. Later reports of that shard are ignored, because the first may
/// already have been sent to the source.
pub(super) fn caught_up(
    state: &State,
    present: &Pairing,
    attempt: u64,
    end: &LogEnd,
    source_ends: &[LogEnd],
) -> Result<Change, Rejection> {
    let known = present.switchover.as_ref().filter(|_| present.attempt == attempt);
    let known = known.ok_or_else(|| switchover::not_in_progress(present, attempt))?;
    let shard = reporting_shard(state, end)?;
    if SlotSet::of(&end.slots) != state.topology.slot_set_of(shard.id) {
        return Err(refusal(format!("shard {} has caught up on only some of its slots", shard.number)));
    }
    if end.slots.is_empty() || known.standby_ends.iter().any(|listed| listed.shard == shard.id) {
        return Ok(unchanged());
    }
    let ends = Handover {
        source_ends: merge_source_ends(&known.source_ends, source_ends)?,
        standby_ends: known.standby_ends.iter().chain([end]).cloned().collect(),
    };
    let pairing = Pairing { switchover: Some(ends), ..present.clone() };
    Ok(Change { rows: vec![raise_floor(shard, end.position), row(pairing)], ..unchanged() })
}

/// Returns the highest end for each shard and epoch, without slots.
pub(super) fn merge_source_ends(known: &[LogEnd], added: &[LogEnd]) -> Result<Vec<LogEnd>, Rejection> {
    let mut highest = BTreeMap::new();
    for end in known.iter().chain(added) {
        let position = highest.entry((end.shard, end.position.epoch)).or_insert(end.position);
        *position = end.position.max(*position);
    }
    if highest.len() > SOURCE_ENDS_MAX {
        return Err(refusal(format!("the source's logs have more than {SOURCE_ENDS_MAX} ends: try again")));
    }
    let ends =
        highest.into_iter().map(|((shard, _), position)| LogEnd { shard, position, slots: Vec::new() });
    Ok(ends.collect())
}

/// Returns the shard of `end`, after checking that it is in that epoch and owns those slots.
fn reporting_shard<'a>(state: &'a State, end: &LogEnd) -> Result<&'a ShardRow, Rejection> {
    let shard = state.shard(end.shard)?;
    if end.position.epoch != shard.epoch {
        let (expected, current) = (end.position.epoch, shard.epoch);
        return Err(Rejection::StaleEpoch { shard: shard.id, expected, current });
    }
    let owned = state.topology.slot_set_of(shard.id);
    match end.slots.iter().flat_map(SlotRange::slots).find(|slot| !owned.has(*slot)) {
        Some(slot) => Err(Rejection::NotOwner { slot, shard: shard.id }),
        None => Ok(shard),
    }
}

fn raise_floor(shard: &ShardRow, position: Position) -> Row {
    Row::Shard(ShardRow { floor: shard.floor.max(Some(position)), ..shard.clone() })
}
