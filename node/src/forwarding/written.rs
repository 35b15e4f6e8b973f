//! Where a gateway client's writes are in the logs of their shards, for WAIT and WAITAOF. It does no I/O.

use capstan_proto::ids::{Position, ShardEpoch, ShardId};

#[derive(Debug, Default)]
pub(crate) struct WrittenPositions(Vec<ShardWrites>);

#[derive(Debug)]
struct ShardWrites {
    shard: ShardId,
    newest: Position,
    /// Whether a wait has reported on these writes since their shard failed over.
    is_reported: bool,
}

impl WrittenPositions {
    /// Records a write. This forgets the reported writes of earlier epochs. If a failover has lost them, every later
    /// wait would otherwise answer 0, unless the client happened to write to the same shard again.
    pub(crate) fn record(&mut self, shard: ShardId, position: Position) {
        self.0.retain(|writes| !writes.is_reported);
        match self.0.iter_mut().find(|writes| writes.shard == shard) {
            Some(writes) => writes.newest = writes.newest.max(position),
            None => self.0.push(ShardWrites { shard, newest: position, is_reported: false }),
        }
    }

    /// Returns the positions to wait for. `epoch_of` returns `None` for a shard that has been removed, after its
    /// keys have reached the replicas of other shards.
    pub(super) fn for_wait(
        &mut self,
        epoch_of: impl Fn(ShardId) -> Option<ShardEpoch>,
    ) -> Vec<(ShardId, Position)> {
        self.0.retain_mut(|writes| {
            let epoch = epoch_of(writes.shard);
            writes.is_reported = epoch > Some(writes.newest.epoch);
            epoch.is_some()
        });
        self.0.iter().map(|writes| (writes.shard, writes.newest)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::BatchNumber;

    #[test]
    fn write_before_a_failover_is_awaited_until_it_was_reported_and_the_client_writes_again() {
        let (failed_over, other) = (ShardId([1; 20]), ShardId([2; 20]));
        let position = Position { epoch: ShardEpoch(1), batch: BatchNumber(7) };
        let epoch_of = |shard| Some(ShardEpoch(if shard == failed_over { 2 } else { 1 }));
        let mut written = WrittenPositions::default();
        written.record(failed_over, position);
        written.record(other, position);
        for _ in 0..2 {
            assert_eq!(written.for_wait(epoch_of), [(failed_over, position), (other, position)]);
        }
        written.record(other, position);
        assert_eq!(written.for_wait(epoch_of), [(other, position)]);
    }
}
