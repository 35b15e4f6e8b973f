//! Who could take over a shard, and who is best.
//!
//! A candidate is a whole replica in its present life that is not proved dead (►3) and not below the floor. The state's
//! `whole` says only that a life has once held a complete copy: it stands while its node is cut off, falls behind or is
//! copied anew. So whoever is to take over in good order must [follow](follows) the present primary by its own last word;
//! an old copy is what is left where nobody else is. A drained node is chosen only for what no other copy has: to lose data
//! would be worse than to disobey for a while.

use super::View;
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// A replica that has not been heard of for longer is not chosen for a planned failover: two heartbeats and a half.
pub(super) const RECENT: Duration = Duration::from_millis(1250);

const ENDED: &str = "its process has ended";
const SILENT: &str = "it has not been heard of lately";
const BEHIND: &str = "it has not caught up with its primary yet";

/// Where a candidate says that it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// Who.
    pub node: NodeId,
    /// The newest batch in its log; the lowest of all if it said none.
    pub position: Position,
}

/// The candidates of a failover, in id order.
#[must_use]
pub fn of<'a>(view: &View<'a>, shard: &ShardRow) -> Vec<&'a NodeRow> {
    replicas(view, shard).filter(|row| row.whole && !row.dead).collect()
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
        return Some("it has no complete copy yet");
    }
    if is_silent(view, row.id) {
        return Some(SILENT);
    }
    if !follows(view, shard, row.id) {
        return Some(BEHIND);
    }
    let below = |floor| standing(view, row.id).is_none_or(|standing| standing.position < floor);
    shard.floor.is_some_and(below).then_some("it is below the floor of the shard")
}

/// Why a member cannot be chosen even by force; nothing if it can. Whoever is not there would only take the shard down.
#[must_use]
pub fn why_never(view: &View<'_>, row: &NodeRow) -> Option<&'static str> {
    match row.dead {
        true => Some(ENDED),
        false => is_silent(view, row.id).then_some(SILENT),
    }
}

/// Who takes over by force where nobody is named: the best one, else whoever is there, a restarted primary last.
#[must_use]
pub fn best_by_force(view: &View<'_>, shard: &ShardRow) -> Option<NodeId> {
    let there = |row: &&NodeRow| why_never(view, row).is_none();
    let replicas = || highest(replicas(view, shard).filter(there).filter_map(|row| standing(view, row.id)));
    let restarted = || {
        let row = view.topology.nodes.get(&shard.primary)?;
        (row.incarnation != shard.incarnation && there(&row)).then_some(row.id)
    };
    best(view, shard).or_else(|| replicas().map(|standing| standing.node)).or_else(restarted)
}

fn is_silent(view: &View<'_>, node: NodeId) -> bool {
    view.present(node).is_none_or(|said| view.now.since(said.received) > RECENT)
}

/// Where a replica said that it stands, in its present life.
#[must_use]
pub fn standing(view: &View<'_>, node: NodeId) -> Option<Standing> {
    view.present(node).map(|said| Standing { node, position: said.position.unwrap_or_default() })
}

/// The one with the highest position; of equals the one with the lowest id, so that every look says the same.
#[must_use]
pub fn highest(standings: impl Iterator<Item = Standing>) -> Option<Standing> {
    standings.max_by_key(|standing| (standing.position, std::cmp::Reverse(standing.node)))
}

/// Of the best ones, one that may lead; a drained one only if it has more than all others.
#[must_use]
pub fn highest_free(view: &View<'_>, standings: &[Standing]) -> Option<Standing> {
    let best = highest(standings.iter().copied())?;
    let free = |standing: &&Standing| !view.topology.drained.contains(&standing.node);
    let free = highest(standings.iter().filter(free).copied());
    free.filter(|free| free.position == best.position).or(Some(best))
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
