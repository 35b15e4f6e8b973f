//! Derives the effect on the pairing of every command that changes other rows.
//!
//! A cluster that goes on to serve slots without their data counts a loss, so that its standby does not replace its
//! own data with the empty slots (rule `loss-stops-standby`). The log ends of a switchover are valid only while the
//! slots keep their owners, so any move aborts it. Both are derived from a command's `Change`, in one place for all
//! commands.

use super::{event, recorded, refusal, row, switchover, unchanged};
use crate::state::change::Change;
use crate::state::holders;
use crate::state::promotion::{Consent, Promote};
use crate::state::rejection::Rejection;
use capstan_proto::epoch_ends::{EpochEnd, Sequel};
use capstan_proto::event::{Kind, Loss};
use capstan_proto::holding::DiskLog;
use capstan_proto::ids::{LeaderId, Position};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationKind;
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::slot::SlotRange;
use capstan_proto::slot_set::SlotSet;
use capstan_proto::topology::{NodeRow, Row, ShardRow, Topology};

/// Extends `change` by its effect on the pairing, or rejects it if the cluster's role forbids it. `leader` is
/// set if the meta leader has decided the change.
pub(in crate::state) fn add_consequences(
    before: &Topology,
    mut change: Change,
    leader: Option<LeaderId>,
) -> Result<Change, Rejection> {
    let Some(present) = before.pairing.as_deref() else { return Ok(change) };
    check_moves(before, present, &change.rows, leader)?;
    let (moves_slots, lost) = (change.rows.iter().any(is_move), lost_slots(before, &change));
    let ends = ended_epochs(before, &change);
    if !moves_slots && lost.is_empty() && ends.is_empty() {
        return Ok(change);
    }
    let mut pairing = present.clone();
    ends.into_iter().for_each(|end| pairing.epoch_ends.record(end));
    if moves_slots {
        pairing.handover = None;
    }
    if !lost.is_empty() {
        let what = record_loss(&mut pairing, &lost);
        change.further_events.push(event(Kind::PairingLossRecorded, what));
    }
    if moves_slots || !lost.is_empty() {
        let why = if lost.is_empty() { "slots began to move" } else { "the data of some slots was lost" };
        change.further_events.extend(switchover::end_attempt(&mut pairing, why));
    }
    change.rows.push(row(pairing));
    Ok(change)
}

/// Counts the loss that a standby's link has revealed, unless the source has counted one since it had `before`.
pub(super) fn count_lost_writes(present: &Pairing, before: u64) -> Change {
    if !present.role.is_source() || present.losses != before {
        return unchanged();
    }
    let mut pairing = Pairing { losses: before.saturating_add(1), ..present.clone() };
    let aborted = switchover::end_attempt(&mut pairing, "the source has lost writes");
    let what = "found that this cluster may have lost writes which the standby has: the standby keeps its data, and stops \
                following";
    let mut change = recorded(pairing, Kind::PairingLossRecorded, what.to_owned());
    change.further_events.extend(aborted);
    change
}

/// Rejects a direct change of function libraries, search indexes or ACL users, unless the cluster takes writes.
pub(in crate::state) fn check_own_definitions(topology: &Topology) -> Result<(), Rejection> {
    let why = match topology.pairing.as_ref().map(|pairing| pairing.role) {
        None | Some(PairRole::Active) => return Ok(()),
        Some(PairRole::Demoting) => "a switchover is in progress: repeat the change on the source afterwards",
        Some(PairRole::Standby) => "this cluster is a standby: make the change on its source",
        Some(PairRole::Fenced) => "this cluster is fenced: make the change on the cluster that was promoted",
    };
    Err(read_only(why))
}

/// Returns whether `candidate` lacks the data of its shard, and not only the latest writes: it has neither a
/// complete nor a recovered copy, or its copy is from before a move of slots or keys.
pub(in crate::state) fn loses_shard(shard: &ShardRow, candidate: &NodeRow, promote: &Promote) -> bool {
    let position = kept_position(candidate, promote);
    matches!(promote.consent, Consent::Operator { .. } | Consent::NoCopyLeft)
        && (!candidate.whole && position == Position::default() || shard.floor > Some(position))
}

/// Returns whether `candidate` is a primary that has restarted without a WAL, in a standby cluster. Even a complete dump has no
/// bookmarks, so its slots count as not copied.
pub(in crate::state) fn lacks_bookmarks(topology: &Topology, shard: &ShardRow, candidate: &NodeRow) -> bool {
    topology.level >= Level::STANDBY_SAFEGUARDS
        && topology.pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Standby)
        && candidate.id == shard.primary
        && candidate.incarnation != shard.incarnation
        && candidate.holding.log == DiskLog::Absent
}

/// Returns the end of the present epoch of `shard` if `candidate` is promoted.
pub(in crate::state) fn epoch_end(shard: &ShardRow, candidate: &NodeRow, promote: &Promote) -> EpochEnd {
    EpochEnd {
        shard: shard.id,
        epoch: shard.epoch,
        sequel: Sequel::KeptUpTo(kept_position(candidate, promote)),
    }
}

