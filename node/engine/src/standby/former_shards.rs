//! Tells what has become of the writes in slots that have left a shard of the source, if that shard cannot say so itself
//! (rule `loss-stops-standby`). The source's record of the ends of its epochs then stands in for the shard's log.

use crate::bookmarks::origins::SlotOrigin;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::ids::{ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::pairing::read_slots;
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// After how long without a commit a shard counts as silent. It is long enough for the shard to fail over.
pub(super) const SILENCE: Duration = Duration::from_secs(10);

/// What has become of the writes that the standby has from a former shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// The slots' next owner has got them all.
    PassedOn,
    /// The shard may have lost its last writes, or an operator has accepted a larger loss.
    TolerableLoss,
    /// The shard may have lost more than `failover-max-loss`.
    PossibleLargeLoss,
    /// The shard's link will tell, or the source's summary is from before the move.
    NotKnownYet,
}

/// What a standby's primary has heard from its source.
#[derive(Debug, Default)]
pub(super) struct SourceNews {
    /// The newest summary of the source.
    pub(super) summary: Option<Arc<v1::ClusterSummary>>,
    /// When each shard has last sent a commit.
    pub(super) last_commits: BTreeMap<ShardId, BootInstant>,
}

impl SourceNews {
    /// Returns the fate of the writes of `origin`, at a standby that has accepted `accepted_losses`.
    pub(super) fn fate_of(&self, origin: &SlotOrigin, accepted_losses: u64, now: BootInstant) -> Fate {
        let Some(summary) = &self.summary else { return Fate::NotKnownYet };
        let shard = summary.shards.iter().find(|shard| shard.id == origin.shard.0[..]);
        let is_heard = self.last_commits.get(&origin.shard).is_some_and(|at| now.since(*at) < SILENCE);
        let owns_any = |shard: &v1::ShardSummary| {
            !read_slots(&shard.slots)
                .is_ok_and(|owned| SlotSet::of(&owned).intersection(&origin.slots).is_empty())
        };
        if shard.is_some_and(|shard| is_heard || owns_any(shard)) {
            return Fate::NotKnownYet;
        }
        let ends = summary.pairing.as_ref().and_then(|pairing| EpochEnds::read(&pairing.epoch_ends).ok());
        let (ends, epoch) = (ends.unwrap_or_default(), shard.map(|shard| ShardEpoch(shard.epoch)));
        let has_kept = |position| ends.has_kept(origin.shard, epoch, position);
        let counts_losses = summary.level >= Level::STANDBY_SAFEGUARDS.0;
        match origin.loss_bound.filter(|bound| counts_losses && bound.accepted_losses == accepted_losses) {
            _ if has_kept(origin.position) => Fate::PassedOn,
            Some(bound) if !has_kept(bound.position) => Fate::PossibleLargeLoss,
            Some(_) | None => Fate::TolerableLoss,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bookmarks::coverage::LossBound;
    use capstan_proto::ids::{BatchNumber, Position};
    use capstan_proto::pairing::write_slots;

    const SHARD: ShardId = ShardId([1; 20]);

    fn at(batch: u64) -> Position {
        Position { epoch: ShardEpoch(1), batch: BatchNumber(batch) }
    }

    /// Returns news of a shard that owns `slots`, and whose first epoch was kept up to batch `kept`.
    fn news(slots: &SlotSet, kept: u64) -> SourceNews {
        let id = || SHARD.0.to_vec().into();
        let epoch_ends = vec![v1::EpochEnd { shard: id(), epoch: 1, kept: Some((&at(kept)).into()) }];
        let summary = v1::ClusterSummary {
            level: Level::ELEVENTH.0,
            shards: vec![v1::ShardSummary {
                id: id(),
                epoch: 2,
                slots: write_slots(&slots.ranges()),
                ..Default::default()
            }],
            pairing: Some(v1::Pairing { epoch_ends, ..Default::default() }),
            ..Default::default()
        };
        SourceNews { summary: Some(Arc::new(summary)), ..SourceNews::default() }
    }

    /// Returns the fate of an origin at batch 50, whose loss bound is batch 40.
    fn fate(news: &SourceNews, accepted_losses: u64) -> Fate {
        let loss_bound = Some(LossBound { position: at(40), accepted_losses: 0 });
        let origin = SlotOrigin { shard: SHARD, position: at(50), loss_bound, slots: SlotSet::all() };
        news.fate_of(&origin, accepted_losses, BootInstant(1))
    }

    #[test]
    fn silent_shard_is_judged_by_what_its_next_primary_has_kept() {
        let fates = [(50, 0), (40, 0), (39, 0), (39, 1)]
            .map(|(kept, accepted)| fate(&news(&SlotSet::default(), kept), accepted));
        assert_eq!(
            fates,
            [Fate::PassedOn, Fate::TolerableLoss, Fate::PossibleLargeLoss, Fate::TolerableLoss]
        );
    }

    #[test]
    fn record_counts_neither_from_before_the_move_nor_while_the_shard_answers() {
        assert_eq!(fate(&news(&SlotSet::all(), 50), 0), Fate::NotKnownYet);
        let heard =
            SourceNews { last_commits: [(SHARD, BootInstant(0))].into(), ..news(&SlotSet::default(), 50) };
        assert_eq!(fate(&heard, 0), Fate::NotKnownYet);
    }
}
