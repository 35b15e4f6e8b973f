//! The state that the links of a standby's primary share. A [`Follower`] is valid until the node's role, its slots,
//! the scope of the bookmarks or a count of losses changes.
//!
//! Every change of data first passes [`Follower::may_write`] under the lane locks (rule `check-under-lane-lock`).
//! [`Follower::write`] logs its changes in one batch (rule `bookmark-with-data`). Only the swap of a plain group's
//! shadow, in `link.rs`, bypasses the log.

use super::former_shards::SourceNews;
use super::replacing::AsideState;
use super::{POLL_INTERVAL, Standby, watermark};
use crate::bookmarks::coverage::{self, Bookmark, Coverage, LossBound, Scope};
use crate::bookmarks::origins;
use crate::engine::lane_lock::with_lane;
use crate::engine::offload::Offload;
use crate::export::until_logged;
use crate::log::{Kind, Log};
use crate::migration::release::is_explained;
use crate::view::lease::PrimaryRole;
use capstan_node_store::bookmarks::{BOOKMARK_LANE, BookmarkId};
use capstan_node_store::codec::DecodeError;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, Change, Data, Effect, Lane, LaneGuard, Locked};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::pairing::{Handover, LogEnd, PairRole, Pairing};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{ShardPhase, ShardVersions};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::sync::Notify;

