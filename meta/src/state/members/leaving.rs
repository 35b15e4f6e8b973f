//! Validates removing a node from its shard: for CLUSTER FORGET, CLUSTER RESET, or a move to another shard.
//!
//! A replica may leave unless it has the last copy. A primary may leave only a shard without slots and
//! replicas, which is then removed. Such a shard serves nothing, so no node has to stop serving first (rule
//! `owner-stops-first`).

use super::super::State;
use super::super::change::{Change, EventText};
use super::super::outcome::Done;
use super::super::rejection::Rejection;
use super::super::{holders, in_sync, migrations};
use capstan_proto::event::{Kind, Subject};
use capstan_proto::holding::Holding;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, Staged};
use capstan_proto::slot::Slot;
use capstan_proto::topology::{NodeRow, Row, ShardRow};

/// Handles FORGET and RESET. For a node without a shard, this only clears its staged slots and epoch.
pub(in crate::state) fn judge(state: &State, node: &NodeRow, why: &str) -> Result<Change, Rejection> {
    let id = node.id;
    let Some(old) = node.shard else {
        let rows =
            state.topology.staged.get(&id).map(|_| Row::Staged { node: id, staged: Staged::default() });
        return Ok(Change { rows: rows.into_iter().collect(), ..Change::nothing(Done::Updated) });
    };
    let old = state.shard(old)?;
    let mut rows = rows(state, node, old)?;
    rows.push(Row::Node(NodeRow { shard: None, whole: false, holding: Holding::default(), ..node.clone() }));
    let told = EventText {
        facts: Kind::NodeLeft.into(),
        what: format!("node {id} left shard {}", old.number),
        why: why.to_owned(),
        evidence: String::new(),
        subject: Subject::shard(old.id, &[id]),
    };
    Ok(Change::with_event(Done::Updated, rows, told))
}

/// Returns the rows that update or remove the shard `old` when `node` leaves it.
pub(super) fn rows(state: &State, node: &NodeRow, old: &ShardRow) -> Result<Vec<Row>, Rejection> {
    let (id, shard) = (node.id, old.id);
    if old.primary == id {
        return match why_needed(state, old) {
            // Older releases cannot remove a shard.
            _ if state.topology.level < Level::CLUSTER_COMMANDS => {
                Err(Rejection::IsPrimary { node: id, shard })
            }
            Some(why) => Err(Rejection::Needed { node: id, shard, why: why.to_owned() }),
            None => Ok(migrations::marks_to(state, shard).chain([Row::ShardGone(shard)]).collect()),
        };
    }
    if let Some((attempt, candidate)) = old.phase.planned()
        && candidate == id
    {
        return Err(Rejection::AttemptUnderWay { shard, attempt });
    }
    // If the primary has exited, this replica may have the last copy. Check that here, because the sender of
    // the command may not have known of the exit.
    if state.node(old.primary).is_ok_and(|row| row.dead || row.incarnation != old.incarnation) {
        if state.topology.level >= Level::HOLDERS {
            holders::may_leave_unserved(&state.topology, old, node, |_| true)?;
        } else if state.topology.level >= Level::REPLICA_MIGRATION && is_only_synced_replica(state, id, old) {
            return Err(Rejection::CopyLeft { holder: id, shard });
        }
    }
    let replicas: Vec<NodeId> = old.replicas.iter().copied().filter(|replica| *replica != id).collect();
    let safety = in_sync::without(&state.topology, old, id);
    Ok(vec![Row::Shard(ShardRow { replicas, safety, ..old.clone() })])
}

/// Returns whether `node` is the only running in-sync replica of a shard that has slots. Feature levels 4 and
/// 5 use this as the test for the last copy. It must not change, because all releases at those levels must
/// decide alike (I1).
fn is_only_synced_replica(state: &State, node: NodeId, shard: &ShardRow) -> bool {
    let replicas = shard.replicas.iter().filter_map(|id| state.topology.nodes.get(id));
    let successors = replicas.filter(|row| row.whole && !row.dead);
    successors.map(|row| row.id).eq([node]) && !state.topology.runs_of(shard.id).is_empty()
}

/// Returns why `shard` cannot be removed, or `None` if it can.
fn why_needed(state: &State, shard: &ShardRow) -> Option<&'static str> {
    let topology = &state.topology;
    let concerned = |migration: &capstan_proto::migration::Migration| {
        migration.target == Some(shard.id) || migration.id.source == shard.id
    };
    let comes =
        |((_, at), mark): (&(Slot, _), &Mark)| *at == shard.id && !matches!(mark, Mark::Migrating { .. });
    if Slot::all().any(|slot| topology.owner(slot) == Some(shard.id)) {
        Some("which has slots: move them first")
    } else if !shard.replicas.is_empty() {
        Some("which has replicas: give them another shard first")
    } else if topology.migrations.values().any(concerned) {
        Some("and a slot migration is under way: wait for it")
    } else if topology.open.iter().any(comes) {
        Some("and it is importing an open slot: finish that first")
    } else {
        None
    }
}
