//! The standby's side of one link: buffers and checks each commit, and admits copies. `commit.rs` applies them.
//!
//! A copy stays encoded in memory until it is complete, and then replaces its slots in one batch. The old keys are
//! served until then, so a promotion never finds a partly copied value. A node that compresses values keeps a large copy in
//! a shadow instead, where it is compressed.
//!
//! A node that is full ends its links. It goes on once the source's present data fits, with a new copy if the writes
//! in between do not.
//!
//! A plain group has transactions over all slots, so it must not replace them one by one. It builds a shadow,
//! and swaps that in. Its log cannot express the swap, so its replicas get a full sync.

use super::commit::{Commit, check_effects, effects_in};
use super::copy::COPY_BYTES;
use super::copy_buffer::CopyBuffer;
use super::follower::{FollowError, Follower};
use super::{POLL_INTERVAL, occupied_bytes, read_slot_set, watermark, write_slot_set};
use crate::bookmarks::coverage::Bookmark;
use crate::bookmarks::origins::{self, SlotOrigin};
use crate::engine::offload::Offload;
use bytes::Bytes;
use capstan_node_store::bookmarks::BookmarkId;
use capstan_node_store::compression::TrainingReason;
use capstan_node_store::shadow::Shadow;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::call_token::CallToken;
use capstan_proto::ids::ShardId;
use capstan_proto::pairing::read_position;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// With compression, a copy moves into a shadow when it has this many encoded bytes.
const ENCODED_BYTES_MAX: usize = 4 * COPY_BYTES;
/// A copy that did not fit when compressed is tried again once the ratio of its room to its announced size has
/// grown by this factor.
const RETRY_ROOM_FACTOR: f64 = 1.1;

/// A copy that fits only if this node compresses it better than the source does.
#[derive(Debug, Clone, Copy)]
struct TentativeCopy {
    /// Its room when it began.
    room_bytes: usize,
    /// Its size on the source.
    announced_bytes: usize,
    /// The memory of the slots that it replaces.
    replaced_bytes: usize,
}

/// The memory that a copy may take.
struct CopyRoom {
    bytes: usize,
    /// `maxmemory`.
    limit: usize,
}

/// One link of a standby's primary. After an error, it must be dropped.
#[allow(missing_debug_implementations)]
pub struct Link {
    follower: Arc<Follower>,
    source: ShardId,
    id: BookmarkId,
    bookmark: Bookmark,
    followed: SlotSet,
    /// The origins in `source` when the link opened. The source checks that its log contains their positions.
    origins: Vec<SlotOrigin>,
    /// The effects that have arrived since the last commit.
    effects: Vec<u8>,
    /// The effects of the present copy that are not in `shadow`.
    copy: CopyBuffer,
    shadow: Option<Shadow>,
    tentative: Option<TentativeCopy>,
    /// The batch of this node's log that contains the previous copy, or 0.
    copy_batch: u64,
    copied_slots: u64,
    /// The memory that the node used when the link began, if that was too much although the source's data fitted.
    overfull_bytes: Option<usize>,
}

