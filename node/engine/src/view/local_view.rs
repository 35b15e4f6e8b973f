//! The part of the cluster state that affects commands on this node. This module does no I/O.
//!
//! In a large cluster, most changes to the cluster state concern other shards and leave this part unchanged.
//! The node installs such a change without locking any lane (rule `check-under-lane-lock`), and need not tell
//! the meta leader immediately that it has done so.

use super::View;
use capstan_node_store::Access;
use capstan_proto::backups::BACKUP_SETTINGS;
use capstan_proto::ids::AttemptId;
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationKind;
use capstan_proto::pairing::{PairGeneration, PairRole};
use capstan_proto::settings::{HOLD_LIMIT, MIGRATION_RATE, MIGRATIONS_PER_NODE};
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, ShardRow, ShardVersions, SlotRun};
use std::collections::BTreeMap;

/// Settings that only control durations and rates, and do not affect which commands are admitted.
const PACING_SETTINGS: [&str; 3] = [HOLD_LIMIT, MIGRATION_RATE, MIGRATIONS_PER_NODE];

/// How a version of the cluster state affects this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewChange {
    /// The node admits the same commands as before.
    Nothing,
    /// Only the access to slots may have changed, as in each step of a key-by-key migration. The lanes must
    /// be updated, but the change needs no immediate heartbeat, except to report slots that this node has
    /// stopped serving.
    Slots,
    /// The node's row, its shard, a setting or the pairing has changed, or its shard is copying slots.
    Other,
}

/// The part of a view that affects commands on this node.
#[derive(Debug)]
pub struct LocalView {
    standing: Standing,
    /// What this node may do with each range of assigned slots. Adjacent ranges with the same access are
    /// merged, even if different shards own them.
    access: Vec<(SlotRun, Access)>,
    /// The `SlotVersion`s of this node's shard, which record which slots have left the shard.
    versions: Option<ShardVersions>,
    /// Whether a migration copies slots to or from this node's shard. Any change of the cluster state may
    /// matter then.
    is_copying: bool,
    /// Whether this node is the primary of a shard that has open slots, or takes part in a migration.
    /// Replicas do not act on either.
    is_moving_slots: bool,
}

/// The part of a [`LocalView`] that is not about particular slots.
#[derive(Debug, PartialEq, Eq)]
struct Standing {
    node: Option<NodeRow>,
    /// The shard's row without its `last_attempt`, which only numbers migrations and failovers.
    shard: Option<ShardRow>,
    /// All cluster settings except [`PACING_SETTINGS`].
    settings: BTreeMap<String, String>,
    level: Level,
    is_up: bool,
    pairing: Option<LocalPairing>,
}

/// The part of the pairing that affects commands.
#[derive(Debug, PartialEq, Eq)]
struct LocalPairing {
    role: PairRole,
    generation: PairGeneration,
    attempt: u64,
    uncopied: Vec<SlotRange>,
}

impl LocalView {
    /// Extracts the part of `view` that affects this node.
    pub fn of(view: &View) -> Self {
        let (topology, own) = (view.topology(), view.shard().map(|shard| shard.id));
        let migrations =
            || topology.migrations.values().filter(|it| Some(it.id.source) == own || it.target == own);
        let is_copying = migrations().any(|it| it.way == MigrationKind::Copied);
        let is_moving_slots = view.shard().is_some_and(|shard| shard.primary == view.me())
            && (migrations().next().is_some() || topology.open.keys().any(|(_, shard)| Some(*shard) == own));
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
        let node = view.node(view.me()).cloned();
        let shard = view.shard().map(|shard| ShardRow { last_attempt: AttemptId(0), ..shard.clone() });
        let mut settings = topology.settings.clone();
        settings.retain(|name, _| {
            !PACING_SETTINGS.contains(&name.as_str()) && !BACKUP_SETTINGS.contains(&name.as_str())
        });
        let pairing = topology.pairing.as_ref().zip(view.pair_role()).map(|(pairing, role)| LocalPairing {
            role,
            generation: pairing.generation,
            attempt: pairing.attempt,
            uncopied: pairing.uncopied.clone(),
        });
        let standing =
            Standing { node, shard, settings, level: topology.level, is_up: view.is_up(), pairing };
        let versions = own.map(|shard| topology.slot_versions.of(shard));
        Self { standing, access, versions, is_copying, is_moving_slots }
    }

    /// Returns how this view differs from the one `before` it.
    #[must_use]
    pub fn change_from(&self, before: &Self) -> ViewChange {
        let has_same_slots = self.access == before.access && self.versions == before.versions;
        if self.standing != before.standing || self.is_copying || before.is_copying {
            ViewChange::Other
        } else if !has_same_slots || self.is_moving_slots || before.is_moving_slots {
            ViewChange::Slots
        } else {
            ViewChange::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{cluster, node, slot};
    use crate::view::{ViewSource, access_table};
    use capstan_proto::env::UnixMs;
    use capstan_proto::ids::ShardId;
    use capstan_proto::migration::{Mark, Migration, MigrationId};
    use capstan_proto::topology::Row;
    use std::sync::Arc;

    /// Returns whether `rows` leave the local view of node 1 unchanged.
    fn stay(rows: &[Row]) -> bool {
        change(1, rows) == ViewChange::Nothing
    }

    /// Returns how `rows` affect the node whose id is built from `byte`. If they do not, its access to every
    /// slot must be unchanged.
    fn change(byte: u8, rows: &[Row]) -> ViewChange {
        let [before, after] = [&[], rows].map(|rows| {
            let mut topology = cluster();
            rows.iter().for_each(|row| topology.set(row.clone()));
            let incarnation = topology.nodes[&node(byte)].incarnation;
            View::new(Arc::new(topology), node(byte), Some(incarnation), ViewSource::Live, UnixMs(0))
        });
        let [forth, back] = [[&after, &before], [&before, &after]]
            .map(|[new, old]| LocalView::of(new).change_from(&LocalView::of(old)));
        assert_eq!(forth, back);
        assert!(forth != ViewChange::Nothing || access_table(&before) == access_table(&after));
        forth
    }

    #[test]
    fn a_key_by_key_move_changes_only_slots_and_reaches_replicas_with_the_new_owner() {
        let topology = cluster();
        let [own, other] = [1, 2].map(|byte| topology.led_by(node(byte)).expect("it leads").clone());
        let moved = topology.runs_of(own.id)[0].first;
        let id = MigrationId { source: own.id, attempt: own.last_attempt.next() };
        let migration = |way| {
            Row::Migration(Migration {
                id,
                target: Some(other.id),
                slots: Vec::new(),
                way,
                forbids_eviction: false,
            })
        };
        // The source's primary and replica, and the target's primary.
        let changes = |rows: &[Row]| [1, 4, 2].map(|byte| change(byte, rows));
        let (nothing, slots) = (ViewChange::Nothing, ViewChange::Slots);

        let opened = Row::Open { slot: moved, shard: own.id, mark: Some(Mark::Migrating { to: other.id }) };
        assert_eq!(changes(&[opened]), [slots, nothing, nothing]);
        let numbered = Row::Shard(ShardRow { last_attempt: id.attempt, ..own.clone() });
        assert_eq!(changes(&[numbered, migration(MigrationKind::Emptied)]), [slots, nothing, slots]);
        let assigned = Row::Slots(SlotRun { first: moved, last: moved, owner: Some(other.id) });
        assert_eq!(changes(&[assigned]), [slots; 3]);
        assert_eq!(changes(&[migration(MigrationKind::Copied)]), [ViewChange::Other; 3]);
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
                forbids_eviction: false,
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
