//! Decides which changes are sent to a data node at once, and which may be delayed and grouped. It does no
//! I/O.
//!
//! The number of changes grows with the cluster, so the cost of each change must not. When hundreds of nodes
//! die, each death is a change that every remaining node must receive. So a server with many watchers delays
//! each watcher's next event, and sends the changes of that period together. A change that concerns the
//! node's own shard ends the delay, so no failover, handover or grant waits for it. Safety does not depend on
//! the pacing (rule `grant-waits-for-version`).
//!
//! The price is that a node of a large cluster may learn of another shard's new primary 125 ms late, or half
//! a second late during a burst, and redirects clients to the old primary until then. Every node still
//! watches the whole topology, because CLUSTER SLOTS would otherwise have to ask the meta group. Passing
//! changes from node to node would be gossip again.

use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::topology::{Row, Topology};
use std::time::Duration;

/// With up to this many watchers, events are not delayed.
const UNPACED_WATCHERS_MAX: usize = 32;
/// The delay between a watcher's events grows by this much for each watcher beyond `UNPACED_WATCHERS_MAX`. It
/// limits a server to about 3,000 non-urgent events per second.
const DELAY_PER_WATCHER: Duration = Duration::from_micros(300);
/// The maximum delay between a watcher's events, regardless of the number of watchers.
const DELAY_MAX: Duration = Duration::from_millis(125);
/// If more rows than this change while a watcher's event is delayed, a burst of changes is assumed and the
/// event is delayed again. A few failovers or migrations change fewer rows.
const BURST_ROWS: usize = 12;
/// The maximum number of times in a row that a watcher's event is delayed during a burst of changes. The
/// delays total at most 0.5 s, half of the time after which a node considers its meta server to be lagging.
const BURST_DELAYS_MAX: u32 = 4;

/// Returns the delay after each event for a server with `watchers` watchers, or `None` for no delay.
pub(super) fn event_delay(watchers: usize) -> Option<Duration> {
    (watchers > UNPACED_WATCHERS_MAX)
        .then(|| DELAY_PER_WATCHER.saturating_mul((watchers - UNPACED_WATCHERS_MAX) as u32).min(DELAY_MAX))
}

/// Returns whether to delay a watcher's next event once more, given that `rows` rows have changed during the
/// `rests` delays so far.
pub(super) const fn should_delay_again(rows: usize, rests: u32) -> bool {
    rows > BURST_ROWS && rests < BURST_DELAYS_MAX
}

/// The shard and migrations that a watching node takes part in. Changes to them are sent to it without delay.
#[derive(Debug)]
pub(super) struct Interest {
    node: NodeId,
    shard: Option<ShardId>,
    /// The migrations to the node's shard. They are listed because the row that ends a migration names only
    /// its source.
    arriving: Vec<MigrationId>,
}

impl Interest {
    pub(super) fn of(topology: &Topology, node: NodeId) -> Self {
        let shard = topology.nodes.get(&node).and_then(|row| row.shard);
        let arrives = |migration: &&Migration| shard.is_some() && migration.target == shard;
        let arriving = topology.migrations.values().filter(arrives).map(|migration| migration.id).collect();
        Self { node, shard, arriving }
    }

    /// Returns whether a client or another server may be waiting for the node to receive `row`.
    pub(super) fn is_urgent(&self, row: &Row) -> bool {
        let own = |shard: ShardId| self.shard == Some(shard);
        match row {
            Row::Node(node) => node.id == self.node || node.shard.is_some_and(own),
            Row::NodeGone(node) | Row::Drain { node, .. } | Row::Staged { node, .. } => *node == self.node,
            // A failover waits for a witness to see the fence.
            Row::Shard(shard) => {
                own(shard.id) || shard.witness_set.listed().iter().any(|witness| witness.node == self.node)
            }
            Row::ShardGone(shard) | Row::Open { shard, .. } | Row::SlotVersion { shard, .. } => own(*shard),
            // Only the slots' new owner is checked. For the old owner, the row that ends the migration is
            // urgent.
            Row::Slots(run) => run.owner.is_some_and(own),
            Row::Migration(migration) => own(migration.id.source) || migration.target.is_some_and(own),
            Row::MigrationGone(id) => own(id.source) || self.arriving.contains(id),
            Row::Wanted(row) => row.shard.is_none_or(own),
            Row::Setting { .. }
            | Row::Level(_)
            | Row::Library(_)
            | Row::LibraryGone(_)
            | Row::SearchIndex(_)
            | Row::SearchIndexGone(_)
            | Row::User(_)
            | Row::Pairing(_) => true,
            Row::Cluster { .. } | Row::Layout(_) | Row::Autopilot(_) | Row::Lineage(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::migration::MigrationKind;

    #[test]
    fn delay_is_zero_for_small_clusters_and_capped_for_large_ones() {
        assert_eq!([6, UNPACED_WATCHERS_MAX, 8192].map(event_delay), [None, None, Some(DELAY_MAX)]);
        assert!(
            !should_delay_again(4, 1)
                && should_delay_again(250, 1)
                && !should_delay_again(250, BURST_DELAYS_MAX)
        );
    }

    #[test]
    fn a_failover_and_a_migration_are_urgent_for_their_shards_alone() {
        let mut scene = Scene::new(&[REPLICA]);
        let id = MigrationId { source: ShardId([77; 20]), attempt: AttemptId(1) };
        let begun = Row::Migration(Migration {
            id,
            target: Some(SHARD),
            slots: Vec::new(),
            way: MigrationKind::Copied,
            forbids_eviction: false,
        });
        scene.topology.set(begun.clone());
        let [member, other] = [REPLICA, NodeId([77; 20])].map(|node| Interest::of(&scene.topology, node));
        let (death, promotion) = (Row::Node(scene.node(PRIMARY).clone()), Row::Shard(scene.shard().clone()));
        for row in [death, promotion, begun, Row::MigrationGone(id)] {
            assert!(member.is_urgent(&row) && !other.is_urgent(&row), "{row:?}");
        }
    }
}
