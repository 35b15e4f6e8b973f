//! The state of a member's copy of its shard. Everything that chooses a replica, waits for one or describes one
//! derives its answer from [`CopyState::of`].
//!
//! Whether the member is running and reachable is a separate question, for which each caller has its own timeout.

use crate::ids::{ShardEpoch, ShardId};
use crate::rpc::v1;
use crate::topology::{NodeRow, Topology};
use std::fmt;

/// How far a copy is from being able to take over. If several states apply, the first one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyState {
    /// The node is reading its files.
    Loading,
    /// The node has no complete copy from the current primary: it is empty, has restarted, or is in a full sync.
    Syncing,
    /// The replica has missed writes, and is not receiving them.
    Disconnected,
    /// The replica is receiving writes, but is far behind.
    CatchingUp,
    /// The replica acknowledges nothing until its copy is on its disk.
    WritingCheckpoint,
    /// The link is down, but no write is known to be missing. Every replica of a crashed primary is in this state.
    LinkDown,
    /// The replica has the keys, but a search would have to wait for an index.
    BuildingIndexes,
    /// Only a planned failover would promote the replica: it is no witness, or is outside the in-sync set.
    NotPromotable,
    Ready,
}

/// What only the node itself knows about its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CopyReport {
    pub is_loading: bool,
    /// The shard and epoch of the primary with which it was last in sync.
    pub synced_with: Option<(ShardId, ShardEpoch)>,
    pub is_link_down: bool,
    pub is_far_behind: bool,
    pub needs_checkpoint: bool,
    pub is_building_indexes: bool,
}

impl CopyReport {
    /// Reads the parts of a heartbeat.
    #[must_use]
    pub fn new(
        synced_with: Option<(ShardId, ShardEpoch)>,
        health: &v1::Health,
        disk: Option<&v1::DiskLog>,
    ) -> Self {
        Self {
            is_loading: disk.is_some_and(|disk| disk.loading),
            synced_with,
            is_link_down: health.link_down_ms > 0,
            is_far_behind: health.far_behind,
            needs_checkpoint: disk.is_some_and(|disk| disk.basing),
            is_building_indexes: health.index_build.is_some(),
        }
    }
}

impl CopyState {
    /// Judges the copy of `member`. Without a `report`, the cluster state alone decides. A primary's copy is ready
    /// once it is complete.
    #[must_use]
    pub fn of(topology: &Topology, member: &NodeRow, report: Option<CopyReport>) -> Self {
        let shard = member.shard.and_then(|id| topology.shards.get(&id));
        let current = shard.map(|shard| (shard.id, shard.epoch));
        let is_connected = report.is_some_and(|report| !report.is_link_down);
        let report = report.unwrap_or(CopyReport { synced_with: current, ..CopyReport::default() });
        if !member.whole {
            return if report.is_loading { Self::Loading } else { Self::Syncing };
        }
        let Some(shard) = shard.filter(|shard| shard.primary != member.id) else { return Self::Ready };
        let lacks_writes = report.is_far_behind || member.holding.missed_writes;
        match report {
            _ if report.synced_with != current => Self::Syncing,
            _ if lacks_writes && is_connected => Self::CatchingUp,
            _ if lacks_writes => Self::Disconnected,
            CopyReport { needs_checkpoint: true, .. } => Self::WritingCheckpoint,
            CopyReport { is_link_down: true, .. } => Self::LinkDown,
            CopyReport { is_building_indexes: true, .. } => Self::BuildingIndexes,
            _ if !topology.counts_on(shard, member) && !topology.runs_of(shard.id).is_empty() => {
                Self::NotPromotable
            }
            _ => Self::Ready,
        }
    }

    /// Returns whether the copy has all keys but for the latest writes, as far as is known.
    #[must_use]
    pub fn is_in_sync(self) -> bool {
        self > Self::CatchingUp
    }

    /// Returns the identifier for programs. It never changes.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Syncing => "syncing",
            Self::Disconnected => "disconnected",
            Self::CatchingUp => "catching-up",
            Self::WritingCheckpoint => "writing-checkpoint",
            Self::LinkDown => "link-down",
            Self::BuildingIndexes => "building-indexes",
            Self::NotPromotable => "not-promotable",
            Self::Ready => "ready",
        }
    }
}

/// Writes the end of a sentence, after "the replica is".
impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CatchingUp => "catching up",
            Self::WritingCheckpoint => "writing its first checkpoint",
            Self::LinkDown => "reconnecting",
            Self::BuildingIndexes => "building indexes",
            Self::NotPromotable => "not promotable",
            Self::Loading | Self::Syncing | Self::Disconnected | Self::Ready => self.name(),
        })
    }
}

impl NodeRow {
    /// Returns [`CopyState::is_in_sync`] as far as the cluster state alone can tell.
    #[must_use]
    pub const fn is_recorded_in_sync(&self) -> bool {
        self.whole && !self.holding.missed_writes
    }
}
