//! Limits how often a drained primary is asked to hand over. It does no I/O.
//!
//! Each attempt pauses the shard's clients, and if the candidate cannot catch up, it pauses them for the
//! whole `hold-limit` in vain. An attempt therefore begins only when the candidate has reached a recent
//! position of the primary, and the backoff doubles after each failed attempt. Comparing the latest positions
//! would not work: they arrive in separate heartbeats, so in a busy shard the candidate would always seem
//! behind.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::topology::{ShardRow, Topology};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often a node's log position is sampled. A drained primary fails over only to a replica that has
/// reached the primary's position of one to two intervals ago.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The backoff after the first failed attempt to fail over a drained primary.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
/// The longest backoff between attempts to fail over a drained primary. Each attempt adds three events to the
/// history, which at this rate still covers weeks.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The last two sampled positions of a node, and the time of the latest sample.
#[derive(Debug, Clone, Copy, Default)]
struct PositionSamples {
    before: Position,
    last: Position,
    at: BootInstant,
}

/// The failed attempts at a planned failover in one epoch of a shard, and the earliest time of the next
/// attempt.
#[derive(Debug, Clone, Copy)]
struct FailedAttempts {
    epoch: ShardEpoch,
    failed: u32,
    not_before: BootInstant,
}

/// Decides when a drained primary may next try a planned failover, from each node's recent log positions and
/// each shard's failed attempts.
#[derive(Debug, Default)]
pub(super) struct Drains {
    samples: BTreeMap<NodeId, PositionSamples>,
    tries: BTreeMap<ShardId, FailedAttempts>,
}

impl Drains {
    /// Records the log position that a node has reported.
    pub(super) fn record_position(&mut self, node: NodeId, position: Position, now: BootInstant) {
        let marks = self.samples.entry(node).or_default();
        if now.since(marks.at) >= SAMPLE_INTERVAL {
            *marks = PositionSamples { before: marks.last, last: position, at: now };
        }
    }

    /// Records that a planned failover of `shard` ended without a promotion.
    pub(super) fn failed(&mut self, shard: &ShardRow, now: BootInstant) {
        let known = self.tries.get(&shard.id).filter(|tries| tries.epoch == shard.epoch);
        let failed = known.map_or(0, |tries| tries.failed);
        let pause = BACKOFF_MIN.saturating_mul(1 << failed.min(16)).min(BACKOFF_MAX);
        let tries = FailedAttempts { epoch: shard.epoch, failed: failed + 1, not_before: now.after(pause) };
        self.tries.insert(shard.id, tries);
    }

    /// Returns whether a planned failover may begin now: the replica's position, `candidate`, has reached a
    /// recent position of the primary, and the backoff after any failed attempt is over.
    pub(super) fn may_begin(&self, shard: &ShardRow, candidate: Position, now: BootInstant) -> bool {
        let waits = self.tries.get(&shard.id).filter(|tries| tries.epoch == shard.epoch);
        let before = self.samples.get(&shard.primary).map(|marks| marks.before).unwrap_or_default();
        candidate >= before && waits.is_none_or(|tries| tries.not_before <= now)
    }

    /// Removes the entries of nodes and shards that no longer exist.
    pub(super) fn tidy(&mut self, topology: &Topology) {
        self.samples.retain(|node, _| topology.nodes.contains_key(node));
        self.tries.retain(|shard, _| topology.shards.contains_key(shard));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, Scene, at};

    fn ms(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    #[test]
    fn candidate_at_a_recent_primary_position_may_take_over() {
        let (mut drains, mut scene) = (Drains::default(), Scene::new(&[]));
        // 1000 batches per second, reported twice per second.
        (0..20).for_each(|n| drains.record_position(PRIMARY, at(4, 500 * n), ms(10_000 + 500 * n)));
        let mut near = |batch| drains.may_begin(scene.shard(), at(4, batch), ms(19_500));
        assert!(near(9_500) && near(9_000), "it was heard half a second before");
    }

    #[test]
    fn no_attempt_begins_for_a_lagging_candidate() {
        let (mut drains, mut scene) = (Drains::default(), Scene::new(&[]));
        (0..20).for_each(|n| drains.record_position(PRIMARY, at(4, 500 * n), ms(10_000 + 500 * n)));
        assert!(!drains.may_begin(scene.shard(), at(4, 5_000), ms(19_500)));
        assert!(!drains.may_begin(scene.shard(), Position::default(), ms(19_500)));
    }

    #[test]
    fn backoff_doubles_after_each_failed_attempt_until_the_next_epoch() {
        let (mut drains, mut scene) = (Drains::default(), Scene::new(&[]));
        let (mut now, mut tries) = (ms(0), 0);
        while now < ms(3_600_000) {
            if drains.may_begin(scene.shard(), at(4, 0), now) {
                tries += 1;
                drains.failed(scene.shard(), now);
            }
            now = now.after(Duration::from_millis(100));
        }
        assert!((15..25).contains(&tries), "{tries} in an hour");
        scene.shard().epoch = scene.shard().epoch.next();
        assert!(drains.may_begin(scene.shard(), at(4, 0), now));
    }
}
