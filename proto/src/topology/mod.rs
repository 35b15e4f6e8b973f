//! The part of the cluster state that data nodes and tools hold a copy of: nodes, shards, slot owners, settings.
//!
//! Rows have a key each and travel alone, so that a watcher gets the changed rows only and an older node can apply
//! what a newer meta group sends. [`Topology::change`] is the one way in, on both sides.
//!
//! What serde makes of these types is the form of the first release, and frozen. They grow all the same: a new field or
//! a new kind of row is `#[serde(skip)]` and travels in the messages of `rpc/convert.rs`, which are all that is written
//! from [`Level::SECOND`] on.

mod addresses;
mod owners;
mod row_key;
mod table;
mod versions;

pub use addresses::{Addresses, EndpointType};
pub use capstan_base::slot_version::{ShardVersions, SlotVersion};
pub use owners::SlotRun;
pub use row_key::RowKey;
pub use table::{Key, Table};
pub use versions::SlotVersions;

use crate::holding::Holding;
use crate::ids::{
    AttemptId, ConfigEpoch, GroupId, Incarnation, NodeId, Position, ShardEpoch, ShardId, Version,
};
use crate::in_sync::Safety;
use crate::layout::LayoutPlan;
use crate::level::Level;
use crate::library::{Libraries, Library};
use crate::migration::{Mark, Migration, MigrationId, Staged};
use crate::reach::Reach;
use crate::slot::{Slot, SlotRange};
use crate::users::{UserRow, Users};
use owners::Owners;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What tells two lives of a process on one machine apart from two machines (rule `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct ProcessPlace {
    /// `/etc/machine-id`, or the boot id where there is none. If it is empty, nothing is proved.
    pub machine: String,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot: String,
    /// The inode of the PID namespace.
    pub pid_namespace: u64,
    /// Device and inode of the file whose lock the process holds, in the data folder.
    pub folder: (u64, u64),
}

impl ProcessPlace {
    /// Whether a process that holds the folder lock *here* proves that the one that held it *there* has ended.
    #[must_use]
    pub fn proves_end_of(&self, earlier: &Self) -> bool {
        !self.machine.is_empty() && !self.boot.is_empty() && self == earlier
    }
}

/// A data node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeRow {
    /// Its identity.
    pub id: NodeId,
    /// Its present life.
    pub incarnation: Incarnation,
    /// Where this life runs.
    pub place: ProcessPlace,
    /// How clients and peers reach it.
    pub addresses: Addresses,
    /// Its shard, once it has joined one.
    pub shard: Option<ShardId>,
    /// Set when the end of the present incarnation is proved (rule `death-needs-proof`): no lease is granted to it any more.
    pub dead: bool,
    /// It has once held a complete copy in this incarnation, or is the primary (rule `validate-promotion`).
    pub whole: bool,
    /// `capstan_version` of the process.
    pub software: String,
    /// Its copy of its shard (rule `wait-for-holders`).
    #[serde(skip)]
    pub holding: Holding,
    /// Its failure marks.
    #[serde(skip)]
    pub reach: Reach,
}

impl NodeRow {
    /// Whether clients are told that it has failed: its exit is confirmed, or it is unreachable.
    #[must_use]
    pub const fn is_failed(&self) -> bool {
        self.dead || self.reach.unreachable
    }

    /// What is lost together: the host that it announces.
    #[must_use]
    pub fn machine(&self) -> &str {
        if self.addresses.ip.is_empty() { &self.addresses.hostname } else { &self.addresses.ip }
    }
}

/// What a shard is doing besides serving.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum ShardPhase {
    /// Nothing.
    #[default]
    Steady,
    /// A planned failover holds its clients (rule `commit-ends-attempt`).
    Planned {
        /// The try that may end it.
        attempt: AttemptId,
        /// Who is to be primary.
        candidate: NodeId,
    },
    /// The same by force: whatever the candidate lacks is given up, and only the end of the primary's serving is
    /// waited for (I4).
    Forced {
        /// The try that may end it.
        attempt: AttemptId,
        /// Who is to be primary.
        candidate: NodeId,
        /// The operator who consented to the loss.
        who: String,
    },
}

impl ShardPhase {
    /// The planned failover under way, forced or not: its attempt and who is to be primary.
    #[must_use]
    pub const fn planned(&self) -> Option<(AttemptId, NodeId)> {
        match self {
            Self::Steady => None,
            Self::Planned { attempt, candidate } | Self::Forced { attempt, candidate, .. } => {
                Some((*attempt, *candidate))
            }
        }
    }
}

/// A set of slots served by one primary and its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardRow {
    /// Its identity.
    pub id: ShardId,
    /// 1, 2, 3 … in the order of founding: what people call it.
    pub number: u32,
    /// The one that serves (I2).
    pub primary: NodeId,
    /// The life of the primary that was promoted: another life must be promoted again.
    pub incarnation: Incarnation,
    /// Grows by one at each promotion (I3).
    pub epoch: ShardEpoch,
    /// What clients see.
    pub config_epoch: ConfigEpoch,
    /// The others, in id order.
    pub replicas: Vec<NodeId>,
    /// A planned change under way.
    pub phase: ShardPhase,
    /// The last attempt that was numbered.
    pub last_attempt: AttemptId,
    /// A candidate below this position is refused.
    pub floor: Option<Position>,
    /// Its `write-safety` and its in-sync set.
    #[serde(skip)]
    pub safety: Safety,
}

/// One changed row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// A node as it is now.
    Node(NodeRow),
    /// A node that is no more.
    NodeGone(NodeId),
    /// A shard as it is now.
    Shard(ShardRow),
    /// A shard that is no more.
    ShardGone(ShardId),
    /// These slots have this owner now.
    Slots(SlotRun),
    /// A setting of the cluster; an empty value means its default.
    Setting {
        /// Its name, as in CONFIG.
        name: String,
        /// Its value in its canonical form.
        value: String,
    },
    /// Numbers of the cluster as a whole.
    Cluster {
        /// Which meta group this is (rule `one-meta-group`).
        group: GroupId,
        /// The highest config epoch handed out.
        config_epoch: ConfigEpoch,
    },
    /// Whether a node is drained: it leads nothing, and is promoted only where no other copy is left.
    Drain {
        /// The node.
        node: NodeId,
        /// It is, from now on; else not any more.
        on: bool,
    },
    /// What everybody who takes part can read.
    #[serde(skip)]
    Level(Level),
    /// Slots that are about to leave a shard.
    #[serde(skip)]
    Migration(Migration),
    /// A migration that is over: the owners say how it ended.
    #[serde(skip)]
    MigrationGone(MigrationId),
    /// How a slot is open at a shard; not at all without a mark.
    #[serde(skip)]
    Open {
        /// The slot.
        slot: Slot,
        /// At whom.
        shard: ShardId,
        /// To which side.
        mark: Option<Mark>,
    },
    /// What a node without a shard brings along when it joins.
    #[serde(skip)]
    Staged {
        /// The node.
        node: NodeId,
        /// Nothing, if this is empty.
        staged: Staged,
    },
    /// The last layout that was declared, if any.
    #[serde(skip)]
    Layout(Option<Arc<LayoutPlan>>),
    /// When a shard last released and acquired some slots (rule `free-on-release`).
    #[serde(skip)]
    SlotVersion {
        /// The shard.
        shard: ShardId,
        /// The slots.
        slots: SlotRange,
        /// The default: never.
        version: SlotVersion,
    },
    /// A library of functions as it is now.
    #[serde(skip)]
    Library(Arc<Library>),
    /// A library that was deleted.
    #[serde(skip)]
    LibraryGone(String),
    /// An ACL user, or how far the cluster has come in using them.
    #[serde(skip)]
    User(UserRow),
}

/// The cluster as data nodes, clients and tools see it, at one version. Copies share nodes, shards and owners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The version of the last change in here.
    pub version: Version,
    /// The meta group, once known.
    pub group: Option<GroupId>,
    /// The highest config epoch handed out.
    pub config_epoch: ConfigEpoch,
    /// All nodes.
    pub nodes: Table<NodeId, NodeRow>,
    /// All shards.
    pub shards: Table<ShardId, ShardRow>,
    /// Nodes that an operator has drained.
    pub drained: BTreeSet<NodeId>,
    /// Settings that are not at their default.
    pub settings: BTreeMap<String, String>,
    /// What may be written, since everybody reads it.
    pub level: Level,
    /// Slots that are about to leave their shards.
    pub migrations: BTreeMap<MigrationId, Migration>,
    /// Slots that are open at a shard.
    pub open: BTreeMap<(Slot, ShardId), Mark>,
    /// What nodes without a shard bring along when they join.
    pub staged: BTreeMap<NodeId, Staged>,
    /// The last layout that was declared.
    pub layout: Option<Arc<LayoutPlan>>,
    /// When each shard last released and acquired each slot.
    pub slot_versions: SlotVersions,
    /// The libraries of functions.
    pub libraries: Libraries,
    /// The ACL users.
    pub users: Users,
    owners: Owners,
}

impl Default for Topology {
    fn default() -> Self {
        Self {
            version: Version::default(),
            group: None,
            config_epoch: ConfigEpoch::default(),
            nodes: Table::default(),
            shards: Table::default(),
            drained: BTreeSet::new(),
            settings: BTreeMap::new(),
            level: Level::FIRST,
            migrations: BTreeMap::new(),
            open: BTreeMap::new(),
            staged: BTreeMap::new(),
            layout: None,
            slot_versions: SlotVersions::default(),
            libraries: Libraries::default(),
            users: Users::default(),
            owners: Owners::default(),
        }
    }
}

impl Topology {
    /// Takes over one changed row.
    pub fn set(&mut self, row: Row) {
        self.change(row);
    }

    /// Takes over one row, and says whether anything differs from before.
    pub fn change(&mut self, row: Row) -> bool {
        match row {
            Row::Node(node) => self.nodes.put(node.id, node),
            Row::NodeGone(id) => {
                self.drained.remove(&id);
                self.staged.remove(&id);
                self.nodes.remove(&id)
            }
            Row::Shard(shard) => self.shards.put(shard.id, shard),
            Row::ShardGone(id) => {
                self.open.retain(|(_, shard), _| *shard != id);
                self.slot_versions.remove(id);
                self.shards.remove(&id)
            }
            Row::Slots(run) => self.owners.set(run),
            Row::Setting { name, value } if value.is_empty() => self.settings.remove(&name).is_some(),
            Row::Setting { name, value } => put(&mut self.settings, name, value),
            Row::Cluster { group, config_epoch } => {
                let before = (self.group, self.config_epoch);
                (self.group, self.config_epoch) = (Some(group), config_epoch);
                before != (self.group, self.config_epoch)
            }
            Row::Drain { node, on: true } => self.drained.insert(node),
            Row::Drain { node, on: false } => self.drained.remove(&node),
            Row::Level(level) => std::mem::replace(&mut self.level, level) != level,
            Row::Migration(migration) => put(&mut self.migrations, migration.id, migration),
            Row::MigrationGone(id) => self.migrations.remove(&id).is_some(),
            Row::Open { slot, shard, mark: Some(mark) } => put(&mut self.open, (slot, shard), mark),
            Row::Open { slot, shard, mark: None } => self.open.remove(&(slot, shard)).is_some(),
            Row::Staged { node, staged } if staged.is_empty() => self.staged.remove(&node).is_some(),
            Row::Staged { node, staged } => put(&mut self.staged, node, staged),
            Row::Layout(plan) => std::mem::replace(&mut self.layout, plan) != self.layout,
            Row::SlotVersion { shard, slots, version } => self.slot_versions.set(shard, slots, version),
            Row::Library(library) => self.libraries.put(library),
            Row::LibraryGone(name) => self.libraries.remove(&name),
            Row::User(row) => self.users.change(row),
        }
    }

    /// All of it as rows: `Topology::default()` after taking them over equals this, but for the version.
    #[must_use]
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        if let Some(group) = self.group {
            rows.push(Row::Cluster { group, config_epoch: self.config_epoch });
        }
        // Below that nobody knows of levels.
        if self.level > Level::FIRST {
            rows.push(Row::Level(self.level));
        }
        rows.extend(self.nodes.values().cloned().map(Row::Node));
        rows.extend(self.drained.iter().map(|node| Row::Drain { node: *node, on: true }));
        rows.extend(self.shards.values().cloned().map(Row::Shard));
        rows.extend(self.owned().iter().copied().map(Row::Slots));
        rows.extend(self.migrations.values().cloned().map(Row::Migration));
        rows.extend(self.slot_versions.rows());
        rows.extend(self.layout.iter().map(|plan| Row::Layout(Some(Arc::clone(plan)))));
        let open = self.open.iter();
        rows.extend(open.map(|((slot, shard), mark)| Row::Open {
            slot: *slot,
            shard: *shard,
            mark: Some(*mark),
        }));
        let staged = self.staged.iter();
        rows.extend(staged.map(|(node, staged)| Row::Staged { node: *node, staged: staged.clone() }));
        let settings = self.settings.iter();
        rows.extend(settings.map(|(name, value)| Row::Setting { name: name.clone(), value: value.clone() }));
        rows.extend(self.libraries.iter().cloned().map(Row::Library));
        rows.extend(self.users.rows().map(Row::User));
        rows
    }

    /// Who owns a slot.
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<ShardId> {
        self.owners.of(slot)
    }

    /// All slots as the fewest runs, in order.
    #[must_use]
    pub fn runs(&self) -> Vec<SlotRun> {
        self.owners.all()
    }

    /// Those of them that have an owner.
    #[must_use]
    pub fn owned(&self) -> &[SlotRun] {
        self.owners.owned()
    }

    /// The runs that a shard owns, in order.
    #[must_use]
    pub fn runs_of(&self, shard: ShardId) -> Vec<SlotRun> {
        self.owned().iter().copied().filter(|run| run.owner == Some(shard)).collect()
    }

    /// The migration that a slot is in.
    #[must_use]
    pub fn migration_of(&self, slot: Slot) -> Option<&Migration> {
        self.migrations.values().find(|migration| migration.has(slot))
    }

    /// The shard that a node is the primary of.
    #[must_use]
    pub fn led_by(&self, node: NodeId) -> Option<&ShardRow> {
        let shard = self.shards.get(&self.nodes.get(&node)?.shard?)?;
        (shard.primary == node).then_some(shard)
    }

    /// The lease TTL in force, milliseconds.
    #[must_use]
    pub fn lease_ttl_ms(&self) -> u64 {
        let set = self.settings.get("cluster-node-timeout").and_then(|text| text.parse().ok());
        set.unwrap_or(crate::timing::LEASE_TTL_DEFAULT_MS)
    }
}

fn put<K: Ord, V: PartialEq>(rows: &mut BTreeMap<K, V>, key: K, row: V) -> bool {
    if rows.get(&key) == Some(&row) {
        return false;
    }
    rows.insert(key, row);
    true
}

#[cfg(test)]
mod tests;
