//! Records the *origin* of each frozen slot: the shard of the source from which its keys were copied, and the
//! position that they have reached. Only that shard can tell whether its log still contains the position
//! (`standby/replacing.rs`).
//!
//! A record is deleted when that shard has confirmed the position and no longer owns the slot, or when the keys are
//! replaced or set aside. When a slot migrates within the standby, its origin moves with it. A dump has the
//! origins of all its slots.
//!
//! The records are stored as bookmarks that cover no slot, because a slot loses its bookmark when it migrates.

use super::coverage::{Coverage, LossBound, Scope, bookmarks_in};
use crate::engine::Engine;
use capstan_node_store::bookmarks::{BOOKMARK_LANE, BookmarkId};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Lane, LaneGuard};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::pairing::{LogEnd, PairRole, read_position, read_slots};
use capstan_proto::rpc::v1;
use prost::Message;
use std::collections::BTreeMap;

/// The auxiliary field of a dump that has the origins of its slots.
pub(crate) const DUMP_FIELD: &str = "capstan-origins";

/// Slots of a standby that may have the writes of the source's `shard` up to `position`, and have no later ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlotOrigin {
    pub(crate) shard: ShardId,
    pub(crate) position: Position,
    pub(crate) loss_bound: Option<LossBound>,
    pub(crate) slots: SlotSet,
}

impl SlotOrigin {
    /// Stores the record under `id`, or deletes it if it has no slots. `lane` must be the lane of the bookmarks.
    pub(crate) fn store(&self, lane: &mut Lane, id: BookmarkId, scope: Scope) {
        lane.set_bookmark(id, &if self.slots.is_empty() { Vec::new() } else { self.encode(scope) });
    }

    fn encode(&self, scope: Scope) -> Vec<u8> {
        let end = LogEnd { shard: self.shard, position: self.position, slots: self.slots.ranges() };
        let stored = v1::Bookmark { origin: Some((&end).into()), ..scope.stored_value(self.loss_bound) };
        stored.encode_to_vec()
    }

    /// Returns `None` unless `value` is a record of `scope`.
    fn decode(value: &[u8], scope: Scope) -> Option<Self> {
        let stored = v1::Bookmark::decode(value).ok()?;
        let is_current = Scope::of_stored(&stored) == scope;
        let loss_bound = LossBound::of_stored(&stored);
        let end = stored.origin.filter(|_| is_current)?;
        Some(Self {
            shard: ShardId::from_slice(&end.shard).ok()?,
            position: read_position(end.position),
            loss_bound,
            slots: SlotSet::of(&read_slots(&end.slots).ok()?),
        })
    }
}

/// Returns the encoded records that a migration of `slots` takes along, which are none unless the cluster is a
/// standby. The slots must be paused.
pub(crate) async fn export(engine: &Engine, slots: &SlotSet) -> Vec<Vec<u8>> {
    let Some(scope) = standby_scope(engine) else { return Vec::new() };
    Coverage::read(engine, scope, slots).await.origins().map(|origin| origin.encode(scope)).collect()
}

/// Stores a record from [`export`] in the lane of the bookmarks.
pub(crate) fn import(engine: &Engine, lane: &mut Lane, encoded: &[u8]) {
    lane.set_bookmark(BookmarkId(engine.env.random.u64()), encoded);
}

