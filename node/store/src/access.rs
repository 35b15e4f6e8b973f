//! The states that a slot can have on this node.

/// What this node may do with a slot. One byte, read under the lane lock (rule `check-under-lane-lock`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Access {
    /// The slot has no owner, as far as this node knows.
    #[default]
    Unassigned,
    /// This node is the slot's primary.
    Mine,
    /// This node is the primary, and keys are leaving one by one. Clients that ask for a missing key are
    /// redirected.
    Migrating,
    /// Keys are arriving one by one. This node serves clients that were redirected to it.
    Importing,
    /// This node is the primary, but a planned failover or migration has paused the slot: no command executes
    /// (rule `commit-ends-attempt`).
    Paused,
    /// This node is the primary, but its cluster is a standby, is fenced, or is demoting in a switchover. Clients
    /// may read the slot, and only a link from the source changes it.
    Following,
    /// This node is a replica of the slot's shard.
    Replica,
    /// Another shard owns the slot.
    Elsewhere,
    /// Another shard owns the slot, and its keys are being copied here. Clients cannot see them yet.
    Staged,
}

impl Access {
    /// Returns whether this node is the primary of the shard that owns the slot.
    #[must_use]
    pub(super) const fn is_own(self) -> bool {
        match self {
            Self::Mine | Self::Migrating | Self::Paused | Self::Following => true,
            Self::Unassigned | Self::Importing | Self::Replica | Self::Elsewhere | Self::Staged => false,
        }
    }

    /// Returns whether the slot's keys are being moved one by one.
    #[inline]
    #[must_use]
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Migrating | Self::Importing)
    }

    /// Returns whether this node, as a primary, may change the slot's contents for clients, expiry or eviction.
    #[inline]
    #[must_use]
    pub const fn is_served(self) -> bool {
        matches!(self, Self::Mine | Self::Migrating | Self::Importing)
    }

    /// Returns whether this node, as a primary, answers reads of the slot.
    #[inline]
    #[must_use]
    pub const fn serves_reads(self) -> bool {
        self.is_served() || matches!(self, Self::Following)
    }
}
