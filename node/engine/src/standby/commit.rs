//! Applies one commit of a link to the standby's slots, in one batch with its bookmark (rule `bookmark-with-data`).

use super::follower::{FollowError, Follower};
use crate::bookmarks::coverage::{self, Bookmark};
use crate::bookmarks::origins::{self, SlotOrigin};
use bytes::Bytes;
use capstan_node_store::bookmarks::BookmarkId;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::shadow::Shadow;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Change, Data, Effect, Lane, Lanes, codec, rebuild};
use capstan_proto::ids::ShardId;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;

/// A validated commit.
pub(super) struct Commit {
    pub(super) source: ShardId,
    pub(super) id: BookmarkId,
    /// The link's bookmark before and after the commit.
    pub(super) before: Bookmark,
    pub(super) after: Bookmark,
    pub(super) effects: Bytes,
    /// The slots that `effects` change, and those that leave.
    pub(super) touched: SlotSet,
    pub(super) left: SlotSet,
    /// The slots whose keys from `source` a copy from any shard may now replace.
    pub(super) replaceable: SlotSet,
    /// The copy that ends with this commit, which is either encoded or in a shadow, and the slots that it replaces.
    pub(super) copy: Vec<Bytes>,
    pub(super) shadow: Option<Shadow>,
    pub(super) joined: SlotSet,
    /// Whether the link follows any slot after the commit. Otherwise its bookmark is deleted.
    pub(super) follows_any: bool,
}

impl Commit {
    /// Applies the commit, or nothing of it.
    pub(super) fn apply(mut self, follower: &Follower, data: &mut Data<'_>) -> Result<(), FollowError> {
        for part in &self.copy {
            check_effects(part, data.lanes())?;
        }
        let bookmarks = coverage::bookmarks_in(data.lane(Slot::FIRST), follower.scope);
        // An earlier link to the same shard may have applied a commit after this one was opened.
        let is_outdated = bookmarks.get(&self.id).is_some_and(|stored| *stored != self.before);
        if is_outdated
            || follower.displaced.lock().contains(&self.id)
            || self.touched.slots().any(|slot| data.lane(slot).bookmark_of(slot) != Some(self.id))
        {
            return Err(FollowError::Displaced);
        }
        effects_in(&self.effects).for_each(|effect| apply_effect(data.lane(effect.slot), &effect));
        if !self.left.is_empty() {
            let unfollowed = Bookmark { as_of_ms: self.before.as_of_ms, ..Bookmark::default() };
            follower.add_bookmark(data, unfollowed, &self.left);
        }
        self.update_origins(follower, data.lane(Slot::FIRST));
        let copied = self.copy.iter().flat_map(|part| effects_in(part));
        for effect in copied.filter(|effect| self.joined.has(effect.slot)) {
            apply_effect(data.lane(effect.slot), &effect);
        }
        for slot in self.joined.slots() {
            if let Some(shadow) = &mut self.shadow {
                move_slot(shadow, slot, data);
            }
            let is_followed = |id: &BookmarkId| bookmarks.get(id).is_some_and(|it| it.source.is_some());
            let other = data.lane(slot).bookmark_of(slot).filter(|id| *id != self.id).filter(is_followed);
            follower.displaced.lock().extend(other);
            data.lane(slot).cover(slot, self.id);
        }
        if follower.core.engine.env.rules.on(Rule::BookmarkWithData) {
            data.lane(Slot::FIRST).set_bookmark(self.id, &self.stored_bookmark(follower));
        }
        Ok(())
    }

    /// Records the origin of the slots that leave, and deletes that of the slots that are replaceable or replaced.
    fn update_origins(&self, follower: &Follower, lane: &mut Lane) {
        if let Some((shard, position)) = self.after.source.filter(|_| !self.left.is_empty()) {
            let record =
                SlotOrigin { shard, position, loss_bound: self.after.loss_bound, slots: self.left.clone() };
            record.store(lane, follower.new_bookmark_id(), follower.scope);
        }
        if !(self.replaceable.is_empty() && self.joined.is_empty()) {
            origins::remove_slots(lane, follower.scope, |record| {
                let mut removed = self.joined.clone();
                if record.shard == self.source {
                    removed.add_all(&self.replaceable);
                }
                removed
            });
        }
    }

    /// Returns the value of the link's bookmark after the commit. An empty value deletes it.
    pub(super) fn stored_bookmark(&self, follower: &Follower) -> Vec<u8> {
        if self.follows_any { self.after.encode(follower.scope) } else { Vec::new() }
    }
}

/// Replaces the keys of `slot` by those in `shadow`.
fn move_slot(shadow: &mut Shadow, slot: Slot, data: &mut Data<'_>) {
    let level = data.lanes().open_batch().level();
    let lane = data.lane(slot);
    apply_effect(lane, &Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) });
    for bucket in 0..shadow.lane(slot).slot(slot).table().num_buckets() {
        if let Some(entry) = shadow.remove(slot, bucket) {
            let (db, key) = (entry.db(), entry.key());
            rebuild::replace(&entry.expanded(), level, |change| {
                lane.apply(&Effect { slot, db, key, change })
            });
        }
    }
}

fn apply_effect(lane: &mut Lane, effect: &Effect<'_>) {
    let is_on_slot = matches!(
        effect.change,
        Change::Key(KeyChange::Clear | KeyChange::ClearDatabase | KeyChange::SwapDatabases { .. })
    );
    // The source sends these changes for every slot that may have keys. Skipping empty slots keeps them out of the
    // log.
    if !(is_on_slot && lane.slot(effect.slot).is_empty()) {
        lane.apply(effect);
    }
}

/// Checks that `bytes` are effects on keys that `lanes` can store, and returns their slots.
pub(super) fn check_effects(mut bytes: &[u8], lanes: &Lanes) -> Result<SlotSet, FollowError> {
    let mut slots = SlotSet::default();
    while !bytes.is_empty() {
        let effect;
        (effect, bytes) = codec::decode(bytes)?;
        lanes.layout().check(&effect)?;
        if lanes.home(effect.db).is_some() && lanes.open_batch().level() < lanes.layout().level(effect.db) {
            return Err(FollowError::PinnedDatabase(effect.db));
        }
        if let Change::Key(KeyChange::Version(_) | KeyChange::Marker { .. } | KeyChange::Bookmark(_)) =
            effect.change
        {
            return Err(FollowError::Unexpected("an effect that belongs to its own shard"));
        }
        slots.add(effect.slot);
    }
    Ok(slots)
}

/// Iterates over effects that [`check_effects`] has accepted.
pub(super) fn effects_in(mut bytes: &[u8]) -> impl Iterator<Item = Effect<'_>> {
    std::iter::from_fn(move || {
        let effect;
        (effect, bytes) = codec::decode(bytes).ok()?;
        Some(effect)
    })
}
