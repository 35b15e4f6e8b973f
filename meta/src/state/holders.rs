//! Which members hold a copy of their shard (rule `wait-for-holders`). The planner, `repair`, and every way of leaving a shard ask here.
//!
//! A member is taken to hold a copy on disk unless the state says that it keeps no log, so a fact that is not committed yet
//! costs a wait and never data. A restart changes nothing of it: a member stops being a holder when it leaves its shard, or
//! when an operator declares it lost.

use super::change::{Change, EventText};
use super::history::Subject;
use super::outcome::Done;
use super::rejection::Rejection;
use super::{FOLDER_LOST, State};
use capstan_proto::holding::{DiskLog, Holding};
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{NodeRow, Row, ShardRow, Topology};

/// Whether an operator has said that a node's disk is gone. Below the fifth level a drained node that has ended looks the same.
#[must_use]
pub fn is_given_up(topology: &Topology, row: &NodeRow) -> bool {
    row.dead
        && topology.drained.contains(&row.id)
        && (topology.level < Level::FIFTH || row.place.folder == FOLDER_LOST)
}

/// Whether a member may hold a copy of its shard, in memory or on disk, that nobody has given up.
#[must_use]
pub fn holds(topology: &Topology, row: &NodeRow) -> bool {
    let on_disk = match row.holding.log {
        DiskLog::Kept => true,
        DiskLog::Absent => false,
        // The releases before the fifth level have no logs.
        DiskLog::Unknown => topology.level >= Level::FIFTH,
    };
    !is_given_up(topology, row) && (on_disk || row.whole && !row.dead)
}

/// The members of a shard that may hold a copy of it, its primary first.
#[must_use]
pub fn holders<'a>(topology: &'a Topology, shard: &ShardRow) -> Vec<&'a NodeRow> {
    let members = [&shard.primary].into_iter().chain(&shard.replicas);
    members.filter_map(|id| topology.nodes.get(id)).filter(|row| holds(topology, row)).collect()
}

/// Whether nothing is left of a shard, so that an empty node may lead it: its primary was declared lost, and every other holder
/// is running and, by `is_empty`, has read its disk and found nothing of the shard.
#[must_use]
pub fn has_no_copy(
    topology: &Topology,
    shard: &ShardRow,
    rules: Rules,
    is_empty: impl Fn(&NodeRow) -> bool,
) -> bool {
    let has_none =
        |row: &NodeRow| !row.whole && (!rules.on(Rule::HoldersAreAwaited) || !row.dead && is_empty(row));
    topology.nodes.get(&shard.primary).is_some_and(|row| is_given_up(topology, row))
        && holders(topology, shard).into_iter().all(has_none)
}

/// Refuses to let a replica leave a shard that nobody serves, unless another replica is up to date and about to take over.
/// The state does not know who is silent: the leader says that by `is_in_touch`.
pub(crate) fn may_leave_unserved(
    topology: &Topology,
    shard: &ShardRow,
    node: &NodeRow,
    is_in_touch: impl Fn(&NodeRow) -> bool,
) -> Result<(), Rejection> {
    let is_current = |row: &NodeRow| {
        ![node.id, shard.primary].contains(&row.id)
            && row.whole
            && !row.dead
            && !row.holding.missed_writes
            && super::in_sync::may_succeed(topology, shard, row.id, Rules::ALL)
    };
    if !holds(topology, node)
        || holders(topology, shard).into_iter().any(|row| is_current(row) && is_in_touch(row))
        || topology.runs_of(shard.id).is_empty()
    {
        return Ok(());
    }
    let text = format!(
        "node {} may hold the last copy of shard {}, which is not served: wait until the shard is served, or stop the \
         node and give its copy up with `capstan lost`",
        node.id, shard.number
    );
    Err(Rejection::InWords { code: "COPYLEFT".to_owned(), text, redis: None })
}

impl State {
    /// Whether a node that has seen this version is believed when it says that its copy is complete. One that has left its shard and
    /// returned, and has heard of neither, will still drop that copy when it hears that it had left.
    #[must_use]
    pub fn believes_copy(&self, node: NodeId, seen: Version) -> bool {
        let joined = self.topology.nodes.get(&node).filter(|row| !row.whole).and_then(|row| row.shard);
        joined.is_none_or(|shard| seen >= self.touched(shard))
    }
}

/// A member says whether it keeps a log on disk. One that has kept a log stays a holder: its files are still there.
pub(super) fn log_is(row: &NodeRow, shard: ShardId, kept: bool) -> Result<Change, Rejection> {
    if row.shard != Some(shard) {
        return Err(Rejection::NotMember { node: row.id, shard });
    }
    let holding = Holding { log: row.holding.log.after(kept), ..row.holding };
    Ok(Change { rows: vec![Row::Node(NodeRow { holding, ..row.clone() })], ..Change::nothing(Done::Updated) })
}

/// The primary of this epoch says that it has gone on without a replica, or that the replica has caught up.
pub(super) fn missed_writes(
    state: &State,
    row: &NodeRow,
    (shard, epoch): (ShardId, ShardEpoch),
    missed_writes: bool,
) -> Result<Change, Rejection> {
    let (node, current) = (row.id, state.shard(shard)?);
    if !current.replicas.contains(&node) {
        return Err(Rejection::NotMember { node, shard });
    }
    if current.epoch != epoch {
        return Err(Rejection::StaleEpoch { shard, expected: epoch, current: current.epoch });
    }
    if row.holding.missed_writes == missed_writes {
        return Ok(Change::nothing(Done::Updated));
    }
    let number = current.number;
    let what = match missed_writes {
        true => format!("node {node} is disconnected from the primary of shard {number}, and misses writes"),
        false => {
            format!("node {node} is no longer reported as disconnected by the primary of shard {number}")
        }
    };
    let fresh = NodeRow { holding: Holding { missed_writes, ..row.holding }, ..row.clone() };
    Ok(Change::told(
        Done::Updated,
        vec![Row::Node(fresh)],
        EventText::plain(what, Subject::shard(shard, &[node])),
    ))
}
