//! The watermark: the part of a primary's log that an ordinary failover or restart cannot undo (rule
//! `send-below-watermark`).
//!
//! Unlike a migration, this does not wait for a replica that is unreachable or has missed writes. One lost host
//! would otherwise stop the standby. If such a replica is promoted after all, the bookmark's position is not in
//! its log, and the standby copies the slots again.

use crate::engine::Engine;
use crate::log::Log;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::topology::Topology;
use std::time::Duration;

/// How often the wait for replicas reads the cluster state again, in case a replica has stopped or left.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until every replica of `shard` that could be promoted has `batch` or, without such a replica, until
/// the disk has it.
pub(super) async fn until_safe(engine: &Engine, shard: ShardId, batch: u64) {
    loop {
        let acked = engine.log.until_acked(batch, |log| count_copies(log, &engine.topology(), shard, batch));
        match tokio::time::timeout(POLL_INTERVAL, acked).await {
            Ok(0) => break,
            Ok(_) => return,
            Err(_) => {}
        }
    }
    engine.log.wal().until_durable(batch).await;
}

/// Returns the number of replicas that could be promoted, or `None` if one of them lacks `batch`.
fn count_copies(log: &Log, topology: &Topology, shard: ShardId, batch: u64) -> Option<usize> {
    log.is_sent(batch).then_some(())?;
    let followers = log.followers();
    let replicas: &[NodeId] = topology.shards.get(&shard).map(|row| &row.replicas[..]).unwrap_or_default();
    let mut copies = 0;
    for row in replicas.iter().filter_map(|id| topology.nodes.get(id)).filter(|row| !row.is_failed()) {
        let follower = followers.iter().find(|it| (it.node, it.incarnation) == (row.id, row.incarnation));
        if row.is_recorded_in_sync() || follower.is_some_and(|it| it.is_streaming) {
            follower.filter(|it| it.acked.max(it.applied) >= batch)?;
            copies += 1;
        }
    }
    Some(copies)
}
