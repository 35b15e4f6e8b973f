//! What clients of this node can ask of the meta group, and what they are told: for CONFIG SET of a cluster-wide setting,
//! and for the CLUSTER verbs that change something.
//!
//! Plain values; [`Proposer`](super::propose::Proposer) asks. An emulated node has nobody to ask: its cluster-wide settings
//! are its own.

use crate::resp::Error;
use capstan_proto::ids::{ConfigEpoch, NodeId, ShardId};
use capstan_proto::library::LibraryChange;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::asked::Ask;
use capstan_proto::slot::SlotRange;
use std::net::IpAddr;

/// What clients of this node can ask of the meta group.
#[derive(Debug, Clone, PartialEq)]
pub enum Verb {
    /// Sets a setting of the cluster.
    SetSetting {
        /// Its name, as in CONFIG.
        name: &'static str,
        /// Its value in its canonical form.
        value: String,
    },
    /// Loads or deletes libraries of functions.
    Libraries(LibraryChange),
    /// Sets or deletes ACL users.
    Users(capstan_proto::users::UserChange),
    /// Makes a node a replica of a shard.
    Replicate {
        /// Which node.
        node: NodeId,
        /// Which shard.
        shard: ShardId,
    },
    /// What Redis asks of one node, and lets the others find out.
    Ask {
        /// Who is asked.
        node: NodeId,
        /// For what.
        ask: Ask,
    },
    /// This node and the one that clients reach there belong to one cluster.
    Meet {
        /// Its address.
        ip: IpAddr,
        /// And the port for clients.
        port: u16,
    },
    /// Slots of another shard go over to this node's, whatever is in them: keys that are there stay there.
    Take {
        /// All of them.
        slots: Vec<SlotRange>,
        /// Who owns them.
        from: ShardId,
        /// Who is to.
        to: ShardId,
    },
    /// Begins to copy slots to another shard. It is done when it is committed as begun.
    Move {
        /// All of them.
        slots: Vec<SlotRange>,
        /// Who owns them.
        from: ShardId,
        /// Who is to.
        to: ShardId,
    },
    /// A request in the form that the meta group reads.
    Direct(capstan_proto::rpc::v1::verb::Verb),
    /// Undoes a migration.
    Cancel(MigrationId),
    /// Slots are nobody's, unless a key is in them once they are held.
    Vacate {
        /// All of them.
        slots: Vec<SlotRange>,
        /// Who owns them.
        from: ShardId,
        /// What Redis says if there is one.
        refusal: &'static str,
    },
    /// Begins a failover of a shard to this node. It is done when it is committed as begun, not when it has ended.
    Failover {
        /// Which.
        shard: ShardId,
        /// How.
        kind: FailoverKind,
    },
}

/// How a client asks for a failover to the node that it speaks to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverKind {
    /// The primary hands over: nothing acknowledged is lost.
    Planned,
    /// What this node lacks is given up; the primary's end is waited for all the same (I4).
    Forced,
}

/// What has been done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// What was asked for.
    AsAsked,
    /// Slots have begun to move.
    Begun(MigrationId),
    /// Clients see this epoch of the node.
    Epoch {
        /// The highest of all.
        epoch: ConfigEpoch,
        /// It is a new one.
        raised: bool,
    },
}

impl Done {
    /// As clients are told it.
    #[must_use]
    pub fn text(self) -> String {
        match self {
            Self::AsAsked | Self::Begun(_) => "OK".to_owned(),
            Self::Epoch { epoch, raised: true } => format!("BUMPED {epoch}"),
            Self::Epoch { epoch, raised: false } => format!("STILL {epoch}"),
        }
    }
}

/// Why the meta group did not do what a client asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// It said no: nothing changed.
    #[error("{why}")]
    Rejected {
        /// In its words.
        why: String,
        /// In Redis' words, without `ERR `, if Redis has a case like it.
        redis: Option<String>,
    },
    /// The change was computed from ACL users that have changed since: nothing changed.
    #[error("the ACL users have changed meanwhile: try again")]
    Outdated,
    /// It cannot be reached, or has no leader: nothing was proposed.
    #[error("the meta group is unreachable: {0}")]
    Unreachable(String),
    /// The answer was lost: the change may or may not happen.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

impl AdminError {
    /// What the client that asked for `command` is told: tools know Redis' words.
    #[must_use]
    pub fn reply(&self, command: &str) -> Error {
        match self {
            Self::Rejected { redis: Some(words), .. } => Error::err(words),
            Self::Rejected { redis: None, .. } | Self::Outdated | Self::Unreachable(_) | Self::Unknown(_) => {
                Error::err(format!("{command} failed: {self}"))
            }
        }
    }
}
