//! The keys of the rows of the cluster state.

use super::Row;
use crate::ids::{NodeId, ShardId};
use crate::migration::MigrationId;
use crate::slot::Slot;

/// What a row is about: a later row with the same key replaces it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// A node, there or gone.
    Node(NodeId),
    /// A shard, there or gone.
    Shard(ShardId),
    /// A setting.
    Setting(String),
    /// The cluster as a whole.
    Cluster,
    /// Whether this node is drained.
    Drain(NodeId),
    /// The feature level.
    Level,
    /// A migration, under way or over.
    Migration(MigrationId),
    /// How a slot is open at a shard.
    Open(Slot, ShardId),
    /// What a node brings along.
    Staged(NodeId),
    /// The declared layout.
    Layout,
    /// A library, there or gone.
    Library(String),
    /// An ACL user, there or gone; without a name, their stage.
    User(Option<String>),
}

impl Row {
    /// What it is about. Runs of slots have no key: they overlap in part.
    #[must_use]
    pub fn key(&self) -> Option<RowKey> {
        Some(match self {
            Self::Node(node) => RowKey::Node(node.id),
            Self::NodeGone(id) => RowKey::Node(*id),
            Self::Shard(shard) => RowKey::Shard(shard.id),
            Self::ShardGone(id) => RowKey::Shard(*id),
            Self::Slots(_) | Self::SlotVersion { .. } => return None,
            Self::Setting { name, .. } => RowKey::Setting(name.clone()),
            Self::Cluster { .. } => RowKey::Cluster,
            Self::Drain { node, .. } => RowKey::Drain(*node),
            Self::Level(_) => RowKey::Level,
            Self::Migration(migration) => RowKey::Migration(migration.id),
            Self::MigrationGone(id) => RowKey::Migration(*id),
            Self::Open { slot, shard, .. } => RowKey::Open(*slot, *shard),
            Self::Staged { node, .. } => RowKey::Staged(*node),
            Self::Layout(_) => RowKey::Layout,
            Self::Library(library) => RowKey::Library(library.name.clone()),
            Self::LibraryGone(name) => RowKey::Library(name.clone()),
            Self::User(row) => RowKey::User(row.name().map(str::to_owned)),
        })
    }
}
