//! Which databases a node has, and in which slots their keys are.
//!
//! In a sharded cluster, each database but 0 is *pinned*: all its keys are in one slot, its *home*. A home also has
//! the keys of database 0 whose names hash to it.

use super::effect::{Change, Effect, KeyChange, NodeWide};
use super::lane::{DatabaseCount, Lane};
use super::lanes::Lanes;
use capstan_base::level::Level;
use capstan_base::slot::{PINNED_DATABASE_MAX, Slot};

/// The databases of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Databases {
    /// This many databases, in all of which a key's name decides its slot: a standalone node or a plain group.
    ByName(usize),
    /// Database 0 and the pinned databases of a sharded cluster.
    Pinned,
}

/// Why a node cannot store a change that another kind of node has made. Contains the number of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Misplaced {
    /// This node lacks the database, or has pinned it while the writer had not.
    #[error("database {0} of a plain group or a standalone node")]
    ByName(u8),
    /// The writer had pinned the database, and this node would look for the key in another slot.
    #[error("database {0} of a sharded cluster")]
    Pinned(u8),
}

impl Databases {
    /// Returns the number of databases.
    #[must_use]
    pub const fn count(self) -> usize {
        match self {
            Self::ByName(count) => count,
            Self::Pinned => PINNED_DATABASE_MAX as usize + 1,
        }
    }

    /// Returns the slot that has all keys of `db`, if `db` is pinned.
    #[inline]
    #[must_use]
    pub const fn home(self, db: u8) -> Option<Slot> {
        match self {
            Self::ByName(_) => None,
            Self::Pinned => Slot::home_of(db),
        }
    }

    /// Returns the database that is pinned to `slot`.
    #[inline]
    #[must_use]
    pub const fn pinned_to(self, slot: Slot) -> Option<u8> {
        match self {
            Self::ByName(_) => None,
            Self::Pinned => slot.pinned_database(),
        }
    }

    /// Returns whether `slot` can have keys only in database 0.
    pub(super) const fn has_only_first(self, slot: Slot) -> bool {
        match self {
            Self::ByName(count) => count <= 1,
            Self::Pinned => slot.pinned_database().is_none(),
        }
    }

    /// Returns the slot of `key` in `db`.
    #[inline]
    #[must_use]
    pub fn slot_of(self, db: u8, key: &[u8]) -> Slot {
        self.home(db).unwrap_or_else(|| Slot::of_key(key))
    }

    /// Returns the feature level that any key in `db` needs.
    #[must_use]
    pub const fn level(self, db: u8) -> Level {
        if self.home(db).is_some() { Level::PINNED_DATABASES } else { Level::FIRST }
    }

    /// Fails if commands would not find the keys that `effect` changes.
    #[inline]
    pub fn check(self, effect: &Effect<'_>) -> Result<(), Misplaced> {
        match effect.highest_database() {
            0 => Ok(()),
            db => self.check_in(db, effect),
        }
    }

    fn check_in(self, db: u8, effect: &Effect<'_>) -> Result<(), Misplaced> {
        let is_at_home = Slot::home_of(db) == Some(effect.slot);
        let is_swap = matches!(effect.change, Change::Key(KeyChange::SwapDatabases { .. }));
        let has_foreign_name = || {
            let has_key = !is_swap && effect.change != Change::Key(KeyChange::ClearDatabase);
            let new_name =
                if let Change::Key(KeyChange::Rename { to }) = effect.change { Some(to) } else { None };
            has_key && new_name.into_iter().chain([effect.key]).any(|name| Slot::of_key(name) != effect.slot)
        };
        match self {
            Self::Pinned if is_at_home && !is_swap => Ok(()),
            Self::ByName(_) if is_at_home && has_foreign_name() => Err(Misplaced::Pinned(db)),
            Self::ByName(count) if usize::from(db) < count => Ok(()),
            Self::ByName(_) | Self::Pinned => Err(Misplaced::ByName(db)),
        }
    }

    /// Fails if `change` swaps databases that this node lacks or has pinned.
    pub fn check_node_wide(self, change: NodeWide) -> Result<(), Misplaced> {
        match change {
            NodeWide::FlushAll | NodeWide::FlushDb(_) => Ok(()),
            NodeWide::SwapDb(..) => {
                change.on_slot(Slot::FIRST, self).map_or(Ok(()), |swap| self.check(&swap))
            }
        }
    }
}

impl Lanes {
    /// Returns the slot that has all keys of `db`. Returns `None` for database 0, and outside a sharded cluster.
    #[inline]
    #[must_use]
    pub const fn home(&self, db: u8) -> Option<Slot> {
        self.layout().home(db)
    }

    /// Returns the slot of `key` in `db`.
    #[inline]
    #[must_use]
    pub fn slot_of(&self, db: u8, key: &[u8]) -> Slot {
        self.layout().slot_of(db, key)
    }

    /// Returns the database that is pinned to `slot`, if it has keys here. Expired keys count until they are removed,
    /// and those that a migration is still copying here do not. Takes no lock.
    #[must_use]
    pub fn occupant(&self, slot: Slot) -> Option<u8> {
        self.layout().pinned_to(slot).filter(|db| self.keys_of(self.of(slot), *db) > 0)
    }

    /// Returns whether any home has an [`occupant`](Self::occupant).
    #[must_use]
    pub fn has_pinned_keys(&self) -> bool {
        (1..=PINNED_DATABASE_MAX).filter_map(|db| self.home(db)).any(|home| self.occupant(home).is_some())
    }
}

impl Lane {
    /// Returns the database that is pinned to `slot` and its key counts, if it has keys here.
    pub(super) fn pinned_count(&self, slot: Slot) -> Option<(u8, DatabaseCount)> {
        let db = self.layout.pinned_to(slot)?;
        let is_staged = self.slot(slot).access() == crate::Access::Staged;
        let counts = if is_staged { &self.staged } else { &self.databases };
        counts.get(usize::from(db)).filter(|count| count.keys > 0).map(|count| (db, *count))
    }

    /// Returns the key counts of `slot` by database, in constant time. The slot must have no keys but those of
    /// database 0 and of the database that is pinned to it.
    pub(super) fn counts_in(&self, slot: Slot) -> impl Iterator<Item = (u8, DatabaseCount)> + use<> {
        let (all, pinned) = (self.slot_count(slot), self.pinned_count(slot));
        pinned.into_iter().chain([(0, pinned.map_or(all, |(_, count)| all - count))])
    }
}

#[cfg(test)]
mod tests;