/// Returns the origins of all followed and frozen slots, as the value of a dump's field [`DUMP_FIELD`]. `all` are the
/// guards of all lanes. Returns `None` unless the cluster is a standby.
pub(crate) fn for_dump(engine: &Engine, all: &[LaneGuard<'_>]) -> Option<String> {
    let scope = standby_scope(engine)?;
    let lane = all.get(BOOKMARK_LANE)?;
    let mut covered = BTreeMap::<BookmarkId, SlotSet>::new();
    for lane in all {
        for (slot, _) in lane.slots() {
            lane.bookmark_of(slot).into_iter().for_each(|id| covered.entry(id).or_default().add(slot));
        }
    }
    let followed = bookmarks_in(lane, scope).into_iter().filter_map(|(id, bookmark)| {
        let (shard, position) = bookmark.source?;
        Some(SlotOrigin { shard, position, loss_bound: bookmark.loss_bound, slots: covered.remove(&id)? })
    });
    let records = followed.chain(origins_in(lane, scope).into_iter().map(|(_, record)| record));
    let hexadecimal =
        |record: SlotOrigin| String::from_iter(record.encode(scope).iter().map(|byte| format!("{byte:02x}")));
    Some(Vec::from_iter(records.map(hexadecimal)).join(" "))
}

/// Stores the origins that [`for_dump`] has written, so that the slots of a loaded dump are frozen. Blocking.
pub(crate) fn load_from_dump(engine: &Engine, field: &[u8]) {
    let Some(scope) = standby_scope(engine) else { return };
    let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
    let words = field.split(|character| *character == b' ');
    let records = words.filter_map(|word| {
        SlotOrigin::decode(&word.chunks(2).map(byte).collect::<Option<Vec<u8>>>()?, scope)
    });
    let mut lane = engine.lanes.lock(BOOKMARK_LANE);
    records.for_each(|record| record.store(&mut lane, BookmarkId(engine.env.random.u64()), scope));
}

fn standby_scope(engine: &Engine) -> Option<Scope> {
    engine.topology().pairing.as_deref().filter(|pairing| pairing.role == PairRole::Standby).map(Scope::of)
}

/// Returns the records of `scope` in the lane of the bookmarks.
pub(crate) fn origins_in(lane: &Lane, scope: Scope) -> Vec<(BookmarkId, SlotOrigin)> {
    lane.bookmarks().filter_map(|(id, value)| Some((id, SlotOrigin::decode(value, scope)?))).collect()
}

/// Returns `frozen` and `positions_to_check` for the request of a link, given the `origins` from its shard.
pub(crate) fn request_fields(origins: &[SlotOrigin], followed: &SlotSet) -> (SlotSet, Vec<Position>) {
    let mut frozen = SlotSet::default();
    origins.iter().for_each(|origin| frozen.add_all(&origin.slots));
    frozen.remove_all(followed);
    (frozen, last_of_each_epoch(origins.iter().map(|origin| origin.position)))
}

/// Returns `loss_bounds` for the request of a link, from a standby that has accepted `accepted_losses`.
pub(crate) fn loss_bounds(origins: &[SlotOrigin], accepted_losses: u64) -> Vec<Position> {
    let loss_bounds = origins.iter().filter_map(|origin| origin.loss_bound);
    last_of_each_epoch(
        loss_bounds
            .filter(|loss_bound| loss_bound.accepted_losses == accepted_losses)
            .map(|loss_bound| loss_bound.position),
    )
}

fn last_of_each_epoch(positions: impl Iterator<Item = Position>) -> Vec<Position> {
    let mut last_positions = BTreeMap::new();
    for position in positions {
        let last = last_positions.entry(position.epoch).or_insert(position);
        *last = position.max(*last);
    }
    last_positions.into_values().collect()
}

/// Removes `removed(record)` from each record, and deletes the records that become empty.
pub(crate) fn remove_slots(lane: &mut Lane, scope: Scope, removed: impl Fn(&SlotOrigin) -> SlotSet) {
    for (id, mut record) in origins_in(lane, scope) {
        let removed = removed(&record).intersection(&record.slots);
        if !removed.is_empty() {
            record.slots.remove_all(&removed);
            record.store(lane, id, scope);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::coverage::Bookmark;
    use super::*;
    use crate::replication::wire::Message;
    use crate::replication::wire::migration::MigrationMessage;
    use capstan_node_store::Lanes;
    use capstan_proto::pairing::PairGeneration;
    use capstan_proto::slot::Slot;

    const SCOPE: Scope = Scope { generation: PairGeneration { pair: 7, number: 2 }, accepted_rollbacks: 0 };

    fn record(slots: SlotSet) -> SlotOrigin {
        let position = read_position(Some(v1::Position { epoch: 3, batch: 40 }));
        SlotOrigin {
            shard: ShardId([1; 20]),
            position,
            loss_bound: Some(LossBound { position, accepted_losses: 1 }),
            slots,
        }
    }

    #[test]
    fn records_and_bookmarks_are_told_apart_and_belong_to_one_scope() {
        let lanes = Lanes::new(4, 1, 1);
        let mut lane = lanes.lock(BOOKMARK_LANE);
        record(SlotSet::all()).store(&mut lane, BookmarkId(1), SCOPE);
        lane.set_bookmark(BookmarkId(2), &Bookmark::default().encode(SCOPE));
        assert_eq!(origins_in(&lane, SCOPE), [(BookmarkId(1), record(SlotSet::all()))]);
        assert_eq!(Vec::from_iter(bookmarks_in(&lane, SCOPE).into_keys()), [BookmarkId(2)]);
        let generation = PairGeneration { number: 3, ..SCOPE.generation };
        for other in [Scope { generation, ..SCOPE }, Scope { accepted_rollbacks: 1, ..SCOPE }] {
            assert!(origins_in(&lane, other).is_empty() && bookmarks_in(&lane, other).is_empty());
        }
    }

    #[test]
    fn request_has_the_last_position_of_each_epoch_and_no_followed_slot() {
        let position = |(epoch, batch)| read_position(Some(v1::Position { epoch, batch }));
        let origins = [(3, 40), (4, 30), (3, 20)]
            .map(|at| SlotOrigin { position: position(at), ..record(SlotSet::all()) });
        let (frozen, positions) = request_fields(&origins, &Slot::all().skip(1).collect());
        assert_eq!((frozen.count(), positions), (1, [(3, 40), (4, 30)].map(position).to_vec()));
    }

    #[test]
    fn loss_bound_applies_until_another_loss_is_accepted() {
        let origins = [record(SlotSet::all())];
        assert_eq!(
            [loss_bounds(&origins, 1), loss_bounds(&origins, 2)],
            [vec![origins[0].position], Vec::new()]
        );
    }

    #[test]
    fn largest_record_fits_into_a_message_of_a_migration() {
        let encoded = record(Slot::all().step_by(2).collect()).encode(SCOPE);
        assert!(Message::Migration(MigrationMessage::Origin(encoded.into())).to_bytes().is_ok());
    }

    #[test]
    fn record_is_deleted_with_its_last_slot() {
        let lanes = Lanes::new(4, 1, 1);
        let mut lane = lanes.lock(BOOKMARK_LANE);
        record(SlotSet::all()).store(&mut lane, BookmarkId(1), SCOPE);
        remove_slots(&mut lane, SCOPE, |_| Slot::all().skip(1).collect());
        assert_eq!(origins_in(&lane, SCOPE), [(BookmarkId(1), record(Slot::all().take(1).collect()))]);
        remove_slots(&mut lane, SCOPE, |_| SlotSet::all());
        assert_eq!(lane.bookmarks().count(), 0);
    }
}
