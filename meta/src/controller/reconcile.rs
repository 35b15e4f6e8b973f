//! The leader's reconcile loop, which fences, rechecks, proposes and settles the planner's decisions (rule
//! `stop-granting-first`).
//!
//! A proposal is settled when it is committed or rejected. While a promotion's outcome is unknown, the old
//! primary's lease is not renewed, and the command is proposed again under the same request id until the
//! outcome is known or the leader id changes.
//!
//! The loop wakes on every change of the cluster state, on heartbeats with news for the planner, and at
//! deadlines, so it acts on a proof of death within milliseconds.

use super::backoffs::Situation;
use super::leader_state::{LeaderState, Pending, PlanningSnapshot, PromotionTimes};
use super::{Controller, pace};
use crate::lease::LeaseHolder;
use crate::planner::{self, Decision, PositionQuery};
use crate::state::{Command, Done, Fence, MigrationOutcome, Operation, Outcome, WitnessChange};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{LeaderId, NodeId, RequestId, ShardId};
use capstan_proto::migration::MigrationId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

/// The longest interval between planner passes in a small cluster.
const TICK: Duration = Duration::from_millis(100);
/// The shortest sleep, so that waking slightly before a deadline does not cause a busy loop.
const TICK_MIN: Duration = Duration::from_millis(1);
/// How long the planner skips a shard after a promotion or planned failover was rejected or aborted.
const REJECTED_BACKOFF: Duration = Duration::from_secs(1);
/// How long the planner skips a shard whose failover candidates did not report their positions, so that a
/// primary that has returned can renew its lease.
const UNANSWERED_BACKOFF: Duration = Duration::from_millis(200);
/// The delay before proposing the end of a migration again, after the state machine has rejected it.
const MIGRATION_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of commands in one Raft log entry.
const BATCH_COMMANDS_MAX: usize = 256;

/// A command that is proposed once. If it fails, the planner decides again.
struct Proposal {
    about: ProposalSubject,
    operation: Operation,
}

enum ProposalSubject {
    Migration(MigrationId),
    PlannedFailover(ShardId, Option<Situation>),
    Node(NodeId),
    Fence { shard: ShardId, primary: NodeId },
}

#[derive(Default)]
struct PassActions {
    /// The failover candidates to ask for their positions.
    to_query: BTreeSet<NodeId>,
    promotions: Vec<(ShardId, Command)>,
    proposals: Vec<Proposal>,
    next: Option<BootInstant>,
}

impl Controller {
    /// Runs the reconcile loop for as long as this server is the leader under `leader_id`.
    pub(super) async fn reconcile(&self, leader_id: LeaderId) {
        // Everything that earlier leaders committed must be applied before any decision.
        while self.raft.read_index().await.is_err() {
            tokio::time::sleep(TICK).await;
        }
        self.with_leader(leader_id, |leader, _| leader.ready = true);
        let (mut changes, mut routine_due) = (self.raft.watch(), BootInstant(0));
        loop {
            // Skip the queued notifications: one pass covers all changes so far.
            changes = changes.resubscribe();
            let nodes = self.raft.state().topology().nodes.len();
            let not_before = self.env.clock.boot().after(pace::pass_interval(nodes));
            let Some(due) = self.with_leader(leader_id, |leader, now| self.due(leader_id, leader, now))
            else {
                return;
            };
            self.request_heartbeats(leader_id, &due.to_query);
            for chunk in due.promotions.chunks(BATCH_COMMANDS_MAX) {
                self.promote(leader_id, chunk).await;
            }
            // Proposals that are left out now are made again by a later pass.
            let is_urgent = due.proposals.iter().any(|proposal| !pace::is_routine(&proposal.operation));
            if is_urgent || self.env.clock.boot() >= routine_due {
                for chunk in due.proposals.chunks(BATCH_COMMANDS_MAX) {
                    self.propose_once(leader_id, chunk).await;
                    routine_due = self.env.clock.boot().after(pace::routine_commit_interval(nodes));
                }
            }
            let tick = TICK + pace::idle_pass_delay(nodes);
            let left = due.next.map_or(tick, |next| next.since(self.env.clock.boot()));
            tokio::select! {
                biased;
                change = changes.recv() => match change {
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                },
                () = self.planner_wakeup.notified() => {}
                () = tokio::time::sleep(left.clamp(TICK_MIN, tick)) => {}
            }
            let early = not_before.since(self.env.clock.boot());
            if early >= TICK_MIN {
                tokio::time::sleep(early).await;
            }
        }
    }

