//! What a paired cluster remembers about the ends of its shards' epochs, from feature level 11 on.
//!
//! A standby normally asks a shard of its source whether that shard's log has a position. If the shard is removed or
//! silent, the standby looks the position up here (rule `loss-stops-standby`).

use crate::ids::{BatchNumber, Position, ShardEpoch, ShardId};
use crate::pairing::read_position;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;

/// The number of ends that are remembered, of all shards together.
const ENDS_MAX: usize = 128;

/// The end of one epoch of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    pub sequel: Sequel,
}

/// What has followed an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sequel {
    /// The next primary has the log up to this position.
    KeptUpTo(Position),
    /// The shard was removed.
    Removed,
}

impl Sequel {
    /// The sequel of an epoch whose shard had passed on all its keys, so that no loss of its log matters.
    pub const ALL_KEPT: Self =
        Self::KeptUpTo(Position { epoch: ShardEpoch(u64::MAX), batch: BatchNumber(u64::MAX) });
}

/// The latest ends of epochs, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EpochEnds(Vec<EpochEnd>);

impl EpochEnds {
    pub fn record(&mut self, end: EpochEnd) {
        self.0.push(end);
        self.0.drain(..self.0.len().saturating_sub(ENDS_MAX));
    }

    /// Returns whether the log of `shard` is known to have kept `position`. `present_epoch` is `None` if the cluster no
    /// longer has the shard.
    #[must_use]
    pub fn has_kept(&self, shard: ShardId, present_epoch: Option<ShardEpoch>, position: Position) -> bool {
        let mut epoch = position.epoch;
        for end in self.0.iter().filter(|end| end.shard == shard && end.epoch >= position.epoch) {
            match end.sequel {
                // The end of `epoch` is not recorded.
                _ if end.epoch != epoch => return false,
                Sequel::Removed => return true,
                Sequel::KeptUpTo(kept) if kept < position => return false,
                Sequel::KeptUpTo(_) => epoch = epoch.next(),
            }
        }
        present_epoch == Some(epoch)
    }

    #[must_use]
    pub fn write(&self) -> Vec<v1::EpochEnd> {
        let write = |end: &EpochEnd| v1::EpochEnd {
            shard: end.shard.0.to_vec().into(),
            epoch: end.epoch.0,
            kept: match &end.sequel {
                Sequel::KeptUpTo(position) => Some(position.into()),
                Sequel::Removed => None,
            },
        };
        self.0.iter().map(write).collect()
    }

    pub fn read(ends: &[v1::EpochEnd]) -> Result<Self, BadMessage> {
        let read = |end: &v1::EpochEnd| {
            let sequel = end.kept.map_or(Sequel::Removed, |kept| Sequel::KeptUpTo(read_position(Some(kept))));
            Ok(EpochEnd { shard: ShardId::from_slice(&end.shard)?, epoch: ShardEpoch(end.epoch), sequel })
        };
        ends.iter().map(read).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId([1; 20]);

    fn at(epoch: u64, batch: u64) -> Position {
        Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
    }

    fn ends(ends: &[(u64, Option<Position>)]) -> EpochEnds {
        let mut recorded = EpochEnds::default();
        for &(epoch, kept) in ends {
            recorded.record(EpochEnd {
                shard: SHARD,
                epoch: ShardEpoch(epoch),
                sequel: kept.map_or(Sequel::Removed, Sequel::KeptUpTo),
            });
        }
        EpochEnds::read(&recorded.write()).expect("valid")
    }

    #[test]
    fn position_is_kept_if_every_later_primary_had_it() {
        let removed = ends(&[(1, Some(at(1, 50))), (2, Some(at(1, 40))), (3, None)]);
        let has_kept = |position| removed.has_kept(SHARD, None, position);
        assert_eq!([at(1, 40), at(1, 41), at(2, 51), at(3, 999)].map(has_kept), [true, false, false, true]);
        assert!(!removed.has_kept(ShardId([2; 20]), None, at(3, 1)));
    }

    #[test]
    fn position_is_not_known_to_be_kept_if_an_end_is_missing() {
        let with_gap = ends(&[(1, Some(at(1, 50))), (3, Some(at(3, 70)))]);
        let has_kept = |present, position| with_gap.has_kept(SHARD, Some(ShardEpoch(present)), position);
        assert!(has_kept(4, at(3, 60)) && has_kept(4, at(4, 80)));
        assert!(!has_kept(4, at(1, 10)) && !has_kept(5, at(3, 60)));
    }

    #[test]
    fn oldest_ends_are_forgotten() {
        let last = ENDS_MAX as u64 + 1;
        let many = ends(&Vec::from_iter((1..=last).map(|epoch| (epoch, Some(at(epoch, 9))))));
        let has_kept = |position| many.has_kept(SHARD, Some(ShardEpoch(last + 1)), position);
        assert_eq!([at(1, 9), at(2, 9)].map(has_kept), [false, true]);
    }
}
