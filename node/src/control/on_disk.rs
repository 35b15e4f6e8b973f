//! Builds the part of a heartbeat that describes this node's WAL: whether it is loaded, which shard it
//! belongs to, whether it accepts writes, and how far a replica may lag and still be promoted at once.

use super::disconnected::LastAck;
use super::incarnation::IncarnationContext;
use bytes::Bytes;
use capstan_node_engine::config::Key;
use capstan_proto::ids::{BatchNumber, NodeId, Position};
use capstan_proto::rpc::v1;
use capstan_proto::settings::FAILOVER_MAX_LOSS;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of a reported error text. The meta group accepts no more.
const ERROR_TEXT_BYTES_MAX: usize = 512;
/// How long heartbeats report this node's disk as slow after it last stalled while a replica's disk was ahead
/// of it. This keeps two nodes that stall in turn from passing their shard back and forth.
const SUSPECT_FOR: Duration = Duration::from_secs(60);
/// A replica's heartbeat sets `astray` once its link to the primary has been down for this many failure
/// timeouts. That is longer than a failover takes, including the primary's lease, a meta election and the
/// new leader's grace period.
const ASTRAY_AFTER_TIMEOUTS: u32 = 3;
/// The approximate number of samples that cover the last `failover-max-loss` bytes of the log.
const GROWTH_SAMPLES: u64 = 64;

/// Samples of the log's growth in one epoch: a position, and the total bytes logged up to it. They convert
/// `failover-max-loss`, which counts bytes, to a position, which counts batches.
#[derive(Debug, Default)]
pub(super) struct LogGrowth(VecDeque<(Position, u64)>);

impl LogGrowth {
    /// Records the log's current position and size. Returns the number of the oldest batch that is followed
    /// by at most `max_loss` bytes, or 0 if the samples do not reach back that far. Batches between two
    /// samples are assumed to be of equal size.
    fn oldest_batch_within(&mut self, now @ (last, bytes): (Position, u64), max_loss: u64) -> u64 {
        let (marks, edge) = (&mut self.0, bytes.saturating_sub(max_loss));
        marks.retain(|mark| mark.0.epoch == last.epoch && mark.0 <= last && mark.1 <= bytes);
        if marks.back().is_none_or(|mark| bytes - mark.1 > max_loss / GROWTH_SAMPLES) {
            marks.push_back(now);
        }
        while marks.get(1).is_some_and(|mark| mark.1 <= edge) {
            marks.pop_front();
        }
        let Some(from) = marks.front().filter(|mark| mark.1 <= edge) else { return 0 };
        let to = marks.get(1).unwrap_or(&now);
        let share = (edge - from.1) as f64 / (to.1 - from.1).max(1) as f64;
        from.0.batch.0 + (share * (to.0.batch.0 - from.0.batch.0) as f64).ceil() as u64
    }
}

fn truncate_error(why: Option<&String>) -> String {
    let letters = why.into_iter().flat_map(|why| why.char_indices());
    letters
        .take_while(|(at, letter)| at + letter.len_utf8() <= ERROR_TEXT_BYTES_MAX)
        .map(|(_, letter)| letter)
        .collect()
}

