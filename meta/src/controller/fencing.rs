//! Fencing of incarnations whose exit is not confirmed, before they are replaced or declared dead (rule
//! `death-needs-proof`).
//!
//! If an incarnation can no longer hold a lease, it gets no more grants in any role until the proposal that
//! relies on this is settled (rule `stop-granting-first`). The requester may have disconnected by then. A
//! proposal with an unknown outcome is repeated until the outcome is known, or until a new leader id makes it
//! void (rule `decision-names-leader`).
//!
//! A primary with witnesses must also have lost its promises (rule `fence-ends-promises`). Each request is
//! recorded for `planner::witnesses`, which then fences the shard.

use super::Controller;
use super::leader_state::LeaderState;
use crate::planner::witnesses::{FenceReason, WaitingProcess, explain};
use crate::raft::ProposeError;
use crate::state::witnesses::served_by;
use crate::state::{Command, Operation, Outcome, Promote, WitnessChange, WitnessStep};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId};
use capstan_proto::in_sync::Member;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::topology::Topology;
use std::time::Duration;
use tokio::sync::oneshot;

/// The delay before retrying a check that cannot be decided yet, or a proposal with an unknown outcome.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The longest retry delay given to a caller that waits for a lease to expire.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The result of trying to fence an incarnation that is to be replaced or declared dead (rules
/// `stop-granting-first` and `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FenceResult {
    /// The incarnation holds no lease, and gets none until the outcome of [`Controller::propose_fenced`] is
    /// known.
    Fenced {
        /// The meta leader that checked the lease. The proposal must carry this id (rule
        /// `decision-names-leader`).
        leader: LeaderId,
        /// Why the lease is known to have expired, for the history.
        evidence: String,
    },
    /// The incarnation may still hold a lease.
    Wait {
        /// How long to wait before retrying.
        at_least: Duration,
        /// The reason, for the caller.
        why: String,
    },
    /// The incarnation is a primary that may be serving on promises, and none of its witnesses is expected to
    /// confirm the fence.
    NoWitness {
        /// The reason, and what an operator can do.
        why: String,
    },
}

fn wait(left: Duration, why: String) -> FenceResult {
    FenceResult::Wait { at_least: left.clamp(Duration::from_millis(1), WAIT_MAX), why }
}

impl Controller {
    /// Stops granting to an incarnation if its lease has expired. Every `Fenced` result must be followed by
    /// [`Controller::propose_fenced`]. With [`FenceReason::OperatorStatement`], an overdue fence is no
    /// obstacle, and the caller's proposal must confirm it.
    pub(crate) fn try_fence(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        reason: FenceReason,
    ) -> FenceResult {
        let judged = self
            .raft
            .leads()
            .and_then(|leader_id| self.try_fence_under(leader_id, node, incarnation, reason));
        judged.unwrap_or_else(|| wait(RETRY_DELAY, "the meta group has no leader".to_owned()))
    }

    /// Records that a request waits for `process` to stop, so that the planner fences its shard.
    pub(crate) fn request_fence(&self, Member { node, incarnation }: Member, reason: FenceReason) {
        if let Some(leader_id) = self.raft.leads() {
            self.with_leader(leader_id, |leader, now| leader.fences.request(node, incarnation, reason, now));
        }
    }

    /// Returns the time since this leader received the incarnation's last heartbeat.
    pub(crate) fn heartbeat_age(&self, node: NodeId, incarnation: Incarnation) -> Option<Duration> {
        self.with_leader(self.raft.leads()?, |leader, now| heartbeat_age(leader, node, incarnation, now))?
    }

    /// Returns whether the incarnation has only just replaced one that a request was waiting for, and has
    /// sent no heartbeat yet.
    pub(crate) fn has_just_registered(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let is_new = |leader: &mut LeaderState, now| {
            heartbeat_age(leader, node, incarnation, now).is_none()
                && leader.fences.has_awaited_predecessor(Member { node, incarnation })
        };
        self.raft.leads().and_then(|leader_id| self.with_leader(leader_id, is_new)).unwrap_or(false)
    }

    /// Records that `process` waits to replace `incarnation` of its node.
    pub(crate) fn note_successor(&self, incarnation: Incarnation, process: WaitingProcess) {
        let old = Member { node: process.node, incarnation };
        if let Some(leader_id) = self.raft.leads() {
            self.with_leader(leader_id, |leader, now| leader.fences.note_successor(old, process, now));
        }
    }

    /// Returns the processes that wait to register, or none if this server is not the leader.
    pub(crate) fn waiting_processes(&self) -> Vec<v1::WaitingProcess> {
        let list = |leader: &mut LeaderState, _| {
            let state = self.raft.state();
            let running = state.topology().nodes.values().filter(|row| !row.dead);
            let members = running.map(|row| Member { node: row.id, incarnation: row.incarnation });
            members.filter_map(|old| leader.fences.successor(old)).map(Into::into).collect()
        };
        self.raft.leads().and_then(|leader_id| self.with_leader(leader_id, list)).unwrap_or_default()
    }

