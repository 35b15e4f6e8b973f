//! The backlog: the newest frames of the log within a byte budget, and the first batch of each epoch. Older
//! frames stay while a reader needs them (`holds/`).
//!
//! The ring decides which positions are a prefix of this log (I6), and which frame may come next (I5): it
//! must have the next number, and no older epoch. A position identifies everything before it. So if epoch e
//! began at batch f, the log contains position (e, n) exactly if f <= n and n is before the start of the next
//! epoch. It does no I/O; the caller provides the locking.

use super::holds::Readers;
use capstan_node_store::frame::Frame;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::rules::{Rule, Rules};
use std::collections::VecDeque;

/// The number of epochs whose first batch the log remembers. For a position in an older epoch, the log cannot
/// tell whether it has diverged.
pub const EPOCHS_MAX: usize = 64;

/// Where an epoch began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochStart {
    pub epoch: ShardEpoch,
    /// The number of its first batch.
    pub first: BatchNumber,
}

/// Why the frames after a position cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BacklogError {
    /// The backlog no longer holds the frames after this position.
    #[error("the backlog no longer reaches back to {0}")]
    TooOld(Position),
    /// The position is not known to be part of this log, so the reader's log may have diverged from it (I6).
    #[error("{0} is not a prefix of this log")]
    Diverged(Position),
}

/// The error for a frame that is out of sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("batch {got} is out of sequence: the log ends with batch {last}")]
pub struct OutOfSequence {
    /// The end of the log.
    pub last: Position,
    /// The position of the rejected frame.
    pub got: Position,
}

/// Returns the position of the batch with which a new primary opens its epoch before it serves, given the
/// next batch number `next`. That batch puts the primary's position above any of earlier epochs, even before
/// its first write. Returns `None` only if the rule `batch-opens-epoch` is disabled.
#[must_use]
pub const fn opening(epoch: ShardEpoch, next: BatchNumber, rules: Rules) -> Option<Position> {
    if rules.on(Rule::EpochOpensWithBatch) { Some(Position { epoch, batch: next }) } else { None }
}

/// The newest frames of a log.
///
/// # Invariants
/// - `frames` are numbered consecutively and end at `last`. `first` is the number of the oldest frame, or of
///   the next frame if there is none.
/// - `starts` has increasing epochs and non-decreasing numbers. Unless it is empty, its last epoch is that of
///   `last`.
#[derive(Debug)]
pub struct Ring {
    frames: VecDeque<Frame>,
    /// For each of `frames`, the value of `total_bytes` before it was appended.
    offsets: VecDeque<u64>,
    pub(super) readers: Readers,
    first: u64,
    last: Position,
    starts: VecDeque<EpochStart>,
    bytes: usize,
    budget: usize,
    /// Total bytes of all frames ever appended.
    pub(super) total_bytes: u64,
}

impl Ring {
    /// Creates an empty log that keeps at most `budget` bytes.
    #[must_use]
    pub fn new(budget: usize) -> Self {
        Self {
            frames: VecDeque::new(),
            offsets: VecDeque::new(),
            readers: Readers::default(),
            first: 1,
            last: Position::default(),
            starts: VecDeque::new(),
            bytes: 0,
            budget,
            total_bytes: 0,
        }
    }

    /// Returns the position of the newest batch, or (0, 0) before the first.
    #[must_use]
    pub const fn last(&self) -> Position {
        self.last
    }

    /// Returns the total size of the retained frames.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the total size of frame `number` and all later ones, or 0 if that frame is not retained.
    pub(super) fn bytes_from(&self, number: u64) -> u64 {
        let index = number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        index.and_then(|index| self.offsets.get(index)).map_or(0, |offset| self.total_bytes - offset)
    }

