//! Bookmarks record how far a standby has followed its source (`docs/internals/standby.md`).
//!
//! A bookmark has a random id and a value, which the store does not interpret. Each slot is covered by at most
//! one bookmark. So thousands of slots advance with one small effect. Bookmarks change only through effects,
//! and a slot stream within a shard includes them. Every replica, checkpoint and WAL therefore has the
//! bookmarks that belong to its data (rule `bookmark-with-data`).
//!
//! A slot loses its bookmark when its `SlotVersion` changes, because its keys then come from another shard.

use crate::effect::KeyChange;
use crate::{Change, Effect, Lane};
use capstan_base::slot::Slot;
use std::collections::BTreeMap;

/// The lane that has the values of all bookmarks. They are stored with the first slot, whoever owns it.
pub const BOOKMARK_LANE: usize = 0;

/// Identifies a bookmark within a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BookmarkId(pub u64);

/// A change to the bookmarks. Its effect has no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BookmarkChange<'a> {
    /// Makes the bookmark cover the effect's slot, in place of any other.
    Cover(BookmarkId),
    /// Sets the value of a bookmark. An empty value deletes the bookmark.
    Set { id: BookmarkId, value: &'a [u8] },
}

impl<'a> BookmarkChange<'a> {
    const fn on(self, slot: Slot) -> Effect<'a> {
        Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Bookmark(self)) }
    }
}

/// One lane's part of the bookmarks.
#[derive(Debug, Default)]
pub(crate) struct Bookmarks {
    /// The bookmark of each slot, in the order of the lane's slots.
    of_slots: Vec<Option<BookmarkId>>,
    values: BTreeMap<BookmarkId, Box<[u8]>>,
}

impl Lane {
    /// Returns the bookmark that covers `slot`. It may have been deleted.
    #[must_use]
    pub fn bookmark_of(&self, slot: Slot) -> Option<BookmarkId> {
        *self.bookmarks.as_ref()?.of_slots.get(self.index_of(slot))?
    }

    /// Iterates over the bookmarks and their values. Only [`BOOKMARK_LANE`] has any.
    pub fn bookmarks(&self) -> impl Iterator<Item = (BookmarkId, &[u8])> {
        self.bookmarks.iter().flat_map(|bookmarks| &bookmarks.values).map(|(id, value)| (*id, &**value))
    }

    /// Makes the bookmark `id` cover `slot`, and logs that.
    pub fn cover(&mut self, slot: Slot, id: BookmarkId) {
        self.apply(&BookmarkChange::Cover(id).on(slot));
    }

    /// Sets the value of a bookmark, or deletes it if `value` is empty, and logs that. This must be
    /// [`BOOKMARK_LANE`].
    pub fn set_bookmark(&mut self, id: BookmarkId, value: &[u8]) {
        self.apply(&BookmarkChange::Set { id, value }.on(Slot::FIRST));
    }

    pub(crate) fn change_bookmarks(&mut self, slot: Slot, change: BookmarkChange<'_>) {
        let (index, slots) = (self.index_of(slot), self.slots.len());
        let bookmarks = self.bookmarks.get_or_insert_default();
        match change {
            BookmarkChange::Cover(id) => {
                bookmarks.of_slots.resize(slots, None);
                bookmarks.of_slots[index] = Some(id);
            }
            BookmarkChange::Set { id, value: [] } => _ = bookmarks.values.remove(&id),
            BookmarkChange::Set { id, value } => _ = bookmarks.values.insert(id, value.into()),
        }
    }

    pub(crate) fn uncover(&mut self, slot: Slot) {
        let index = self.index_of(slot);
        if let Some(id) = self.bookmarks.as_mut().and_then(|bookmarks| bookmarks.of_slots.get_mut(index)) {
            *id = None;
        }
    }

