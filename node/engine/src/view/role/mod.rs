//! This incarnation's role in its shard, and the steps of a role change. This module does no I/O.
//!
//! This module decides the order of the steps, and `control/install.rs` performs them. A new primary first
//! applies everything that it has received, then opens its epoch in the log (rule `batch-opens-epoch`), then
//! switches the recording of effects on or off, and only then serves.
//!
//! A demoted primary first stops serving and then closes its log, so that its position covers everything that
//! it executed. Its pending replies are never sent (rule `reply-under-lease`).

use super::lease::PrimaryRole;
use crate::log::{LogWanted, Successors};
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::{Migration, MigrationKind};
use capstan_proto::topology::{ShardPhase, ShardRow, Topology};

/// A planned failover in progress (rule `commit-ends-attempt`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Attempt {
    pub id: AttemptId,
    /// The replica that is to become the primary.
    pub candidate: NodeId,
    pub catch_up: CatchUp,
}

/// Whether, in a planned failover, the chosen replica must catch up before the primary gives up its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CatchUp {
    /// The candidate must have the whole log first.
    Required,
    /// An operator has accepted the loss of the writes that the candidate lacks.
    Skipped,
}

/// The primary that a replica follows. The replica accepts batches only from this node, and none of a newer
/// epoch (I5).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Source {
    pub shard: ShardId,
    pub primary: NodeId,
    /// The epoch in which `primary` leads the shard.
    pub epoch: ShardEpoch,
}

/// The role that the cluster state gives an incarnation in its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ShardRole {
    /// No role: the node has no shard, this incarnation is recorded as dead or a newer one has registered, or
    /// an earlier incarnation is still recorded as the primary.
    #[default]
    Nothing,
    Primary {
        /// The shard and epoch that this node leads.
        primary_role: PrimaryRole,
        /// Whether a replica or a migration reads the log.
        wanted: LogWanted,
        /// The planned failover to another node, if one is in progress.
        attempt: Option<Attempt>,
    },
    Replica(Source),
}

impl ShardRole {
    /// Returns the role of `incarnation` of `node` in `topology`.
    #[must_use]
    pub fn of(topology: &Topology, node: NodeId, incarnation: Incarnation) -> Self {
        let present = topology.nodes.get(&node).filter(|row| row.incarnation == incarnation && !row.dead);
        let Some(shard) = present.and_then(|row| topology.shards.get(&row.shard?)) else {
            return Self::Nothing;
        };
        if let Some(primary_role) = PrimaryRole::of(topology, node, incarnation) {
            return Self::Primary { primary_role, wanted: wanted(topology, shard), attempt: attempt(shard) };
        }
        if shard.primary == node || !shard.replicas.contains(&node) {
            return Self::Nothing;
        }
        Self::Replica(Source { shard: shard.id, primary: shard.primary, epoch: shard.epoch })
    }

    /// Returns the shard and epoch, if this is a primary.
    #[must_use]
    pub const fn primary_role(&self) -> Option<PrimaryRole> {
        match self {
            Self::Primary { primary_role, .. } => Some(*primary_role),
            Self::Nothing | Self::Replica(_) => None,
        }
    }

    /// Returns the planned failover in progress, if this is a primary.
    #[must_use]
    pub const fn attempt(&self) -> Option<Attempt> {
        match self {
            Self::Primary { attempt, .. } => *attempt,
            Self::Nothing | Self::Replica(_) => None,
        }
    }

    const fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Nothing => None,
            Self::Primary { primary_role, .. } => Some(primary_role.shard),
            Self::Replica(source) => Some(source.shard),
        }
    }

    const fn source(&self) -> Option<Source> {
        match self {
            Self::Replica(source) => Some(*source),
            Self::Nothing | Self::Primary { .. } => None,
        }
    }

    const fn wanted(&self) -> Option<LogWanted> {
        match self {
            Self::Primary { wanted, .. } => Some(*wanted),
            Self::Nothing | Self::Replica(_) => None,
        }
    }
}

