//! Where a gateway client's writes are in the logs of their shards, for WAIT and WAITAOF. It does no I/O.

use crate::gateway::frames;
use capstan_node_resp::numbers::text::parse_int;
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
    reported: Reported,
}

/// What the client has been told about some writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reported {
    Unconfirmed,
    /// The last wait has found the copies that it asked for.
    Confirmed,
    /// Like `Confirmed`, and the client has made other writes since.
    ConfirmedThenWrote,
    /// A wait has counted their copies after their epoch ended or their shard was removed.
    CountedAfterEpoch,
}

impl WrittenPositions {
    /// Records a write. This forgets the counted writes of earlier epochs. If a failover has lost them, every later
    /// wait would otherwise answer 0.
    pub(crate) fn record(&mut self, shard: ShardId, position: Position) {
        self.0.retain(|writes| writes.reported != Reported::CountedAfterEpoch);
        for writes in self.0.iter_mut().filter(|writes| writes.reported == Reported::Confirmed) {
            writes.reported = Reported::ConfirmedThenWrote;
        }
        let is_same_epoch = |it: &&mut EpochWrites| it.shard == shard && it.newest.epoch == position.epoch;
        if let Some(writes) = self.0.iter_mut().find(is_same_epoch) {
            (writes.newest, writes.reported) = (writes.newest.max(position), Reported::Unconfirmed);
            return;
        }
        let of_shard = Vec::from_iter((0..self.0.len()).filter(|at| self.0[*at].shard == shard));
        if of_shard.len() >= EPOCHS_MAX {
            // No log has this batch, so the forgotten writes count as lost.
            self.0[of_shard[1]].newest.batch = BatchNumber(u64::MAX);
            self.0.remove(of_shard[0]);
        }
        self.0.push(EpochWrites { shard, newest: position, reported: Reported::Unconfirmed });
    }

    /// Returns the positions to wait for, and their shards. A shard that no longer `exists` may have been lost with
    /// its data, so writes to it give [`LOST`], which any primary can answer. They are forgotten if a wait has
    /// confirmed them, and the client has written again.
    pub(crate) fn for_wait(&mut self, exists: impl Fn(ShardId) -> bool) -> Vec<(Option<ShardId>, Position)> {
        self.0.retain(|writes| exists(writes.shard) || writes.reported != Reported::ConfirmedThenWrote);
        let position_of =
            |it: &EpochWrites| if exists(it.shard) { (Some(it.shard), it.newest) } else { (None, LOST) };
        self.0.iter().map(position_of).collect()
    }

    /// Records that a wait has answered with counts. `epoch_of` returns a shard's epoch from before that wait.
    pub(crate) fn note_counted(
        &mut self,
        outcome: WaitOutcome,
        epoch_of: impl Fn(ShardId) -> Option<ShardEpoch>,
    ) {
        for writes in &mut self.0 {
            let has_ended = epoch_of(writes.shard).is_none_or(|epoch| epoch > writes.newest.epoch);
            writes.reported = match outcome {
                _ if has_ended => Reported::CountedAfterEpoch,
                WaitOutcome::Confirmed => Reported::Confirmed,
                WaitOutcome::Unconfirmed => Reported::Unconfirmed,
            };
        }
    }
}

/// Whether WAIT or WAITAOF has found the copies that it asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitOutcome {
    Confirmed,
    Unconfirmed,
}

