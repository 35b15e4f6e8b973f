//! Decides when to fence a primary that has witnesses, when a fence is confirmed, and when to lift it
//! (docs/internals/leases.md).
//!
//! Only the confirmation matters for safety (rules `evidence-from-witness`, `report-after-promise`). When to
//! fence is a matter of availability: a fence stops a primary that may be serving well, so it is committed
//! only while something waits for that primary to stop.

mod unconfirmed;

pub use unconfirmed::{
    Explanation, Restart, WaitingProcess, describe_unconfirmed, explain, listed, statement,
};

use super::{Decision, LastHeartbeat, View, candidates, failover, lag};
use crate::state::{Operation, WitnessChange, WitnessStep, in_sync};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::in_sync::Member;
use capstan_proto::rules::Rule;
use capstan_proto::timing::{PROMISE_MS, counted_by_leader};
use capstan_proto::topology::{NodeRow, ShardPhase, ShardRow, Topology};
use capstan_proto::witness::{FenceStage, Witness, WitnessReport, WitnessStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// The duration of a promise as the meta leader counts it, including the margin for clock drift.
pub(crate) const COUNTED_PROMISE: Duration = counted_by_leader(Duration::from_millis(PROMISE_MS));

/// Why a request needs an incarnation to have stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FenceReason {
    /// The node is to be declared lost, or asks to register from another data directory.
    Replacement,
    /// The node asks to register from the same data directory, without proof that the incarnation has exited.
    Reboot,
    /// An operator states that the incarnation's host is powered off, or that its process is gone.
    OperatorStatement,
}

/// What one meta leader remembers about fences. All times are on its own clock, so a new leader starts every
/// wait again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Fences {
    /// When each request was last made. Its sender repeats it while it waits.
    requests: BTreeMap<(Member, FenceReason), BootInstant>,
    /// For each incarnation, the process that waits to replace it, and when that last asked. Only
    /// explanations rely on this.
    successors: BTreeMap<Member, (WaitingProcess, BootInstant)>,
    /// The shards for which [`Self::what_waits`] returns a reason, each with the time at which that began.
    awaited: BTreeMap<ShardId, BootInstant>,
    /// Each unconfirmed fence, with when this leader first saw it.
    fenced: BTreeMap<(ShardId, ShardEpoch, u64), BootInstant>,
    /// The listed witnesses that have exited, with when this leader first saw that.
    exits: BTreeMap<Member, BootInstant>,
    /// Since when this leader has been running without a stall.
    listening_since: BootInstant,
    last_pass: Option<BootInstant>,
}

impl Fences {
    /// Records that a request waits for this incarnation to stop. It counts for one failure timeout.
    pub fn request(&mut self, node: NodeId, incarnation: Incarnation, reason: FenceReason, now: BootInstant) {
        self.requests.insert((Member { node, incarnation }, reason), now);
    }

    /// Records that `process` waits to register in place of the incarnation `old`. It counts for one failure
    /// timeout.
    pub fn note_successor(&mut self, old: Member, process: WaitingProcess, now: BootInstant) {
        self.successors.insert(old, (process, now));
    }

    /// Returns the process that has lately asked to replace the incarnation `old`.
    #[must_use]
    pub fn successor(&self, old: Member) -> Option<&WaitingProcess> {
        self.successors.get(&old).map(|(process, _)| process)
    }

    /// Returns whether a request has lately waited for another incarnation of the node than `current`.
    #[must_use]
    pub fn has_awaited_predecessor(&self, current: Member) -> bool {
        self.requests.keys().any(|(old, _)| old.node == current.node && *old != current)
    }

    /// Returns whether the fence of `shard` is still unconfirmed one failure timeout after this leader saw
    /// it. A stall of the leader restarts that timeout.
    #[must_use]
    pub fn is_overdue(&self, topology: &Topology, shard: &ShardRow, now: BootInstant) -> bool {
        let since = self.fenced.get(&(shard.id, shard.epoch, shard.witness_set.revision));
        let timeout = Duration::from_millis(topology.failure_timeout_ms());
        since.is_some_and(|since| now.since(self.listening_since.max(*since)) >= timeout)
    }

    /// Returns the steps of fences that are due. Call this several times a second, because a longer gap
    /// between calls counts as a stall of the leader.
    pub fn plan(&mut self, view: &View<'_>) -> Vec<Decision> {
        self.observe(view);
        let witnessed = view.topology.shards.values().filter(|shard| shard.witness_set.witnesses.is_some());
        let decide = |shard: &ShardRow| {
            let (step, why) = self.next_step(view, shard)?;
            Some(Decision::FenceStep { primary: shard.primary, change: WitnessChange::of(shard, step, why) })
        };
        witnessed.filter_map(decide).collect()
    }