    fn try_fence_under(
        &self,
        leader_id: LeaderId,
        node: NodeId,
        incarnation: Incarnation,
        reason: FenceReason,
    ) -> Option<FenceResult> {
        self.with_leader(leader_id, |leader_state, now| {
            if !leader_state.ready {
                return wait(RETRY_DELAY, "the meta leader was only just elected".to_owned());
            }
            if is_being_promoted(leader_state, node, incarnation) {
                return wait(RETRY_DELAY, format!("incarnation {incarnation} is being promoted"));
            }
            let state = self.raft.state();
            leader_state.fences.request(node, incarnation, reason, now);
            if let Some(result) = wait_for_witnesses(leader_state, state.topology(), node, reason, now) {
                return result;
            }
            let ttl_max = self.ttl_max(&state);
            if let Err(left) = leader_state.table.stop_incarnation(node, incarnation, ttl_max, now) {
                return wait(
                    left,
                    format!("incarnation {incarnation} may hold a lease for {} ms", left.as_millis()),
                );
            }
            let evidence = match heartbeat_age(leader_state, node, incarnation, now) {
                Some(ago) => {
                    format!(
                        "its last heartbeat came {} ms before, and its lease has expired",
                        ago.as_millis()
                    )
                }
                None => "this leader has had no heartbeat from it, and the grace period is over".to_owned(),
            };
            FenceResult::Fenced { leader: leader_id, evidence }
        })
    }

    /// Logs the committed command `operation` if it is a step of a fence.
    pub(crate) fn log_fence(&self, operation: &Operation) {
        let Operation::Witnesses(WitnessChange { shard, step, why, .. }) = operation else { return };
        let done = match step {
            WitnessStep::Replace(_) => return,
            WitnessStep::Fence => "fenced",
            WitnessStep::Confirm => "confirmed the fence of",
            WitnessStep::Lift => "lifted the fence of",
        };
        tracing::info!(why = self.named(why), "{done} shard {}", self.named(shard));
    }

    /// Proposes a command that replaces an incarnation or declares it dead, after [`FenceResult::Fenced`]
    /// stopped its grants. If the command has no effect, the incarnation may get grants again.
    pub(crate) async fn propose_fenced(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        leader: LeaderId,
        command: Command,
    ) -> Result<Outcome, ProposeError> {
        let (tell, told) = oneshot::channel();
        let (me, raft) = (self.me.clone(), self.raft.clone());
        // Use a separate task, because the caller is cancelled when its client disconnects.
        tokio::spawn(async move {
            let answer = raft.propose(command.clone()).await;
            drop(raft);
            let mut open = matches!(answer, Err(ProposeError::Unknown(_)));
            // The caller may have been cancelled.
            let _ = tell.send(answer);
            while open {
                tokio::time::sleep(RETRY_DELAY).await;
                let Some(controller) = me.upgrade() else { return };
                if controller.raft.leader_now().0.is_some_and(|now| now != leader) {
                    return;
                }
                // A failed retry does not show whether the first proposal was committed, so retry until there
                // is an outcome.
                open = controller.raft.propose(command.clone()).await.is_err();
            }
            if let Some(controller) = me.upgrade() {
                // The proposal's outcome has been applied, so the current version includes it. Grants may
                // resume from that version on (rule `stop-granting-first`).
                let version = controller.raft.state().version();
                controller.with_leader(leader, |leader_state, _| {
                    leader_state.table.resume_incarnation(node, incarnation, version)
                });
            }
        });
        told.await.unwrap_or(Err(ProposeError::Stopping))
    }
}

/// Returns the answer to a request for `node`, if that is a primary which may be serving on promises.
fn wait_for_witnesses(
    leader: &LeaderState,
    topology: &Topology,
    node: NodeId,
    reason: FenceReason,
    now: BootInstant,
) -> Option<FenceResult> {
    let shard = served_by(topology, topology.nodes.get(&node)?)?;
    if !shard.witness_set.may_serve() || !leader.table.rules.on(Rule::FenceEndsPromises) {
        return None;
    }
    if leader.fences.is_overdue(topology, shard, now) {
        let waiting = |old| leader.fences.successor(old).map(|process| process.restart);
        let why = explain(topology, shard, waiting, |node| topology.node_name(node)).message(shard);
        return (reason != FenceReason::OperatorStatement).then_some(FenceResult::NoWitness { why });
    }
    let why = format!(
        "incarnation {} may hold a lease until a witness of shard {} confirms that it has stopped",
        shard.incarnation, shard.number
    );
    Some(wait(RETRY_DELAY, why))
}

fn heartbeat_age(
    leader: &LeaderState,
    node: NodeId,
    incarnation: Incarnation,
    now: BootInstant,
) -> Option<Duration> {
    let heartbeat = leader.heartbeats.get(&node).filter(|heartbeat| heartbeat.incarnation == incarnation)?;
    Some(now.since(heartbeat.received))
}

/// Returns whether a promotion of this incarnation is pending.
fn is_being_promoted(leader: &LeaderState, node: NodeId, wanted: Incarnation) -> bool {
    let to = |operation: &Operation| matches!(operation, Operation::Promote(Promote { candidate, incarnation, .. }) if (*candidate, *incarnation) == (node, wanted));
    leader.pending.values().any(|pending| to(&pending.command.operation))
}
