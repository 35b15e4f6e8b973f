//! Records up to which position each primary with a WAL has acknowledged writes (rule `wait-for-holders`).
//!
//! A WAL that is put back from a disk snapshot looks intact to its node. Only a position that the primary has
//! reported since the snapshot shows what is missing, and a new meta leader has received no such report. So the
//! leader commits the positions from time to time. They are no part of the topology: nodes are not told of them,
//! and they do not raise the version.

use super::State;
use super::change::Change;
use super::outcome::Done;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;

/// For each shard, a position up to which its primary has acknowledged all writes.
pub type AcknowledgedPositions = BTreeMap<ShardId, Position>;

/// Raises the recorded positions to `reported`. Drops the positions of shards that are gone, and of epochs that have not
/// begun.
pub(super) fn record(state: &State, reported: &AcknowledgedPositions) -> Change {
    let is_valid = |(shard, position): &(&ShardId, &Position)| {
        state.topology.shards.get(shard).is_some_and(|row| row.epoch >= position.epoch)
    };
    let mut positions = AcknowledgedPositions::new();
    for (shard, position) in state.acknowledged.iter().chain(reported).filter(is_valid) {
        let recorded = positions.entry(*shard).or_default();
        *recorded = (*recorded).max(*position);
    }
    Change { acknowledged: Some(positions), ..Change::nothing(Done::Updated) }
}

pub(super) fn to_message(positions: &AcknowledgedPositions) -> v1::AcknowledgedPositions {
    let shards = positions.iter().map(|(shard, position)| v1::ShardPosition {
        shard: shard.0.to_vec().into(),
        position: Some(position.into()),
    });
    v1::AcknowledgedPositions { shards: shards.collect() }
}

pub(super) fn from_message(message: v1::AcknowledgedPositions) -> Result<AcknowledgedPositions, BadMessage> {
    let read_shard = |entry: v1::ShardPosition| {
        let position = entry.position.ok_or(BadMessage::Missing("position"))?.try_into()?;
        Ok((ShardId::from_slice(&entry.shard)?, position))
    };
    message.shards.into_iter().map(read_shard).collect()
}
