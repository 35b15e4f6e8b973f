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