/// Returns the state of the WAL for a heartbeat, or `None` if the WAL is off.
///
/// Call this before reading the log position, so that a node that reports loading as finished also reports
/// the position that it loaded.
pub(super) fn disk_log_report(incarnation: &IncarnationContext) -> Option<v1::DiskLog> {
    let (core, journal) = (&incarnation.core, incarnation.core.engine.log.wal());
    if !core.services.disk.is_open() {
        let loading = v1::DiskLog {
            loading: true,
            trouble: truncate_error(core.services.disk.unreadable.get()),
            ..v1::DiskLog::default()
        };
        return (core.engine.config.number(Key::Appendonly) != 0).then_some(loading);
    }
    let grown = journal.is_on().then(|| core.engine.log.last_and_total_bytes())?;
    let shard = core.engine.log_shard().filter(|_| grown.0 != Position::default());
    let link = core.services.replication.link();
    let down = link.down_since.filter(|_| !link.up).map(|since| core.engine.now().since(since));
    // A planned stop must lose nothing, so a replica that lacks any batch waits for this node's disk.
    let max_loss = match core.engine.stopping.is_requested() {
        true => 0,
        false => core.engine.topology().setting_number(FAILOVER_MAX_LOSS),
    };
    let (outrun_by, outrun_at) = journal.outrun();
    let log = &core.engine.log;
    let acknowledged = Position { epoch: log.primary_epoch(), batch: BatchNumber(log.reply_gate()) };
    // The batch that opens an epoch has no write, and may pass the gate before a strict primary waits for its replicas.
    let previous = Position { batch: BatchNumber(acknowledged.batch.0.saturating_sub(1)), ..acknowledged };
    Some(v1::DiskLog {
        acknowledged: (acknowledged.epoch.0 != 0 && log.has_prefix(previous)).then(|| (&acknowledged).into()),
        stale: core.services.disk.recovered().is_some_and(|recovered| recovered.stale),
        basing: journal.gate() == 0,
        astray: down.is_some_and(|down| down > ASTRAY_AFTER_TIMEOUTS * incarnation.failure_timeout()),
        loading: false,
        shard: shard.map(|shard| Bytes::copy_from_slice(&shard.0)).unwrap_or_default(),
        intact: core.services.disk.recovered().is_some_and(|recovered| recovered.complete),
        trouble: truncate_error(journal.disk_failure().as_ref()),
        near: incarnation.log_growth.lock().oldest_batch_within(grown, max_loss),
        outrun_by: outrun_by.iter().map(|node| Bytes::copy_from_slice(&node.0)).collect(),
        was_outrun: outrun_at.is_some_and(|at| core.engine.now().since(at) < SUSPECT_FOR),
        disconnected: disconnected(incarnation, grown.0),
    })
}

fn disconnected(incarnation: &IncarnationContext, last: Position) -> Vec<Bytes> {
    let (topology, followers) = (incarnation.core.engine.topology(), incarnation.core.engine.log.followers());
    let last_ack = |node: &NodeId| {
        let of_node = followers.iter().filter(|follower| follower.node == *node);
        let heard = |last_ack| incarnation.core.services.replication.last_heard(*node, last_ack);
        (
            *node,
            of_node
                .filter_map(|it| {
                    Some(LastAck {
                        at: heard(it.last_ack?),
                        batch: it.acked.max(it.applied),
                        is_beyond_backlog: it.is_beyond_backlog,
                    })
                })
                .max(),
        )
    };
    let replicas =
        topology.led_by(incarnation.node).into_iter().flat_map(|shard| &shard.replicas).map(last_ack);
    let found = incarnation.disconnected.lock().update(
        replicas,
        last,
        incarnation.core.engine.now(),
        incarnation.failure_timeout(),
    );
    found.iter().map(|node| Bytes::copy_from_slice(&node.0)).collect()
}

/// Triggers a heartbeat when loading ends, and whenever the disk's health changes.
pub(super) async fn run(incarnation: Arc<IncarnationContext>) {
    let mut health = incarnation.core.engine.log.wal().health();
    health.mark_changed();
    while health.changed().await.is_ok() {
        incarnation.heartbeat_now.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{BatchNumber, ShardEpoch};

    #[test]
    fn oldest_promotable_batch_lags_by_at_most_the_loss_limit() {
        let at =
            |epoch, batch| (Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }, 100 * batch);
        let mut marks = LogGrowth::default();
        for batch in (1..5000).chain([9096, 9096]) {
            let near = marks.oldest_batch_within(at(1, batch), 102_400);
            assert!(near.abs_diff(batch.saturating_sub(1024)) <= 1, "{near} at {batch}");
            assert!(marks.0.len() as u64 <= GROWTH_SAMPLES + 2);
        }
        assert_eq!(
            marks.oldest_batch_within(at(2, 9097), 102_400),
            0,
            "whoever has caught up with a new primary is near"
        );
        assert_eq!(marks.oldest_batch_within(at(2, 9099), 0), 9099);
    }
}
