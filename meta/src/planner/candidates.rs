//! Selects and ranks the nodes that could be promoted in a shard.
//!
//! A candidate is an in-sync replica, in its current incarnation, that is not proven dead (rule
//! `validate-promotion`) and not below the shard's floor. A member that has recovered a copy from its disk is
//! a candidate too (`disks.rs`).
//!
//! The cluster state only records that an incarnation once had a complete copy. That flag stays set while the
//! node is partitioned, falls behind or repeats a full sync. So an orderly promotion also requires that the
//! candidate [follows] the current primary according to its last heartbeat, and an outdated copy is
//! a last resort. A drained node is chosen only if no other available node has as much data, because losing
//! data is worse than ignoring the drain for a while.

use super::{LastHeartbeat, View, disks, failover, memory};
use capstan_proto::copy_state::CopyState;
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::timing::HEARTBEAT_STALE_AFTER_MS;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// The planner does not act on a heartbeat that is older than this.
pub(super) const HEARTBEAT_STALE_AFTER: Duration = Duration::from_millis(HEARTBEAT_STALE_AFTER_MS);

const EXITED: &str = "its process has exited";
const UNREACHABLE: &str = "it is unreachable";
const WRITING_CHECKPOINT: &str = "it is still writing its copy to disk";
const TOO_SMALL: &str = "the shard's keys exceed its maxmemory, which must be raised first";
const BEHIND: &str = "it has not caught up with its primary yet";

/// Whether a planned failover has the time to wait for a replica that is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    CanWait,
    /// The primary cannot go on serving, so any replica will do that can get all its keys.
    KeysFirst,
}

/// The log position that a candidate has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CandidatePosition {
    pub node: NodeId,
    /// The newest batch in the candidate's log, or the lowest possible position if it reported none.
    pub position: Position,
}

/// Returns the candidates for a failover of `shard`.
#[must_use]
pub fn of<'a>(view: &View<'a>, shard: &ShardRow) -> Vec<&'a NodeRow> {
    let has_copy = |row: &&NodeRow| match disks::recovered(view, shard, row) {
        Some(position) => Some(position) >= shard.floor && disks::consent(view, shard).is_some(),
        None => row.whole && !row.dead && row.id != shard.primary,
    };
    disks::members(view, shard).into_iter().filter(has_copy).collect()
}

/// Returns whether the last heartbeat of `node` reports a complete copy from the shard's current primary.
#[must_use]
pub fn follows(view: &View<'_>, shard: &ShardRow, node: NodeId) -> bool {
    view.current_heartbeat(node)
        .is_some_and(|heartbeat| heartbeat.synced_with == Some((shard.id, shard.epoch)))
}

/// Returns the best replica for a planned failover that can wait.
#[must_use]
pub fn best(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    best_at(view, shard, Urgency::CanWait)
}

/// Returns the best of the replicas that are eligible at this `urgency`.
pub(super) fn best_at(view: &View<'_>, shard: &ShardRow, urgency: Urgency) -> Option<NodeId> {
    let free = replicas(view, shard).filter(|row| why_ineligible_at(view, shard, row, urgency).is_none());
    best_of(view, free)
}

/// Returns the best eligible replica whose disk is ahead of the primary's stalled disk, and has not recently
/// stalled itself.
pub(super) fn best_with_faster_disk(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let heartbeat = view
        .current_heartbeat(shard.primary)
        .filter(|heartbeat| heartbeat.claim == Some((shard.id, shard.epoch)))?;
    let is_steady = |row: &NodeRow| {
        view.current_heartbeat(row.id).and_then(|it| it.disk).is_some_and(|it| !it.was_outrun)
    };
    let ahead = heartbeat
        .outrun_by
        .iter()
        .filter(|id| shard.replicas.contains(id))
        .filter_map(|id| view.topology.nodes.get(id));
    let free = ahead
        .filter(|row| is_steady(row) && why_ineligible_at(view, shard, row, Urgency::KeysFirst).is_none());
    best_of(view, free)
}