impl WaitOutcome {
    /// Compares the counts in `reply` with the `wanted` ones, which are the command's first arguments. A wait for no
    /// copy confirms nothing.
    pub(crate) fn of<'a>(reply: &[u8], wanted: impl Iterator<Item = &'a [u8]>) -> Self {
        let single = reply.starts_with(b":").then_some(reply);
        let counts = Vec::from_iter(single.into_iter().chain(frames::elements(reply)).map(frames::number));
        let is_reached = counts.iter().zip(wanted).all(|(count, wanted)| *count >= parse_int(wanted));
        if is_reached && counts.iter().any(|count| *count > Some(0)) {
            Self::Confirmed
        } else {
            Self::Unconfirmed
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
    fn write_before_a_failover_is_awaited_until_it_was_counted_and_the_client_writes_again() {
        let mut written = WrittenPositions::default();
        for epoch in [1, 2, 2] {
            written.record(SHARD, in_epoch(epoch));
            assert_eq!(written.for_wait(|_| true)[0], (Some(SHARD), in_epoch(1)));
        }
        written.note_counted(WaitOutcome::Unconfirmed, |_| Some(ShardEpoch(2)));
        assert_eq!(written.for_wait(|_| true), [(Some(SHARD), in_epoch(1)), (Some(SHARD), in_epoch(2))]);
        written.record(SHARD, in_epoch(2));
        assert_eq!(written.for_wait(|_| true), [(Some(SHARD), in_epoch(2))]);
    }

    #[test]
    fn write_to_a_removed_shard_counts_as_lost_until_the_client_writes_again() {
        let (mut written, other_shard) = (WrittenPositions::default(), ShardId([2; 20]));
        written.record(SHARD, in_epoch(1));
        written.note_counted(WaitOutcome::Unconfirmed, |_| Some(ShardEpoch(1)));
        for _ in 0..2 {
            assert_eq!(written.for_wait(|_| false), [(None, LOST)]);
            written.note_counted(WaitOutcome::Unconfirmed, |_| None);
        }
        written.record(other_shard, in_epoch(1));
        assert_eq!(written.for_wait(|shard| shard == other_shard), [(Some(other_shard), in_epoch(1))]);
    }

    #[test]
    fn removal_of_a_shard_does_not_disturb_a_client_that_waits_after_each_write() {
        let (mut written, other_shard) = (WrittenPositions::default(), ShardId([2; 20]));
        written.record(SHARD, in_epoch(1));
        written.note_counted(WaitOutcome::Confirmed, |_| Some(ShardEpoch(1)));
        written.record(other_shard, in_epoch(1));
        assert_eq!(written.for_wait(|shard| shard == other_shard), [(Some(other_shard), in_epoch(1))]);
    }

    #[test]
    fn wait_confirms_only_if_it_finds_all_the_copies_that_it_wants_and_at_least_one() {
        for (reply, arguments, is_confirmed) in [
            (":1\r\n", "1 100", true),
            (":1\r\n", "2 100", false),
            (":0\r\n", "0 100", false),
            ("*2\r\n:1\r\n:0\r\n", "1 0 100", true),
            ("*2\r\n:1\r\n:0\r\n", "1 1 100", false),
        ] {
            let outcome = WaitOutcome::of(reply.as_bytes(), arguments.split(' ').map(str::as_bytes));
            assert_eq!(outcome == WaitOutcome::Confirmed, is_confirmed, "{reply:?} for {arguments}");
        }
    }

    #[test]
    fn write_that_the_last_wait_has_not_confirmed_counts_as_lost_with_its_shard() {
        let (mut written, other_shard) = (WrittenPositions::default(), ShardId([2; 20]));
        written.record(SHARD, in_epoch(1));
        written.note_counted(WaitOutcome::Confirmed, |_| Some(ShardEpoch(1)));
        written.note_counted(WaitOutcome::Unconfirmed, |_| Some(ShardEpoch(1)));
        written.record(other_shard, in_epoch(1));
        assert_eq!(written.for_wait(|shard| shard == other_shard)[0], (None, LOST));
    }

    #[test]
    fn writes_of_too_many_epochs_count_as_lost() {
        let mut written = WrittenPositions::default();
        (1..100).for_each(|epoch| written.record(SHARD, in_epoch(epoch)));
        let positions = written.for_wait(|_| true);
        assert_eq!((positions.len(), positions[0].1.batch), (EPOCHS_MAX, BatchNumber(u64::MAX)));
    }
}
