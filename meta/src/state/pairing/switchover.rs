//! The steps of a switchover. The standby begins it, the source demotes itself and decides, and the standby
//! becomes active.
//!
//! Only the source's group can both decide and abort an attempt, and it does at most one of them (rule
//! `source-decides`). An abort on the standby only lets its shards follow again.

use super::{
    begin_generation, check_all_assigned, check_no_open_slot, check_standby, copies, event, next_generation,
    recorded, refusal, silently, unchanged,
};
use crate::state::change::{Change, EventText};
use crate::state::history::{WHY_MAX, clip};
use crate::state::rejection::Rejection;
use crate::state::{SHARDS_MAX, State};
use capstan_proto::event::Kind;
use capstan_proto::level::Level;
use capstan_proto::lineage::Descent;
use capstan_proto::pairing::{Handover, LogEnd, PairRole, Pairing};
use capstan_proto::settings::UNFINISHED_RESTORE;
use capstan_proto::slot::{SLOTS, SlotRange};
use capstan_proto::slot_set::SlotSet;
use capstan_proto::topology::Topology;
use std::collections::BTreeSet;

/// Begins the standby's next attempt, unless one is in progress.
pub(super) fn begin(topology: &Topology, present: &Pairing) -> Result<Change, Rejection> {
    check_standby(present, "begin a switchover")?;
    if present.switchover.is_some() {
        return Ok(unchanged());
    }
    if present.source.is_rolled_back {
        return Err(refusal(
            "the source was rolled back, and the standby has stopped: see `capstan standby`",
        ));
    }
    if !present.uncopied.is_empty() {
        let count = SlotSet::of(&present.uncopied).count();
        return Err(refusal(format!("the standby has no copy of {count} slots yet: wait until it has")));
    }
    check_slots_at_rest(topology)?;
    let attempt = present.attempt.saturating_add(1);
    let pairing = Pairing { attempt, switchover: Some(Handover::default()), ..present.clone() };
    Ok(recorded(pairing, Kind::SwitchoverBegun, format!("began switchover {attempt}, to become the source")))
}

/// Pauses the source's writes for an attempt that it has not seen before.
pub(super) fn demote(topology: &Topology, present: &Pairing, attempt: u64) -> Result<Change, Rejection> {
    match present.role {
        PairRole::Active if attempt > present.attempt => {}
        PairRole::Demoting if attempt == present.attempt => return Ok(unchanged()),
        PairRole::Demoting if attempt > present.attempt => {
            return Err(refusal(format!("switchover {} is still in progress: try again", present.attempt)));
        }
        PairRole::Active | PairRole::Demoting | PairRole::Standby | PairRole::Fenced => {
            return Err(not_in_progress(present, attempt));
        }
    }
    check_slots_at_rest(topology)?;
    if topology.level >= Level::STANDBY_SAFEGUARDS && topology.setting_number(UNFINISHED_RESTORE) > 0 {
        return Err(refusal("a restore has not finished: see `capstan check`"));
    }
    let pairing = Pairing { role: PairRole::Demoting, attempt, ..present.clone() };
    Ok(recorded(pairing, Kind::SwitchoverBegun, format!("began switchover {attempt}, and paused writes")))
}

/// Makes the source the standby of the next generation.
pub(super) fn decide(
    state: &State,
    present: &Pairing,
    attempt: u64,
    handover: &Handover,
    losses: u64,
    descent: Option<&Descent>,
) -> Result<Change, Rejection> {
    if (present.role, present.attempt) != (PairRole::Demoting, attempt) {
        return Err(not_in_progress(present, attempt));
    }
    let source_ends = copies::merge_source_ends(&[], &handover.source_ends)?;
    check_source_ends(state, &source_ends)?;
    check_standby_ends(&handover.standby_ends)?;
    let mut pairing = Pairing {
        accepted_losses: losses,
        handover: Some(Handover { source_ends, standby_ends: handover.standby_ends.clone() }),
        ..begin_generation(present, next_generation(present.generation), PairRole::Standby)
    };
    pairing.source.descent = descent.cloned();
    let number = pairing.generation.number;
    let what = format!("decided switchover {attempt}, and became the standby in generation {number}");
    Ok(recorded(pairing, Kind::SwitchoverDecided, what))
}