    fn due(&self, leader_id: LeaderId, leader: &mut LeaderState, now: BootInstant) -> PassActions {
        let state = self.raft.state();
        leader.tidy(&state, now);
        let mut moment = leader.snapshot(&state, self.ttl_max(&state), now);
        for id in self.shards_ahead(state.topology()) {
            // The query may date from before the node's first call.
            if let Some(query) = leader.asked.remove(&id) {
                leader.resume(query.old, state.version());
            }
            // A planned failover that has begun must still end, or its primary would stay stopped.
            if state.topology().shards.get(&id).is_some_and(|shard| shard.phase.planned().is_none()) {
                moment.skipped_shards.insert(id);
            }
        }
        leader.excuse_silence(&mut moment);
        let mut detector = std::mem::take(&mut leader.detector);
        detector.leader_late_at = leader.lateness.last_late(now).unwrap_or_default();
        let mut fences = std::mem::take(&mut leader.fences);
        let view = leader.view(&moment);
        let mut decisions = planner::plan(&view);
        decisions.extend(detector.plan(&view));
        decisions.extend(fences.plan(&view));
        let deadline = planner::next_deadline(&view);
        leader.awaiting_successor = planner::planned::awaiting_successor(&view);
        (leader.detector, leader.fences) = (detector, fences);
        leader.keep_needed_fences(&state, &mut decisions, now);
        let mut due = PassActions {
            next: [moment.next, deadline].into_iter().flatten().min(),
            ..PassActions::default()
        };
        for decision in decisions {
            self.handle_decision(leader_id, leader, &moment, decision, &mut due);
        }
        for (id, operation) in leader.withdrawals(state.topology(), now) {
            due.proposals.push(Proposal { about: ProposalSubject::Migration(id), operation });
        }
        due.promotions = leader.pending.iter().map(|(shard, p)| (*shard, p.command.clone())).collect();
        due
    }

    fn handle_decision(
        &self,
        leader_id: LeaderId,
        leader: &mut LeaderState,
        snapshot: &PlanningSnapshot<'_>,
        decision: Decision,
        due: &mut PassActions,
    ) {
        let PlanningSnapshot { state, now, .. } = *snapshot;
        let situation = |shard| Situation::of(state.topology(), shard);
        match decision {
            Decision::QueryPositions { old, fence, candidates } => {
                if stop_granting(leader, old, fence, snapshot) {
                    let query = PositionQuery { old, at: now, after: leader.heartbeat_count };
                    leader.asked.insert(old.shard, query);
                    due.to_query.extend(candidates);
                }
            }
            Decision::ResumeGranting(old) => {
                leader.asked.remove(&old.shard);
                leader.resume(old, state.version());
                leader.backoffs.begin(old.shard, situation(old.shard), now.after(UNANSWERED_BACKOFF));
            }
            Decision::StopGranting(old) => {
                leader.table.stop_unconditionally(old);
                leader.forced.insert(old.shard, old);
            }
            // The candidate's incarnation is about to be replaced or declared dead. A later pass chooses
            // again.
            Decision::Promote(promotion)
                if leader.table.is_leaving(promotion.candidate, promotion.incarnation) => {}
            Decision::Promote(promotion) => {
                if stop_granting(leader, promotion.old, promotion.fence, snapshot) {
                    let old = promotion.old;
                    let promote = self.promote_with_loss(leader, snapshot, *promotion);
                    let command = self.command(leader_id, Operation::Promote(promote));
                    let pending = Pending { command, old, situation: situation(old.shard) };
                    leader.pending.insert(old.shard, pending);
                    leader.proposed.insert(old.shard, now);
                }
            }
            Decision::PlannedFailover { operation, .. }
                if leader.must_delay_failover(state.topology(), &operation, now) => {}
            Decision::PlannedFailover { shard, operation } => due.proposals.push(Proposal {
                about: ProposalSubject::PlannedFailover(shard, situation(shard)),
                operation,
            }),
            Decision::Migration { id, end, why } => {
                why.into_iter().for_each(|why| leader.record_undone(id, why));
                let operation =
                    Operation::EndMigration { migration: id, end: with_statistics(leader, id, end) };
                due.proposals.push(Proposal { about: ProposalSubject::Migration(id), operation });
            }
            Decision::FenceStep { primary, change } => {
                due.proposals.extend(fence_step(leader, primary, change))
            }
            Decision::UpdateNode { node, operation } if is_handled(leader, node, &operation) => {}
            Decision::UpdateNode { node, operation } => {
                // The history already has this event, recorded by an earlier leader.
                if let Operation::Note { shard, what, .. } = &operation
                    && state.is_noted(*shard, node, *what)
                {
                    return leader.mark_handled(node, operation);
                }
                let operation = with_failover_timeline(leader, operation);
                due.proposals.push(Proposal { about: ProposalSubject::Node(node), operation });
            }
        }
    }