impl Link {
    /// Begins a link to the source's shard `source`, and returns it with the request to send. A follower must
    /// have only one link to each shard at a time.
    pub async fn open(
        follower: &Arc<Follower>,
        source: ShardId,
    ) -> Result<(Self, v1::LinkRequest), FollowError> {
        let engine = &follower.core.engine;
        // This also waits until the node may write, and keeps an earlier scope's bookmarks from piling up.
        let tidying = follower.write(SlotSet::default(), |follower, data| {
            follower.delete_bookmarks(data.lane(Slot::FIRST), &[]);
            follower
                .displaced
                .lock()
                .retain(|id| data.lane(Slot::FIRST).bookmarks().any(|(it, _)| it == *id));
            Ok(())
        });
        tidying.await?;
        let mut bookmarks = follower.coverage().await.bookmarks.into_iter();
        let found = bookmarks.find(|(_, (bookmark, slots))| {
            !slots.is_empty() && bookmark.source.is_some_and(|(shard, _)| shard == source)
        });
        let id = found.as_ref().map_or_else(|| follower.new_bookmark_id(), |(id, _)| *id);
        // Read the slots again, because another link may have taken one just before this.
        follower.displaced.lock().remove(&id);
        let mut coverage = follower.coverage().await;
        let origins = Vec::from_iter(coverage.origins().filter(|origin| origin.shard == source));
        let (bookmark, followed) = coverage.bookmarks.remove(&id).unwrap_or_default();
        let (frozen, positions) = origins::request_fields(&origins, &followed);
        let needs_copy = follower.needing_copy.lock().contains(&source);
        let serves_reads =
            engine.topology().pairing.as_ref().is_some_and(|pairing| pairing.uncopied.is_empty());
        let request = v1::LinkRequest {
            pair: follower.scope.generation.pair,
            generation: follower.scope.generation.number,
            accepted_losses: follower.accepted_losses,
            level: engine.topology().level.0,
            source_shard: source.0.to_vec().into(),
            wanted: write_slot_set(&follower.slots),
            followed: write_slot_set(&followed),
            position: bookmark.source.filter(|_| !needs_copy).map(|(_, position)| (&position).into()),
            frozen: write_slot_set(&frozen),
            positions_to_check: positions.iter().map(v1::Position::from).collect(),
            loss_bounds: origins::loss_bounds(&origins, follower.accepted_losses)
                .iter()
                .map(v1::Position::from)
                .collect(),
            token: CallToken::write(
                engine.topology().pairing.as_ref().and_then(|pairing| pairing.tokens.own),
            ),
            suspects_loss: follower.suspects_loss.load(SeqCst),
            replaces_all_at_once: engine.is_in_plain_group() && (engine.has_keys() || serves_reads),
        };
        let (effects, copy, shadow, copy_batch, copied_slots) = Default::default();
        let follower = Arc::clone(follower);
        Ok((
            Self {
                follower,
                source,
                id,
                bookmark,
                followed,
                origins,
                effects,
                copy,
                shadow,
                tentative: None,
                copy_batch,
                copied_slots,
                overfull_bytes: None,
            },
            request,
        ))
    }

    /// Returns `as_of_ms` of the link's bookmark, or `None` if it is not known or the link follows no slot.
    #[must_use]
    pub fn as_of_ms(&self) -> Option<u64> {
        Some(self.bookmark.as_of_ms).filter(|ms| *ms != 0 && !self.followed.is_empty())
    }

    /// Returns whether `commit` moves the link's bookmark to another epoch of the source, or creates it.
    #[must_use]
    pub fn enters_epoch(&self, commit: &v1::LinkCommit) -> bool {
        self.bookmark.source.is_none_or(|(_, at)| at.epoch != read_position(commit.position).epoch)
    }

    /// Returns the number of slots that this link has copied.
    #[must_use]
    pub const fn copied_slots(&self) -> u64 {
        self.copied_slots
    }

    /// Buffers the next message of the source, and applies the buffered effects if the message has a commit.
    pub async fn receive(&mut self, update: v1::LinkUpdate) -> Result<(), FollowError> {
        if let Some(present_bytes) = update.present_bytes {
            self.compare_sizes(usize::try_from(present_bytes).unwrap_or(usize::MAX)).await;
        }
        self.check_room(&update)?;
        self.effects.extend_from_slice(&update.effects);
        self.copy.add(&update);
        let Some(commit) = update.commit else { return Ok(()) };
        self.admit_copy(&commit).await?;
        self.follower.note_commit(self.source);
        if commit.has_diverged {
            self.follower.set_keys_aside(Some(&self.origins)).await?;
        }
        let compresses = self.follower.core.engine.lanes.compression().is_on();
        let is_large = compresses && self.copy.len() > ENCODED_BYTES_MAX;
        if update.is_copy_of_all || is_large || self.tentative.is_some() || self.shadow.is_some() {
            self.fill_shadow().await?;
        }
        if let Some(tentative) = self.tentative {
            self.check_tentative_copy(tentative).await?;
        }
        let (ends_copy, commit) = (commit.ends_copy, self.validate(&commit)?);
        if ends_copy {
            self.tentative = None;
            self.follower.failed_room_ratios.lock().remove(&self.source);
            self.follower.wait_or_set_aside(self.source, &commit.joined).await?;
        }
        let changes_coverage = ends_copy
            || !(commit.left.is_empty() && commit.replaceable.is_empty())
            || commit.after.final_attempt != commit.before.final_attempt;
        (self.bookmark, self.copied_slots) =
            (commit.after, self.copied_slots + u64::from(commit.joined.count()));
        match self.shadow.take_if(|_| ends_copy) {
            shadow if !update.is_copy_of_all => self.apply(Commit { shadow, ..commit }).await?,
            // A slot has left during the copy, and the source begins again.
            Some(_) if commit.joined != self.follower.slots => return Err(FollowError::Displaced),
            Some(shadow) => self.swap_in(shadow, commit).await?,
            None => self.apply(commit).await?,
        }
        if changes_coverage {
            self.follower.coverage_changed.notify_one();
        }
        let delay = self.follower.core.disk.throttle_delay();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }

