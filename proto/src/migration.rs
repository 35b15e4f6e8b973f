//! Slots on their way from one shard to another: what the cluster state says of it. Plain values.
//!
//! Two ways lead from one owner to the next, and both end in the same record, a [`Migration`]. Tools that know Redis open a
//! slot on both sides ([`Mark`]), move its keys one by one, and then name the new owner; that is a migration of slots that
//! must be empty by then. An operator of this cluster names slots and a target, and the shards copy what is in them. Either
//! way the source stops serving before anybody else may (rule `owner-stops-first`), and only a commit says how it ended (rule `commit-ends-attempt`).

use crate::ids::{AttemptId, ConfigEpoch, ShardId};
use crate::slot::{Slot, SlotRange};

/// Which migration: attempts are numbered by the shard that gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MigrationId {
    /// The shard that owns the slots until the end.
    pub source: ShardId,
    /// Its number there.
    pub attempt: AttemptId,
}

impl std::fmt::Display for MigrationId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of shard {}", self.attempt, self.source)
    }
}

/// Slots that are about to leave a shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Migration {
    /// Which.
    pub id: MigrationId,
    /// Who owns the slots afterwards; nobody, if they are given up.
    pub target: Option<ShardId>,
    /// All of them, in order and apart from each other.
    pub slots: Vec<SlotRange>,
    /// What becomes of the keys.
    pub way: Way,
}

/// What becomes of the keys in slots that leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Way {
    /// The target copies them while the source serves; clients wait only for the last of it.
    Copied,
    /// They have left one by one: if one is still there, the migration is undone.
    Emptied,
    /// They stay where they are, and nobody serves them.
    Left,
}

/// A slot that is open on one side: keys that are missing there are looked for on the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mark {
    /// Its owner sends clients on for what it does not have.
    Migrating {
        /// To this shard.
        to: ShardId,
    },
    /// Its next owner serves those who were sent on.
    Importing {
        /// From this shard.
        from: ShardId,
    },
}

/// What a node without a shard has been told to bring along when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Staged {
    /// Slots, in order and apart from each other.
    pub slots: Vec<SlotRange>,
    /// The epoch that clients are to see; 0: none was named.
    pub config_epoch: ConfigEpoch,
}

impl Migration {
    /// Whether it moves this slot.
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.has(slot))
    }
}

impl Staged {
    /// Whether it says nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