    pub(super) fn command(&self, leader_id: LeaderId, operation: Operation) -> Command {
        let mut request = [0; 16];
        self.env.random.fill(&mut request);
        let at = self.env.clock.wall();
        Command {
            request: RequestId(request),
            author: "planner".to_owned(),
            at,
            leader: Some(leader_id),
            operation,
        }
    }

    /// Proposes `commands` in a single Raft log entry. Returns the outcome of each, or `None` if the outcomes
    /// are unknown.
    async fn propose(&self, leader_id: LeaderId, commands: Vec<Command>) -> Option<Vec<Outcome>> {
        let count = commands.len();
        let command = match <[Command; 1]>::try_from(commands) {
            Ok([one]) => one,
            Err(many) => self.command(leader_id, Operation::Batch(many)),
        };
        match self.raft.propose(command).await {
            Ok(Outcome::Done { done: Done::Batch(outcomes), .. }) => Some(outcomes),
            // A single command, or an `Operation::Batch` that was rejected as a whole: the outcome applies to
            // every command.
            Ok(outcome) => Some(vec![outcome; count]),
            Err(error) => {
                tracing::warn!(%error, count, "proposed commands are not committed yet: retrying");
                None
            }
        }
    }

    async fn promote(&self, leader_id: LeaderId, chunk: &[(ShardId, Command)]) {
        let commands = chunk.iter().map(|(_, command)| command.clone()).collect();
        // If the Raft entry was not written or its outcome is unknown, the old primaries still get no grants,
        // and the next pass proposes the commands again.
        let Some(outcomes) = self.propose(leader_id, commands).await else { return };
        for ((shard, _), outcome) in chunk.iter().zip(outcomes) {
            self.settle(leader_id, *shard, &outcome);
        }
    }

    /// Replaces node and shard ids in `text` with the names used in logs.
    pub(super) fn named(&self, text: impl ToString) -> String {
        self.raft.state().topology().with_names(&text.to_string())
    }

    fn settle(&self, leader_id: LeaderId, shard: ShardId, outcome: &Outcome) {
        self.with_leader(leader_id, |leader, now| {
            let Some(pending) = leader.pending.remove(&shard) else { return };
            let proposed = leader.proposed.remove(&shard).unwrap_or(now);
            leader.asked.remove(&shard);
            // The current version includes the promotion's outcome. From now on, no grant may be based on an
            // older one.
            leader.resume(pending.old, self.raft.state().version());
            match outcome {
                Outcome::Done { version, done } => {
                    let primary = self.raft.state().topology().shards.get(&shard).map(|row| row.primary.to_string());
                    let text = format!("promoted {} to primary of shard {shard}", primary.unwrap_or_default());
                    tracing::info!(%version, old = %self.named(pending.old.node), "{}", self.named(text));
                    if let Done::Promoted { epoch, .. } = done {
                        let times = PromotionTimes { epoch: *epoch, proposed, committed: now, granted: None };
                        leader.promotion_times.insert(shard, times);
                    }
                }
                Outcome::Rejected(rejection) => {
                    tracing::warn!(shard = %self.named(shard), why = self.named(rejection), "a promotion was rejected");
                    leader.backoffs.begin(shard, pending.situation, now.after(REJECTED_BACKOFF));
                }
            }
        });
    }

    async fn propose_once(&self, leader_id: LeaderId, proposals: &[Proposal]) {
        let commands =
            proposals.iter().map(|request| self.command(leader_id, request.operation.clone())).collect();
        // If the outcome is unknown, the next pass decides again.
        let Some(outcomes) = self.propose(leader_id, commands).await else { return };
        self.with_leader(leader_id, |leader, now| {
            for (Proposal { about, operation }, outcome) in proposals.iter().zip(outcomes) {
                match (about, outcome) {
                    (ProposalSubject::PlannedFailover(shard, _), Outcome::Done { done, .. }) => {
                        let step = if matches!(done, Done::AttemptEnded) { "ended without a promotion" } else { "began" };
                        tracing::info!("a planned failover of shard {} {step}", self.named(shard));
                        // Make the planner skip the shard briefly, so that its next decision sees that the
                        // attempt has ended and a repeated request is not retried in a tight loop.
                        if matches!(done, Done::AttemptEnded) {
                            let situation = Situation::of(self.raft.state().topology(), *shard);
                            leader.backoffs.begin(*shard, situation, now.after(REJECTED_BACKOFF));
                            if let Some(row) = self.raft.state().topology().shards.get(shard) {
                                leader.drains.failed(row, now);
                            }
                        }
                    }
                    (ProposalSubject::PlannedFailover(shard, situation), Outcome::Rejected(rejection)) => {
                        tracing::warn!(shard = %self.named(shard), why = self.named(rejection), "a planned failover was rejected");
                        leader.backoffs.begin(*shard, *situation, now.after(REJECTED_BACKOFF));
                    }
                    (ProposalSubject::Migration(id), Outcome::Done { .. }) => {
                        tracing::info!("migration {} has ended", self.named(id))
                    }
                    (ProposalSubject::Migration(id), Outcome::Rejected(rejection)) => {
                        tracing::warn!(migration = self.named(id), why = self.named(rejection), "the end of a migration was rejected");
                        if let Some(times) = leader.migrations.get_mut(id) {
                            times.not_before = now.after(MIGRATION_BACKOFF);
                        }
                    }
                    (ProposalSubject::Node(node), Outcome::Done { .. }) if matches!(operation, Operation::Note { .. }) => {
                        leader.mark_handled(*node, operation.clone());
                    }
                    (ProposalSubject::Node(_), Outcome::Done { .. }) => {}
                    (ProposalSubject::Node(node), Outcome::Rejected(rejection)) => {
                        tracing::warn!(node = %self.named(node), why = self.named(rejection), "an update of a node was rejected");
                        leader.mark_handled(*node, operation.clone());
                    }
                    (ProposalSubject::Fence { .. }, Outcome::Done { .. }) => self.log_fence(operation),
                    (ProposalSubject::Fence { shard, primary }, Outcome::Rejected(rejection)) => {
                        tracing::warn!(shard = %self.named(shard), why = self.named(rejection), "a step of a fence was rejected");
                        leader.mark_handled(*primary, operation.clone());
                    }
                }
            }
        });
    }
}

