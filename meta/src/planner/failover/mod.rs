//! Automatic failover: replaces a failed primary with the running in-sync replica that has the highest
//! position.
//!
//! A proof of death shows that the primary no longer serves. So does an expired grant, once
//! [`super::witnesses`] has ended its promises. The leader then stops granting leases, and only positions
//! reported *after* that count (rule `stop-granting-first`). Otherwise a candidate could be chosen by a
//! position from before the old primary's last batches arrived.
//!
//! The wait for answers is bounded. Once a candidate that followed the primary has answered, the others get
//! only a short time. If no such candidate has answered, an unreachable one last reported a higher
//! position, or the primary had reported that its replicas lag, acknowledged writes are at risk. The
//! unreachable candidate, or a primary that is only silent, then gets the failure timeout to return. After
//! that the best remaining candidate is promoted, and the history records the possible loss.
//!
//! No failover starts while the primary's heartbeats still claim its shard, because that primary only lacks a
//! quorum of the meta group. [`super::disks`] adds the rules for WALs, and [`super::in_sync`] those of strict
//! mode.

use super::candidates::{self, CandidatePosition, HEARTBEAT_STALE_AFTER};
use super::loss::Shortfall;
use super::{
    Decision, PositionQuery, Promotion, View, disks, heartbeat_age_ms, holder, in_sync, lag, last_heartbeat,
    memory, replica_validity,
};
use crate::lease::LeaseHolder;
use crate::state::{Consent, Fence, Observations};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::rules::Rule;
use capstan_proto::timing::PRESUMED_RUNNING_MS;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// How long a failover waits for the remaining candidates to report their positions, once a candidate that
/// was replicating from the failed primary has reported its own.
pub const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a failover waits for the first candidate to report its position. After that the meta leader
/// grants leases again, so the old primary may renew its lease if it returns. If it does not, the candidates
/// are asked again.
pub const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns the next step of an automatic failover of `shard`, if one is due.
#[must_use]
pub fn plan(view: &View<'_>, shard: &ShardRow) -> Option<Decision> {
    let old = holder(shard);
    let asked = view.asked.get(&shard.id).filter(|asked| asked.old == old);
    let Some(fence) = fence(view, shard) else {
        return asked.map(|_| Decision::ResumeGranting(old));
    };
    let candidates = candidates::of(view, shard);
    let Some(asked) = asked else {
        let candidates: Vec<NodeId> = candidates.iter().map(|row| row.id).collect();
        return (!candidates.is_empty()).then_some(Decision::QueryPositions { old, fence, candidates });
    };
    let answers = answers(view, shard, &candidates, asked);
    let waited = view.now.since(asked.at);
    let successor = in_sync::successor(view, shard, &answers);
    let continues_log_of = successor.and_then(|successor| successor.continues_log_of);
    let Some(best) =
        successor.map(|successor| successor.candidate).or_else(|| in_sync::highest(view, shard, &answers))
    else {
        return (waited >= QUERY_TIMEOUT || candidates.is_empty()).then_some(Decision::ResumeGranting(old));
    };
    if memory::must_wait_for_primary(view, shard, best.node, waited) {
        return None;
    }
    let row = view.topology.nodes.get(&best.node)?;
    let all_answered = answers.len() == candidates.len();
    let shortfall = if successor.is_some() {
        (waited >= answer_timeout(view, fence, LossRisk::InFlight, all_answered)).then(|| {
            continues_log_of.map_or(Shortfall::NoneAsInSyncMember, Shortfall::NoneBecauseLogContinues)
        })?
    } else {
        let judged = candidate_to_judge(view, shard, fence, &answers, best);
        let judged_row = view.topology.nodes.get(&judged.node)?;
        let risk = if judged_row.whole {
            loss_risk(view, shard, fence, &candidates, &answers, judged_row)
        } else {
            LossRisk::InFlight
        };
        let wait = disks::wait(view, shard, fence, judged);
        if waited < answer_timeout(view, fence, risk, all_answered)
            || wait.as_ref().is_some_and(|wait| waited < wait.limit)
            || replica_validity::is_too_stale(view, shard, judged)
            || in_sync::must_wait(view, shard, best)
        {
            return None;
        }
        disks::shortfall(view, shard, judged, wait.as_ref())
            .or_else(|| replica_validity::shortfall(view, shard, judged))
            .unwrap_or_else(|| risk.shortfall())
    };
    let reached = disks::primary_progress(view, shard)
        .map(|reached| format!("; the primary had reached {}", reached.last));
    Some(Decision::Promote(Box::new(Promotion {
        old,
        candidate: best.node,
        incarnation: row.incarnation,
        position: best.position,
        fence,
        attempt: None,
        consent: if row.whole { Consent::None } else { disks::consent(view, shard)? },
        why: format!("{}{shortfall}", why(fence)),
        evidence: evidence(view, old, fence, &candidates, &answers, waited) + &reached.unwrap_or_default(),
        observed: Observations {
            loss: None,
            is_lossy: matches!(shortfall, Shortfall::BeyondInFlight { .. }),
            has_keys_of_unknown_age: false,
            heartbeat_age_ms: heartbeat_age_ms(view, old),
            continues_log_of,
        },
        has_all_acknowledged_writes: successor.is_some(),
    })))
}

