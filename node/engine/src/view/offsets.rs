//! The replication offsets of other nodes, as heartbeat replies bring them. Only `CLUSTER SHARDS` reads them.

use super::View;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One table for all views of a node: offsets change without a new version of the cluster state.
pub(super) type Offsets = Arc<Mutex<BTreeMap<NodeId, u64>>>;

impl View {
    /// Takes the offsets of a heartbeat reply. Nodes that are not in the topology are left out, which bounds the table.
    pub fn note_offsets(&self, heard: &[v1::Offset]) {
        let nodes = &self.topology.nodes;
        let mut offsets = self.offsets.lock();
        offsets.extend(heard.iter().filter_map(|it| Some((NodeId::from_slice(&it.node).ok()?, it.offset))));
        if offsets.len() > nodes.len() {
            offsets.retain(|node, _| nodes.contains_key(node));
        }
    }

    /// The last offset that was heard of a node; 0 if none was.
    #[must_use]
    pub fn offset_of(&self, node: NodeId) -> u64 {
        self.offsets.lock().get(&node).copied().unwrap_or_default()
    }
}
