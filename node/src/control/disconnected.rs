//! Which replicas a primary has gone on without (rule `wait-for-holders`). Pure.
//!
//! The meta group records them, so that such a replica does not take over while the primary's disk has what it missed.

use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the primary knows of one replica.
#[derive(Debug, Clone, Copy)]
struct Replica {
    heard: Boot,
    /// The newest batch that it has reported.
    has: u64,
    missed_writes: bool,
}

/// The replicas of one epoch, looked at once a heartbeat.
#[derive(Debug, Default)]
pub(super) struct Disconnected {
    replicas: BTreeMap<NodeId, Replica>,
    /// Where the log ended at the last look: a replica that has come so far has caught up.
    last: Position,
}

impl Disconnected {
    /// The replicas that were not heard for `limit`, lack batches, and have not caught up since. A connected one comes with
    /// the time of its last acknowledgement and the batch that this named.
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