/// Returns the candidate by which the risk of promoting `best` is judged. A member that has just caught up may have
/// the most data before the cluster state says that it is in sync. It then loses no more than a replica that could
/// be promoted at once.
fn candidate_to_judge(
    view: &View<'_>,
    shard: &ShardRow,
    fence: Fence,
    answers: &[CandidatePosition],
    best: CandidatePosition,
) -> CandidatePosition {
    let needs_no_wait = |candidate: CandidatePosition| disks::wait(view, shard, fence, candidate).is_none();
    if needs_no_wait(best) {
        return best;
    }
    let ready = answers.iter().copied().filter(|other| {
        other.position <= best.position
            && candidates::follows(view, shard, other.node)
            && needs_no_wait(*other)
    });
    candidates::highest(ready).unwrap_or(best)
}

/// The writes that may be lost by promoting the best candidate that has answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LossRisk {
    /// At most the writes that were in flight when the primary failed.
    InFlight,
    /// The writes that a silent primary has acknowledged while its replicas lagged.
    Lagging,
    /// The writes held only by an unreachable candidate that last reported a higher position.
    UnreachableAhead,
    /// All writes since the best candidate last replicated. It was not following the failed primary, so its
    /// copy may be old.
    OutdatedCopy,
}

impl LossRisk {
    fn shortfall(self) -> Shortfall {
        let why = match self {
            Self::InFlight => return Shortfall::InFlight,
            Self::Lagging => "the primary had reported that its replicas lag",
            Self::UnreachableAhead => "a replica with more data is unreachable",
            Self::OutdatedCopy => "no replica that had caught up is reachable",
        };
        Shortfall::BeyondInFlight { after: None, why: why.to_owned() }
    }
}

fn loss_risk(
    view: &View<'_>,
    shard: &ShardRow,
    fence: Fence,
    candidates: &[&NodeRow],
    answers: &[CandidatePosition],
    best: &NodeRow,
) -> LossRisk {
    if !candidates::follows(view, shard, best.id) || lag::has_unbounded_loss(view, shard, best) {
        return LossRisk::OutdatedCopy;
    }
    let reached = candidates::reported_position(view, best.id).map(|best| best.position);
    let silent = candidates.iter().filter(|row| answers.iter().all(|answer| answer.node != row.id));
    let mut last_heard = silent.filter_map(|row| candidates::reported_position(view, row.id));
    if last_heard.any(|standing| Some(standing.position) > reached) {
        LossRisk::UnreachableAhead
    } else if fence == Fence::LeaseOver && lag::is_recorded(view, shard) {
        LossRisk::Lagging
    } else {
        LossRisk::InFlight
    }
}

/// Returns how long to wait for a better candidate to answer.
fn answer_timeout(view: &View<'_>, fence: Fence, risk: LossRisk, all_answered: bool) -> Duration {
    match (risk, fence) {
        (LossRisk::InFlight, _) if all_answered => Duration::ZERO,
        (LossRisk::InFlight, _) => STRAGGLER_TIMEOUT,
        // Every candidate has answered and the old primary is dead, so waiting cannot bring a node with more
        // data.
        (LossRisk::UnreachableAhead | LossRisk::OutdatedCopy, Fence::ProvenDead) if all_answered => {
            Duration::ZERO
        }
        (LossRisk::Lagging | LossRisk::UnreachableAhead | LossRisk::OutdatedCopy, _) => {
            view.failure_timeout()
        }
    }
}

/// Returns the instants at which the timeouts of a failover expire, counted from when it `asked` the
/// candidates for their positions. The planner must run again at each of them.
pub(super) fn deadlines(view: &View<'_>, asked: &PositionQuery) -> [BootInstant; 4] {
    [STRAGGLER_TIMEOUT, QUERY_TIMEOUT, view.failure_timeout(), disks::restart_wait(view)]
        .map(|limit| asked.at.after(limit))
}

/// Returns the proof that the primary no longer serves, or `None` if it may still serve.
#[must_use]
pub fn fence(view: &View<'_>, shard: &ShardRow) -> Option<Fence> {
    if primary_exited(view, shard) {
        return Some(Fence::ProvenDead);
    }
    (is_primary_away(view, shard) && promises_ended(view, shard)).then_some(Fence::LeaseOver)
}

/// Returns whether the primary of `shard` cannot be serving on promises (rule `fence-ends-promises`).
pub(super) fn promises_ended(view: &View<'_>, shard: &ShardRow) -> bool {
    !shard.witness_set.may_serve() || !view.rules.on(Rule::FenceEndsPromises)
}

