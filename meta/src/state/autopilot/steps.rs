//! Validates the steps of autopilot. Each is a command that an operator could send, with further conditions.
//!
//! A step names its leader, because it rests on heartbeats (rule `decision-names-leader`), and the revision
//! of autopilot's row, so none is applied after a pause. What the cluster state can show is checked again
//! here: a step that a death or a failover has made unsafe is rejected.

use super::super::change::{Change, EventText};
use super::super::command::{Command, JoinRole};
use super::super::members::{self, joining, leaving};
use super::super::migrations::{self, MigrationOutcome, MigrationRequest};
use super::super::outcome::Done;
use super::super::rejection::Rejection;
use super::super::{State, planned, replicas};
use super::{pausing_row, refusal};
use crate::planner::balance::equal_share;
use capstan_proto::autopilot::{Autopilot, Mode};
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, RequestId, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{MigrationId, MigrationKind};
use capstan_proto::rules::Rules;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, Row, ShardPhase, ShardRow, SlotRun, Topology};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A command of autopilot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutopilotStep {
    /// The revision of autopilot's row for which the step was planned.
    pub revision: u64,
    pub action: Action,
    /// The reason, for the history.
    pub why: String,
}

/// What a step of autopilot does to the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Makes a node without a shard the primary of a new one.
    CreateShard {
        node: NodeId,
    },
    /// Divides all slots among the shards of a new cluster, in this order.
    AssignSlots {
        shards: Vec<ShardId>,
    },
    /// Makes a node a replica. From feature level 9 on, it may be an in-sync member of another shard.
    AddReplica {
        node: NodeId,
        shard: ShardId,
    },
    /// Takes a node out of `shard`, which must still be in `epoch`. With its primary, the shard is removed.
    RemoveNode {
        node: NodeId,
        shard: ShardId,
        epoch: ShardEpoch,
    },
    /// Begins a planned failover.
    HandOver {
        shard: ShardId,
        candidate: NodeId,
        epoch: ShardEpoch,
        last_attempt: AttemptId,
    },
    /// Begins a migration that copies the keys.
    MoveSlots {
        source: ShardId,
        target: ShardId,
        slots: Vec<SlotRange>,
    },
    CancelMove {
        migration: MigrationId,
    },
    /// Records that each shard has its share of the slots.
    EndRebalance,
    /// Removes a node without a shard from the cluster state.
    Forget {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Adds an event to the history, before a change of the meta servers.
    Record {
        what: String,
    },
    /// Pauses autopilot, after an operator's change of the meta servers.
    Pause,
}

pub(in crate::state) fn judge(
    state: &State,
    step: &AutopilotStep,
    &Command { request, leader, .. }: &Command,
    rules: Rules,
) -> Result<Change, Rejection> {
    leader.ok_or_else(|| Rejection::LeaderUnnamed { what: "step of autopilot".to_owned() })?;
    let autopilot = &*state.topology.autopilot;
    if autopilot.mode != Mode::On || autopilot.revision != step.revision {
        return Err(refusal("autopilot has been changed or paused since the step was planned"));
    }
    let row = |row: Autopilot| Row::Autopilot(Arc::new(row));
    let event = |kind: Kind, what: &str, rows| {
        Change::with_event(Done::Updated, rows, EventText::plain(kind, what.to_owned(), Subject::default()))
    };
    let mut change = match &step.action {
        Action::CreateShard { node } => {
            let mut change = joining::join(state, *node, JoinRole::Primary { new_shard: shard_id(request) })?;
            change.rows.push(row(Autopilot { is_rebalancing: true, ..autopilot.clone() }));
            change
        }
        Action::AssignSlots { shards } => {
            let mut rows = first_owners(state, shards)?;
            rows.push(row(autopilot.after_rebalancing()));
            event(Kind::SlotsDivided, &format!("divided the slots among {} shards", shards.len()), rows)
        }
        Action::AddReplica { node, shard } => add_replica(state, *node, *shard)?,
        Action::RemoveNode { node, shard, epoch } => {
            check_removal(&state.topology, state.node(*node)?, state.shard(*shard)?, *epoch)?;
            leaving::judge(state, state.node(*node)?, "")?
        }
        Action::HandOver { shard, candidate, epoch, last_attempt } => {
            planned::begin(state, *shard, *candidate, *epoch, *last_attempt, "")?
        }
        Action::MoveSlots { source, target, slots } => {
            let (target, slots, way) = (Some(*target), slots.clone(), MigrationKind::Copied);
            let mut change = migrations::begin(
                state,
                &MigrationRequest { source: *source, target, slots, way, forbids_eviction: true },
                "",
            )?;
            let migration =
                Some(MigrationId { source: *source, attempt: state.shard(*source)?.last_attempt.next() });
            change.rows.push(row(Autopilot { migration, ..state.topology.autopilot_while_rebalancing() }));
            change
        }
        Action::CancelMove { migration } => migrations::end(
            state,
            *migration,
            &MigrationOutcome::Aborted { why: String::new() },
            leader,
            rules,
        )?,
        Action::EndRebalance => {
            event(Kind::RebalanceEnded, "finished moving slots", vec![row(autopilot.after_rebalancing())])
        }
        Action::Forget { node, incarnation } => members::evict(state, *node, *incarnation, "")?,
        Action::Record { what } => event(Kind::MetaChangeBegun, what, Vec::new()),
        Action::Pause => {
            event(Kind::AutopilotChanged, "paused autopilot", pausing_row(autopilot).into_iter().collect())
        }
    };
    if let Some(event) = &mut change.event {
        event.why.clone_from(&step.why);
    }
    Ok(change)
}

