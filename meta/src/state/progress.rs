//! Records how far each primary with a WAL has written (rule `wait-for-holders`).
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

/// A position that the primary of each shard has reached.
pub type Progress = BTreeMap<ShardId, Position>;

/// Raises the recorded positions to `reported`. Drops every position that is not of its shard's current epoch.
pub(super) fn record(state: &State, reported: &Progress) -> Change {
    let mut progress = state.progress.clone();
    let is_current = |shard: &ShardId, position: &Position| {
        state.topology.shards.get(shard).is_some_and(|row| row.epoch == position.epoch)
    };
    progress.retain(|shard, position| is_current(shard, position));
    for (shard, position) in reported.iter().filter(|(shard, position)| is_current(shard, position)) {
        let recorded = progress.entry(*shard).or_default();
        *recorded = (*recorded).max(*position);
    }
    Change { progress: Some(progress), ..Change::nothing(Done::Updated) }
}

pub(super) fn write(progress: &Progress) -> v1::Progress {
    let shards = progress.iter().map(|(shard, position)| v1::ShardProgress {
        shard: shard.0.to_vec().into(),
        position: Some(position.into()),
    });
    v1::Progress { shards: shards.collect() }
}

pub(super) fn read(message: v1::Progress) -> Result<Progress, BadMessage> {
    let read_shard = |entry: v1::ShardProgress| {
        let position = entry.position.ok_or(BadMessage::Missing("position"))?.try_into()?;
        Ok((ShardId::from_slice(&entry.shard)?, position))
    };
    message.shards.into_iter().map(read_shard).collect()
}
