//! Records nodes' reports about completed failovers and pauses in the history, once each.
//!
//! A primary repeats its last report in every heartbeat, and each new meta leader receives it again. So the
//! state remembers the last recorded epoch and attempt of each shard, even after the history has dropped the
//! events. The first release's snapshots cannot store that, so below feature level 2 duplicates are detected
//! by the text of the events.

use super::State;
use super::change::{Change, EventText};
use super::command::NodeEvent;
use super::history::Subject;
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::topology::ShardRow;
use std::collections::BTreeMap;

/// Records which events reported by nodes are already in the history. For each shard: the last epoch for
/// which the primary's first served command was recorded, and the last attempt for which the pause of clients
/// was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Notes(pub(super) BTreeMap<ShardId, (ShardEpoch, AttemptId)>);

impl Notes {
    pub(super) fn keep(&mut self, shard: ShardId, what: NodeEvent) {
        let (served, held) = self.0.entry(shard).or_default();
        match what {
            NodeEvent::FirstServed { epoch } => *served = epoch.max(*served),
            NodeEvent::Held { attempt, .. } => *held = attempt.max(*held),
        }
    }

    fn has(&self, shard: ShardId, what: NodeEvent) -> bool {
        let (served, held) = self.0.get(&shard).copied().unwrap_or_default();
        match what {
            NodeEvent::FirstServed { epoch } => epoch <= served,
            NodeEvent::Held { attempt, .. } => attempt <= held,
        }
    }
}

/// Adds the event `what`, reported by `node`, to the history unless it is already there. Changes no rows.
pub(super) fn note(
    state: &State,
    shard: ShardId,
    node: NodeId,
    what: NodeEvent,
    evidence: &str,
) -> Result<Change, Rejection> {
    let row = state.shard(shard)?;
    state.node(node)?;
    if let NodeEvent::FirstServed { epoch } = what
        && row.epoch < epoch
    {
        return Err(Rejection::StaleEpoch { shard, expected: epoch, current: row.epoch });
    }
    if is_noted(state, shard, node, what) {
        return Ok(Change::nothing(Done::Noted));
    }
    let told = EventText {
        what: text(row, node, what),
        why: String::new(),
        evidence: evidence.to_owned(),
        subject: Subject::shard(shard, &[node]),
    };
    let noted = (state.topology.level >= Level::SECOND).then_some((shard, what));
    Ok(Change { noted, ..Change::with_event(Done::Noted, Vec::new(), told) })
}

/// Returns whether the event `what`, reported by `node`, has already been recorded in the history.
pub(super) fn is_noted(state: &State, shard: ShardId, node: NodeId, what: NodeEvent) -> bool {
    let Ok(row) = state.shard(shard) else { return false };
    if state.topology.level >= Level::SECOND {
        return state.notes.has(shard, what) && !was_overtaken(state, row, node, what);
    }
    let text = text(row, node, what);
    state.history.iter().rev().any(|event| event.subject.shard == Some(shard) && event.what == text)
}

/// Returns whether `what` reports the pause of a migration whose end is in the history but whose pause is
/// not. `Notes` alone would miss this case: it keeps only the highest recorded attempt, and migrations can
/// end in any order.
fn was_overtaken(state: &State, shard: &ShardRow, node: NodeId, what: NodeEvent) -> bool {
    let NodeEvent::Held { attempt, .. } = what else { return false };
    let (ended, held) = (super::migrations::ended(shard, attempt), text(shard, node, what));
    let mut told = state.history.iter().rev().map(|event| &event.what);
    state.topology.level >= Level::FOURTH
        && told.find(|what| **what == held || what.starts_with(&ended)).is_some_and(|what| *what != held)
}

/// Returns the history text for an event that a node reported. Do not change the wording: below feature level
/// 2 it identifies duplicates, and every release that reads a log must get the same result (I1).
fn text(shard: &ShardRow, node: NodeId, what: NodeEvent) -> String {
    let number = shard.number;
    match what {
        NodeEvent::FirstServed { epoch } => {
            format!("node {node} served its first command of shard {number} in epoch {epoch}")
        }
        NodeEvent::Held { attempt, hold_us } => {
            format!("node {node} held the clients of shard {number} for {hold_us} us in attempt {attempt}")
        }
    }
}
