//! Tracks the replicas that have missed writes while disconnected from their primary, or that lag by more
//! than its backlog (rule `wait-for-holders`).
//!
//! The meta group records them, so that such a replica is not promoted while the primary's disk has the
//! writes that it missed.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Position};
use std::collections::BTreeMap;
use std::time::Duration;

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
    missed_writes: bool,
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
        (now, limit): (BootInstant, Duration),
    ) -> Vec<NodeId> {
        let mut before = std::mem::take(&mut self.replicas);
        if self.last.epoch != last.epoch {
            before.clear();
        }
        for (node, ack) in replicas {
            let mut replica = before.remove(&node).unwrap_or(Replica {
                last_ack_at: now,
                acked_batch: 0,
                missed_writes: false,
            });
            if let Some(ack) = ack {
                (replica.last_ack_at, replica.acked_batch) = (replica.last_ack_at.max(ack.at), ack.batch);
                replica.missed_writes |= ack.is_beyond_backlog;
            }
            replica.missed_writes = match now.since(replica.last_ack_at) > limit {
                true => replica.acked_batch < last.batch.0,
                false => replica.missed_writes && replica.acked_batch < self.last.batch.0,
            };
            self.replicas.insert(node, replica);
        }
        self.last = last;
        self.replicas.iter().filter(|(_, replica)| replica.missed_writes).map(|(node, _)| *node).collect()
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
            !seen.update([replica].into_iter(), last, (at(second), Duration::from_secs(5))).is_empty()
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
}
