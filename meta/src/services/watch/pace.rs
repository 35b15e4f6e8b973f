//! Which changes a data node hears of at once, and which may wait for others to come along. Pure.
//!
//! When hundreds of nodes die, each death is a change for every node that lives. So a server with many watchers lets each of
//! them rest after an event, and sends what has happened meanwhile as one. No failover, hand-over or grant waits for that:
//! what concerns a node's own shard ends its rest. Safety rests on none of it (rule `grant-waits-for-version`).

use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::topology::{Row, Topology};
use std::time::Duration;

/// So many watchers get every change on its own.
const FEW: usize = 32;
/// What each further one adds to the rest of all: a server sends some 3,000 events a second that nobody waits for.
const REST_PER_WATCHER: Duration = Duration::from_micros(300);
/// However many there are.
const REST_MAX: Duration = Duration::from_millis(125);
/// More rows than a few failovers or migrations have: where so many come within one rest, more will follow.
const STORM_ROWS: usize = 12;
/// Rests in a row then: half of the second after which a node takes its server for one that lags.
const STORM_RESTS: u32 = 4;

/// How long each of so many watchers rests after an event, if at all.
pub(super) fn rest(watchers: usize) -> Option<Duration> {
    (watchers > FEW).then(|| REST_PER_WATCHER.saturating_mul((watchers - FEW) as u32).min(REST_MAX))
}

/// Whether a watcher for which so many rows have come within so many rests takes another.
pub(super) const fn rests_on(rows: usize, rests: u32) -> bool {
    rows > STORM_ROWS && rests < STORM_RESTS
}

/// What a node takes part in.
#[derive(Debug)]
pub(super) struct Interest {
    node: NodeId,
    shard: Option<ShardId>,
    /// Migrations to its shard: their ends name the source only.
    arriving: Vec<MigrationId>,
}

impl Interest {
    pub(super) fn of(topology: &Topology, node: NodeId) -> Self {
        let shard = topology.nodes.get(&node).and_then(|row| row.shard);
        let arrives = |migration: &&Migration| shard.is_some() && migration.target == shard;
        let arriving = topology.migrations.values().filter(arrives).map(|migration| migration.id).collect();
        Self { node, shard, arriving }
    }

    /// Whether somebody may be waiting for the node to hear of a row.
    pub(super) fn is_urgent(&self, row: &Row) -> bool {
        let own = |shard: ShardId| self.shard == Some(shard);
        match row {
            Row::Node(node) => node.id == self.node || node.shard.is_some_and(own),
            Row::NodeGone(node) | Row::Drain { node, .. } | Row::Staged { node, .. } => *node == self.node,
            Row::Shard(shard) => own(shard.id),
            Row::ShardGone(shard) | Row::Open { shard, .. } | Row::SlotVersion { shard, .. } => own(*shard),
            // Slots leave a shard by the end of a migration.
            Row::Slots(run) => run.owner.is_some_and(own),
            Row::Migration(migration) => own(migration.id.source) || migration.target.is_some_and(own),
            Row::MigrationGone(id) => own(id.source) || self.arriving.contains(id),
            Row::Setting { .. } | Row::Level(_) | Row::Library(_) | Row::LibraryGone(_) | Row::User(_) => {
                true
            }
            Row::Cluster { .. } | Row::Layout(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::migration::Way;

    #[test]
    fn the_watchers_of_a_small_cluster_never_rest_and_those_of_the_largest_not_for_long() {
        assert_eq!([6, FEW, 8192].map(rest), [None, None, Some(REST_MAX)]);
        assert!(!rests_on(4, 1) && rests_on(250, 1) && !rests_on(250, STORM_RESTS));
    }

    #[test]
    fn a_failover_and_a_migration_are_urgent_for_their_shards_alone() {
        let mut scene = Scene::new(&[REPLICA]);
        let id = MigrationId { source: ShardId([77; 20]), attempt: AttemptId(1) };
        let begun =
            Row::Migration(Migration { id, target: Some(SHARD), slots: Vec::new(), way: Way::Copied });
        scene.topology.set(begun.clone());
        let [member, other] = [REPLICA, NodeId([77; 20])].map(|node| Interest::of(&scene.topology, node));
        let (death, promotion) = (Row::Node(scene.node(PRIMARY).clone()), Row::Shard(scene.shard().clone()));
        for row in [death, promotion, begun, Row::MigrationGone(id)] {
            assert!(member.is_urgent(&row) && !other.is_urgent(&row), "{row:?}");
        }
    }
}