/// Returns whether the shard's log has readers: replicas, other shards that copy slots from it, or the other
/// cluster of a pair.
fn wanted(topology: &Topology, shard: &ShardRow) -> LogWanted {
    let copied =
        |migration: &Migration| migration.id.source == shard.id && migration.way == MigrationKind::Copied;
    match shard.replicas.is_empty() && topology.pairing.is_none() && !topology.migrations.values().any(copied)
    {
        true => LogWanted::No,
        false => LogWanted::Yes,
    }
}

fn attempt(shard: &ShardRow) -> Option<Attempt> {
    match shard.phase {
        ShardPhase::Steady => None,
        ShardPhase::Planned { attempt, candidate } => {
            Some(Attempt { id: attempt, candidate, catch_up: CatchUp::Required })
        }
        ShardPhase::Forced { attempt, candidate, .. } => {
            Some(Attempt { id: attempt, candidate, catch_up: CatchUp::Skipped })
        }
    }
}

/// Returns whether any replica could take over from the primary `node`.
///
/// The answer is safe even if `topology` is out of date. A replica that is recorded as dead must restart and
/// sync before it can take over, and this primary accepts the new incarnation only once its own cluster state
/// lists it.
#[must_use]
pub fn successors(topology: &Topology, node: NodeId) -> Successors {
    let replicas = topology.led_by(node).map(|shard| &shard.replicas[..]).unwrap_or_default();
    match replicas.iter().filter_map(|id| topology.nodes.get(id)).all(|replica| replica.dead) {
        true => Successors::AllStopped,
        false => Successors::Available,
    }
}

/// One step of a role change. The lease is updated before the first step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleStep {
    /// Stop following the primary, once everything received is logged and applied.
    StopReceiver,
    /// Open the epoch in the log (rule `batch-opens-epoch`).
    OpenEpoch(ShardEpoch),
    /// Start or stop recording effects in the log.
    SetRecording(LogWanted),
    /// Like `SetRecording`, for a primary that keeps serving. It runs in the background, because it must wait
    /// for every lane.
    SetRecordingInBackground(LogWanted),
    /// Pause commands on the shard until this attempt ends (rule `commit-ends-attempt`).
    Pause(AttemptId),
    /// Pause commands until the first lease of the new epoch arrives.
    AwaitLease,
    /// Make the new cluster state apply to every command that locks a lane from now on (rule
    /// `check-under-lane-lock`).
    UpdateLanes,
    /// Close the log after the last executed command. Replies that still wait for their batch are dropped,
    /// and their connections closed (rule `reply-under-lease`).
    StepDown,
    /// Follow a primary.
    Receive(Source),
    /// Detach the log from its shard, and keep or drop the data.
    Leave(DataOnLeave),
}

/// What happens to a shard's data when the node leaves the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataOnLeave {
    /// The node was the primary and may have the only copy, so the data stays until it is deleted.
    Kept,
    /// The node was a replica, or a primary that another node has replaced. The data is dropped, so that it
    /// cannot appear in another shard that this node later leads.
    Dropped,
}

/// Returns the steps from one role to the next, in a safe order.
#[must_use]
pub fn steps(before: &ShardRole, after: &ShardRole) -> Vec<RoleStep> {
    let left = before.shard().filter(|shard| after.shard() != Some(*shard));
    match (left, after) {
        (None, _) => steps_within(before, after),
        // A primary that becomes a replica in another shard needs no step to leave. Before the full sync
        // replaces its data, it sets aside any keys that exist nowhere else.
        (Some(_), ShardRole::Replica(_)) if before.primary_role().is_some() => steps_within(before, after),
        (Some(_), ShardRole::Nothing) => steps_out(before),
        // Leave the old shard first, as if the node had been without a shard in between. The new shard might
        // promote this node without ever syncing it, and would then serve the old shard's keys.
        (Some(_), ShardRole::Primary { .. } | ShardRole::Replica(_)) => {
            steps_out(before).into_iter().chain(steps_within(&ShardRole::Nothing, after)).collect()
        }
    }
}

