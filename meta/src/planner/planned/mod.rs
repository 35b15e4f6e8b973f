//! Planned failovers: begins one when a primary should hand over, and ends it with a promotion or an abort
//! (rule `commit-ends-attempt`).
//!
//! An attempt pauses every client of the shard, so it begins only if it can succeed. The candidate must
//! be near the primary, and the primary must not be running a long command, whose lane could not be sealed.
//!
//! The primary pauses its clients and reports when the candidate has all its writes. That report is the
//! fence. An attempt that fails is ended by a commit, never just dropped. A forced failover discards the
//! writes that the candidate lacks, but it too waits for the primary's report, the expiry of its lease or
//! proof of its death (I4). The history records how long it waited.

use super::candidates::{self, Urgency};
use super::failover::{self, primary_exited};
use super::{Decision, LastHeartbeat, Promotion, View, heartbeat_age_ms, holder, last_heartbeat, witnesses};
use crate::state::{Consent, Fence, Observations, Operation};
use capstan_proto::copy_state::CopyState;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, NodeId, Position};
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::timing::{busy_max, counted_by_leader};
use capstan_proto::topology::{NodeRow, ShardPhase, ShardRow};
use capstan_proto::witness::FenceStage;
use std::time::Duration;

/// How much longer than `hold-limit` an attempt may run before the meta group aborts it.
const MARGIN: Duration = Duration::from_millis(500);

/// Returns the decision that begins, advances or ends a planned failover of `shard`, if one is due.
#[must_use]
pub fn plan(view: &View<'_>, shard: &ShardRow) -> Option<Decision> {
    match shard.phase {
        ShardPhase::Steady => begin(view, shard),
        ShardPhase::Planned { attempt, candidate } => {
            // If the primary has exited, automatic failover promotes the best candidate, which also ends the
            // attempt.
            handed_over(view, shard, attempt, candidate, Consent::None).or_else(|| {
                (!primary_exited(view, shard)).then(|| end(view, shard, attempt, candidate)).flatten()
            })
        }
        ShardPhase::Forced { attempt, candidate, ref who } => {
            let consent = Consent::Operator { who: who.clone() };
            handed_over(view, shard, attempt, candidate, consent.clone())
                .or_else(|| fenced(view, shard, attempt, candidate, consent))
                .or_else(|| end(view, shard, attempt, candidate))
                .or(Some(Decision::StopGranting(holder(shard))))
        }
    }
}

/// Begins a planned failover if the primary is drained, is about to stop, or has a failed or stalled disk.
fn begin(view: &View<'_>, shard: &ShardRow) -> Option<Decision> {
    let primary = view.topology.nodes.get(&shard.primary)?;
    if primary.dead || primary.incarnation != shard.incarnation {
        return None;
    }
    // A primary that is unreachable after its lease expired cannot hand over, even if its last heartbeat
    // asked to.
    if failover::is_primary_away(view, shard) && !failover::is_primary_reachable(view, shard) {
        return None;
    }
    let wants = view.current_heartbeat(shard.primary).is_some_and(|heartbeat| heartbeat.wants_handover);
    let quicker = candidates::best_with_faster_disk(view, shard);
    let why = match (view.topology.drained.contains(&shard.primary), wants) {
        (true, _) => "the primary is drained",
        (false, true) => "the primary is about to stop",
        (false, false)
            if view.current_heartbeat(shard.primary).is_some_and(LastHeartbeat::has_failed_disk) =>
        {
            "the primary's disk has failed"
        }
        (false, false) if quicker.is_some() => {
            "the primary's disk is stalled, and the candidate's is healthy"
        }
        (false, false) => return None,
    };
    if long_command(view, shard).is_some() {
        return None;
    }
    let is_urgent = view
        .current_heartbeat(shard.primary)
        .is_some_and(|last| last.has_failed_disk() || last.wants_handover && !last.handover_can_wait);
    let urgency = if is_urgent { Urgency::KeysFirst } else { Urgency::CanWait };
    let candidate = quicker.or_else(|| candidates::best_at(view, shard, urgency))?;
    let operation = Operation::BeginPlanned {
        shard: shard.id,
        candidate,
        expected_epoch: shard.epoch,
        last_attempt: shard.last_attempt,
        why: why.to_owned(),
    };
    Some(Decision::PlannedFailover { shard: shard.id, operation })
}

/// Returns the primaries that are about to stop, and should keep serving because a replica is getting ready.
pub(crate) fn awaiting_successor(view: &View<'_>) -> Vec<NodeId> {
    let waits = |shard: &&ShardRow| {
        view.current_heartbeat(shard.primary).is_some_and(|last| last.handover_can_wait)
            && candidates::best(view, shard).is_none()
            && candidates::is_preparing(view, shard, None)
    };
    view.topology.shards.values().filter(waits).map(|shard| shard.primary).collect()
}

/// Returns how long the primary's current command has been running, if that is too long to begin a handover.
#[must_use]
pub fn long_command(view: &View<'_>, shard: &ShardRow) -> Option<Duration> {
    let busy = view.current_heartbeat(shard.primary)?.busy;
    (busy > busy_max(hold_limit(view))).then_some(busy)
}

