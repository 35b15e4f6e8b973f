//! The topology: the part of the cluster state of which data nodes and tools keep a copy, such as nodes,
//! shards, slot owners and settings.
//!
//! The state is sent as independent rows, so a watcher receives only the changed rows, and an older node can
//! apply what a newer meta group sends. Both sides apply rows through [`Topology::change`].
//!
//! The serde encoding of these types is the format of the first release, and is frozen. A new field or kind
//! of row must be `#[serde(skip)]`. It is carried by the protobuf messages of `rpc/convert.rs`, which are the
//! only format written from [`Level::PROTOBUF_STATE`] on.

mod addresses;
mod coverage;
mod location;
mod open_slots;
mod owners;
pub(crate) mod pairing;
mod place;
mod row;
mod row_key;
mod table;
mod versions;

pub use addresses::{Addresses, EndpointType, PLAIN_GROUP_DATABASES};
pub use capstan_base::slot_version::{ShardVersions, SlotVersion};
pub use coverage::Coverage;
pub use location::{Distance, FailureDomain, Location};
pub use owners::SlotRun;
pub use place::{Predecessor, ProcessPlace};
pub use row::Row;
pub use row_key::RowKey;
pub use table::{Key, Table};
pub use versions::SlotVersions;

use crate::autopilot::Autopilot;
use crate::holding::Holding;
use crate::ids::{
    AttemptId, ConfigEpoch, GroupId, Incarnation, NodeId, Position, ShardEpoch, ShardId, Version,
};
use crate::in_sync::Safety;
use crate::layout::LayoutPlan;
use crate::level::Level;
use crate::library::Libraries;
use crate::lineage::Lineage;
use crate::migration::{Mark, Migration, MigrationId, Staged};
use crate::pairing::Pairing;
use crate::reach::Reach;
use crate::search_index::Catalog;
use crate::slot::Slot;
use crate::users::Users;
use crate::wanted::WantedSettings;
use crate::witness::WitnessSet;
use owners::Owners;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A data node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeRow {
    pub id: NodeId,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// Where the current incarnation runs.
    pub place: ProcessPlace,
    pub addresses: Addresses,
    /// The node's shard, or `None` if it has not joined one.
    pub shard: Option<ShardId>,
    /// Whether the exit of the current incarnation has been proved (rule `death-needs-proof`). If so, it gets
    /// no more leases.
    pub dead: bool,
    /// Whether the node is the primary, or has had a complete copy of its shard at some time in this
    /// incarnation. It is checked before a promotion (rule `validate-promotion`).
    pub whole: bool,
    /// The `capstan_version` of the process.
    pub software: String,
    /// The state of the node's copy of its shard (rule `wait-for-holders`).
    #[serde(skip)]
    pub holding: Holding,
    /// Whether clients see the node as unreachable, or as a primary that has been replaced.
    #[serde(skip)]
    pub reach: Reach,
}

/// The value that replaces the id of a node's data directory when the node is declared lost (from feature
/// level 5 on). No promotion waits for the data of such a node.
pub const DIR_LOST: (u64, u64) = (0, u64::MAX);

impl NodeRow {
    /// Returns whether clients see the node as failed: its exit is confirmed, or it is unreachable.
    #[must_use]
    pub const fn is_failed(&self) -> bool {
        self.dead || self.reach.unreachable
    }

    /// Returns the host in the address that the node announces. For placement, use [`Self::domain`].
    #[must_use]
    pub fn machine(&self) -> &str {
        if self.addresses.ip.is_empty() { &self.addresses.hostname } else { &self.addresses.ip }
    }
}

/// Whether a requested failover of a shard is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum ShardPhase {
    /// No planned or forced failover is in progress.
    #[default]
    Steady,
    /// A planned failover is in progress, and pauses the shard's clients (rule `commit-ends-attempt`).
    Planned {
        attempt: AttemptId,
        /// The node to promote.
        candidate: NodeId,
    },
    /// A forced failover is in progress. It waits only until the primary has stopped serving (I4), and writes
    /// that the candidate lacks are lost.
    Forced {
        attempt: AttemptId,
        /// The node to promote.
        candidate: NodeId,
        /// The operator who consented to the loss.
        who: String,
    },
}