    /// Notes whether this node would have room if the link's slots occupied `present_bytes`, as they do at the source,
    /// and the other waiting links had caught up too.
    async fn compare_sizes(&mut self, present_bytes: usize) {
        let (engine, mut slots) = (&self.follower.core.engine, SlotSet::default());
        self.follower.needing_copy.lock().remove(&self.source);
        let Some((_, bytes_max)) = self.memory_limits() else { return };
        self.origins.iter().for_each(|origin| slots.add_all(&origin.slots));
        let (replaced_bytes, counted) = (occupied_bytes(engine, &slots).await, engine.memory.counted());
        let mut savings = self.follower.savings.lock();
        savings.remove(&self.source);
        if counted > bytes_max && present_bytes < replaced_bytes {
            savings.insert(self.source, replaced_bytes - present_bytes);
            if counted.saturating_sub(savings.values().sum()) <= bytes_max {
                savings.remove(&self.source);
                self.overfull_bytes = Some(counted);
            }
        }
    }

    /// Returns `maxmemory`, and the most bytes that the node may store. A standby never evicts, so it is allowed
    /// the same excess over `maxmemory` as a source that is evicting. A node that is too full gets that excess on
    /// top of what it has, while it follows the source back to a size that fits.
    fn memory_limits(&self) -> Option<(usize, usize)> {
        let memory = &self.follower.core.engine.memory;
        let limit = memory.limit()?;
        let excess_bytes = memory.excess_max() + memory.tolerance(limit);
        Some((limit, self.overfull_bytes.unwrap_or(0).max(memory.usable(limit)).saturating_add(excess_bytes)))
    }

    /// Fails if this node cannot store more effects.
    fn check_room(&mut self, update: &v1::LinkUpdate) -> Result<(), FollowError> {
        if self.follower.core.disk.has_disk_failed() {
            return Err(FollowError::Disk);
        }
        let Some((limit, bytes_max)) = self.memory_limits() else { return Ok(()) };
        let counted = self.follower.core.engine.memory.counted();
        let is_full = !update.effects.is_empty() && counted > bytes_max;
        let shadow_bytes = self.shadow.as_ref().map_or(0, Shadow::occupied);
        // The limit of the buffers is generous, because encoded effects repeat their key, and so can be several times as
        // large as the value that they build. It is meant for a copy that never stops growing.
        let is_buffer_too_large = (self.effects.len() + self.copy.len() + shadow_bytes) / 4 > bytes_max;
        if !is_full && !is_buffer_too_large {
            self.overfull_bytes.take_if(|_| counted <= limit);
            return Ok(());
        }
        if self.overfull_bytes.is_some() {
            self.follower.needing_copy.lock().insert(self.source);
        }
        Err(FollowError::Memory { limit })
    }

