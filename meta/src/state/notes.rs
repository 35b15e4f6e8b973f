//! Records nodes' reports about completed failovers and pauses in the history, once each.
//!
//! A primary repeats its last report in every heartbeat, and each new meta leader receives it again. So the
//! state remembers the last recorded epoch and attempt of each shard, even after the history has dropped the
//! events. The first release's snapshots cannot store that, so below feature level 2 duplicates are detected
//! by the events themselves.

use super::State;
use super::change::{Change, EventText};
use super::command::NodeEvent;
use super::history::Event;
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Facts, Kind, Subject, legacy};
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
    delay_ms: Option<u64>,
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
    let delay_ms = match what {
        NodeEvent::FirstServed { .. } => delay_ms.or_else(|| legacy::ms_before(evidence)),
        NodeEvent::Held { .. } => None,
    };
    let told = EventText {
        facts: Facts { delay_ms, ..facts(what) },
        what: text(row, node, what),
        why: String::new(),
        evidence: evidence.to_owned(),
        subject: Subject::shard(shard, &[node]),
    };
    let noted = (state.topology.level >= Level::PROTOBUF_STATE).then_some((shard, what));
    Ok(Change { noted, ..Change::with_event(Done::Noted, Vec::new(), told) })
}

/// Returns whether the event `what`, reported by `node`, has already been recorded in the history.
pub(super) fn is_noted(state: &State, shard: ShardId, node: NodeId, what: NodeEvent) -> bool {
    if state.shard(shard).is_err() {
        return false;
    }
    if state.topology.level >= Level::PROTOBUF_STATE {
        return state.notes.has(shard, what) && !was_overtaken(state, shard, node, what);
    }
    events_of(state, shard).any(|event| is_report(event, node, what))
}

/// Iterates over the events of `shard`, newest first.
fn events_of(state: &State, shard: ShardId) -> impl Iterator<Item = &Event> {
    state.history.iter().rev().filter(move |event| event.subject.shard == Some(shard))
}

/// Returns whether `event` records that `node` has reported `what`.
fn is_report(event: &Event, node: NodeId, what: NodeEvent) -> bool {
    event.subject.nodes == [node] && Facts { delay_ms: None, ..event.facts().into_owned() } == facts(what)
}

/// Returns whether `what` reports the pause of a migration whose end is in the history but whose pause is
/// not. `Notes` alone would miss this case: it keeps only the highest recorded attempt, and migrations can
/// end in any order.
fn was_overtaken(state: &State, shard: ShardId, node: NodeId, what: NodeEvent) -> bool {
    let NodeEvent::Held { attempt, .. } = what else { return false };
    let is_end = |event: &Event| event.facts().is(Kind::MigrationCompleted, attempt);
    let mut events = events_of(state, shard);
    state.topology.level >= Level::LATE_PAUSE_NOTES
        && events.find(|event| is_report(event, node, what) || is_end(event)).is_some_and(is_end)
}

fn facts(what: NodeEvent) -> Facts {
    match what {
        NodeEvent::FirstServed { epoch } => Facts { epoch: Some(epoch), ..Kind::FirstCommand.into() },
        NodeEvent::Held { attempt, hold_us } => {
            Facts { pause_us: Some(hold_us), ..Facts::in_attempt(Kind::ClientsPaused, attempt) }
        }
    }
}

/// Returns the history text for an event that a node reported. Do not change the wording: earlier releases
/// identify duplicates by it, and every release that reads a log must get the same result (I1).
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
