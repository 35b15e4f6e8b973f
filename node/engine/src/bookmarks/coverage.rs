//! What a standby's bookmarks say about its slots.

use super::origins::{self, SlotOrigin};
use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use capstan_node_store::Lane;
use capstan_node_store::bookmarks::{BOOKMARK_LANE, BookmarkId};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::pairing::{LogEnd, PairGeneration, Pairing, read_position};
use capstan_proto::rpc::v1;
use prost::Message;
use std::collections::BTreeMap;

/// The period in which a position names the same writes of the source. Bookmarks and origins of another scope are
/// ignored, and are deleted when a link opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) generation: PairGeneration,
    pub(super) accepted_rollbacks: u64,
}

impl Scope {
    pub(crate) const fn of(pairing: &Pairing) -> Self {
        Self { generation: pairing.generation, accepted_rollbacks: pairing.source.accepted_rollbacks }
    }

    pub(super) const fn of_stored(stored: &v1::Bookmark) -> Self {
        let generation = PairGeneration { pair: stored.pair, number: stored.generation };
        Self { generation, accepted_rollbacks: stored.accepted_rollbacks }
    }

    /// Returns a stored value that has only this scope and `loss_bound`.
    pub(super) fn stored_value(self, loss_bound: Option<LossBound>) -> v1::Bookmark {
        let Self { generation: PairGeneration { pair, number }, accepted_rollbacks } = self;
        v1::Bookmark {
            pair,
            generation: number,
            accepted_rollbacks,
            loss_bound: loss_bound.map(|loss_bound| (&loss_bound.position).into()),
            accepted_losses: loss_bound.map_or(0, |loss_bound| loss_bound.accepted_losses),
            ..Default::default()
        }
    }
}

/// The position up to which the source's log must reach for the standby to go on by itself. Losing the writes after
/// it is within the source's `failover-max-loss` (rule `loss-stops-standby`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LossBound {
    pub(crate) position: Position,
    /// The loss bound no longer applies once an operator has accepted another loss.
    pub(crate) accepted_losses: u64,
}

impl LossBound {
    pub(super) fn of_stored(stored: &v1::Bookmark) -> Option<Self> {
        let position = read_position(Some(stored.loss_bound?));
        Some(Self { position, accepted_losses: stored.accepted_losses })
    }
}

/// How far some slots have followed the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bookmark {
    /// The source's shard, and the position in its log up to which the slots have all writes. `None` if the slots
    /// are not followed, and wait for a copy.
    pub source: Option<(ShardId, Position)>,
    /// The slots have every write that the source acknowledged before this Unix time in milliseconds, on the
    /// clock of the standby's primary. 0 if no such time is known.
    pub as_of_ms: u64,
    /// The attempt of the switchover in which the slots have received their last write, or 0.
    pub final_attempt: u64,
    /// `None` if the position dates from before feature level 11.
    pub loss_bound: Option<LossBound>,
}

impl Bookmark {
    pub(crate) fn encode(self, scope: Scope) -> Vec<u8> {
        let bookmark = v1::Bookmark {
            source_shard: self.source.map(|(shard, _)| shard.0.to_vec().into()).unwrap_or_default(),
            position: self.source.map(|(_, position)| (&position).into()),
            as_of_ms: self.as_of_ms,
            final_attempt: self.final_attempt,
            ..scope.stored_value(self.loss_bound)
        };
        bookmark.encode_to_vec()
    }

    /// Returns `None` unless `value` is a bookmark of `scope`.
    fn decode(value: &[u8], scope: Scope) -> Option<Self> {
        let stored = v1::Bookmark::decode(value).ok().filter(|stored| stored.origin.is_none())?;
        let shard = ShardId::from_slice(&stored.source_shard).ok();
        (Scope::of_stored(&stored) == scope).then(|| Self {
            source: shard.map(|shard| (shard, read_position(stored.position))),
            as_of_ms: stored.as_of_ms,
            final_attempt: stored.final_attempt,
            loss_bound: LossBound::of_stored(&stored),
        })
    }
}

