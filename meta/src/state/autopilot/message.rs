//! The protobuf forms of autopilot's commands.

use super::{Action, AutopilotChange, AutopilotStep};
use crate::state::MigrationRequest;
use bytes::Bytes;
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationKind;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, autopilot_step::Action as Wire};
use std::time::Duration;

fn id_bytes(id: [u8; 20]) -> Bytes {
    Bytes::copy_from_slice(&id)
}

impl From<&AutopilotChange> for v1::AutopilotChange {
    fn from(change: &AutopilotChange) -> Self {
        Self {
            switch: change.switch.into(),
            shards: change.shards,
            replicas: change.replicas,
            meta_servers: change.meta_servers,
            replace_after_ms: change
                .replace_after
                .map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX)),
            retiring: (change.retiring.as_ref()).map(|nodes| v1::RetiringNodes {
                nodes: nodes.iter().map(|node| id_bytes(node.0)).collect(),
            }),
            balance: change.balance.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::AutopilotChange> for AutopilotChange {
    type Error = BadMessage;

    fn try_from(wire: v1::AutopilotChange) -> Result<Self, BadMessage> {
        let nodes =
            |list: v1::RetiringNodes| list.nodes.iter().map(|node| NodeId::from_slice(node)).collect();
        Ok(Self {
            switch: wire
                .switch
                .try_into()
                .map_err(|_| BadMessage::Missing("a switch that this version knows"))?,
            shards: wire.shards,
            replicas: wire.replicas,
            meta_servers: wire.meta_servers,
            replace_after: wire.replace_after_ms.map(Duration::from_millis),
            retiring: wire.retiring.map(nodes).transpose()?,
            balance: wire.balance.map(TryInto::try_into).transpose()?,
        })
    }
}

impl From<&AutopilotStep> for v1::AutopilotStep {
    fn from(step: &AutopilotStep) -> Self {
        let action = match &step.action {
            Action::CreateShard { node } => Wire::CreateShard(id_bytes(node.0)),
            Action::AssignSlots { shards } => Wire::AssignSlots(v1::ShardList {
                shards: shards.iter().map(|shard| id_bytes(shard.0)).collect(),
            }),
            Action::AddReplica { node, shard } => {
                Wire::AddReplica(v1::ReplicateVerb { node: id_bytes(node.0), shard: id_bytes(shard.0) })
            }
            Action::RemoveNode { node, shard, epoch } => Wire::RemoveNode(v1::NodeRemoval {
                node: id_bytes(node.0),
                shard: id_bytes(shard.0),
                epoch: epoch.0,
            }),
            Action::HandOver { shard, candidate, epoch, last_attempt } => Wire::HandOver(v1::ShardHandOver {
                shard: id_bytes(shard.0),
                candidate: id_bytes(candidate.0),
                epoch: epoch.0,
                last_attempt: last_attempt.0,
            }),
            Action::MoveSlots { source, target, slots } => {
                let (target, slots, way) = (Some(*target), slots.clone(), MigrationKind::Copied);
                Wire::MoveSlots(
                    (&MigrationRequest { source: *source, target, slots, way, forbids_eviction: true })
                        .into(),
                )
            }
            Action::CancelMove { migration } => Wire::CancelMove(migration.into()),
            Action::EndRebalance => Wire::EndRebalance(v1::Nothing {}),
            Action::Forget { node, incarnation } => {
                Wire::Forget(v1::EvictVerb { node: id_bytes(node.0), incarnation: Some(incarnation.into()) })
            }
            Action::Record { what } => Wire::Record(what.clone()),
            Action::Pause => Wire::Pause(v1::Nothing {}),
        };
        Self { revision: step.revision, why: step.why.clone(), action: Some(action) }
    }
}

impl TryFrom<v1::AutopilotStep> for AutopilotStep {
    type Error = BadMessage;

    fn try_from(wire: v1::AutopilotStep) -> Result<Self, BadMessage> {
        let action = match wire.action.ok_or(BadMessage::Missing("an action that this version knows"))? {
            Wire::CreateShard(node) => Action::CreateShard { node: NodeId::from_slice(&node)? },
            Wire::AssignSlots(list) => Action::AssignSlots {
                shards: list
                    .shards
                    .iter()
                    .map(|shard| ShardId::from_slice(shard))
                    .collect::<Result<_, _>>()?,
            },
            Wire::AddReplica(v1::ReplicateVerb { node, shard }) => {
                Action::AddReplica { node: NodeId::from_slice(&node)?, shard: ShardId::from_slice(&shard)? }
            }
            Wire::RemoveNode(v1::NodeRemoval { node, shard, epoch }) => Action::RemoveNode {
                node: NodeId::from_slice(&node)?,
                shard: ShardId::from_slice(&shard)?,
                epoch: ShardEpoch(epoch),
            },
            Wire::HandOver(v1::ShardHandOver { shard, candidate, epoch, last_attempt }) => Action::HandOver {
                shard: ShardId::from_slice(&shard)?,
                candidate: NodeId::from_slice(&candidate)?,
                epoch: ShardEpoch(epoch),
                last_attempt: AttemptId(last_attempt),
            },
            Wire::MoveSlots(migration) => {
                let MigrationRequest { source, target, slots, .. } = migration.try_into()?;
                Action::MoveSlots { source, target: target.ok_or(BadMessage::Missing("target"))?, slots }
            }
            Wire::CancelMove(migration) => Action::CancelMove { migration: migration.try_into()? },
            Wire::EndRebalance(_) => Action::EndRebalance,
            Wire::Forget(v1::EvictVerb { node, incarnation }) => Action::Forget {
                node: NodeId::from_slice(&node)?,
                incarnation: incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?,
            },
            Wire::Record(what) => Action::Record { what },
            Wire::Pause(_) => Action::Pause,
        };
        Ok(Self { revision: wire.revision, action, why: wire.why })
    }
}