    /// Returns the room for a copy that replaces `replaced_bytes`, if the copy's `bytes` exceed it.
    fn room_if_exceeded(&self, bytes: usize, replaced_bytes: usize) -> Option<CopyRoom> {
        let (limit, bytes_max) = self.memory_limits()?;
        let free_bytes = bytes_max.saturating_sub(self.follower.core.engine.memory.counted());
        Some(CopyRoom { limit, bytes: free_bytes.saturating_add(replaced_bytes) })
            .filter(|room| bytes > room.bytes)
    }

    /// Fails if `commit` announces a copy for which there is no room, unless compression may make it fit.
    async fn admit_copy(&mut self, commit: &v1::LinkCommit) -> Result<(), FollowError> {
        if commit.begun_bytes == 0 || self.memory_limits().is_none() {
            return Ok(());
        }
        let engine = &self.follower.core.engine;
        let replaced_bytes = occupied_bytes(engine, &read_slot_set(&commit.begun)?).await;
        let announced_bytes = usize::try_from(commit.begun_bytes).unwrap_or(usize::MAX);
        let Some(room) = self.room_if_exceeded(announced_bytes, replaced_bytes) else { return Ok(()) };
        let failed_ratio = self.follower.failed_room_ratios.lock().get(&self.source).copied().unwrap_or(0.0);
        let room_ratio = room.bytes as f64 / announced_bytes as f64;
        let may_fit = engine.lanes.compression().is_on() && room_ratio > failed_ratio * RETRY_ROOM_FACTOR;
        self.tentative =
            may_fit.then_some(TentativeCopy { room_bytes: room.bytes, announced_bytes, replaced_bytes });
        may_fit.then_some(()).ok_or(FollowError::Memory { limit: room.limit })
    }

    /// Fails if the shadow of `tentative` has outgrown its room even with the best dictionary.
    async fn check_tentative_copy(&mut self, tentative: TentativeCopy) -> Result<(), FollowError> {
        let exceeded_room = |link: &Self| {
            link.room_if_exceeded(link.shadow.as_ref().map_or(0, Shadow::occupied), tentative.replaced_bytes)
        };
        let engine = Arc::clone(&self.follower.core.engine);
        // If compression has been turned off, the keys would be expanded as they leave the shadow.
        if let Some(limit) = engine.memory.limit().filter(|_| !engine.lanes.compression().is_on()) {
            return Err(FollowError::Memory { limit });
        }
        if exceeded_room(self).is_some() {
            let mut shadow = self.shadow.take();
            let compressing = Offload::of(&engine.env).run(move || {
                shadow.iter_mut().for_each(|shadow| shadow.compress(engine.lanes.compression()));
                shadow
            });
            self.shadow = compressing.await.ok_or(FollowError::Stopped)?;
        }
        let Some(room) = exceeded_room(self) else { return Ok(()) };
        // The room may have shrunk since the copy began, or have grown by the tolerance that the shadow itself brings.
        let room_ratio = room.bytes.min(tentative.room_bytes) as f64 / tentative.announced_bytes as f64;
        self.follower.failed_room_ratios.lock().insert(self.source, room_ratio);
        Err(FollowError::Memory { limit: room.limit })
    }

    async fn fill_shadow(&mut self) -> Result<(), FollowError> {
        let (engine, copy) = (Arc::clone(&self.follower.core.engine), self.copy.take());
        let shadow = self.shadow.take();
        let filling = Offload::of(&engine.env).run(move || {
            let mut shadow = shadow.unwrap_or_else(|| Shadow::of(&engine.lanes));
            for part in &copy {
                check_effects(part, &engine.lanes)?;
                effects_in(part).for_each(|effect| shadow.lane(effect.slot).apply(&effect));
                engine.lanes.compression().train(TrainingReason::Routine);
            }
            Ok::<_, FollowError>(shadow)
        });
        self.shadow = Some(filling.await.ok_or(FollowError::Stopped)??);
        Ok(())
    }

