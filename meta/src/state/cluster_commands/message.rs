//! Converts a `ClusterRequest` to and from protobuf, the format used from node to meta group and in the Raft
//! log.

use super::{ClusterRequest, OpenDirection};
use bytes::Bytes;
use capstan_proto::ids::{ConfigEpoch, NodeId, ShardId};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, asked::Ask as Wire};
use capstan_proto::slot::{Slot, SlotRange};

fn out(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn runs(ranges: &[SlotRange]) -> Vec<v1::SlotRun> {
    ranges.iter().map(Into::into).collect()
}

fn ranges(runs: Vec<v1::SlotRun>) -> Result<Vec<SlotRange>, BadMessage> {
    runs.into_iter().map(TryInto::try_into).collect()
}

fn slot(number: u32) -> Result<Slot, BadMessage> {
    let slot = u16::try_from(number).ok().and_then(Slot::new);
    slot.ok_or_else(|| BadMessage::Field { field: "slot", why: format!("{number} is not a valid slot") })
}

/// Encodes a request that a client sent to `node`.
pub(in crate::state) fn write(node: NodeId, ask: &ClusterRequest) -> v1::Asked {
    let ask = match ask {
        ClusterRequest::AddSlots { ranges, new_shard } => {
            Wire::AddSlots(v1::AddedSlots { runs: runs(ranges), new_shard: out(&new_shard.0) })
        }
        ClusterRequest::DelSlots { ranges } => Wire::DelSlots(v1::SlotRuns { runs: runs(ranges) }),
        ClusterRequest::SetConfigEpoch { epoch } => Wire::ConfigEpoch(epoch.0),
        ClusterRequest::BumpEpoch => Wire::BumpEpoch(v1::Nothing {}),
        ClusterRequest::Meet { peer, new_shards: [mine, theirs] } => Wire::Meet(v1::Met {
            peer: out(&peer.0),
            new_shard: out(&mine.0),
            peers_new_shard: out(&theirs.0),
        }),
        ClusterRequest::Forget { node } => Wire::Forget(out(&node.0)),
        ClusterRequest::Reset => Wire::Reset(v1::Nothing {}),
        ClusterRequest::Open { slot, side } => {
            let (migrating_to, importing_from) = match side {
                None => (None, None),
                Some(OpenDirection::Migrating { to }) => (Some(out(&to.0)), None),
                Some(OpenDirection::Importing { from }) => (None, Some(out(&from.0))),
            };
            Wire::Open(v1::OpenedSlot { slot: slot.number().into(), migrating_to, importing_from })
        }
        ClusterRequest::Keep { ranges } => Wire::Keep(v1::SlotRuns { runs: runs(ranges) }),
        ClusterRequest::RaiseFloor(floor) => Wire::RaiseFloor(floor.into()),
        ClusterRequest::Own { slot, owner } => {
            Wire::Own(v1::OwnedSlot { slot: slot.number().into(), owner: out(&owner.0) })
        }
    };
    v1::Asked { node: out(&node.0), ask: Some(ask) }
}

/// Decodes a request, and returns it with the node that received it.
pub(crate) fn read(asked: v1::Asked) -> Result<(NodeId, ClusterRequest), BadMessage> {
    let ask = match asked.ask.ok_or(BadMessage::Missing("a request that this version knows"))? {
        Wire::AddSlots(v1::AddedSlots { runs, new_shard }) => {
            ClusterRequest::AddSlots { ranges: ranges(runs)?, new_shard: ShardId::from_slice(&new_shard)? }
        }
        Wire::DelSlots(v1::SlotRuns { runs }) => ClusterRequest::DelSlots { ranges: ranges(runs)? },
        Wire::ConfigEpoch(epoch) => ClusterRequest::SetConfigEpoch { epoch: ConfigEpoch(epoch) },
        Wire::BumpEpoch(v1::Nothing {}) => ClusterRequest::BumpEpoch,
        Wire::Meet(v1::Met { peer, new_shard, peers_new_shard }) => ClusterRequest::Meet {
            peer: NodeId::from_slice(&peer)?,
            new_shards: [ShardId::from_slice(&new_shard)?, ShardId::from_slice(&peers_new_shard)?],
        },
        Wire::Forget(node) => ClusterRequest::Forget { node: NodeId::from_slice(&node)? },
        Wire::Reset(v1::Nothing {}) => ClusterRequest::Reset,
        Wire::Open(v1::OpenedSlot { slot: number, migrating_to, importing_from }) => {
            let side = match (migrating_to, importing_from) {
                (Some(to), _) => Some(OpenDirection::Migrating { to: NodeId::from_slice(&to)? }),
                (None, Some(from)) => Some(OpenDirection::Importing { from: NodeId::from_slice(&from)? }),
                (None, None) => None,
            };
            ClusterRequest::Open { slot: slot(number)?, side }
        }
        Wire::Keep(v1::SlotRuns { runs }) => ClusterRequest::Keep { ranges: ranges(runs)? },
        Wire::RaiseFloor(floor) => ClusterRequest::RaiseFloor(floor.try_into()?),
        Wire::Own(v1::OwnedSlot { slot: number, owner }) => {
            ClusterRequest::Own { slot: slot(number)?, owner: NodeId::from_slice(&owner)? }
        }
    };
    Ok((NodeId::from_slice(&asked.node)?, ask))
}
