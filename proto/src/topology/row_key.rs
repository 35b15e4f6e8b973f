//! The keys of the rows of the cluster state.

use super::Row;
use crate::ids::{NodeId, ShardId};
use crate::migration::MigrationId;
use crate::slot::Slot;

/// Identifies what a row of the cluster state describes. A later row replaces an earlier one with the same
/// `RowKey`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// A node or its removal.
    Node(NodeId),
    /// A shard or its removal.
    Shard(ShardId),
    Setting(String),
    /// The cluster as a whole.
    Cluster,
    /// Whether this node is drained.
    Drain(NodeId),
    Level,
    /// A migration or its end.
    Migration(MigrationId),
    /// The mark of an open slot on one shard.
    Open(Slot, ShardId),
    /// The staged slots of a node.
    Staged(NodeId),
    /// The declared layout.
    Layout,
    /// A function library or its deletion.
    Library(String),
    /// An ACL user or its deletion. `None` is the row that records how far the cluster has switched to
    /// cluster-wide ACL users.
    User(Option<String>),
    Autopilot,
    /// A search index or its removal.
    SearchIndex(String),
    /// The pairing or its end.
    Pairing,
    Lineage,
    /// A wanted setting of one shard, or of all data nodes.
    Wanted(Option<ShardId>, String),
    /// The hash of the clients' password.
    Password,
}

impl Row {
    /// Returns the row's key. Rows about slot ranges have none, because ranges can overlap partially.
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
            Self::User(crate::users::UserRow::Password(_)) => RowKey::Password,
            Self::Wanted(row) => RowKey::Wanted(row.shard, row.name.clone()),
            Self::User(row) => RowKey::User(row.name().map(str::to_owned)),
            Self::Autopilot(_) => RowKey::Autopilot,
            Self::Pairing(_) => RowKey::Pairing,
            Self::Lineage(_) => RowKey::Lineage,
            Self::SearchIndex(index) => RowKey::SearchIndex(index.name.clone()),
            Self::SearchIndexGone(name) => RowKey::SearchIndex(name.clone()),
        })
    }
}
