//! The cluster state's records of slots that are moving between shards.
//!
//! Slots can move in two ways, and both are recorded as a [`Migration`]. Redis tools open a slot on both
//! sides ([`Mark`]), move its keys one by one, and then name the new owner; the slot must be empty by then.
//! Alternatively, an operator names slots and a target, and the shards copy the keys themselves. In both
//! cases the source stops serving before the target starts (rule `owner-stops-first`), and only a commit
//! determines the outcome (rule `commit-ends-attempt`).

use crate::ids::{AttemptId, ConfigEpoch, ShardId};
use crate::slot::{Slot, SlotRange};

/// The id of a migration. Attempts are numbered per source shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MigrationId {
    /// The shard that owns the slots until the migration completes.
    pub source: ShardId,
    /// The attempt number within the source shard.
    pub attempt: AttemptId,
}

impl std::fmt::Display for MigrationId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of shard {}", self.attempt, self.source)
    }
}

/// A migration in progress: slots that are about to leave a shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Migration {
    pub id: MigrationId,
    /// The new owner of the slots, or `None` if they become unassigned.
    pub target: Option<ShardId>,
    /// The slots, as sorted, disjoint ranges.
    pub slots: Vec<SlotRange>,
    /// Whether the keys are copied to the target, were already moved one by one, or stay on the source.
    pub way: MigrationKind,
    /// Whether the target waits for room, instead of evicting keys as its `maxmemory-policy` allows.
    pub forbids_eviction: bool,
}

/// What happens to the keys of migrating slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MigrationKind {
    /// The target copies the keys while the source keeps serving. Clients are paused only at the end, until
    /// the slots change owner.
    Copied,
    /// The keys have already been moved one by one. If any key remains, the migration is aborted.
    Emptied,
    /// The keys are not moved: they stay on the source, which stops serving them.
    Left,
}

/// A shard's MIGRATING or IMPORTING mark on an open slot. A key that is missing on the source is looked up on
/// the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mark {
    /// The slot's owner redirects clients with ASK for keys that it does not have.
    Migrating {
        /// The target shard.
        to: ShardId,
    },
    /// The slot's next owner serves clients that were redirected with ASK.
    Importing {
        /// The source shard.
        from: ShardId,
    },
    /// The shard may have the only copies of some keys, but the slot's owner no longer redirects clients to it. The owner
    /// waits for those keys (rule `one-copy-counts`). Clients see the mark as IMPORTING. From feature level 11 on.
    Emptying {
        /// The slot's owner.
        to: ShardId,
    },
}

impl Mark {
    #[must_use]
    pub const fn is_emptying(self) -> bool {
        matches!(self, Self::Emptying { .. })
    }

    /// Returns the shard that the mark names.
    #[must_use]
    pub const fn other_shard(self) -> ShardId {
        let (Self::Migrating { to: shard } | Self::Importing { from: shard } | Self::Emptying { to: shard }) =
            self;
        shard
    }
}

/// The slots and config epoch assigned to a node that has no shard yet. They take effect when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Staged {
    /// The slots, as sorted, disjoint ranges.
    pub slots: Vec<SlotRange>,
    /// The config epoch that clients will see, or 0 if none was set.
    pub config_epoch: ConfigEpoch,
}

impl Migration {
    /// Returns whether the migration includes `slot`.
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.has(slot))
    }
}

impl Staged {
    /// Returns whether neither slots nor a config epoch are staged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The former name of [`MigrationKind`].
#[deprecated(since = "0.3.0", note = "renamed to `MigrationKind`")]
pub use self::MigrationKind as Way;