    /// Starts the timers for what the cluster state shows, and drops those that are obsolete.
    fn observe(&mut self, view: &View<'_>) {
        let (shards, now) = (&view.topology.shards, view.now);
        if self.last_pass.replace(now).is_none_or(|last| now.since(last) > COUNTED_PROMISE) {
            self.listening_since = now;
        }
        self.requests.retain(|_, asked| now.since(*asked) < view.failure_timeout());
        self.successors.retain(|_, (_, asked)| now.since(*asked) < view.failure_timeout());
        let awaited = shards.values().filter(|shard| self.what_waits(view, shard).is_some());
        self.awaited = first_seen(&self.awaited, awaited.map(|shard| shard.id), now);
        let fenced = shards.values().filter(|shard| shard.witness_set.stage == FenceStage::Fenced);
        let fenced = fenced.map(|shard| (shard.id, shard.epoch, shard.witness_set.revision));
        self.fenced = first_seen(&self.fenced, fenced, now);
        let witnesses = shards.values().flat_map(|shard| shard.witness_set.listed());
        let exited = witnesses.filter(|witness| witness.status == WitnessStatus::Exited);
        self.exits = first_seen(&self.exits, exited.map(Witness::member), now);
    }

    fn next_step(&self, view: &View<'_>, shard: &ShardRow) -> Option<(WitnessStep, String)> {
        let stage = shard.witness_set.stage;
        if stage == FenceStage::Open && !view.lease_expired.contains(&shard.id)
            || view.skipped_shards.contains(&shard.id)
            || failover::primary_exited(view, shard)
        {
            return None;
        }
        let waiter = self.what_waits(view, shard);
        match (stage, waiter) {
            (FenceStage::Open, Some(waiter)) => {
                let why = self.why_fence_now(view, shard)?;
                Some((WitnessStep::Fence, format!("{waiter}, and {why}")))
            }
            (FenceStage::Open, None) => None,
            (_, None) if failover::claims(view, shard) => {
                Some((WitnessStep::Lift, "the primary is back".to_owned()))
            }
            (_, None) if witnesses_hear_primary(view, shard) => Some((
                WitnessStep::Lift,
                "the primary is running, and nothing waits for it to stop".to_owned(),
            )),
            (FenceStage::Fenced, _) => Some((WitnessStep::Confirm, self.evidence(view, shard)?)),
            (FenceStage::Confirmed, _) => None,
        }
    }

    fn is_requested(&self, member: Member, reason: FenceReason) -> bool {
        self.requests.contains_key(&(member, reason))
    }