    /// Iterates over the effects that give a copy of `slot` the bookmarks that are stored with the slot.
    pub(crate) fn bookmark_effects(&self, slot: Slot) -> impl Iterator<Item = Effect<'_>> {
        let values = self.bookmarks().filter(move |_| slot == Slot::FIRST);
        let cover = self.bookmark_of(slot).map(BookmarkChange::Cover);
        values.map(|(id, value)| BookmarkChange::Set { id, value }).chain(cover).map(move |it| it.on(slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shadow::Shadow;
    use crate::slot_stream::{Budget, StreamCursor, next_piece};
    use crate::watch::Watched;
    use crate::{Data, Lanes, Locked, NodeWide, codec};
    use capstan_base::level::Level;
    use capstan_base::slot_version::SlotVersion;
    use capstan_base::time::UnixMs;
    use capstan_node_resp::key::Key;

    const ID: BookmarkId = BookmarkId(u64::MAX - 1);

    fn covered_slot() -> Slot {
        Slot::of_key(b"a")
    }

    /// Returns lanes with one bookmark, which covers one slot.
    fn bookmarked() -> Lanes {
        let lanes = Lanes::new(4, 3, 1);
        lanes.lock(BOOKMARK_LANE).set_bookmark(ID, b"position");
        lanes.lock(lanes.of(covered_slot())).cover(covered_slot(), ID);
        lanes
    }

    fn cover_of(lanes: &Lanes, slot: Slot) -> Option<BookmarkId> {
        lanes.lock(lanes.of(slot)).bookmark_of(slot)
    }

    fn values(lanes: &Lanes) -> Vec<(BookmarkId, Vec<u8>)> {
        lanes.lock(BOOKMARK_LANE).bookmarks().map(|(id, value)| (id, value.to_vec())).collect()
    }

    /// Copies all slots through a slot stream and a shadow.
    fn copy_of(lanes: &Lanes, budget: Budget) -> Lanes {
        let copy = Lanes::new(2, 3, 2);
        let mut shadow = Shadow::of(&copy);
        for number in 0..lanes.count() {
            let (lane, mut cursor) = (lanes.lock(number), StreamCursor::default());
            while let Some(piece) = next_piece(&lane, &mut cursor, budget, Level::NEWEST, |_| true) {
                shadow.apply_piece(&piece.begins, &piece.effects).expect("valid effects");
            }
        }
        shadow.swap_into(&copy, || ());
        copy
    }

    #[test]
    fn effects_survive_encoding_and_truncated_ones_are_rejected() {
        let set = |value| BookmarkChange::Set { id: ID, value };
        for change in [BookmarkChange::Cover(ID), set(&b"position"[..]), set(&b""[..])] {
            let (effect, mut bytes) = (change.on(covered_slot()), Vec::new());
            codec::encode(&effect, &mut bytes);
            let (decoded, rest) = codec::decode(&bytes).expect("a valid effect");
            assert_eq!((decoded, rest.len()), (effect, 0));
            assert!((0..bytes.len()).all(|len| codec::decode(&bytes[..len]).is_err()), "{change:?}");
        }
    }

    #[test]
    fn copy_within_a_shard_has_the_bookmarks_and_a_migration_has_none() {
        let lanes = bookmarked();
        let copy = copy_of(&lanes, Budget::STANDARD);
        assert_eq!(values(&copy), [(ID, b"position".to_vec())]);
        assert_eq!([covered_slot(), Slot::FIRST].map(|slot| cover_of(&copy, slot)), [Some(ID), None]);
        let migrated = copy_of(&lanes, Budget::MIGRATION);
        assert_eq!((values(&migrated).len(), cover_of(&migrated, covered_slot())), (0, None));
    }

    #[test]
    fn new_slot_version_uncovers_the_slot() {
        let (lanes, slot) = (bookmarked(), covered_slot());
        lanes.lock(lanes.of(slot)).set_version(slot, SlotVersion { released: 0, acquired: 1 });
        assert_eq!((values(&lanes).len(), cover_of(&lanes, slot)), (1, None));
    }

    #[test]
    fn empty_value_deletes_a_bookmark() {
        let lanes = bookmarked();
        lanes.lock(BOOKMARK_LANE).set_bookmark(ID, b"");
        assert!(values(&lanes).is_empty());
    }

    #[test]
    fn flushall_drops_all_bookmarks() {
        let lanes = bookmarked();
        lanes.apply_node_wide(NodeWide::FlushAll);
        assert_eq!((values(&lanes).len(), cover_of(&lanes, covered_slot())), (0, None));
    }

    #[test]
    fn flush_and_swap_in_one_slot_touch_the_watchers_of_their_databases() {
        for (change, expected) in [
            (KeyChange::ClearDatabase, [true, false, false]),
            (KeyChange::SwapDatabases { other: 1 }, [true, true, false]),
        ] {
            let (lanes, slot) = (Lanes::new(4, 3, 1), covered_slot());
            let lane = || lanes.lock(lanes.of(slot));
            lane().apply(&Effect { slot, db: 0, key: b"a", change: Change::set(b"1", None) });
            let watchers = [0, 1, 2].map(|db| {
                let (key, mut watched) =
                    (Key { bytes: b"a", slot, hash: lanes.hash(b"a") }, Watched::default());
                Data::new(&lanes, Locked::One(lane()), db, UnixMs(0)).watch(key, &mut watched);
                watched
            });
            lane().apply(&Effect { slot, db: 0, key: b"", change: Change::Key(change) });
            assert_eq!(watchers.each_ref().map(Watched::is_dirty), expected, "{change:?}");
        }
    }
}