/// Whether another node may have served a primary's slots in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Succession {
    /// The primary owned no slots, or held its lease until now.
    Impossible,
    /// The primary owned slots, and lost its lease. A successor may have changed their keys, and handed them
    /// to other shards.
    Possible,
}

/// Like [`steps`], for `node` in `topology`. A primary that was cut off may learn only after its removal that
/// it had become a replica, and then leaves as one. Its keys are set aside unless another primary has them.
#[must_use]
pub fn steps_in(
    topology: &Topology,
    node: NodeId,
    before: &ShardRole,
    after: &ShardRole,
    succession: Succession,
) -> Vec<RoleStep> {
    // A restored cluster state may lack a node that was never removed.
    let is_removed =
        topology.nodes.get(&node).map_or(topology.version.generation == 0, |row| row.shard != before.shard());
    let shard_remains = before.shard().is_some_and(|shard| topology.shards.contains_key(&shard));
    let is_superseded = shard_remains || succession == Succession::Possible;
    let adjust = |step| match step {
        RoleStep::Leave(_) if is_removed && is_superseded => RoleStep::Leave(DataOnLeave::Dropped),
        other => other,
    };
    steps(before, after).into_iter().map(adjust).collect()
}

/// Returns the steps to leave a shard. Clients are redirected first, so that none sees dropped keys as
/// missing.
fn steps_out(before: &ShardRole) -> Vec<RoleStep> {
    let data = if before.primary_role().is_some() { DataOnLeave::Kept } else { DataOnLeave::Dropped };
    steps_within(before, &ShardRole::Nothing).into_iter().chain([RoleStep::Leave(data)]).collect()
}

fn steps_within(before: &ShardRole, after: &ShardRole) -> Vec<RoleStep> {
    let mut steps = Vec::new();
    let (left, taken) = (before.primary_role(), after.primary_role());
    if before.source().is_some() && before.source() != after.source() {
        steps.push(RoleStep::StopReceiver);
    }
    match after.primary_role() {
        Some(primary_role) if left != taken => {
            if left.is_some() {
                // It is safe to close the log before the lanes are updated: the old epoch's lease is void, so
                // no command executes.
                steps.push(RoleStep::StepDown);
            }
            steps.push(RoleStep::OpenEpoch(primary_role.epoch));
            steps.push(RoleStep::AwaitLease);
        }
        Some(_) | None => {}
    }
    if let Some(wanted) = after.wanted() {
        if left != taken {
            steps.push(RoleStep::SetRecording(wanted));
        } else if before.wanted() != Some(wanted) {
            // Recording may start late without harm. If writes were missed meanwhile, the log notes the gap,
            // and replicas get a full sync.
            steps.push(RoleStep::SetRecordingInBackground(wanted));
        }
    }
    if let Some(attempt) = after.attempt()
        && before.attempt() != Some(attempt)
    {
        steps.push(RoleStep::Pause(attempt.id));
    }
    steps.push(RoleStep::UpdateLanes);
    if left.is_some() && taken.is_none() {
        steps.push(RoleStep::StepDown);
    }
    if let Some(source) = after.source()
        && before.source() != Some(source)
    {
        steps.push(RoleStep::Receive(source));
    }
    steps
}

/// A node's role as INFO and ROLE report it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Role {
    /// The node is a primary, with or without slots.
    #[default]
    Primary,
    Replica {
        /// The primary's address.
        host: String,
        /// The primary's port.
        port: u16,
    },
}

impl Role {
    /// Returns the role's name for replies that use Redis' newer term: `master` or `replica`.
    #[must_use]
    pub const fn text(&self) -> &'static str {
        match self {
            Self::Primary => "master",
            Self::Replica { .. } => "replica",
        }
    }

    /// Returns the role's name in INFO and ROLE: `master` or `slave`.
    #[must_use]
    pub const fn legacy_name(&self) -> &'static str {
        match self {
            Self::Primary => "master",
            Self::Replica { .. } => "slave",
        }
    }
}

#[cfg(test)]
mod tests;