impl ShardPhase {
    /// Returns the attempt and the candidate of the planned or forced failover in progress.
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
    pub id: ShardId,
    /// The number by which operators refer to the shard: 1, 2, 3 … in order of creation.
    pub number: u32,
    /// The node that serves the shard's slots (I2).
    pub primary: NodeId,
    /// The incarnation of the primary that was promoted. A later incarnation must be promoted again.
    pub incarnation: Incarnation,
    /// Grows by one at each promotion (I3).
    pub epoch: ShardEpoch,
    /// The epoch that clients see.
    pub config_epoch: ConfigEpoch,
    /// The shard's other members, sorted by id.
    pub replicas: Vec<NodeId>,
    pub phase: ShardPhase,
    /// The most recently assigned attempt number.
    pub last_attempt: AttemptId,
    /// The minimum position that a candidate needs to be promoted.
    pub floor: Option<Position>,
    /// The shard's `write-safety` and in-sync set.
    #[serde(skip)]
    pub safety: Safety,
    /// The nodes whose promises let the primary serve without a grant.
    #[serde(skip)]
    pub witness_set: WitnessSet,
}

/// One version of the cluster as data nodes, clients and tools see it. Clones share the nodes, shards and
/// slot owners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The version of the last change applied.
    pub version: Version,
    /// The meta group, once known.
    pub group: Option<GroupId>,
    /// The highest config epoch assigned so far.
    pub config_epoch: ConfigEpoch,
    pub nodes: Table<NodeId, NodeRow>,
    pub shards: Table<ShardId, ShardRow>,
    /// Nodes that an operator has drained.
    pub drained: BTreeSet<NodeId>,
    /// The settings that have been set. Others have their default value.
    pub settings: BTreeMap<String, String>,
    /// The feature level, which determines the formats that may be written.
    pub level: Level,
    /// The migrations in progress.
    pub migrations: BTreeMap<MigrationId, Migration>,
    /// The open slots, by slot and the shard on which it is marked.
    pub open: BTreeMap<(Slot, ShardId), Mark>,
    /// The slots and config epochs that nodes without a shard will have when they join.
    pub staged: BTreeMap<NodeId, Staged>,
    /// The most recently declared layout.
    pub layout: Option<Arc<LayoutPlan>>,
    /// For each shard and slot, the sequence numbers of the moves in which the shard last released and
    /// acquired the slot.
    pub slot_versions: SlotVersions,
    /// The function libraries.
    pub libraries: Libraries,
    pub search_indexes: Catalog,
    /// The ACL users.
    pub users: Users,
    pub autopilot: Arc<Autopilot>,
    /// This cluster's side of its pair, if it has a standby or is one.
    pub pairing: Option<Arc<Pairing>>,
    /// The timelines that have led to this state.
    pub lineage: Arc<Lineage>,
    pub wanted: Arc<WantedSettings>,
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
            search_indexes: Catalog::default(),
            users: Users::default(),
            autopilot: Arc::default(),
            pairing: None,
            lineage: Arc::default(),
            wanted: Arc::default(),
            owners: Owners::default(),
        }
    }
}

impl Topology {
    /// Returns whether an operator has declared the node lost. Below feature level 5, this cannot be
    /// distinguished from a drained node that has exited.
    #[must_use]
    pub fn is_declared_lost(&self, row: &NodeRow) -> bool {
        row.dead
            && self.drained.contains(&row.id)
            && (self.level < Level::LOST_DIRECTORIES || row.place.folder == DIR_LOST)
    }

    /// Applies a row.
    pub fn set(&mut self, row: Row) {
        self.change(row);
    }