pub(crate) fn bookmarks_in(lane: &Lane, scope: Scope) -> BTreeMap<BookmarkId, Bookmark> {
    lane.bookmarks().filter_map(|(id, value)| Some((id, Bookmark::decode(value, scope)?))).collect()
}

pub(crate) async fn read_bookmarks(engine: &Engine, scope: Scope) -> BTreeMap<BookmarkId, Bookmark> {
    with_lane(&engine.lanes, BOOKMARK_LANE, |lane| bookmarks_in(lane, scope)).await
}

/// The bookmarks of a shard, with their slots.
#[derive(Debug, Clone, Default)]
pub struct Coverage {
    /// Each bookmark with the slots that it covers, which may be none.
    pub(crate) bookmarks: BTreeMap<BookmarkId, (Bookmark, SlotSet)>,
    /// The shard's slots that have no bookmark.
    pub uncovered: SlotSet,
    /// The origins of frozen slots, each limited to the slots that were read.
    frozen: Vec<SlotOrigin>,
}

impl Coverage {
    /// Reads the bookmarks of `slots`, one lane after another. A link may advance meanwhile, so a slot can be
    /// newer than its bookmark says, or seem to have none.
    pub(crate) async fn read(engine: &Engine, scope: Scope, slots: &SlotSet) -> Self {
        let bookmarks = read_bookmarks(engine, scope).await.into_iter();
        let mut coverage = Self {
            bookmarks: bookmarks.map(|(id, bookmark)| (id, (bookmark, SlotSet::default()))).collect(),
            ..Self::default()
        };
        for number in 0..engine.lanes.count() {
            with_lane(&engine.lanes, number, |lane| {
                for (slot, _) in lane.slots().filter(|(slot, _)| slots.has(*slot)) {
                    match lane.bookmark_of(slot).and_then(|id| coverage.bookmarks.get_mut(&id)) {
                        Some((_, covered)) => covered.add(slot),
                        None => coverage.uncovered.add(slot),
                    }
                }
            })
            .await;
        }
        // Read last, so that a slot which has left its link meanwhile is not missed.
        for (_, record) in
            with_lane(&engine.lanes, BOOKMARK_LANE, |lane| origins::origins_in(lane, scope)).await
        {
            let record = SlotOrigin { slots: record.slots.intersection(slots), ..record };
            if !record.slots.is_empty() {
                coverage.frozen.push(record);
            }
        }
        coverage
    }

    /// Iterates over the origins of the followed and the frozen slots.
    pub(crate) fn origins(&self) -> impl Iterator<Item = SlotOrigin> {
        let followed = self.groups().filter_map(|(bookmark, slots)| {
            bookmark.source.map(|(shard, position)| SlotOrigin {
                shard,
                position,
                loss_bound: bookmark.loss_bound,
                slots: slots.clone(),
            })
        });
        followed.chain(self.frozen.iter().cloned())
    }

    /// Returns the shards of the source that have followed or frozen slots here.
    #[must_use]
    pub fn origin_shards(&self) -> Vec<ShardId> {
        self.origins().map(|origin| origin.shard).collect()
    }

    /// Iterates over the bookmarks that cover any slot.
    pub fn groups(&self) -> impl Iterator<Item = &(Bookmark, SlotSet)> {
        self.bookmarks.values().filter(|(_, slots)| !slots.is_empty())
    }

    /// Returns the slots that follow a shard of the source.
    #[must_use]
    pub fn followed(&self) -> SlotSet {
        let mut followed = SlotSet::default();
        self.groups()
            .filter(|(bookmark, _)| bookmark.source.is_some())
            .for_each(|(_, it)| followed.add_all(it));
        followed
    }

    /// Returns the ends of the source's logs, if every slot has got its last write of switchover `attempt`.
    #[must_use]
    pub fn source_ends(&self, attempt: u64) -> Option<Vec<LogEnd>> {
        (self.uncovered.is_empty() && attempt != 0).then_some(())?;
        let end = |(bookmark, _): &(Bookmark, SlotSet)| {
            let (shard, position) = bookmark.source.filter(|_| bookmark.final_attempt == attempt)?;
            Some(LogEnd { shard, position, slots: Vec::new() })
        };
        self.groups().map(end).collect()
    }
}