/// Makes the standby the source. The decision holds even if the standby has given the attempt up.
pub(super) fn activate(present: &Pairing) -> Result<Change, Rejection> {
    check_standby(present, "complete a switchover")?;
    let pairing = begin_generation(present, next_generation(present.generation), PairRole::Active);
    let number = pairing.generation.number;
    let mut what = format!("completed the switchover, and became the source in generation {number}");
    // The standby has lost the data of these slots after the decision. That loss is counted in `losses`, so the
    // other cluster does not follow, and keeps its data.
    if let missing @ 1.. = SlotSet::of(&present.uncopied).count() {
        what = format!("{what}, without the data of {missing} slots");
    }
    Ok(recorded(pairing, Kind::SwitchoverCompleted, what))
}

/// Aborts `attempt` if it is in progress. A source also remembers an attempt that it has not seen yet, so that
/// a late request to demote is rejected.
pub(super) fn abort(present: &Pairing, attempt: u64, why: &str) -> Change {
    let is_known = attempt == present.attempt || attempt > present.attempt && present.role.is_source();
    if !is_known {
        return unchanged();
    }
    let mut pairing = present.clone();
    let event = end_attempt(&mut pairing, &printable(why));
    Change { event, ..silently(Pairing { attempt, ..pairing }) }
}

/// Ends the switchover that is in progress, if any, and returns the history event of its abort.
pub(super) fn end_attempt(pairing: &mut Pairing, why: &str) -> Option<EventText> {
    if pairing.role == PairRole::Demoting {
        pairing.role = PairRole::Active;
    } else {
        pairing.switchover.take()?;
    }
    let what = format!("aborted switchover {}", pairing.attempt);
    Some(EventText { why: why.to_owned(), ..event(Kind::SwitchoverAborted, what) })
}

pub(super) fn not_in_progress(present: &Pairing, attempt: u64) -> Rejection {
    refusal(format!(
        "switchover {attempt} is not in progress: this cluster has the role {}, and its last attempt is {}",
        present.role.name(),
        present.attempt
    ))
}

/// Truncates text from the other cluster, and escapes its control characters.
fn printable(text: &str) -> String {
    let escape = |it: char| if it.is_control() { it.escape_debug().to_string() } else { it.to_string() };
    clip(text, WHY_MAX).chars().map(escape).collect()
}

fn check_slots_at_rest(topology: &Topology) -> Result<(), Rejection> {
    if let Some(id) = topology.migrations.keys().next() {
        let name = topology.migration_name(*id);
        return Err(refusal(format!("migration {name} is in progress: wait for it to end, or cancel it")));
    }
    check_no_open_slot(topology)?;
    check_all_assigned(topology)
}

/// Checks that `ends` are of this cluster's shards, and that every shard with slots has one (rule
/// `every-primary-stops`).
fn check_source_ends(state: &State, ends: &[LogEnd]) -> Result<(), Rejection> {
    let mut missing = BTreeSet::from_iter(state.topology.owned().iter().filter_map(|run| run.owner));
    for end in ends {
        let shard = state.shard(end.shard)?;
        if end.position.epoch > shard.epoch {
            let (number, epoch) = (shard.number, end.position.epoch);
            return Err(refusal(format!(
                "the handover names epoch {epoch}, which shard {number} has not reached"
            )));
        }
        missing.remove(&shard.id);
    }
    let Some(shard) = missing.first() else { return Ok(()) };
    Err(refusal(format!("the handover lacks the end of the log of shard {}", state.shard(*shard)?.number)))
}

fn check_standby_ends(ends: &[LogEnd]) -> Result<(), Rejection> {
    let ranges = Vec::from_iter(ends.iter().flat_map(|end| end.slots.iter().copied()));
    let listed: u64 = ranges.iter().map(SlotRange::count).map(u64::from).sum();
    match ends.len() <= SHARDS_MAX && listed == u64::from(SLOTS) && SlotSet::of(&ranges) == SlotSet::all() {
        true => Ok(()),
        false => Err(refusal(format!(
            "the standby's ends in the handover must list every slot once, for at most {SHARDS_MAX} shards"
        ))),
    }
}