    /// Returns the oldest retained position that at most `bytes_max` bytes of frames separate from `position`, or
    /// `position` itself if its frame is not retained.
    pub(super) fn position_before(&self, position: Position, bytes_max: u64) -> Position {
        let index = position.batch.0.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let Some(index) = index.filter(|index| *index < self.frames.len()) else { return position };
        let end = self.offsets.get(index + 1).copied().unwrap_or(self.total_bytes);
        let first_within = self.offsets.partition_point(|offset| offset.saturating_add(bytes_max) < end);
        self.frames.get(first_within.saturating_sub(1)).map_or(position, Frame::position)
    }

    /// Returns the bytes that would be dropped if no reader needed them.
    pub(super) fn held_bytes(&self) -> usize {
        let newest = self.frames.back().map_or(0, |frame| frame.bytes().len());
        self.bytes.saturating_sub(self.budget.max(newest))
    }

    /// Returns the number of the oldest retained frame, or of the next frame if there is none.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the start of each remembered epoch, oldest first.
    #[must_use]
    pub fn starts(&self) -> Vec<EpochStart> {
        self.starts.iter().copied().collect()
    }

    /// Sets how many bytes of frames are retained.
    pub fn set_budget(&mut self, budget: usize) {
        self.budget = budget;
        self.trim();
    }

    /// Returns whether a log that ends at `position` is a prefix of this one. Comparing positions is enough,
    /// because logs that share a position are identical up to it (I6).
    #[must_use]
    pub fn has_prefix(&self, position: Position) -> bool {
        if position == Position::default() {
            return true;
        }
        let number = position.batch;
        let Some(at) = self.starts.iter().position(|start| start.epoch == position.epoch) else {
            return false;
        };
        let begun = self.starts.get(at).is_some_and(|start| start.first <= number);
        // An epoch's batch numbers end where the next epoch's begin.
        let ended = self.starts.get(at + 1).map_or(number > self.last.batch, |next| number >= next.first);
        begun && !ended
    }

    /// Returns whether a replica whose log ends at `position` can continue from there, which requires its log
    /// to be a prefix of this one (rule `rewind-diverged-log`). An empty log never qualifies, because the
    /// replica's data could be anything.
    #[must_use]
    pub fn continues(&self, position: Position, rules: Rules) -> bool {
        position != Position::default() && (self.has_prefix(position) || !rules.on(Rule::TailIsNotContinued))
    }

