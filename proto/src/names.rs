//! Names of nodes and shards in logs and messages: the same addresses and numbers that the command line
//! shows.

use crate::ids::{NodeId, ShardId};
use crate::migration::MigrationId;
use crate::topology::Topology;

/// The number of digits shown for an id that is not in the cluster state. The command line accepts such a
/// prefix as a name.
const SHOWN_DIGITS: usize = 8;

fn short(id: impl ToString) -> String {
    id.to_string().chars().take(SHOWN_DIGITS).collect()
}

impl Topology {
    /// Returns a node's `host:port`, or a prefix of its id if the node is unknown.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> String {
        let Some(row) = self.nodes.get(&node) else { return short(node) };
        match (row.machine(), row.addresses.port) {
            (host, port) if host.contains(':') => format!("[{host}]:{port}"),
            (host, port) => format!("{host}:{port}"),
        }
    }

    /// Returns a shard's number, or a prefix of its id if the shard is unknown.
    #[must_use]
    pub fn shard_name(&self, shard: ShardId) -> String {
        self.shards.get(&shard).map_or_else(|| short(shard), |row| row.number.to_string())
    }

    /// Returns a migration's name, such as `3 of shard 1`.
    #[must_use]
    pub fn migration_name(&self, migration: MigrationId) -> String {
        self.with_names(&migration.to_string())
    }

    /// Replaces the ids of known nodes and shards in `text` with their names.
    #[must_use]
    pub fn with_names(&self, text: &str) -> String {
        let is_gap = |c: char| !c.is_ascii_alphanumeric();
        let named = |piece: &str| {
            let word = piece.trim_end_matches(is_gap);
            let name = match word.parse::<NodeId>() {
                Ok(id) if self.nodes.contains_key(&id) => self.node_name(id),
                Ok(id) if self.shards.contains_key(&ShardId(id.0)) => self.shard_name(ShardId(id.0)),
                Ok(_) | Err(_) => word.to_owned(),
            };
            name + &piece[word.len()..]
        };
        text.split_inclusive(is_gap).map(named).collect()
    }
}
