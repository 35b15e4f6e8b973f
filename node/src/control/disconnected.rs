//! Tracks the replicas that have missed writes while disconnected from their primary, or that lag by more
//! than its backlog (rule `wait-for-holders`).
//!
//! The meta group records them, so that such a replica is not promoted while the primary's disk has the
//! writes that it missed.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// A replica has caught up once it reaches a batch within this time after the primary.
const CAUGHT_UP_LAG_MAX: Duration = Duration::from_secs(2);

/// The last acknowledgement of a connected replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LastAck {
    pub(super) at: BootInstant,
    pub(super) batch: u64,
    /// Whether only the WAL has the next batch. The replica may then lack gigabytes.
    pub(super) is_beyond_backlog: bool,
}

/// The primary's record of one replica.
#[derive(Debug, Clone, Copy)]
struct Replica {
    last_ack_at: BootInstant,
    /// The newest batch that the replica has acknowledged.
    acked_batch: u64,
    /// Set while the replica has missed writes.
    goal: Option<Goal>,
}

/// The batch that a replica must reach next, and when it was the end of the log.
#[derive(Debug, Clone, Copy)]
struct Goal {
    batch: u64,
    set_at: BootInstant,
}

/// A primary's record of which of its replicas have missed writes in the current epoch. Updated once per
/// heartbeat.
#[derive(Debug, Default)]
pub(super) struct Disconnected {
    replicas: BTreeMap<NodeId, Replica>,
    /// The end of the log at the previous update. A replica that has reached it has caught up.
    last: Position,
}

impl Disconnected {
    /// Updates the records, and returns the replicas that have missed writes: they lacked batches after more
    /// than `limit` without an acknowledgement or fell behind the backlog, and have not caught up since.
    pub(super) fn update(
        &mut self,
        replicas: impl Iterator<Item = (NodeId, Option<LastAck>)>,
        last: Position,
        now: BootInstant,
        limit: Duration,
    ) -> Vec<NodeId> {
        let mut before = std::mem::take(&mut self.replicas);
        if self.last.epoch != last.epoch {
            before.clear();
        }
        for (node, ack) in replicas {
            let mut replica =
                before.remove(&node).unwrap_or(Replica { last_ack_at: now, acked_batch: 0, goal: None });
            if let Some(ack) = ack {
                (replica.last_ack_at, replica.acked_batch) = (replica.last_ack_at.max(ack.at), ack.batch);
            }
            let next_goal = Goal { batch: last.batch.0, set_at: now };
            replica.goal = match replica.goal {
                _ if now.since(replica.last_ack_at) > limit => {
                    (replica.acked_batch < last.batch.0).then_some(next_goal)
                }
                _ if replica.acked_batch >= self.last.batch.0 => None,
                _ if ack.is_some_and(|ack| ack.is_beyond_backlog) => Some(next_goal),
                Some(goal) if replica.acked_batch >= goal.batch => {
                    (now.since(goal.set_at) > CAUGHT_UP_LAG_MAX).then_some(next_goal)
                }
                goal => goal,
            };
            self.replicas.insert(node, replica);
        }
        self.last = last;
        self.replicas.iter().filter(|(_, replica)| replica.goal.is_some()).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{BatchNumber, ShardEpoch};

    #[test]
    fn replica_is_reported_from_the_ack_timeout_until_it_catches_up() {
        let at = |second| BootInstant(0).after(Duration::from_secs(second));
        let mut seen = Disconnected::default();
        let mut misses = |second, (epoch, batch), has: Option<u64>| {
            let last = Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) };
            let replica = (
                NodeId([1; 20]),
                has.map(|has| LastAck { at: at(second), batch: has, is_beyond_backlog: batch - has > 1000 }),
            );
            !seen.update([replica].into_iter(), last, at(second), Duration::from_secs(5)).is_empty()
        };
        assert!(!misses(1, (1, 10), Some(10)));
        assert!(!misses(60, (1, 10), None), "nothing was written");
        assert!(misses(61, (1, 11), None));
        assert!(misses(62, (1, 20), Some(10)), "it is back, and has not caught up");
        assert!(!misses(63, (1, 30), Some(20)));
        assert!(!misses(64, (1, 900), Some(21)), "a connected replica only lags");
        assert!(!misses(69, (1, 901), None));
        assert!(misses(70, (1, 901), None));
        assert!(!misses(71, (2, 902), None), "a new epoch begins with a full timeout");
        assert!(misses(72, (2, 5000), Some(901)), "it is connected, but catches up from the WAL");
        assert!(misses(73, (2, 5100), Some(4900)));
        assert!(!misses(74, (2, 5200), Some(5100)));
    }

    #[test]
    fn replica_with_a_short_steady_lag_has_caught_up_after_a_break() {
        // The primary writes one batch per millisecond, and the link is down for the first 7 s.
        let is_still_reported = |lag_ms: u64| {
            let (mut records, mut reported) = (Disconnected::default(), Vec::new());
            for ms in (0..30_000).step_by(200) {
                let at = BootInstant(0).after(Duration::from_millis(ms));
                let ack = (ms > 7000).then(|| LastAck { at, batch: ms - lag_ms, is_beyond_backlog: false });
                let last = Position { epoch: ShardEpoch(1), batch: BatchNumber(ms) };
                reported =
                    records.update([(NodeId([1; 20]), ack)].into_iter(), last, at, Duration::from_secs(5));
            }
            !reported.is_empty()
        };
        assert_eq!([250, 1500, 3000].map(is_still_reported), [false, false, true]);
    }
}