/// Chooses among `eligible` replicas. Each gets all writes during a planned failover, so its position counts last.
fn best_of<'a>(view: &View<'_>, eligible: impl Iterator<Item = &'a NodeRow>) -> Option<NodeId> {
    let rank = |row: &&NodeRow| {
        let position = reported_position(view, row.id).map(|candidate| candidate.position);
        let is_near = view.copy_state(row) > CopyState::LinkDown;
        (is_near, has_indexes(view, row.id), position, std::cmp::Reverse(row.id))
    };
    eligible.max_by_key(rank).map(|row| row.id)
}

fn has_indexes(view: &View<'_>, node: NodeId) -> bool {
    !view.current_heartbeat(node).is_some_and(|last| last.is_building_indexes || last.has_paused_index)
}

/// Returns whether the `named` replica (any replica, if `None`) is not eligible yet, but is working towards that.
pub(crate) fn is_preparing(view: &View<'_>, shard: &ShardRow, named: Option<NodeId>) -> bool {
    let is_preparing = |row: &NodeRow| match view.copy_state(row) {
        CopyState::CatchingUp | CopyState::WritingCheckpoint | CopyState::BuildingIndexes => true,
        CopyState::Syncing => view.current_heartbeat(row.id).is_some_and(|last| last.link_down.is_zero()),
        CopyState::Loading
        | CopyState::Disconnected
        | CopyState::LinkDown
        | CopyState::NotPromotable
        | CopyState::Ready => false,
    };
    replicas(view, shard)
        .filter(|row| named.is_none_or(|id| id == row.id) && why_unsuitable(view, shard, row).is_none())
        .any(is_preparing)
}

/// Returns why a replica cannot be chosen for a planned failover that can wait, or `None` if it can.
#[must_use]
pub fn why_ineligible(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> Option<&'static str> {
    why_ineligible_at(view, shard, row, Urgency::CanWait)
}

/// Like [`why_ineligible`], at any `urgency`. The shard's floor need not be checked, because the replica catches up
/// during the failover.
pub(crate) fn why_ineligible_at(
    view: &View<'_>,
    shard: &ShardRow,
    row: &NodeRow,
    urgency: Urgency,
) -> Option<&'static str> {
    // No replica gets ready without its primary.
    let can_wait = urgency == Urgency::CanWait && !failover::is_primary_away(view, shard);
    why_unsuitable(view, shard, row).or_else(|| match view.copy_state(row) {
        CopyState::Syncing if row.whole => Some(BEHIND),
        CopyState::Loading | CopyState::Syncing => Some("it has not completed a full sync yet"),
        CopyState::WritingCheckpoint => Some(WRITING_CHECKPOINT),
        CopyState::Disconnected | CopyState::CatchingUp
            if view.current_heartbeat(row.id)?.copy_report().needs_checkpoint =>
        {
            Some(WRITING_CHECKPOINT)
        }
        CopyState::Disconnected => {
            can_wait.then_some("it is disconnected from its primary, and has missed writes")
        }
        CopyState::CatchingUp => can_wait.then_some(BEHIND),
        CopyState::LinkDown => can_wait.then_some("it has no link to its primary"),
        CopyState::BuildingIndexes => can_wait.then_some("it is still building its search indexes"),
        CopyState::NotPromotable | CopyState::Ready => None,
    })
}

/// Returns why a replica should not be the primary, whatever the state of its copy.
fn why_unsuitable(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> Option<&'static str> {
    if row.dead {
        Some(EXITED)
    } else if view.topology.drained.contains(&row.id) {
        Some("it is drained")
    } else if is_unreachable(view, row.id) {
        Some(UNREACHABLE)
    } else if view.current_heartbeat(row.id).is_some_and(LastHeartbeat::has_failed_disk) {
        Some("its disk has failed")
    } else {
        memory::would_evict(view, shard, row.id).then_some(TOO_SMALL)
    }
}