/// Why a standby's primary has ended a link, or cannot follow.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error("this node's role, its slots or the pairing have changed")]
    Stopped,
    #[error("another link has copied some of the slots")]
    Displaced,
    #[error(
        "slots have moved in the source, and the link to their former shard has not caught up with the move"
    )]
    FormerShardBehind,
    #[error(
        "slots have moved in the source, and their former shard may have lost more than failover-max-loss"
    )]
    FormerShardLostWrites,
    #[error("the source has sent an invalid message: {0}")]
    Message(#[from] BadMessage),
    #[error("the source has sent an invalid effect: {0}")]
    Effect(#[from] DecodeError),
    #[error("the source has sent {0}")]
    Unexpected(&'static str),
    #[error("the source has sent {0}: a standby and its source must both be clusters, or both plain groups")]
    Misplaced(#[from] capstan_node_store::databases::Misplaced),
    #[error("the source has keys in database {0}, which need a higher feature level: upgrade this cluster")]
    PinnedDatabase(u8),
    #[error("the source's data does not fit into maxmemory ({limit} bytes): raise maxmemory, or add shards")]
    Memory { limit: usize },
    #[error("this node's disk has failed")]
    Disk,
}

/// What the links of one primary share.
#[allow(missing_debug_implementations)]
pub struct Follower {
    pub(super) core: Arc<Standby>,
    pub(super) role: PrimaryRole,
    pub(super) scope: Scope,
    pub(super) accepted_losses: u64,
    /// The slots of this node's shard.
    pub(super) slots: SlotSet,
    /// The bookmarks that have lost a slot to another link. The source still treats that slot as followed, so the
    /// links of these bookmarks must start again.
    pub(super) displaced: Mutex<BTreeSet<BookmarkId>>,
    /// For each of the source's shards whose link waits for memory, how many bytes less its slots occupy at the source.
    pub(super) savings: Mutex<BTreeMap<ShardId, usize>>,
    /// For each of the source's shards whose copy did not fit when compressed, the ratio of its room to its announced size.
    pub(super) failed_room_ratios: Mutex<BTreeMap<ShardId, f64>>,
    /// The source's shards to copy again, because replaying their log would exceed `maxmemory`.
    pub(super) needing_copy: Mutex<BTreeSet<ShardId>>,
    /// This cluster's `losses` when the follower was created.
    losses: u64,
    /// The shard's slot versions at that time. They change even if a slot leaves the shard and returns.
    versions: ShardVersions,
    pub(super) aside: AsideState,
    pub(super) news: Mutex<SourceNews>,
    /// Whether a removed or silent shard may lack a loss bound. Each later link tells the source, which counts a loss.
    pub(super) suspects_loss: AtomicBool,
    is_stopped: AtomicBool,
    /// Notified when slots have joined or left a link, are disowned, or have got their last write of a switchover.
    pub coverage_changed: Notify,
}

impl Follower {
    /// Returns the follower that the newest cluster state calls for, if this node is a standby's primary. Call
    /// [`Self::prepare`] before the first link.
    #[must_use]
    pub fn new(core: &Arc<Standby>) -> Option<Arc<Self>> {
        let view = core.engine.view();
        let pairing = view.topology().pairing.as_ref().filter(|pairing| pairing.role == PairRole::Standby)?;
        let shard = view.shard().filter(|shard| view.leads(shard))?;
        Some(Arc::new(Self {
            core: Arc::clone(core),
            role: PrimaryRole { shard: shard.id, epoch: shard.epoch },
            scope: Scope::of(pairing),
            accepted_losses: pairing.accepted_losses,
            slots: view.topology().slot_set_of(shard.id),
            displaced: Mutex::default(),
            savings: Mutex::default(),
            failed_room_ratios: Mutex::default(),
            needing_copy: Mutex::default(),
            losses: pairing.losses,
            versions: view.topology().slot_versions.of(shard.id),
            aside: AsideState::default(),
            news: Mutex::default(),
            suspects_loss: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            coverage_changed: Notify::new(),
        }))
    }

    /// Returns the slots of this node's shard.
    #[must_use]
    pub const fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Records the newest summary of the source.
    pub fn note_source(&self, summary: Arc<v1::ClusterSummary>) {
        self.news.lock().summary = Some(summary);
    }

    /// Records that the source's shard `source` has sent a commit.
    pub(super) fn note_commit(&self, source: ShardId) {
        self.news.lock().last_commits.insert(source, self.core.engine.now());
    }

    /// Returns whether the follower has not been stopped, and the newest cluster state still calls for it.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let topology = self.core.engine.topology();
        self.has_role()
            && topology.slot_set_of(self.role.shard) == self.slots
            && topology.slot_versions.of(self.role.shard) == self.versions
    }

    fn has_role(&self) -> bool {
        let view = self.core.engine.view();
        let is_same = |pairing: &Arc<Pairing>| {
            (pairing.role, Scope::of(pairing), pairing.accepted_losses, pairing.losses)
                == (PairRole::Standby, self.scope, self.accepted_losses, self.losses)
        };
        !self.is_stopped.load(SeqCst)
            && view.topology().pairing.as_ref().is_some_and(is_same)
            && view
                .shard()
                .is_some_and(|it| view.leads(it) && (it.id, it.epoch) == (self.role.shard, self.role.epoch))
    }

    /// Makes every later change of this follower fail. A [`Self::coverage`] that begins afterwards is exact.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
    }

    /// Gives every slot a bookmark of this scope. After a switchover, the bookmarks come from the handover. A
    /// slot whose position is unknown gets a bookmark without a source, so that a link copies it.
    pub async fn prepare(self: &Arc<Self>) -> Result<(), FollowError> {
        let engine = &self.core.engine;
        until_logged(engine).await;
        let pairing = engine.topology().pairing.clone().ok_or(FollowError::Stopped)?;
        let uncopied = SlotSet::of(&pairing.uncopied).intersection(&self.slots);
        if let Some(handover) =
            pairing.handover.as_ref().filter(|handover| self.has_switchover_data(handover))
            && coverage::read_bookmarks(engine, self.scope).await.is_empty()
        {
            // The new source may have had writes for any time already, so `as_of_ms` is not known.
            let group = |end: &LogEnd| {
                let loss_bound = (engine.topology().level >= Level::STANDBY_SAFEGUARDS)
                    .then(|| self.loss_bound_at(end.position));
                let bookmark =
                    Bookmark { source: Some((end.shard, end.position)), loss_bound, ..Bookmark::default() };
                (bookmark, SlotSet::of(&end.slots).intersection(&self.slots))
            };
            self.add_bookmarks(handover.standby_ends.iter().map(group).collect()).await?;
        }
        let coverage = self.coverage().await;
        // An uncopied slot has keys without a bookmark or an origin on a former source that rejoins, after a rollback of
        // the source, and from the dump of an older release. No link can tell whether the source has those keys.
        let mut untraceable = coverage.uncovered.intersection(&uncopied);
        coverage.origins().for_each(|origin| untraceable.remove_all(&origin.slots));
        if self.has_keys_in(&untraceable).await {
            self.set_keys_aside(None).await?;
        }
        // The bookmark of an uncopied slot cannot be trusted: it may date from before a detach, or from before the
        // slot's data was lost. If the slot was only not yet reported as copied, it is copied once more.
        let mut unknown = coverage.followed().intersection(&uncopied);
        unknown.add_all(&coverage.uncovered);
        self.add_bookmarks(vec![(Bookmark::default(), unknown)]).await
    }

    pub(super) async fn has_keys_in(&self, slots: &SlotSet) -> bool {
        let lanes = &self.core.engine.lanes;
        for slot in slots.slots() {
            if with_lane(lanes, lanes.of(slot), |lane| !lane.slot(slot).is_empty()).await {
                return true;
            }
        }
        false
    }

    /// Returns whether this node's data is that of its shard at the switchover (rule `resume-from-same-data`). A dump has
    /// no bookmarks, so their absence does not show that the node has not followed since.
    fn has_switchover_data(&self, handover: &Handover) -> bool {
        let ends =
            || handover.source_ends.iter().filter(|end| end.shard == self.role.shard).map(|end| end.position);
        let engine = &self.core.engine;
        let is_same_data = ends().all(|end| engine.log.has_prefix(end))
            && ends().max().is_some_and(|end| is_unchanged_since(&engine.log, end));
        is_same_data || !engine.env.rules.on(Rule::ResumeFromSameData)
    }

    async fn add_bookmarks(self: &Arc<Self>, groups: Vec<(Bookmark, SlotSet)>) -> Result<(), FollowError> {
        if groups.iter().all(|(_, slots)| slots.is_empty()) {
            return Ok(());
        }
        let adding = self.write(self.slots.clone(), move |follower, data| {
            for (bookmark, slots) in groups.iter().filter(|(_, slots)| !slots.is_empty()) {
                follower.add_bookmark(data, *bookmark, slots);
            }
            Ok(())
        });
        adding.await.map(drop)
    }

    /// Covers `slots` with a new bookmark.
    pub(super) fn add_bookmark(&self, data: &mut Data<'_>, bookmark: Bookmark, slots: &SlotSet) {
        let id = self.new_bookmark_id();
        data.lane(Slot::FIRST).set_bookmark(id, &bookmark.encode(self.scope));
        slots.slots().for_each(|slot| data.lane(slot).cover(slot, id));
    }

    pub(super) const fn loss_bound_at(&self, position: Position) -> LossBound {
        LossBound { position, accepted_losses: self.accepted_losses }
    }

    pub(super) fn new_bookmark_id(&self) -> BookmarkId {
        BookmarkId(self.core.engine.env.random.u64())
    }

    /// Reads how far the shard's slots have followed the source.
    pub async fn coverage(&self) -> Coverage {
        Coverage::read(&self.core.engine, self.scope, &self.slots).await
    }

    /// Deletes the bookmarks that cover no slot in `coverage` and have not changed since. They would otherwise
    /// count in the lag. Those of other scopes are deleted with them.
    pub async fn delete_unused(self: &Arc<Self>, coverage: &Coverage) -> Result<(), FollowError> {
        let unused = coverage.bookmarks.iter().filter(|(_, (_, slots))| slots.is_empty());
        let unused = Vec::from_iter(unused.map(|(id, (bookmark, _))| (*id, *bookmark)));
        if unused.is_empty() {
            return Ok(());
        }
        let deleting = self.write(SlotSet::default(), move |follower, data| {
            follower.delete_bookmarks(data.lane(Slot::FIRST), &unused);
            Ok(())
        });
        deleting.await.map(drop)
    }

    /// Deletes the `unused` bookmarks, and all of other scopes. Also deletes the origins of slots that have left
    /// this shard.
    pub(super) fn delete_bookmarks(&self, lane: &mut Lane, unused: &[(BookmarkId, Bookmark)]) {
        let current = coverage::bookmarks_in(lane, self.scope);
        let topology = self.core.engine.topology();
        origins::remove_slots(lane, self.scope, |record| {
            record.slots.slots().filter(|slot| !is_explained(&topology, self.role.shard, *slot)).collect()
        });
        let origin_ids =
            BTreeSet::from_iter(origins::origins_in(lane, self.scope).into_iter().map(|(id, _)| id));
        let is_obsolete = |id: &BookmarkId| {
            !origin_ids.contains(id) && current.get(id).is_none_or(|value| unused.contains(&(*id, *value)))
        };
        for id in Vec::from_iter(lane.bookmarks().map(|(id, _)| id).filter(is_obsolete)) {
            lane.set_bookmark(id, b"");
        }
    }

    /// Waits until all changes so far are on the disk, and on every replica that could be promoted. Returns the
    /// position of the last change, as the `LogEnd` of `slots`.
    pub async fn until_stored(&self, slots: &SlotSet) -> Result<LogEnd, FollowError> {
        let (engine, sealed) = (&self.core.engine, Arc::clone(&self.core.engine));
        let position: Position =
            Offload::of(&engine.env).run(move || sealed.log.seal()).await.ok_or(FollowError::Stopped)?;
        (position.epoch == self.role.epoch).then_some(()).ok_or(FollowError::Stopped)?;
        engine.log.wal().until_durable(position.batch.0).await;
        watermark::until_safe(engine, self.role.shard, position.batch.0).await;
        Ok(LogEnd { shard: self.shard(), position, slots: slots.ranges() })
    }

    pub(super) const fn shard(&self) -> ShardId {
        self.role.shard
    }

    /// Runs `change` on a blocking thread, with the lanes of `slots` and of the bookmarks locked. Waits while this
    /// node may not write to them. Returns the batch of the changes, and the result of `change`.
    pub(super) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        slots: SlotSet,
        change: impl FnOnce(&Self, &mut Data<'_>) -> Result<T, FollowError> + Send + 'static,
    ) -> Result<(u64, T), FollowError> {
        let mut unwritten = (slots, change);
        loop {
            let follower = Arc::clone(self);
            let writing = Offload::of(&self.core.engine.env).run(move || {
                let (lanes, slots) = (&follower.core.engine.lanes, &unwritten.0);
                let mut is_needed = vec![false; lanes.count()];
                slots.slots().for_each(|slot| is_needed[lanes.of(slot)] = true);
                let held = lanes.lock_several(|lane| is_needed[lane] || lane == BOOKMARK_LANE);
                if !follower.may_write(held.iter().flatten(), slots) {
                    return Err(unwritten);
                }
                let mut data = Data::new(lanes, Locked::Many(held), 0, follower.core.engine.wall_time());
                let result = (unwritten.1)(&follower, &mut data);
                Ok(result.map(|value| (data.release().batch, value)))
            });
            match writing.await.ok_or(FollowError::Stopped)? {
                Ok(result) => return result,
                Err(again) if self.is_current() => unwritten = again,
                Err(_) => return Err(FollowError::Stopped),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether this node may change `slots` and its log, while it holds the lanes `held`. In a planned
    /// failover the log may be closed already.
    pub(super) fn may_write<'h, 'l: 'h>(
        &self,
        mut held: impl Iterator<Item = &'h LaneGuard<'l>>,
        slots: &SlotSet,
    ) -> bool {
        let (engine, now) = (&self.core.engine, self.core.engine.now());
        let is_writable = |lane: &LaneGuard<'_>| {
            let mut changed = lane.slots().filter(|(slot, _)| slots.has(*slot));
            !lane.is_stale() && changed.all(|(_, table)| table.access() == Access::Following)
        };
        self.has_role()
            && engine.view().shard().is_some_and(|shard| shard.phase == ShardPhase::Steady)
            && engine.serving.covers(now)
            && engine.serving.tenure(now).epoch == self.role.epoch
            && held.all(is_writable)
    }
}

/// Returns whether the backlog shows that no key has changed after `position`.
fn is_unchanged_since(log: &Log, mut position: Position) -> bool {
    let keeps_keys = |effect: Result<Effect<'_>, _>| {
        effect.is_ok_and(|it| {
            matches!(
                it.change,
                Change::Key(KeyChange::Marker { .. } | KeyChange::Version(_) | KeyChange::Bookmark(_))
            )
        })
    };
    while let Ok(frames) = log.read_after(position, 0) {
        let Some(frame) = frames.first() else { return true };
        let is_unchanged = match frame.kind() {
            Kind::EpochOpened => true,
            Kind::NodeWide => false,
            Kind::Effects => frame.entries().all(keeps_keys),
        };
        if !is_unchanged {
            break;
        }
        position = frame.position();
    }
    false
}
