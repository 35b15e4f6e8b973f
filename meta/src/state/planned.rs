//! Validates the attempts of planned failovers (rule `commit-ends-attempt`), and the draining of nodes.
//!
//! Attempts are numbered, so that a delayed promotion is rejected once its attempt has been aborted. A
//! primary that has paused its clients waits until either the promotion or the abort is committed.

use super::State;
use super::change::{Change, EventText};
use super::command::Draining;
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::topology::{NodeRow, Row, ShardPhase, ShardRow};

/// Begins a planned failover with the shard's next attempt number (rule `commit-ends-attempt`).
pub(super) fn begin(
    state: &State,
    shard: ShardId,
    candidate: NodeId,
    expected_epoch: ShardEpoch,
    last_attempt: AttemptId,
    why: &str,
) -> Result<Change, Rejection> {
    let row = check_can_begin(state, shard, candidate, expected_epoch, last_attempt)?;
    if state.topology.drained.contains(&candidate) {
        return Err(Rejection::NodeDrained { node: candidate });
    }
    if !state.live_node(candidate)?.whole {
        return Err(Rejection::NotWhole { node: candidate, shard });
    }
    let attempt = last_attempt.next();
    let phase = ShardPhase::Planned { attempt, candidate };
    let what = format!("began planned failover {attempt} of shard {} to node {candidate}", row.number);
    Ok(begun(row, attempt, candidate, phase, Kind::PlannedFailoverBegun, what, why))
}

/// Begins a forced failover (rule `commit-ends-attempt`). The operator consents only to losing the writes
/// that the candidate lacks. The promotion still needs proof that the old primary has stopped (I4).
pub(super) fn begin_forced(
    state: &State,
    shard: ShardId,
    candidate: NodeId,
    expected_epoch: ShardEpoch,
    last_attempt: AttemptId,
    who: &str,
    why: &str,
) -> Result<Change, Rejection> {
    let row = check_can_begin(state, shard, candidate, expected_epoch, last_attempt)?;
    state.live_node(candidate)?;
    let attempt = last_attempt.next();
    let who = if who.is_empty() { "an operator" } else { who };
    let phase = ShardPhase::Forced { attempt, candidate, who: who.to_owned() };
    let what = format!(
        "began forced failover {attempt} of shard {} to node {candidate}; {who} consented to the loss",
        row.number
    );
    Ok(begun(row, attempt, candidate, phase, Kind::ForcedFailoverBegun, what, why))
}

/// Returns the shard's row, after checking that its epoch and last attempt are as expected, no attempt is in
/// progress, and `candidate` is a replica.
fn check_can_begin(
    state: &State,
    shard: ShardId,
    candidate: NodeId,
    expected: ShardEpoch,
    seen: AttemptId,
) -> Result<&ShardRow, Rejection> {
    let row = state.shard(shard)?;
    if row.epoch != expected {
        return Err(Rejection::StaleEpoch { shard, expected, current: row.epoch });
    }
    if let Some((attempt, _)) = row.phase.planned() {
        return Err(Rejection::AttemptUnderWay { shard, attempt });
    }
    if row.last_attempt != seen {
        return Err(Rejection::AttemptOver { shard, attempt: seen, last: row.last_attempt });
    }
    match row.replicas.contains(&candidate) {
        true => Ok(row),
        false => Err(Rejection::NotMember { node: candidate, shard }),
    }
}

fn begun(
    row: &ShardRow,
    attempt: AttemptId,
    candidate: NodeId,
    phase: ShardPhase,
    kind: Kind,
    what: String,
    why: &str,
) -> Change {
    let subject = Subject::shard(row.id, &[candidate, row.primary]);
    let facts = Facts::in_attempt(kind, attempt);
    let told = EventText { facts, what, why: why.to_owned(), evidence: String::new(), subject };
    let fresh = ShardRow { phase, last_attempt: attempt, ..row.clone() };
    Change::with_event(Done::AttemptBegun { attempt }, vec![Row::Shard(fresh)], told)
}

/// Aborts an attempt, so that any later promotion that names it is rejected (rule `commit-ends-attempt`).
pub(super) fn end(state: &State, shard: ShardId, attempt: AttemptId, why: &str) -> Result<Change, Rejection> {
    let row = state.shard(shard)?;
    match row.phase.planned() {
        Some((now, candidate)) if now == attempt => {
            let told = EventText {
                facts: Facts::in_attempt(Kind::FailoverAborted, attempt),
                what: format!("ended planned failover {attempt} of shard {} without a promotion", row.number),
                why: why.to_owned(),
                evidence: String::new(),
                subject: Subject::shard(shard, &[candidate, row.primary]),
            };
            let fresh = ShardRow { phase: ShardPhase::Steady, ..row.clone() };
            Ok(Change::with_event(Done::AttemptEnded, vec![Row::Shard(fresh)], told))
        }
        Some(_) | None => Err(Rejection::AttemptOver { shard, attempt, last: row.last_attempt }),
    }
}

/// If the restarted node is the candidate of a planned failover, returns that failover's attempt and the
/// shard's row with the attempt aborted. The candidate was chosen for the data of its previous incarnation,
/// which the new one may lack.
pub(super) fn end_of_candidate(state: &State, next_incarnation: &NodeRow) -> Option<(AttemptId, ShardRow)> {
    let shard = state.topology.shards.get(&next_incarnation.shard?)?;
    let (attempt, candidate) = shard.phase.planned()?;
    let ends = state.topology.level >= Level::RESTART_ENDS_FAILOVER && candidate == next_incarnation.id;
    ends.then(|| (attempt, ShardRow { phase: ShardPhase::Steady, ..shard.clone() }))
}

/// Begins or ends the drain of `node`. A drain persists across restarts.
pub(super) fn drain(state: &State, node: NodeId, what: Draining) -> Result<Change, Rejection> {
    let row = state.node(node)?;
    let on = match what {
        Draining::Begins => true,
        Draining::Ends => false,
    };
    if state.topology.drained.contains(&node) == on {
        return Ok(Change::nothing(Done::Drained));
    }
    let (kind, text) = match what {
        Draining::Begins => (Kind::NodeDrained, format!("node {node} is drained")),
        Draining::Ends => (Kind::NodeUndrained, format!("node {node} is not drained any more")),
    };
    let subject = Subject { shard: row.shard, nodes: vec![node] };
    Ok(Change::with_event(
        Done::Drained,
        vec![Row::Drain { node, on }],
        EventText::plain(kind, text, subject),
    ))
}