/// Returns whether the primary of `shard` has exited, or its grant has expired and it has stopped sending
/// heartbeats as the primary. It may still be serving on promises: only [`fence`] shows that it has stopped.
#[must_use]
pub fn is_primary_away(view: &View<'_>, shard: &ShardRow) -> bool {
    // A newly promoted primary has no lease until it learns of its promotion, so it is given the failure
    // timeout. One that has proposed witnesses has learnt of it.
    let is_starting = view.newly_promoted.contains(&shard.id) && shard.witness_set.witnesses.is_none();
    primary_exited(view, shard)
        || view.lease_expired.contains(&shard.id) && !is_starting && !claims(view, shard)
}

/// Returns whether the worker that was promoted to primary of `shard` has provably exited: its exit is
/// recorded, or its node has registered a later incarnation (rule `death-needs-proof`).
pub(super) fn primary_exited(view: &View<'_>, shard: &ShardRow) -> bool {
    let primary = view.topology.nodes.get(&shard.primary);
    primary.is_some_and(|row| row.dead || row.incarnation != shard.incarnation)
}

/// Returns whether the primary of `shard`, in the incarnation that was promoted, has recently sent a
/// heartbeat that claims the shard in its current epoch. Such a primary is not failed over for an expired
/// lease, because its next heartbeat can renew it. The heartbeat counts for at most three quarters of the
/// lease, so that it never delays a failover.
pub(super) fn claims(view: &View<'_>, shard: &ShardRow) -> bool {
    let heartbeat =
        view.heartbeats.get(&shard.primary).filter(|heartbeat| heartbeat.incarnation == shard.incarnation);
    let window = HEARTBEAT_STALE_AFTER.min(Duration::from_millis(view.topology.lease_ttl_ms()) * 3 / 4);
    heartbeat.is_some_and(|heartbeat| {
        heartbeat.claim == Some((shard.id, shard.epoch)) && view.now.since(heartbeat.received) < window
    })
}

/// Returns whether the primary of `shard`, in the incarnation that was promoted, sent a heartbeat within
/// [`PRESUMED_RUNNING_MS`].
pub(crate) fn is_primary_reachable(view: &View<'_>, shard: &ShardRow) -> bool {
    let heartbeat =
        view.heartbeats.get(&shard.primary).filter(|heartbeat| heartbeat.incarnation == shard.incarnation);
    heartbeat.is_some_and(|heartbeat| {
        view.now.since(heartbeat.received) < Duration::from_millis(PRESUMED_RUNNING_MS)
    })
}

/// Returns the positions that candidates reported after they were asked, omitting those below the shard's
/// floor.
fn answers(
    view: &View<'_>,
    shard: &ShardRow,
    candidates: &[&NodeRow],
    asked: &PositionQuery,
) -> Vec<CandidatePosition> {
    let answered = |row: &&&NodeRow| {
        view.current_heartbeat(row.id).is_some_and(|heartbeat| heartbeat.number > asked.after)
    };
    let standings =
        candidates.iter().filter(answered).filter_map(|row| candidates::reported_position(view, row.id));
    standings.filter(|standing| shard.floor.is_none_or(|floor| standing.position >= floor)).collect()
}

const fn why(fence: Fence) -> &'static str {
    match fence {
        Fence::ProvenDead => "the primary's process has ended",
        Fence::LeaseOver => "the primary's lease is over",
        Fence::HandedOver => "the primary has handed over",
    }
}

/// Formats the evidence of a promotion for the history: the old primary's last heartbeat, how the leader
/// knows that it has stopped serving, and the candidates' positions.
fn evidence(
    view: &View<'_>,
    old: LeaseHolder,
    fence: Fence,
    candidates: &[&NodeRow],
    answers: &[CandidatePosition],
    waited: Duration,
) -> String {
    let proof = match (fence, view.topology.nodes.get(&old.node)) {
        (Fence::ProvenDead, Some(row)) if row.incarnation != old.incarnation => {
            format!("the registration of its incarnation {}", row.incarnation.counter)
        }
        (Fence::ProvenDead, Some(_) | None) => "its recorded exit".to_owned(),
        (Fence::LeaseOver, _) => "this leader, which saw its grant expire".to_owned(),
        (Fence::HandedOver, _) => "the primary itself".to_owned(),
    };
    let one = |row: &&NodeRow| match answers.iter().find(|answer| answer.node == row.id) {
        Some(answer) => format!("{} at {}", row.id, answer.position),
        None => format!("{} unreachable", row.id),
    };
    let listed: Vec<String> = candidates.iter().map(one).collect();
    format!(
        "{}; confirmed by: {proof}; candidates asked {} ms before: {}",
        last_heartbeat(view, old),
        waited.as_millis(),
        listed.join(", ")
    )
}

#[cfg(test)]
mod tests;
