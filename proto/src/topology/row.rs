//! The rows in which changes of the topology are sent.

use super::{NodeRow, ShardRow, SlotRun, SlotVersion};
use crate::autopilot::Autopilot;
use crate::ids::{ConfigEpoch, GroupId, NodeId, ShardId};
use crate::layout::LayoutPlan;
use crate::level::Level;
use crate::library::Library;
use crate::lineage::Lineage;
use crate::migration::{Mark, Migration, MigrationId, Staged};
use crate::pairing::Pairing;
use crate::search_index::IndexRow;
use crate::slot::{Slot, SlotRange};
use crate::users::UserRow;
use crate::wanted::WantedRow;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One changed row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// A node was added or changed.
    Node(NodeRow),
    /// A node was removed.
    NodeGone(NodeId),
    /// A shard was added or changed.
    Shard(ShardRow),
    /// A shard was removed.
    ShardGone(ShardId),
    /// The new owner of a range of slots.
    Slots(SlotRun),
    /// A setting of the cluster; an empty value means its default.
    Setting {
        /// The name, as used in CONFIG.
        name: String,
        /// The value, in canonical form.
        value: String,
    },
    /// Values that apply to the whole cluster.
    Cluster {
        /// The id of the meta group (rule `one-meta-group`).
        group: GroupId,
        /// The highest config epoch assigned so far.
        config_epoch: ConfigEpoch,
    },
    /// Whether a node is drained. A drained primary is failed over, and a drained node is promoted only as a
    /// last resort.
    Drain { node: NodeId, on: bool },
    /// The feature level, which every process in the cluster supports.
    #[serde(skip)]
    Level(Level),
    /// A migration in progress.
    #[serde(skip)]
    Migration(Migration),
    /// A migration has ended. The slots' owners show its outcome.
    #[serde(skip)]
    MigrationGone(MigrationId),
    /// Sets or clears one shard's MIGRATING or IMPORTING mark on a slot.
    #[serde(skip)]
    Open {
        slot: Slot,
        shard: ShardId,
        /// Whether the slot is migrating or importing; `None` closes it.
        mark: Option<Mark>,
    },
    /// The slots and config epoch that a node without a shard will have when it joins.
    #[serde(skip)]
    Staged {
        node: NodeId,
        /// The slots and the config epoch. An empty value removes them from the node.
        staged: Staged,
    },
    /// The most recently declared layout, if any.
    #[serde(skip)]
    Layout(Option<Arc<LayoutPlan>>),
    /// When a shard last released and acquired some slots (rule `free-on-release`).
    #[serde(skip)]
    SlotVersion {
        shard: ShardId,
        slots: SlotRange,
        /// The default value means that the shard has never released or acquired the slots.
        version: SlotVersion,
    },
    /// A function library was added or changed.
    #[serde(skip)]
    Library(Arc<Library>),
    /// A function library was deleted.
    #[serde(skip)]
    LibraryGone(String),
    /// An ACL user, or how far the cluster has switched from per-node to cluster-wide ACL users.
    #[serde(skip)]
    User(UserRow),
    /// What autopilot aims at.
    #[serde(skip)]
    Autopilot(Arc<Autopilot>),
    /// A search index was added or changed.
    #[serde(skip)]
    SearchIndex(Arc<IndexRow>),
    /// A search index was dropped.
    #[serde(skip)]
    SearchIndexGone(String),
    /// This cluster's side of its pair, if any.
    #[serde(skip)]
    Pairing(Option<Arc<Pairing>>),
    /// A meta leader has begun a timeline.
    #[serde(skip)]
    Lineage(Arc<Lineage>),
    /// A wanted setting of the data nodes was set or removed.
    #[serde(skip)]
    Wanted(WantedRow),
}