    /// Returns why the primary of `shard` must stop: a forced failover, a registration, `capstan lost`, or a
    /// replica that can take over. Returns `None` if there is no such reason.
    fn what_waits(&self, view: &View<'_>, shard: &ShardRow) -> Option<&'static str> {
        let is_requested = |reason| self.is_requested(primary(shard), reason);
        let can_succeed = |row: &&NodeRow| {
            // A failover to an outdated copy waits for the primary, so it is no reason to stop one that
            // serves.
            (lag::keeps_up(view, shard, row) || !witnesses_hear_primary(view, shard))
                && !candidates::is_unreachable(view, row.id)
                && in_sync::may_succeed(view.topology, shard, row.id, view.rules)
        };
        if matches!(shard.phase, ShardPhase::Forced { .. }) {
            Some("a failover was forced")
        } else if failover::claims(view, shard) {
            None
        } else if is_requested(FenceReason::Reboot) {
            Some("the primary's node has restarted")
        } else if is_requested(FenceReason::Replacement) || is_requested(FenceReason::OperatorStatement) {
            Some("the primary is to be declared lost, or replaced by another process")
        } else {
            candidates::of(view, shard).iter().any(can_succeed).then_some("a replica can take over")
        }
    }

    /// Returns the reason to fence the primary now, or `None` to keep waiting. Its grant has expired. A
    /// primary that its witnesses still hear may only be slow to find this leader, so it gets the failure
    /// timeout. The timeout counts from the time in `awaited`, because this leader may have been unreachable
    /// itself until then.
    fn why_fence_now(&self, view: &View<'_>, shard: &ShardRow) -> Option<String> {
        if let Some((witness, _)) = fresh_reports(view, shard).find(|(_, report)| report.silent) {
            return Some(format!(
                "witness {} has not heard from the primary for {PROMISE_MS} ms",
                witness.node
            ));
        }
        let is_known_gone = [FenceReason::Reboot, FenceReason::OperatorStatement]
            .into_iter()
            .any(|reason| self.is_requested(primary(shard), reason));
        if is_known_gone || matches!(shard.phase, ShardPhase::Forced { .. }) {
            return Some("the primary's grant has expired".to_owned());
        }
        let waited = view.now.since(self.listening_since.max(*self.awaited.get(&shard.id)?));
        (waited >= view.failure_timeout())
            .then(|| format!("the primary has not asked for a grant for {} ms", waited.as_millis()))
    }

    /// Returns the evidence that the primary of the fenced `shard` no longer serves on promises. An
    /// operator's statement is not among it: the operator's own command confirms the fence, so that a command
    /// that is refused or abandoned confirms nothing.
    fn evidence(&self, view: &View<'_>, shard: &ShardRow) -> Option<String> {
        let witnesses = shard.witness_set.listed();
        if let Some(why) = witnesses.iter().find_map(|witness| self.has_stopped(view, shard, witness)) {
            return Some(why);
        }
        if !self.is_overdue(view.topology, shard, view.now) {
            return None;
        }
        let has_rebooted = |witness: &Witness| {
            witness.status == WitnessStatus::Rebooted
                || self.is_requested(witness.member(), FenceReason::Reboot)
        };
        (self.is_requested(primary(shard), FenceReason::Reboot) && witnesses.iter().all(has_rebooted))
            .then(|| "the primary and all its witnesses have restarted from their directories".to_owned())
    }

    /// Returns the evidence that `witness` gives no more promises, and that its last one has expired.
    fn has_stopped(&self, view: &View<'_>, shard: &ShardRow, witness: &Witness) -> Option<String> {
        let (node, has_rule) = (witness.node, view.rules.on(Rule::EvidenceFromWitness));
        let is_current = |report: &WitnessReport| report.revision == shard.witness_set.revision || !has_rule;
        if report(view, shard, witness).is_some_and(|(_, report)| report.stopped && is_current(report)) {
            return Some(format!("witness {node} has seen the fence, and its last promise has expired"));
        }
        let wait = if view.rules.on(Rule::ReportAfterPromise) { COUNTED_PROMISE } else { Duration::ZERO };
        let has_exited = self.exits.get(&witness.member()).is_some_and(|seen| view.now.since(*seen) >= wait);
        let looks_ended = || {
            view.topology
                .nodes
                .get(&node)
                .is_some_and(|row| row.dead || row.incarnation != witness.incarnation)
        };
        (has_exited || !has_rule && looks_ended())
            .then(|| format!("witness {node} has exited, and its last promise has expired"))
    }
}

/// Returns `keys`, each with its time in `known`, or else with `now`.
fn first_seen<K: Ord>(
    known: &BTreeMap<K, BootInstant>,
    keys: impl Iterator<Item = K>,
    now: BootInstant,
) -> BTreeMap<K, BootInstant> {
    keys.map(|key| {
        let since = known.get(&key).copied().unwrap_or(now);
        (key, since)
    })
    .collect()
}

const fn primary(shard: &ShardRow) -> Member {
    Member { node: shard.primary, incarnation: shard.incarnation }
}

/// Returns the last heartbeat of the listed incarnation of `witness`, and its report about the current epoch
/// of `shard`.
fn report<'a>(
    view: &View<'a>,
    shard: &ShardRow,
    witness: &Witness,
) -> Option<(&'a LastHeartbeat, &'a WitnessReport)> {
    let heartbeat = view.heartbeats.get(&witness.node).filter(|it| it.incarnation == witness.incarnation)?;
    let report = heartbeat.witnessed.iter().find(|it| (it.shard, it.epoch) == (shard.id, shard.epoch))?;
    Some((heartbeat, report))
}

/// Returns the reports about `shard` from those of its witnesses that are reachable.
fn fresh_reports<'a>(
    view: &'a View<'a>,
    shard: &'a ShardRow,
) -> impl Iterator<Item = (&'a Witness, &'a WitnessReport)> {
    shard.witness_set.listed().iter().filter_map(|witness| {
        let (heartbeat, report) = report(view, shard, witness)?;
        (view.now.since(heartbeat.received) <= candidates::HEARTBEAT_STALE_AFTER).then_some((witness, report))
    })
}

/// Returns whether at least one witness of `shard` is reachable, and every reachable witness still gets
/// requests from the primary.
pub(super) fn witnesses_hear_primary(view: &View<'_>, shard: &ShardRow) -> bool {
    let mut reports = fresh_reports(view, shard).peekable();
    reports.peek().is_some() && reports.all(|(_, report)| !report.silent)
}

/// Returns the command for the witnesses that the primary `row` proposes, if the proposal can still be
/// committed (rule `ask-before-proposing`).
pub(super) fn proposal(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let proposal = heartbeat.witness_proposal.as_ref()?;
    let shard = view.topology.led_by(row.id).filter(|shard| shard.incarnation == row.incarnation)?;
    let set = &shard.witness_set;
    let fits =
        (proposal.epoch, proposal.revision, FenceStage::Open) == (shard.epoch, set.revision, set.stage);
    let step = WitnessStep::Replace(proposal.witnesses.clone());
    fits.then(|| Operation::Witnesses(WitnessChange::of(shard, step, String::new())))
}

#[cfg(test)]
mod tests;