/// Returns why a member cannot be chosen even for a forced failover, or `None` if it can. Promoting an
/// unavailable node would only take the shard down.
#[must_use]
pub fn why_unavailable(view: &View<'_>, row: &NodeRow) -> Option<&'static str> {
    match row.dead {
        true => Some(EXITED),
        false if is_unreachable(view, row.id) => Some(UNREACHABLE),
        false => disks::loaded_heartbeat(view, row).is_none().then_some("it is still loading its data"),
    }
}

/// Returns the node to promote in a forced failover whose request names no candidate. This is the best
/// in-sync replica, or else the available member with the highest position. On a tie, a replica wins over a
/// restarted primary.
#[must_use]
pub fn best_by_force(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let there = |row: &&NodeRow| why_unavailable(view, row).is_none();
    let replica =
        highest(replicas(view, shard).filter(there).filter_map(|row| reported_position(view, row.id)));
    let restarted =
        view.topology.nodes.get(&shard.primary).filter(|row| row.incarnation != shard.incarnation);
    let restarted = restarted.filter(there).and_then(|row| reported_position(view, row.id));
    let most = restarted.into_iter().chain(replica).max_by_key(|candidate| candidate.position);
    // Unlike a planned failover, a forced one does not let the replica catch up, so check the floor. Also
    // accept a replica that is still writing its first checkpoint, rather than choose one with less data.
    let fit = replicas(view, shard).filter(|row| {
        why_unsuitable(view, shard, row).is_none() && view.copy_state(row) > CopyState::Syncing
    });
    let best = highest(fit.filter_map(|row| reported_position(view, row.id)))
        .filter(|best| Some(best.position) >= shard.floor);
    best.or(most).map(|candidate| candidate.node)
}

pub(super) fn is_unreachable(view: &View<'_>, node: NodeId) -> bool {
    view.current_heartbeat(node)
        .is_none_or(|heartbeat| view.now.since(heartbeat.received) > HEARTBEAT_STALE_AFTER)
}

/// Returns the position that the current incarnation of `node` last reported.
#[must_use]
pub fn reported_position(view: &View<'_>, node: NodeId) -> Option<CandidatePosition> {
    view.current_heartbeat(node)
        .map(|heartbeat| CandidatePosition { node, position: heartbeat.position.unwrap_or_default() })
}

/// Returns the candidate with the highest position. The lowest node id wins a tie, so that the choice is
/// stable.
#[must_use]
pub fn highest(candidates: impl Iterator<Item = CandidatePosition>) -> Option<CandidatePosition> {
    candidates.max_by_key(|candidate| (candidate.position, std::cmp::Reverse(candidate.node)))
}

/// Returns the candidate with the highest position. Ties go, in this order, to a node that would evict no
/// key, is not drained, has a working disk, is recorded as in sync, has its indexes, or is the old primary.
#[must_use]
pub fn highest_preferred(
    view: &View<'_>,
    shard: &ShardRow,
    candidates: &[CandidatePosition],
) -> Option<CandidatePosition> {
    candidates.iter().copied().max_by_key(|&CandidatePosition { node, position }| {
        let free = !view.topology.drained.contains(&node);
        let writes = !view.current_heartbeat(node).is_some_and(LastHeartbeat::has_failed_disk);
        let lived_on = view.topology.nodes.get(&node).is_some_and(|row| row.whole);
        let keeps_keys = !memory::would_evict(view, shard, node);
        let has_indexes = has_indexes(view, node);
        let is_old_primary = node == shard.primary;
        (position, keeps_keys, free, writes, lived_on, has_indexes, is_old_primary, std::cmp::Reverse(node))
    })
}

/// Lists the replicas that cannot be promoted, each with the reason, for the reply to a failover request.
#[must_use]
pub fn describe_ineligible(view: &View<'_>, shard: &ShardRow) -> String {
    if shard.replicas.is_empty() {
        return "it has none".to_owned();
    }
    let one = |row: &NodeRow| why_ineligible(view, shard, row).map(|why| format!("node {}: {why}", row.id));
    replicas(view, shard).filter_map(one).collect::<Vec<_>>().join("; ")
}

fn replicas<'a>(view: &View<'a>, shard: &ShardRow) -> impl Iterator<Item = &'a NodeRow> {
    let topology = view.topology;
    shard.replicas.iter().filter_map(move |id| topology.nodes.get(id)).collect::<Vec<_>>().into_iter()
}
