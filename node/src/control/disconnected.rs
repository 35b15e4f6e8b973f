//! Tracks the replicas that have missed writes while disconnected from their primary (rule
//! `wait-for-holders`).
//!
//! The meta group records them, so that such a replica is not promoted while the primary's disk has the
//! writes that it missed.

use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// The primary's record of one replica.
#[derive(Debug, Clone, Copy)]
struct Replica {
    heard: Boot,
    /// The newest batch that the replica has acknowledged.
    has: u64,
    missed_writes: bool,
}

/// The replicas of the current epoch. Updated once per heartbeat.
#[derive(Debug, Default)]
pub(super) struct Disconnected {
    replicas: BTreeMap<NodeId, Replica>,
    /// The end of the log at the previous update. A replica that has reached it has caught up.
    last: Position,
}

impl Disconnected {
    /// Updates the records, and returns the replicas that have missed writes: they lacked batches after more
    /// than `limit` without an acknowledgement, and have not caught up since. For each connected replica,
    /// `replicas` gives the time and the batch of its last acknowledgement.
    pub(super) fn look(
        &mut self,
        replicas: impl Iterator<Item = (NodeId, Option<(Boot, u64)>)>,
        last: Position,
        (now, limit): (Boot, Duration),
    ) -> Vec<NodeId> {
        let mut before = std::mem::take(&mut self.replicas);
        if self.last.epoch != last.epoch {
            before.clear();
        }
        for (node, word) in replicas {
            let mut replica =
                before.remove(&node).unwrap_or(Replica { heard: now, has: 0, missed_writes: false });
            if let Some((heard, has)) = word {
                (replica.heard, replica.has) = (replica.heard.max(heard), has);
            }
            replica.missed_writes = match now.since(replica.heard) > limit {
                true => replica.has < last.batch.0,
                false => replica.missed_writes && replica.has < self.last.batch.0,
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
    fn a_replica_misses_writes_from_a_timeout_after_its_last_word_until_it_has_caught_up() {
        let at = |second| Boot(0).after(Duration::from_secs(second));
        let mut seen = Disconnected::default();
        let mut misses = |second, (epoch, batch), has: Option<u64>| {
            let last = Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) };
            let replica = (NodeId([1; 20]), has.map(|has| (at(second), has)));
            !seen.look([replica].into_iter(), last, (at(second), Duration::from_secs(5))).is_empty()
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
    }
}