    /// Applies a row, and returns whether the topology changed.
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
                Arc::make_mut(&mut self.wanted).remove_shard(id);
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
            Row::SearchIndex(index) => self.search_indexes.put(index),
            Row::SearchIndexGone(name) => self.search_indexes.remove(&name),
            Row::User(row) => self.users.change(row),
            Row::Autopilot(row) => std::mem::replace(&mut self.autopilot, row) != self.autopilot,
            Row::Pairing(pairing) => std::mem::replace(&mut self.pairing, pairing) != self.pairing,
            Row::Lineage(lineage) => std::mem::replace(&mut self.lineage, lineage) != self.lineage,
            Row::Wanted(row) => Arc::make_mut(&mut self.wanted).change(row),
        }
    }

    /// Returns the whole topology as rows. Applying them to `Topology::default()` reproduces it, except for
    /// the version.
    #[must_use]
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        if let Some(group) = self.group {
            rows.push(Row::Cluster { group, config_epoch: self.config_epoch });
        }
        // At feature level 1, omit `Row::Level`, because Capstan's first release cannot decode it.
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
        rows.extend(self.wanted.rows().map(Row::Wanted));
        rows.extend(self.libraries.iter().cloned().map(Row::Library));
        rows.extend(self.search_indexes.iter().cloned().map(Row::SearchIndex));
        rows.extend(self.users.rows().map(Row::User));
        rows.extend(self.pairing.iter().map(|pairing| Row::Pairing(Some(Arc::clone(pairing)))));
        if *self.autopilot != Autopilot::default() {
            rows.push(Row::Autopilot(Arc::clone(&self.autopilot)));
        }
        if *self.lineage != Lineage::default() {
            rows.push(Row::Lineage(Arc::clone(&self.lineage)));
        }
        rows
    }

    /// Returns the shard that owns `slot`.
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<ShardId> {
        self.owners.of(slot)
    }

    /// Returns all slots, including unowned ones, in order, as the longest ranges that have one owner.
    #[must_use]
    pub fn runs(&self) -> Vec<SlotRun> {
        self.owners.all()
    }

    /// Returns the slot ranges that have an owner, in order.
    #[must_use]
    pub fn owned(&self) -> &[SlotRun] {
        self.owners.owned()
    }

    /// Returns the slot ranges that `shard` owns, in order.
    #[must_use]
    pub fn runs_of(&self, shard: ShardId) -> Vec<SlotRun> {
        self.owned().iter().copied().filter(|run| run.owner == Some(shard)).collect()
    }

    /// Returns the migration that includes `slot`.
    #[must_use]
    pub fn migration_of(&self, slot: Slot) -> Option<&Migration> {
        self.migrations.values().find(|migration| migration.has(slot))
    }

    /// Returns whether `id` has the attempt number that its source shard will use next.
    #[must_use]
    pub fn is_next_attempt(&self, id: MigrationId) -> bool {
        self.shards.get(&id.source).is_some_and(|source| source.last_attempt.next() == id.attempt)
    }

    /// Returns the shard of which `node` is the primary.
    #[must_use]
    pub fn led_by(&self, node: NodeId) -> Option<&ShardRow> {
        let shard = self.shards.get(&self.nodes.get(&node)?.shard?)?;
        (shard.primary == node).then_some(shard)
    }

    /// Returns the duration of a grant, in milliseconds.
    #[must_use]
    pub fn lease_ttl_ms(&self) -> u64 {
        let set = self.settings.get("cluster-node-timeout").and_then(|text| text.parse().ok());
        set.unwrap_or(crate::timing::default_lease_ttl_ms(self.level))
    }

    /// Returns the failure timeout, in milliseconds. See [`crate::timing::failure_timeout_ms`].
    #[must_use]
    pub fn failure_timeout_ms(&self) -> u64 {
        crate::timing::failure_timeout_ms(self.lease_ttl_ms())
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
