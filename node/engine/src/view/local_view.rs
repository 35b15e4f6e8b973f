//! The part of the cluster state that affects commands on this node. This module does no I/O.
//!
//! In a large cluster, most changes to the cluster state concern other shards and leave this part unchanged.
//! The node installs such a change without locking any lane (rule `check-under-lane-lock`), and need not tell
//! the meta leader immediately that it has done so.

use super::View;
use crate::store::Access;
use capstan_proto::level::Level;
use capstan_proto::settings::{HOLD_LIMIT, MIGRATION_RATE, MIGRATIONS_PER_NODE};
use capstan_proto::topology::{NodeRow, ShardRow, ShardVersions, SlotRun};
use std::collections::BTreeMap;

/// Settings that only control durations and rates, and do not affect which commands are admitted.
const PACING_SETTINGS: [&str; 3] = [HOLD_LIMIT, MIGRATION_RATE, MIGRATIONS_PER_NODE];

/// The part of a view that affects commands on this node. Two views with equal `LocalView`s admit the same
/// commands.
#[derive(Debug, PartialEq, Eq)]
pub struct LocalView {
    node: Option<NodeRow>,
    shard: Option<ShardRow>,
    /// All cluster settings except [`PACING_SETTINGS`].
    settings: BTreeMap<String, String>,
    level: Level,
    is_up: bool,
    /// What this node may do with each range of assigned slots. Adjacent ranges with the same access are
    /// merged, even if different shards own them.
    access: Vec<(SlotRun, Access)>,
    /// The `SlotVersion`s of this node's shard, which record which slots have left the shard.
    versions: Option<ShardVersions>,
}

impl LocalView {
    /// Extracts the part of `view` that affects this node. Returns `None` while slots are moving to or from
    /// this node's shard, because any change of the cluster state may matter then.
    pub fn of(view: &View) -> Option<Self> {
        let (topology, own) = (view.topology(), view.shard().map(|shard| shard.id));
        let moves = topology.migrations.values().any(|it| Some(it.id.source) == own || it.target == own);
        if moves || topology.open.keys().any(|(_, shard)| Some(*shard) == own) {
            return None;
        }
        let mut access: Vec<(SlotRun, Access)> = Vec::new();
        for run in view.runs() {
            let next = if run.owner == own { view.access(run.first) } else { Access::Elsewhere };
            match access.last_mut() {
                Some((last, same)) if *same == next && last.last.number() + 1 == run.first.number() => {
                    last.last = run.last;
                }
                Some(_) | None => access.push((SlotRun { owner: None, ..*run }, next)),
            }
        }
        let (node, shard) = (view.node(view.me()).cloned(), view.shard().cloned());
        let mut settings = topology.settings.clone();
        settings.retain(|name, _| !PACING_SETTINGS.contains(&name.as_str()));
        let versions = own.map(|shard| topology.slot_versions.of(shard));
        Some(Self { node, shard, settings, level: topology.level, is_up: view.is_up(), access, versions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{cluster, node, slot};
    use crate::view::{ViewSource, access_table};
    use capstan_proto::env::UnixMs;
    use capstan_proto::ids::{AttemptId, ShardId};
    use capstan_proto::migration::{Mark, Migration, MigrationId, MigrationKind};
    use capstan_proto::topology::Row;
    use std::sync::Arc;

    /// Returns whether `rows` leave the local view of node 1 unchanged. If so, its access to every slot must
    /// be unchanged too.
    fn stay(rows: &[Row]) -> bool {
        let [before, after] = [&[], rows].map(|rows| {
            let mut topology = cluster();
            rows.iter().for_each(|row| topology.set(row.clone()));
            let incarnation = topology.nodes[&node(1)].incarnation;
            View::new(Arc::new(topology), node(1), Some(incarnation), ViewSource::Live, UnixMs(0))
        });
        let stay = LocalView::of(&before) == LocalView::of(&after);
        assert!(!stay || access_table(&before) == access_table(&after));
        stay
    }

    #[test]
    fn only_changes_to_other_shards_leave_the_local_view_unchanged() {
        let topology = cluster();
        let [own, other] = [1, 2].map(|byte| topology.led_by(node(byte)).expect("it leads").clone());
        let promoted = |shard: &ShardRow| Row::Shard(ShardRow { epoch: shard.epoch.next(), ..shard.clone() });
        let theirs = topology.runs_of(other.id)[0].first;
        let given = |owner| Row::Slots(SlotRun { first: theirs, last: theirs, owner });
        let third = ShardRow { id: ShardId([3; 20]), ..other.clone() };
        assert!(stay(&[promoted(&other), given(Some(third.id)), Row::Shard(third)]));
        assert!(stay(&[Row::Setting { name: "hold-limit".into(), value: "1".into() }]));

        let moving = |source, target| {
            let id = MigrationId { source, attempt: AttemptId(1) };
            Row::Migration(Migration {
                id,
                target: Some(target),
                slots: Vec::new(),
                way: MigrationKind::Copied,
            })
        };
        for row in [
            promoted(&own),
            given(Some(own.id)),
            given(None),
            moving(own.id, other.id),
            moving(other.id, own.id),
            Row::Open { slot: slot(0), shard: own.id, mark: Some(Mark::Migrating { to: other.id }) },
            Row::Setting { name: "cluster-node-timeout".into(), value: "9000".into() },
            // No node is left to serve the other shard, so the cluster is down.
            Row::Node(NodeRow { dead: true, ..topology.nodes[&node(2)].clone() }),
        ] {
            assert!(!stay(std::slice::from_ref(&row)), "{row:?}");
        }
    }
}
