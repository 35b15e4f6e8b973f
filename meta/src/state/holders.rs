//! Determines which members may hold a copy of their shard (rule `wait-for-holders`). Used by the planner, by
//! `repair`, and whenever a node leaves a shard.
//!
//! A member is assumed to have a copy on disk unless the state records that it keeps no WAL. So a fact that
//! is not committed yet can cause a wait, but never data loss. A restart does not change this: a member stops
//! being a holder only when it leaves its shard or an operator declares it lost.

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::holding::{DiskLog, Holding, LagCounter};
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{NodeRow, Row, ShardRow, Topology};

/// Returns whether a member that is not declared lost may have a copy of its shard, in memory or on disk.
#[must_use]
pub fn may_hold_copy(topology: &Topology, row: &NodeRow) -> bool {
    let on_disk = match row.holding.log {
        DiskLog::Kept => true,
        DiskLog::Absent => false,
        DiskLog::Unknown => topology.level >= Level::PERSISTENCE,
    };
    !topology.is_declared_lost(row) && (on_disk || row.whole && !row.dead)
}

/// Returns the members that may hold a copy of `shard`, primary first.
#[must_use]
pub fn holders<'a>(topology: &'a Topology, shard: &ShardRow) -> Vec<&'a NodeRow> {
    let members = [&shard.primary].into_iter().chain(&shard.replicas);
    members.filter_map(|id| topology.nodes.get(id)).filter(|row| may_hold_copy(topology, row)).collect()
}

/// Returns whether no copy of `shard` is left, so that an empty node may become its primary. That is so if
/// the primary was declared lost, and every other holder is running and, according to `is_empty`, found no
/// data of the shard on its disk.
#[must_use]
pub fn has_no_copy(
    topology: &Topology,
    shard: &ShardRow,
    rules: Rules,
    is_empty: impl Fn(&NodeRow) -> bool,
) -> bool {
    let has_none =
        |row: &NodeRow| !row.whole && (!rules.on(Rule::HoldersAreAwaited) || !row.dead && is_empty(row));
    topology.nodes.get(&shard.primary).is_some_and(|row| topology.is_declared_lost(row))
        && holders(topology, shard).into_iter().all(has_none)
}

/// Returns whether the cluster state shows that an in-sync replica may lack any number of writes. Below feature
/// level 8 the witness list is not considered, because servers of an older release would judge differently.
pub(super) fn is_outdated(topology: &Topology, shard: &ShardRow, replica: &NodeRow) -> bool {
    replica.holding.missed_writes || topology.level >= Level::DROPPED_REPLICAS && shard.has_dropped(replica)
}

/// Checks whether replica `node` may leave a shard that is not being served. If it may have a copy of the
/// data, it may leave only if the shard has no slots, or if another replica is up to date, may be promoted,
/// and is reachable according to `is_in_touch`.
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
            && !is_outdated(topology, shard, row)
            && super::in_sync::may_succeed(topology, shard, row.id, Rules::ALL)
    };
    if !may_hold_copy(topology, node)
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
    /// Returns whether to trust the report of a complete copy from `node`, which has seen the cluster state
    /// up to version `seen`. A node with an outdated version may have been removed from its shard and added
    /// again without knowing it, and would drop its copy on learning of the removal.
    #[must_use]
    pub fn believes_copy(&self, node: NodeId, seen: Version) -> bool {
        let joined = self.topology.nodes.get(&node).filter(|row| !row.whole).and_then(|row| row.shard);
        joined.is_none_or(|shard| seen >= self.grant_version(shard))
    }
}

/// Records whether a member keeps a WAL. A member that once kept one remains a holder, because its files
/// still exist.
pub(super) fn set_keeps_wal(row: &NodeRow, shard: ShardId, kept: bool) -> Result<Change, Rejection> {
    if row.shard != Some(shard) {
        return Err(Rejection::NotMember { node: row.id, shard });
    }
    let holding = Holding { log: row.holding.log.after(kept), ..row.holding };
    Ok(Change { rows: vec![Row::Node(NodeRow { holding, ..row.clone() })], ..Change::nothing(Done::Updated) })
}

/// Records the report of the primary of `epoch` that a replica is missing writes, or no longer is.
pub(super) fn missed_writes(
    state: &State,
    row: &NodeRow,
    shard: ShardId,
    epoch: ShardEpoch,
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
            format!("node {node} has reconnected to the primary of shard {number}")
        }
    };
    let kind = if missed_writes { Kind::ReplicaDisconnected } else { Kind::ReplicaReconnected };
    let fresh = NodeRow { holding: Holding { missed_writes, ..row.holding }, ..row.clone() };
    Ok(Change::with_event(
        Done::Updated,
        vec![Row::Node(fresh)],
        EventText::plain(kind, what, Subject::shard(shard, &[node])),
    ))
}

/// Records the report of `primary`, in `epoch`, that its replicas lag or no longer do (rule
/// `record-lag-first`). That is common under load, so it gets no event in the history.
pub(super) fn replica_lag(
    state: &State,
    primary: &NodeRow,
    shard: ShardId,
    epoch: ShardEpoch,
    counter: LagCounter,
) -> Result<Change, Rejection> {
    let current = state.shard(shard)?;
    if current.epoch != epoch {
        return Err(Rejection::StaleEpoch { shard, expected: epoch, current: current.epoch });
    }
    if current.primary != primary.id {
        return Err(Rejection::NotMember { node: primary.id, shard });
    }
    let holding = Holding { lag_counter: counter.max(primary.holding.lag_counter), ..primary.holding };
    let rows = vec![Row::Node(NodeRow { holding, ..primary.clone() })];
    Ok(Change { rows, ..Change::nothing(Done::Updated) })
}