    /// Returns the frames after `position`, oldest first, up to `bytes_max` bytes. The first frame is
    /// returned whatever its size.
    pub fn read_after(&self, position: Position, bytes_max: usize) -> Result<Vec<Frame>, BacklogError> {
        if !self.has_prefix(position) {
            return Err(BacklogError::Diverged(position));
        }
        let next = position.batch.0.saturating_add(1);
        let Some(skip) = next.checked_sub(self.first) else { return Err(BacklogError::TooOld(position)) };
        let mut bytes = 0;
        let wanted = self.frames.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX));
        let fits = |frame: &&Frame| {
            let first = bytes == 0;
            bytes += frame.bytes().len();
            first || bytes <= bytes_max
        };
        Ok(wanted.take_while(fits).cloned().collect())
    }

    /// Appends the next frame, unchanged.
    pub fn append(&mut self, frame: Frame) -> Result<(), OutOfSequence> {
        let (last, got) = (self.last, frame.position());
        if got.batch.0 != last.batch.0.saturating_add(1) || got.epoch < last.epoch {
            return Err(OutOfSequence { last, got });
        }
        self.reach(got);
        self.bytes += frame.bytes().len();
        self.offsets.push_back(self.total_bytes);
        self.total_bytes += frame.bytes().len() as u64;
        self.frames.push_back(frame);
        self.trim();
        Ok(())
    }

    /// Advances the log to `position` and drops all frames. A reader at an earlier position needs a full
    /// sync.
    pub fn skip_to(&mut self, position: Position) {
        self.frames.clear();
        self.offsets.clear();
        self.bytes = 0;
        self.first = position.batch.0.saturating_add(1);
        self.reach(position);
    }

    /// Drops all frames and continues the log from position `at`. `epochs` says where each epoch up to there
    /// began.
    pub fn start_over(&mut self, at: Position, epochs: Vec<EpochStart>) {
        self.frames.clear();
        self.offsets.clear();
        self.bytes = 0;
        self.first = at.batch.0.saturating_add(1);
        self.last = at;
        self.starts = epochs.into();
        self.starts.retain(|start| start.epoch <= at.epoch && start.first <= at.batch);
        if self.starts.back().is_none_or(|start| start.epoch != at.epoch) && at != Position::default() {
            self.starts.push_back(EpochStart { epoch: at.epoch, first: at.batch });
        }
        self.forget_old_epochs();
    }

    fn reach(&mut self, position: Position) {
        if self.starts.back().is_none_or(|start| start.epoch < position.epoch) {
            self.starts.push_back(EpochStart { epoch: position.epoch, first: position.batch });
            self.forget_old_epochs();
        }
        self.last = position;
    }

    fn forget_old_epochs(&mut self) {
        while self.starts.len() > EPOCHS_MAX {
            self.starts.pop_front();
        }
    }

    /// Drops the oldest frames that exceed the budget, up to the first that a reader needs. The newest frame
    /// stays whatever its size, because even replicas that have caught up have not received it yet.
    pub(super) fn trim(&mut self) {
        while self.bytes > self.budget && self.frames.len() > 1 && !self.readers.keep(self.first, self.bytes)
        {
            self.offsets.pop_front();
            if let Some(gone) = self.frames.pop_front() {
                self.bytes -= gone.bytes().len();
                self.first += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use proptest::prelude::*;

    fn at(epoch: u64, batch: u64) -> Position {
        Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
    }

    fn frame(epoch: u64, batch: u64, body: usize) -> Frame {
        let mut room = BytesMut::zeroed(capstan_node_store::frame::FRAME_HEADER_BYTES);
        room.resize(capstan_node_store::frame::FRAME_HEADER_BYTES + body, 1);
        Frame::seal(room, at(epoch, batch), capstan_node_store::frame::Kind::Effects, 0)
    }

    fn numbers(frames: &[Frame]) -> Vec<u64> {
        frames.iter().map(Frame::number).collect()
    }

    #[test]
    fn a_frame_follows_only_if_its_number_is_the_next_and_its_epoch_not_older() {
        let mut ring = Ring::new(1 << 20);
        ring.append(frame(3, 1, 5)).expect("the first");
        for wrong in [(3, 1), (3, 3), (2, 2)] {
            let refused = ring.append(frame(wrong.0, wrong.1, 5));
            assert_eq!(refused, Err(OutOfSequence { last: at(3, 1), got: at(wrong.0, wrong.1) }));
        }
        ring.append(frame(5, 2, 5)).expect("a newer epoch");
        assert_eq!(ring.last(), at(5, 2));
    }

    #[test]
    fn position_is_a_prefix_if_this_log_has_its_batch_in_the_same_epoch() {
        let mut ring = Ring::new(1 << 20);
        for (epoch, batch) in [(1, 1), (1, 2), (4, 3), (4, 4), (4, 5)] {
            ring.append(frame(epoch, batch, 5)).expect("in order");
        }
        for good in [(0, 0), (1, 1), (1, 2), (4, 3), (4, 5)] {
            assert!(ring.has_prefix(at(good.0, good.1)), "{good:?}");
        }
        // (1, 3) is a tail that the primary of epoch 4 never saw; (4, 6) is ahead; epoch 2 is not in this
        // log.
        for diverged in [(1, 3), (4, 2), (4, 6), (2, 2), (5, 6)] {
            assert!(!ring.has_prefix(at(diverged.0, diverged.1)), "{diverged:?}");
            let gone = BacklogError::Diverged(at(diverged.0, diverged.1));
            assert_eq!(ring.read_after(at(diverged.0, diverged.1), 9), Err(gone));
        }
    }

    #[test]
    fn budget_drops_the_oldest_frames_but_never_the_newest() {
        let mut ring = Ring::new(300);
        for batch in 1..=10 {
            ring.append(frame(1, batch, 60)).expect("in order");
        }
        assert!(ring.bytes() <= 300 && ring.first() == 8);
        assert_eq!(ring.read_after(at(1, 6), 1000), Err(BacklogError::TooOld(at(1, 6))));
        assert_eq!(numbers(&ring.read_after(at(1, 7), 1000).expect("held")), [8, 9, 10]);
        ring.append(frame(1, 11, 5000)).expect("in order");
        assert_eq!(numbers(&ring.read_after(at(1, 10), 10).expect("held")), [11]);
        assert_eq!(ring.read_after(at(1, 11), 10), Ok(vec![]));
    }

    #[test]
    fn read_respects_its_byte_limit_but_returns_at_least_one_frame() {
        let mut ring = Ring::new(1 << 20);
        (1..=4).for_each(|batch| ring.append(frame(1, batch, 60)).expect("in order"));
        for (most, want) in [(1, 1), (100, 1), (200, 2), (299, 2), (1000, 4)] {
            assert_eq!(ring.read_after(Position::default(), most).expect("held").len(), want, "{most}");
        }
    }

    #[test]
    fn skipped_batch_forces_a_full_sync_of_earlier_readers() {
        let mut ring = Ring::new(1 << 20);
        (1..=4).for_each(|batch| ring.append(frame(1, batch, 5)).expect("in order"));
        ring.skip_to(at(1, 5));
        assert_eq!(ring.read_after(at(1, 4), 100), Err(BacklogError::TooOld(at(1, 4))));
        assert_eq!(ring.read_after(at(1, 5), 100), Ok(vec![]));
        ring.append(frame(1, 6, 5)).expect("goes on");
        assert_eq!(numbers(&ring.read_after(at(1, 5), 100).expect("held")), [6]);
    }

    #[test]
    fn log_restarts_after_a_full_sync_with_the_epochs_of_its_source() {
        let mut ring = Ring::new(1 << 20);
        ring.append(frame(1, 1, 5)).expect("the first");
        let starts = vec![
            EpochStart { epoch: ShardEpoch(2), first: BatchNumber(1) },
            EpochStart { epoch: ShardEpoch(6), first: BatchNumber(40) },
            EpochStart { epoch: ShardEpoch(9), first: BatchNumber(70) },
        ];
        ring.start_over(at(6, 50), starts);
        assert_eq!(ring.last(), at(6, 50));
        assert!(ring.has_prefix(at(2, 39)) && ring.has_prefix(at(6, 40)) && !ring.has_prefix(at(2, 40)));
        assert_eq!(ring.starts().len(), 2, "an epoch behind the position is not in the copy");
        ring.append(frame(9, 51, 5)).expect("goes on");
        ring.start_over(Position::default(), Vec::new());
        assert!(ring.starts().is_empty() && ring.append(frame(1, 1, 5)).is_ok());
    }

    proptest! {
        /// Two logs that are identical up to a fork agree on exactly their longest common prefix (I6).
        #[test]
        fn a_replica_continues_exactly_if_its_log_is_a_prefix(
            shared in 0u64..20, ours in 0u64..20, theirs in 0u64..20, epochs in proptest::collection::vec(1u64..4, 60)
        ) {
            let (mut mine, mut other) = (Ring::new(1 << 20), Ring::new(1 << 20));
            let mut epoch = 1;
            for batch in 1..=shared {
                epoch += epochs[batch as usize] / 3;
                mine.append(frame(epoch, batch, 1)).expect("in order");
                other.append(frame(epoch, batch, 1)).expect("in order");
            }
            // Each epoch has one primary, so after the fork the two logs never share an epoch.
            (0..ours).for_each(|i| mine.append(frame(epoch + 1, shared + 1 + i, 1)).expect("in order"));
            (0..theirs).for_each(|i| other.append(frame(epoch + 2, shared + 1 + i, 1)).expect("in order"));
            for batch in 1..=shared + theirs {
                let read = other.read_after(Position::default(), usize::MAX).expect("held");
                let position = read[batch as usize - 1].position();
                prop_assert_eq!(mine.has_prefix(position), batch <= shared);
            }
        }
    }
}
