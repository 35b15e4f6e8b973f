//! The replication offsets that heartbeat replies carry to data nodes, for `CLUSTER SHARDS`.
//!
//! A reply carries only a limited number of offsets, so in a large cluster successive replies cycle through
//! the nodes.

use crate::planner::LastHeartbeat;
use bytes::Bytes;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;

const OFFSETS_PER_REPLY: usize = 32;

/// Returns the offsets of all nodes, from their last heartbeats.
pub(super) fn of(heartbeats: &BTreeMap<NodeId, LastHeartbeat>) -> Vec<(NodeId, u64)> {
    heartbeats
        .iter()
        .map(|(node, heartbeat)| (*node, heartbeat.position.unwrap_or_default().batch.0))
        .collect()
}

/// Returns the replication offsets to send in reply to the heartbeat with number `sequence`. Successive
/// replies cycle through `all`, a limited number at a time.
pub(super) fn share(all: &[(NodeId, u64)], sequence: u64) -> Vec<v1::Offset> {
    let turn = sequence.checked_rem(all.len().div_ceil(OFFSETS_PER_REPLY) as u64).unwrap_or_default();
    let part = all.chunks(OFFSETS_PER_REPLY).nth(turn as usize).unwrap_or_default();
    let mut ids = Bytes::from(Vec::from_iter(part.iter().map(|(node, _)| node.0)).into_flattened());
    part.iter()
        .map(|(node, offset)| v1::Offset { node: ids.split_to(node.0.len()), offset: *offset })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_replies_carry_every_offset_once() {
        assert_eq!(share(&[], 7), []);
        let all: Vec<_> = (0..100).map(|n| (NodeId([n; 20]), u64::from(n))).collect();
        let mut seen: Vec<u64> =
            (5..9).flat_map(|sequence| share(&all, sequence)).map(|it| it.offset).collect();
        seen.sort_unstable();
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
    }
}
