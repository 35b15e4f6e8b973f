//! Who could take over a shard, and who is best.
//!
//! A candidate is a whole replica in its present life that is not proved dead (rule `validate-promotion`) and not below the floor. The state's
//! `whole` says only that a life has once held a complete copy: it stands while its node is cut off, falls behind or is
//! copied anew. So whoever is to take over in good order must [follow](follows) the present primary by its own last word;
//! an old copy is what is left where nobody else is. A drained node is chosen only for what no other copy has: to lose data
//! would be worse than to disobey for a while. A member that has read a copy from its disk is a candidate too (`disks.rs`).

use super::{Said, View, disks};
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// A replica that has not been heard of for longer is not chosen for a planned failover: two heartbeats and a half.
pub(super) const RECENT: Duration = Duration::from_millis(1250);

const ENDED: &str = "its process has exited";
const SILENT: &str = "it is unreachable";
const BASING: &str = "it is still writing its copy to disk";
const BEHIND: &str = "it has not caught up with its primary yet";

/// Where a candidate says that it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CandidatePosition {
    /// Who.
    pub node: NodeId,
    /// The newest batch in its log; the lowest of all if it said none.
    pub position: Position,
}

/// The candidates of a failover.
#[must_use]
pub fn of<'a>(view: &View<'a>, shard: &ShardRow) -> Vec<&'a NodeRow> {
    let has_copy = |row: &&NodeRow| match disks::recovered(view, shard, row) {
        Some(position) => Some(position) >= shard.floor && disks::consent(view, shard).is_some(),
        None => row.whole && !row.dead && row.id != shard.primary,
    };
    disks::members(view, shard).into_iter().filter(has_copy).collect()
}

/// Whether a node said last that it holds everything of the primary that leads the shard now.
#[must_use]
pub fn follows(view: &View<'_>, shard: &ShardRow, node: NodeId) -> bool {
    view.present(node).is_some_and(|said| said.whole_of == Some((shard.id, shard.epoch)))
}

/// The best replica for a planned failover: heard of lately, and the one with the highest position.
#[must_use]
pub fn best(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let free = replicas(view, shard).filter(|row| why_not(view, shard, row).is_none());
    highest(free.filter_map(|row| standing(view, row.id))).map(|standing| standing.node)
}

/// The best of those whose disks have outrun the primary's, and were not outrun themselves lately.
pub(super) fn quicker(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let said = view.present(shard.primary).filter(|said| said.claim == Some((shard.id, shard.epoch)))?;
    let is_steady =
        |row: &NodeRow| view.present(row.id).and_then(|it| it.disk).is_some_and(|it| !it.was_outrun);
    let ahead = said
        .outrun_by
        .iter()
        .filter(|id| shard.replicas.contains(id))
        .filter_map(|id| view.topology.nodes.get(id));
    let free = ahead.filter(|row| is_steady(row) && why_not(view, shard, row).is_none());
    highest(free.filter_map(|row| standing(view, row.id))).map(|standing| standing.node)
}

/// Whether this replica, or any, lacks nothing but its first checkpoint.
pub(crate) fn is_nearly_fit(view: &View<'_>, shard: &ShardRow, named: Option<NodeId>) -> bool {
    replicas(view, shard)
        .any(|row| named.is_none_or(|id| id == row.id) && why_not(view, shard, row) == Some(BASING))
}

/// Why a replica cannot be chosen for a planned failover; nothing if it can.
#[must_use]
pub fn why_not(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> Option<&'static str> {
    if row.dead {
        return Some(ENDED);
    }
    if view.topology.drained.contains(&row.id) {
        return Some("it is drained");
    }
    if !row.whole {
        return Some("it has not completed a full sync yet");
    }
    if is_silent(view, row.id) {
        return Some(SILENT);
    }
    if !follows(view, shard, row.id) {
        return Some(BEHIND);
    }
    if view.present(row.id).is_some_and(Said::is_sick) {
        return Some("its disk has failed");
    }
    // The floor is no reason: who follows catches up within the attempt.
    view.present(row.id)?.disk?.basing.then_some(BASING)
}

/// Why a member cannot be chosen even by force; nothing if it can. Whoever is not there would only take the shard down.
#[must_use]
pub fn why_never(view: &View<'_>, row: &NodeRow) -> Option<&'static str> {
    match row.dead {
        true => Some(ENDED),
        false if is_silent(view, row.id) => Some(SILENT),
        false => disks::shown(view, row).is_none().then_some("it is still loading its data"),
    }
}

/// Who takes over by force where nobody is named: the best one, else whoever is there and has most, of equals a restarted
/// primary last.
#[must_use]
pub fn best_by_force(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let there = |row: &&NodeRow| why_never(view, row).is_none();
    let replica = highest(replicas(view, shard).filter(there).filter_map(|row| standing(view, row.id)));
    let restarted =
        view.topology.nodes.get(&shard.primary).filter(|row| row.incarnation != shard.incarnation);
    let restarted = restarted.filter(there).and_then(|row| standing(view, row.id));
    let most = restarted.into_iter().chain(replica).max_by_key(|standing| standing.position);
    // Nobody catches up within a forced attempt, and a checkpoint that is under way is no reason to take less.
    let fit = replicas(view, shard).filter(|row| matches!(why_not(view, shard, row), None | Some(BASING)));
    let best = highest(fit.filter_map(|row| standing(view, row.id)))
        .filter(|best| Some(best.position) >= shard.floor);
    best.or(most).map(|standing| standing.node)
}

fn is_silent(view: &View<'_>, node: NodeId) -> bool {
    view.present(node).is_none_or(|said| view.now.since(said.received) > RECENT)
}

/// Where a replica said that it stands, in its present life.
#[must_use]
pub fn standing(view: &View<'_>, node: NodeId) -> Option<CandidatePosition> {
    view.present(node).map(|said| CandidatePosition { node, position: said.position.unwrap_or_default() })
}

/// The one with the highest position; of equals the one with the lowest id, so that every look says the same.
#[must_use]
pub fn highest(standings: impl Iterator<Item = CandidatePosition>) -> Option<CandidatePosition> {
    standings.max_by_key(|standing| (standing.position, std::cmp::Reverse(standing.node)))
}

/// The one that has most. Of equals one that is not drained, that can write, that has lived on, that has led.
#[must_use]
pub fn highest_free(
    view: &View<'_>,
    shard: &ShardRow,
    standings: &[CandidatePosition],
) -> Option<CandidatePosition> {
    standings.iter().copied().max_by_key(|&CandidatePosition { node, position }| {
        let free = !view.topology.drained.contains(&node);
        let writes = !view.present(node).is_some_and(Said::is_sick);
        let lived_on = view.topology.nodes.get(&node).is_some_and(|row| row.whole);
        (position, free, writes, lived_on, node == shard.primary, std::cmp::Reverse(node))
    })
}

/// Every replica's name and what keeps it from taking over, for those who asked for one.
#[must_use]
pub fn all_refused(view: &View<'_>, shard: &ShardRow) -> String {
    if shard.replicas.is_empty() {
        return "it has none".to_owned();
    }
    let one = |row: &NodeRow| why_not(view, shard, row).map(|why| format!("node {}: {why}", row.id));
    replicas(view, shard).filter_map(one).collect::<Vec<_>>().join("; ")
}

fn replicas<'a>(view: &View<'a>, shard: &ShardRow) -> impl Iterator<Item = &'a NodeRow> {
    let topology = view.topology;
    shard.replicas.iter().filter_map(move |id| topology.nodes.get(id)).collect::<Vec<_>>().into_iter()
}