/// Makes `node` a replica of `shard`. A member of another shard moves only if that shard can spare it, or may
/// do with one replica fewer for an exchange.
fn add_replica(state: &State, node: NodeId, shard: ShardId) -> Result<Change, Rejection> {
    let (topology, row) = (&state.topology, state.live_node(node)?);
    // A node that an operator has added since the step was planned is not in sync yet, and stays.
    let from =
        row.shard.filter(|from| topology.level >= Level::REPLICA_TRADES && *from != shard && row.whole);
    let Some(from) = from else { return joining::join(state, node, JoinRole::Replica { shard }) };
    let from = state.shard(from)?;
    let may_exchange = replicas_left(topology, row, from).is_some_and(|left| {
        left + 1 >= topology.wanted_replicas(from)
            && (topology.is_safe_with(from, left) || topology.has_exchange_consent())
    });
    if !(may_exchange && replicas::is_stable(topology, state.shard(shard)?)) {
        check_removal(topology, row, from, from.epoch)?;
    }
    joining::replicate(state, node, shard)
}

/// Returns the number of in-sync replicas that `shard` has without `node`, or `None` if its primary does not
/// run or is being replaced.
fn replicas_left(topology: &Topology, node: &NodeRow, shard: &ShardRow) -> Option<usize> {
    let is_promoted = |row: &NodeRow| !row.is_failed() && row.incarnation == shard.incarnation;
    let others = replicas::replicas_of(topology, shard).filter(|row| row.id != node.id);
    (shard.phase == ShardPhase::Steady && topology.nodes.get(&shard.primary).is_some_and(is_promoted))
        .then(|| others.filter(|row| row.whole && !row.is_failed()).count())
}

/// Derives the id of a new shard from the random id of the request that creates it.
fn shard_id(request: RequestId) -> ShardId {
    let mut id = [0; 20];
    id.copy_from_slice(&Sha256::digest(request.0)[..20]);
    ShardId(id)
}

/// Returns the rows that divide all slots among `shards`, or a rejection if any slot has an owner.
fn first_owners(state: &State, shards: &[ShardId]) -> Result<Vec<Row>, Rejection> {
    if !state.topology.owned().is_empty() || BTreeSet::from_iter(shards).len() < shards.len() {
        return Err(refusal("autopilot assigns slots only while none has an owner, and once to each shard"));
    }
    let share = |(index, shard): (usize, &ShardId)| {
        let run =
            equal_share(index, shards.len()).ok_or_else(|| refusal("there are more shards than slots"))?;
        Ok(Row::Slots(SlotRun { owner: Some(state.shard(*shard)?.id), ..run }))
    };
    shards.iter().enumerate().map(share).collect()
}

/// Checks that a shard with slots keeps its running primary and all its wanted replicas without `node`.
fn check_removal(
    topology: &Topology,
    node: &NodeRow,
    shard: &ShardRow,
    epoch: ShardEpoch,
) -> Result<(), Rejection> {
    if node.shard != Some(shard.id) {
        return Err(Rejection::NotMember { node: node.id, shard: shard.id });
    }
    if shard.epoch != epoch {
        return Err(Rejection::StaleEpoch { shard: shard.id, expected: epoch, current: shard.epoch });
    }
    let can_spare =
        replicas_left(topology, node, shard).is_some_and(|left| left >= topology.wanted_replicas(shard));
    // A shard that imports an open slot has the keys that were moved so far.
    let is_importing = topology.open.keys().any(|(_, marked)| *marked == shard.id);
    match can_spare || topology.runs_of(shard.id).is_empty() && !is_importing {
        true => Ok(()),
        false => Err(refusal(format!("shard {} cannot spare the copy on node {}", shard.number, node.id))),
    }
}