    /// Checks all of a commit before any of it is applied, and updates `followed`.
    fn validate(&mut self, commit: &v1::LinkCommit) -> Result<Commit, FollowError> {
        let (left, joined) = (read_slot_set(&commit.left)?, read_slot_set(&commit.joined)?);
        let effects = Bytes::from(std::mem::take(&mut self.effects));
        let copy = if commit.ends_copy { self.copy.take() } else { Vec::new() };
        let engine = &self.follower.core.engine;
        let mut touched = check_effects(&effects, &engine.lanes)?;
        touched.add_all(&left);
        if !touched.is_subset(&self.followed) || !joined.is_subset(&self.follower.slots) {
            return Err(FollowError::Unexpected("a slot that was not requested"));
        }
        self.followed.remove_all(&left);
        // The time of a bookmark without slots says nothing about those that join.
        let known_ms = if self.followed.is_empty() { 0 } else { self.bookmark.as_of_ms };
        self.followed.add_all(&joined);
        let after = Bookmark {
            source: Some((self.source, read_position(commit.position))),
            loss_bound: commit
                .loss_bound
                .map(|loss_bound| self.follower.loss_bound_at(read_position(Some(loss_bound)))),
            as_of_ms: if commit.as_of_ms == 0 { known_ms } else { commit.as_of_ms },
            final_attempt: match engine.env.rules.on(Rule::EveryPrimaryStops) {
                true => commit.final_attempt,
                // Only in a test: any commit counts as the last.
                false => engine.topology().pairing.as_ref().map_or(0, |pairing| pairing.attempt),
            },
        };
        let follows_any = !self.followed.is_empty();
        // After a divergence, `receive` has set all keys aside, so no slot has to wait for this shard.
        let replaceable =
            if commit.has_diverged { self.follower.slots.clone() } else { read_slot_set(&commit.disowned)? };
        Ok(Commit {
            source: self.source,
            id: self.id,
            before: self.bookmark,
            after,
            effects,
            touched,
            left,
            replaceable,
            copy,
            shadow: None,
            joined,
            follows_any,
        })
    }

    async fn apply(&mut self, commit: Commit) -> Result<(), FollowError> {
        let (follower, mut slots) = (&self.follower, commit.touched.clone());
        let (engine, is_copy) = (&follower.core.engine, !commit.joined.is_empty());
        if is_copy && self.copy_batch != 0 {
            // A copy must not outrun this shard's replicas or its disk.
            watermark::until_safe(engine, follower.shard(), self.copy_batch).await;
        }
        slots.add_all(&commit.joined);
        // Only a test switches the rule off, and the bookmark then gets a later batch.
        let late_bookmark =
            (!engine.env.rules.on(Rule::BookmarkWithData)).then(|| commit.stored_bookmark(follower));
        if !slots.is_empty() || commit.follows_any || !commit.replaceable.is_empty() {
            let (batch, ()) =
                follower.write(slots, move |follower, data| commit.apply(follower, data)).await?;
            self.copy_batch = if is_copy { batch } else { self.copy_batch };
        }
        if let Some(value) = late_bookmark {
            tokio::time::sleep(POLL_INTERVAL).await;
            let id = self.id;
            let writing = follower.write(SlotSet::default(), move |_, data| {
                data.lane(Slot::FIRST).set_bookmark(id, &value);
                Ok(())
            });
            writing.await?;
        }
        Ok(())
    }

    /// Replaces all data with `shadow`, which gets the link's bookmark.
    async fn swap_in(&self, mut shadow: Shadow, commit: Commit) -> Result<(), FollowError> {
        Slot::all().for_each(|slot| shadow.lane(slot).cover(slot, commit.id));
        shadow.lane(Slot::FIRST).set_bookmark(commit.id, &commit.after.encode(self.follower.scope));
        while self.follower.is_current() {
            let follower = Arc::clone(&self.follower);
            let swapping = Offload::of(&follower.core.engine.env).run(move || {
                let engine = &follower.core.engine;
                let is_swapped = engine.log.replace_data(|all| {
                    let may_write = follower.may_write(all.iter(), &follower.slots);
                    if may_write {
                        shadow.replace_keys(&engine.lanes, all);
                    }
                    may_write
                });
                (!is_swapped).then_some(shadow)
            });
            match swapping.await.ok_or(FollowError::Stopped)? {
                None => return Ok(()),
                Some(unused) => shadow = unused,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(FollowError::Stopped)
    }
}
