//! What a history event records, for programs: its [`Kind`], its [`Subject`] and a few [`Facts`].
//!
//! An event also has sentences, which are for people. Only [`legacy`] parses them.

mod kind;
#[doc(hidden)]
pub mod legacy;
mod message;
#[cfg(test)]
mod tests;

pub use kind::Kind;

use crate::env::UnixMs;
use crate::ids::{AttemptId, NodeId, Position, ShardEpoch, ShardId};
use crate::rpc::v1;
use crate::slot::SlotRange;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The kind of an event, and the values that its readers need. A field is empty unless the kind has it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Facts {
    pub kind: Kind,
    /// The shard's epoch after a promotion, or at its first command.
    pub epoch: Option<ShardEpoch>,
    /// The planned failover, forced failover or migration that the event belongs to. A shard numbers all
    /// three in one sequence.
    pub attempt: Option<AttemptId>,
    /// The counter of the node's incarnation that registered or ended.
    pub incarnation: Option<u64>,
    /// The slots that are assigned or migrated.
    pub slots: Vec<SlotRange>,
    /// The number of the shard that `slots` go to.
    pub target_shard: Option<u32>,
    pub setting: Option<v1::SettingChange>,
    pub outage: Option<v1::Outage>,
    /// How long clients were paused.
    pub pause_us: Option<u64>,
    /// How long before the event a first command was served.
    pub delay_ms: Option<u64>,
    /// The age of the old primary's last heartbeat at a promotion.
    pub heartbeat_age_ms: Option<u64>,
    /// The acknowledged writes that a promotion may have lost.
    pub loss: Option<Loss>,
    /// Whether the old primary handed over to the promoted node.
    pub is_handover: bool,
    /// Whether a promotion may have lost more than the writes in flight.
    pub is_lossy: bool,
    /// Whether an empty node was promoted, or slots were taken from a shard whose nodes were all dead.
    pub is_data_lost: bool,
}

impl Kind {
    /// Returns whether the cluster gives up its own data for a copy of its source.
    #[must_use]
    pub const fn replaces_data_with_source(self) -> bool {
        matches!(self, Self::FollowingBegun | Self::SourceLossAccepted)
    }
}

impl From<Kind> for Facts {
    fn from(kind: Kind) -> Self {
        Self { kind, ..Self::default() }
    }
}

impl Facts {
    /// Returns the facts of `event`, whichever release has sent it.
    #[must_use]
    pub fn of(event: &v1::HistoryEvent) -> Self {
        event.facts.as_ref().map_or_else(|| legacy::classify(event.into()), Self::from)
    }

    /// Creates the facts of an event that belongs to a failover or migration.
    #[must_use]
    pub fn in_attempt(kind: Kind, attempt: AttemptId) -> Self {
        Self { attempt: Some(attempt), ..kind.into() }
    }

    /// Returns whether the event has this kind and belongs to this attempt.
    #[must_use]
    pub fn is(&self, kind: Kind, attempt: AttemptId) -> bool {
        self.kind == kind && self.attempt == Some(attempt)
    }
}

/// The effect of a promotion on the writes that were acknowledged before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The new primary has every acknowledged write.
    None,
    /// The new primary may lack some acknowledged writes.
    Possible {
        /// The new primary has all writes acknowledged before this time. If `None`, any write may be missing.
        from: Option<UnixMs>,
        /// The old primary acknowledged no write after this time.
        until: UnixMs,
        /// The position up to which the new primary has the log.
        after: Option<Position>,
    },
    /// The new primary starts empty.
    All {
        /// The old primary acknowledged no write after this time.
        until: UnixMs,
    },
}

/// The shard and nodes that an event concerns.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Subject {
    pub shard: Option<ShardId>,
    /// The node that the event is mainly about comes first.
    pub nodes: Vec<NodeId>,
}

impl Subject {
    #[must_use]
    pub fn node(node: NodeId) -> Self {
        Self { shard: None, nodes: vec![node] }
    }

    #[must_use]
    pub fn shard(shard: ShardId, nodes: &[NodeId]) -> Self {
        Self { shard: Some(shard), nodes: nodes.to_vec() }
    }

    /// Returns the subject of `event`, whichever release has sent it.
    #[must_use]
    pub fn of(event: &v1::HistoryEvent) -> Self {
        if event.facts.is_none() {
            return legacy::subject(&event.subject);
        }
        Self {
            shard: event.shard.as_deref().and_then(|id| ShardId::from_slice(id).ok()),
            nodes: event.nodes.iter().filter_map(|id| NodeId::from_slice(id).ok()).collect(),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(shard) = self.shard {
            write!(f, "shard {shard}")?;
        }
        for (i, node) in self.nodes.iter().enumerate() {
            let gap = if i > 0 || self.shard.is_some() { " " } else { "" };
            write!(f, "{gap}node {node}")?;
        }
        Ok(())
    }
}