/// Returns the position up to which `candidate` has its shard's log.
fn kept_position(candidate: &NodeRow, promote: &Promote) -> Position {
    match (&promote.consent, promote.observed.and_then(|observed| observed.loss)) {
        // In a forced handover, `promote.position` is that of the old primary.
        (Consent::Operator { .. }, Some(Loss::Possible { after, .. })) => {
            after.or(candidate.whole.then_some(promote.position)).unwrap_or_default()
        }
        (Consent::None | Consent::Recovered | Consent::Operator { .. } | Consent::NoCopyLeft, _) => {
            promote.position
        }
    }
}

/// Returns the epochs that `change` ends, by a promotion or by the removal of a shard.
fn ended_epochs(before: &Topology, change: &Change) -> Vec<EpochEnd> {
    let removed = change.rows.iter().filter_map(|row| {
        let Row::ShardGone(shard) = row else { return None };
        Some(EpochEnd { shard: *shard, epoch: before.shards.get(shard)?.epoch, sequel: Sequel::Removed })
    });
    let is_empty =
        |shard| before.runs_of(shard).is_empty() && before.slots_imported_by(shard).next().is_none();
    let promoted = change
        .ended_epoch
        .map(|end| if is_empty(end.shard) { EpochEnd { sequel: Sequel::ALL_KEPT, ..end } } else { end });
    removed.chain(promoted).filter(|_| before.level >= Level::STANDBY_SAFEGUARDS).collect()
}

/// Returns whether `candidate` may lack keys that MIGRATE has moved to its shard. MIGRATE waits for no replica's
/// disk.
pub(in crate::state) fn may_lack_moved_keys(
    topology: &Topology,
    shard: &ShardRow,
    candidate: &NodeRow,
    promote: &Promote,
) -> bool {
    match promote.consent {
        Consent::Recovered => candidate.id != shard.primary,
        // MIGRATE has raised the floor above each replica that it did not wait for.
        Consent::None if topology.level >= Level::RAISED_FLOORS => false,
        Consent::None => {
            holders::is_outdated(topology, shard, candidate)
                || promote.observed.is_some_and(|observed| observed.is_lossy)
        }
        Consent::Operator { .. } | Consent::NoCopyLeft => true,
    }
}

fn read_only(why: &str) -> Rejection {
    Rejection::InWords {
        code: "READONLY".to_owned(),
        text: why.to_owned(),
        redis: Some(format!("READONLY {why}")),
    }
}

fn check_moves(
    before: &Topology,
    present: &Pairing,
    rows: &[Row],
    leader: Option<LeaderId>,
) -> Result<(), Rejection> {
    if !present.role.is_source() && rows.iter().any(|row| matches!(row, Row::Open { mark: Some(_), .. })) {
        return Err(read_only(
            "this cluster takes no writes, so its keys cannot move one by one: move whole slots instead",
        ));
    }
    // The leader's step may have been planned before the switchover began. An operator's migration aborts it.
    let is_copied = |row: &Row| matches!(row, Row::Migration(it) if it.way == MigrationKind::Copied);
    match leader.is_some() && before.is_switching_over() && rows.iter().any(is_copied) {
        true => Err(refusal("a switchover is in progress, and slots move only after it")),
        false => Ok(()),
    }
}

fn is_move(row: &Row) -> bool {
    matches!(row, Row::Slots(_) | Row::Migration(_) | Row::MigrationGone(_) | Row::Open { .. })
}

/// Returns the slots that are served without their data after `change`.
fn lost_slots(before: &Topology, change: &Change) -> SlotSet {
    let assigned = change.rows.iter().filter_map(|row| {
        let Row::Slots(run) = row else { return None };
        run.owner.map(|_| SlotRange { first: run.first, last: run.last })
    });
    let mut lost = SlotSet::of(&Vec::from_iter(assigned));
    if !lost.is_empty() {
        for migration in before.migrations.values().filter(|it| it.way != MigrationKind::Left) {
            lost.remove_all(&SlotSet::of(&migration.slots));
        }
    }
    if let Some(shard) = change.lost_shard {
        lost.add_all(&before.slot_set_of(shard));
    }
    if let Some(shard) = change.lost_shard.or(change.shard_lacking_moved_keys) {
        // A shard that imports an open slot had the keys that were moved so far.
        before.slots_imported_by(shard).for_each(|slot| lost.add(slot));
    }
    lost
}

/// Counts the loss of the slots `lost`, and returns its description for the history.
fn record_loss(pairing: &mut Pairing, lost: &SlotSet) -> String {
    pairing.losses = pairing.losses.saturating_add(1);
    let consequence = match pairing.role {
        PairRole::Active | PairRole::Demoting => "the standby keeps its data, and stops following",
        PairRole::Fenced => "they are copied when the cluster follows again",
        PairRole::Standby => {
            let mut uncopied = SlotSet::of(&pairing.uncopied);
            uncopied.add_all(lost);
            pairing.uncopied = uncopied.ranges();
            "they are copied from the source again"
        }
    };
    format!("recorded that {} slots have lost their data: {consequence}", lost.count())
}
