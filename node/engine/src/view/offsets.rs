//! The replication offsets of other nodes, as received in heartbeat replies. Only `CLUSTER SHARDS` reads
//! them.

use super::View;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The replication offset of each node. All views of this node share the table, because offsets change
/// without a new version of the cluster state.
pub(super) type Offsets = Arc<Mutex<BTreeMap<NodeId, u64>>>;

impl View {
    /// Records the replication offsets from a heartbeat reply. If the table then has more entries than the
    /// cluster has nodes, the entries of unknown nodes are removed.
    pub fn note_offsets(&self, received: &[v1::Offset]) {
        let nodes = &self.topology.nodes;
        let mut offsets = self.offsets.lock();
        offsets
            .extend(received.iter().filter_map(|it| Some((NodeId::from_slice(&it.node).ok()?, it.offset))));
        if offsets.len() > nodes.len() {
            offsets.retain(|node, _| nodes.contains_key(node));
        }
    }

    /// Returns the last offset received for `node`, or 0 if there is none.
    #[must_use]
    pub fn offset_of(&self, node: NodeId) -> u64 {
        self.offsets.lock().get(&node).copied().unwrap_or_default()
    }
}