/// Promotes the candidate once the primary reports, for this attempt, that it has stopped executing commands
/// and that the candidate has all its writes.
fn handed_over(
    view: &View<'_>,
    shard: &ShardRow,
    attempt: AttemptId,
    candidate: NodeId,
    consent: Consent,
) -> Option<Decision> {
    let heartbeat =
        view.heartbeats.get(&shard.primary).filter(|heartbeat| heartbeat.incarnation == shard.incarnation)?;
    let (_, position) = heartbeat.handed_over.filter(|(reported, _)| *reported == attempt)?;
    if consent == Consent::None && !running_replica(view, shard, candidate)?.whole {
        // The candidate has restarted and is not in sync. Its promotion would always be rejected, so the
        // attempt must be aborted.
        return None;
    }
    promote(view, shard, attempt, candidate, Fence::HandedOver, position, consent)
}

/// Promotes the candidate of a forced failover once the primary has exited or its lease has expired.
fn fenced(
    view: &View<'_>,
    shard: &ShardRow,
    attempt: AttemptId,
    candidate: NodeId,
    consent: Consent,
) -> Option<Decision> {
    let is_over = view.lease_expired.contains(&shard.id) && failover::promises_ended(view, shard);
    let fence = match (primary_exited(view, shard), is_over) {
        (true, _) => Fence::ProvenDead,
        (false, true) => Fence::LeaseOver,
        (false, false) => return None,
    };
    let position =
        candidates::reported_position(view, candidate).map(|standing| standing.position).unwrap_or_default();
    promote(view, shard, attempt, candidate, fence, position, consent)
}

fn promote(
    view: &View<'_>,
    shard: &ShardRow,
    attempt: AttemptId,
    candidate: NodeId,
    fence: Fence,
    position: Position,
    consent: Consent,
) -> Option<Decision> {
    let row = running_replica(view, shard, candidate)?;
    let old = holder(shard);
    let waited = view.now.since(attempt_seen_at(view, shard)).as_millis();
    let (kind, at) = match consent {
        Consent::None | Consent::Recovered => ("planned", "the candidate has everything up to"),
        Consent::NoCopyLeft | Consent::Operator { .. } => ("forced", "the candidate is at"),
    };
    Some(Decision::Promote(Box::new(Promotion {
        old,
        candidate,
        incarnation: row.incarnation,
        position,
        fence,
        attempt: Some(attempt),
        consent,
        why: format!("{kind} failover {attempt}"),
        evidence: format!(
            "{}; waited {waited} ms for the primary to stop serving; {at} {position}",
            last_heartbeat(view, old)
        ),
        observed: Observations { heartbeat_age_ms: heartbeat_age_ms(view, old), ..Observations::default() },
        has_all_acknowledged_writes: false,
    })))
}

/// Aborts the attempt if its candidate has exited or fallen out of sync, or if it has timed out.
fn end(view: &View<'_>, shard: &ShardRow, attempt: AttemptId, candidate: NodeId) -> Option<Decision> {
    let why = match running_replica(view, shard, candidate) {
        None => "the candidate has exited".to_owned(),
        Some(row)
            if view.copy_state(row) <= CopyState::Syncing
                && matches!(shard.phase, ShardPhase::Planned { .. }) =>
        {
            "the candidate is no longer in sync".to_owned()
        }
        Some(_) => {
            let lasts = view.now.since(attempt_seen_at(view, shard));
            if lasts < limit(view, shard) {
                return None;
            }
            match shard.witness_set.stage {
                FenceStage::Fenced => witnesses::describe_unconfirmed(view.topology, shard),
                FenceStage::Open | FenceStage::Confirmed => {
                    format!("the primary did not hand over within {} ms", lasts.as_millis())
                }
            }
        }
    };
    Some(Decision::PlannedFailover {
        shard: shard.id,
        operation: Operation::EndAttempt { shard: shard.id, attempt, why },
    })
}

fn running_replica<'a>(view: &View<'a>, shard: &ShardRow, candidate: NodeId) -> Option<&'a NodeRow> {
    let row = view.topology.nodes.get(&candidate)?;
    (!row.dead && shard.replicas.contains(&candidate)).then_some(row)
}

/// Returns when this leader first saw the shard's current attempt.
fn attempt_seen_at(view: &View<'_>, shard: &ShardRow) -> BootInstant {
    let under_way = shard.phase.planned().map(|(attempt, _)| attempt);
    let known = view.attempts.get(&shard.id).filter(|(attempt, _)| Some(*attempt) == under_way);
    known.map_or(view.now, |(_, since)| *since)
}

pub(super) fn hold_limit(view: &View<'_>) -> Duration {
    Duration::from_millis(view.topology.setting_number(HOLD_LIMIT))
}

fn limit(view: &View<'_>, shard: &ShardRow) -> Duration {
    let hold = hold_limit(view) + MARGIN;
    match shard.phase {
        ShardPhase::Steady | ShardPhase::Planned { .. } => hold,
        // A forced failover may have to wait for the primary's lease to expire. If the meta leader changes
        // meanwhile, the new leader first waits out a grace period, so allow two failure timeouts.
        ShardPhase::Forced { .. } => hold + counted_by_leader(view.failure_timeout()) * 2,
    }
}

/// Returns the instant at which the shard's current attempt times out.
pub(super) fn deadline(view: &View<'_>, shard: &ShardRow) -> Option<BootInstant> {
    shard.phase.planned().map(|_| attempt_seen_at(view, shard).after(limit(view, shard)))
}

#[cfg(test)]
mod tests;