/// Stops granting leases to `old` if `fence` allows it, and returns whether it did.
///
/// Rule `stop-granting-first`: checking the lease and stopping the grants happen under the same lock.
fn stop_granting(
    leader: &mut LeaderState,
    old: LeaseHolder,
    fence: Fence,
    snapshot: &PlanningSnapshot<'_>,
) -> bool {
    match fence {
        Fence::ProvenDead | Fence::HandedOver => {
            leader.table.stop_unconditionally(old);
            true
        }
        Fence::LeaseOver => leader.table.stop(old, snapshot.ttl_max, snapshot.now).is_ok(),
    }
}

/// Returns the proposal for a step of a fence, unless that step was already rejected.
fn fence_step(leader: &LeaderState, primary: NodeId, change: WitnessChange) -> Option<Proposal> {
    let about = ProposalSubject::Fence { shard: change.shard, primary };
    let operation = Operation::Witnesses(change);
    (!is_handled(leader, primary, &operation)).then_some(Proposal { about, operation })
}

/// Returns whether `operation` was passed to [`LeaderState::mark_handled`] for `node`.
fn is_handled(leader: &LeaderState, node: NodeId, operation: &Operation) -> bool {
    leader.handled.get(&node).into_iter().flatten().any(|known| is_same_report(known, operation))
}

/// Returns whether two commands report the same fact. Two `Operation::Note`s may differ in their evidence
/// and delay.
fn is_same_report(known: &Operation, operation: &Operation) -> bool {
    match (known, operation) {
        (Operation::Note { shard, node, what, .. }, Operation::Note { shard: s, node: n, what: w, .. }) => {
            (shard, node, what) == (s, n, w)
        }
        (known, operation) => known == operation,
    }
}

/// Adds the statistics that the target has reported to the end of a migration.
fn with_statistics(leader: &LeaderState, id: MigrationId, end: MigrationOutcome) -> MigrationOutcome {
    planner::migrations::with_statistics(
        end,
        id,
        leader.reports.values().flat_map(|report| &report.last.taken_in),
    )
}

/// If `operation` is the history note that a new primary has served its first command, replaces its evidence
/// with the timeline of the failover as this leader saw it.
fn with_failover_timeline(leader: &LeaderState, operation: Operation) -> Operation {
    if crate::maintenance::outages::is_first_command_in_outage(&operation) {
        return operation;
    }
    let Operation::Note { shard, node, what, evidence, delay_ms } = operation else { return operation };
    let evidence = match (leader.promotion_times.get(&shard), what, leader.heartbeats.get(&node)) {
        (Some(times), crate::state::NodeEvent::FirstServed { epoch }, Some(heartbeat))
            if times.epoch == epoch =>
        {
            let ago = heartbeat.first_served.map(|(_, ago)| ago).unwrap_or_default();
            let since =
                |later: BootInstant| format!("{:.1} ms", later.since(times.proposed).as_secs_f64() * 1e3);
            let served = BootInstant(heartbeat.received.0.saturating_sub(ago.as_nanos() as u64));
            format!(
                "after the promotion was proposed: committed {}, granted {}, first command {}",
                since(times.committed),
                times.granted.map_or_else(|| "by another leader".to_owned(), since),
                since(served)
            )
        }
        _ => evidence,
    };
    Operation::Note { shard, node, what, evidence, delay_ms }
}
