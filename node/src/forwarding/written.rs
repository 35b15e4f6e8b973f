//! Where a gateway client's writes are in the logs of their shards, for WAIT and WAITAOF. It does no I/O.

use capstan_proto::ids::{BatchNumber, Position, ShardEpoch, ShardId};

/// Maximum number of epochs of one shard whose writes are remembered.
const EPOCHS_MAX: usize = 16;
/// A position that no log has, so that a wait for it answers 0.
const LOST: Position = Position { epoch: ShardEpoch(u64::MAX), batch: BatchNumber(u64::MAX) };

/// The newest write in each epoch of each shard, oldest epoch first. A write in a later epoch says nothing about an
/// earlier one, which the failover between them may have lost.
#[derive(Debug, Default)]
pub(crate) struct WrittenPositions(Vec<EpochWrites>);

#[derive(Debug)]
struct EpochWrites {
    shard: ShardId,
    newest: Position,
    /// Whether a wait has reported on these writes.
    is_awaited: bool,
    /// Whether a wait has reported on these writes since their epoch ended.
    is_reported: bool,
}

impl WrittenPositions {
    /// Records a write. This forgets the reported writes of earlier epochs. If a failover has lost them, every later
    /// wait would otherwise answer 0.
    pub(crate) fn record(&mut self, shard: ShardId, position: Position) {
        self.0.retain(|writes| !writes.is_reported);
        let is_same_epoch = |it: &&mut EpochWrites| it.shard == shard && it.newest.epoch == position.epoch;
        if let Some(writes) = self.0.iter_mut().find(is_same_epoch) {
            (writes.newest, writes.is_awaited) = (writes.newest.max(position), false);
            return;
        }
        let of_shard = Vec::from_iter((0..self.0.len()).filter(|at| self.0[*at].shard == shard));
        if of_shard.len() >= EPOCHS_MAX {
            // No log has this batch, so the forgotten writes count as lost.
            self.0[of_shard[1]].newest.batch = BatchNumber(u64::MAX);
            self.0.remove(of_shard[0]);
        }
        self.0.push(EpochWrites { shard, newest: position, is_awaited: false, is_reported: false });
    }

    /// Returns the positions to wait for, and their shards. A shard that no longer `exists` may have been lost with
    /// its data, so writes to it that no wait has covered give [`LOST`], which any primary can answer.
    pub(crate) fn for_wait(&mut self, exists: impl Fn(ShardId) -> bool) -> Vec<(Option<ShardId>, Position)> {
        self.0.retain(|writes| exists(writes.shard) || !writes.is_awaited);
        let position_of =
            |it: &EpochWrites| if exists(it.shard) { (Some(it.shard), it.newest) } else { (None, LOST) };
        self.0.iter().map(position_of).collect()
    }

    /// Records that a wait has answered with a count. `epoch_of` returns a shard's epoch from before that wait.
    pub(crate) fn note_reported(&mut self, epoch_of: impl Fn(ShardId) -> Option<ShardEpoch>) {
        for writes in &mut self.0 {
            writes.is_awaited = true;
            writes.is_reported = epoch_of(writes.shard) > Some(writes.newest.epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId([1; 20]);

    const fn in_epoch(epoch: u64) -> Position {
        Position { epoch: ShardEpoch(epoch), batch: BatchNumber(7) }
    }

    #[test]
    fn write_before_a_failover_is_awaited_until_it_was_reported_and_the_client_writes_again() {
        let mut written = WrittenPositions::default();
        for epoch in [1, 2, 2] {
            written.record(SHARD, in_epoch(epoch));
            assert_eq!(written.for_wait(|_| true)[0], (Some(SHARD), in_epoch(1)));
        }
        written.note_reported(|_| Some(ShardEpoch(2)));
        assert_eq!(written.for_wait(|_| true), [(Some(SHARD), in_epoch(1)), (Some(SHARD), in_epoch(2))]);
        written.record(SHARD, in_epoch(2));
        assert_eq!(written.for_wait(|_| true), [(Some(SHARD), in_epoch(2))]);
    }

    #[test]
    fn write_to_a_removed_shard_counts_as_lost_until_a_wait_has_covered_it() {
        let mut written = WrittenPositions::default();
        written.record(SHARD, in_epoch(1));
        assert_eq!(written.for_wait(|_| false), [(None, LOST)]);
        written.note_reported(|_| None);
        assert_eq!(written.for_wait(|_| false), []);
    }

    #[test]
    fn writes_of_too_many_epochs_count_as_lost() {
        let mut written = WrittenPositions::default();
        (1..100).for_each(|epoch| written.record(SHARD, in_epoch(epoch)));
        let positions = written.for_wait(|_| true);
        assert_eq!((positions.len(), positions[0].1.batch), (EPOCHS_MAX, BatchNumber(u64::MAX)));
    }
}
