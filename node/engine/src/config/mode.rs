//! Whether a node belongs to a cluster, and where its peers reach it.

/// Whether a node belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// No meta group: this node owns every slot and answers cluster clients as a cluster of one.
    Emulated,
    /// The meta group says who owns what.
    Cluster,
}

impl super::Config {
    /// Whether the node presents itself as a Redis without cluster support: `cluster-enabled no`.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.number(super::Key::ClusterEnabled) == 0
    }
}

/// Peers connect to the client port plus this.
pub const PEER_PORT_OFFSET: u16 = 10_000;
