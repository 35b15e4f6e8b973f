//! Whether a node belongs to a cluster, and where its peers reach it.

/// Whether a node belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Standalone: the node has no meta group, owns every slot, and looks like a one-node cluster to cluster
    /// clients.
    Emulated,
    /// The node belongs to a meta group, which assigns the slots.
    Cluster,
}

impl super::Config {
    /// Whether the node presents itself as a Redis without cluster support: `cluster-enabled no`.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.number(super::Key::ClusterEnabled) == 0
    }

    /// Whether the node belongs to a plain group: one shard under a meta group, without cluster support.
    #[must_use]
    pub fn in_plain_group(&self) -> bool {
        self.in_cluster() && self.is_plain()
    }
}

/// The peer port is the client port plus this offset.
pub const PEER_PORT_OFFSET: u16 = 10_000;
