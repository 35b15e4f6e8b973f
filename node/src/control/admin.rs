//! The requests that client commands make to the meta group, and their results. Examples are CONFIG SET of a
//! cluster-wide setting and the CLUSTER subcommands that change the cluster.
//!
//! These are plain values, which [`Proposer`](super::propose::Proposer) sends. A standalone node has no meta
//! group, and keeps its cluster-wide settings locally.

use capstan_node_resp::Error;
use capstan_proto::ids::{ConfigEpoch, NodeId, ShardId};
use capstan_proto::library::LibraryChange;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::asked::Ask;
use capstan_proto::slot::SlotRange;
use std::net::IpAddr;

/// A change that a client of this node requests from the meta group.
#[derive(Debug, Clone, PartialEq)]
pub enum MetaRequest {
    /// Sets a cluster-wide setting.
    SetSetting {
        /// The setting's name, as in CONFIG.
        name: &'static str,
        /// The value in canonical form.
        value: String,
    },
    /// Loads or deletes function libraries.
    Libraries(LibraryChange),
    /// Sets or deletes ACL users.
    Users(capstan_proto::users::UserChange),
    /// Makes a node a replica of a shard.
    Replicate { node: NodeId, shard: ShardId },
    /// A change that Redis applies on one node and spreads by gossip, such as CLUSTER ADDSLOTS or CLUSTER
    /// RESET.
    Ask {
        /// The node that the change applies to.
        node: NodeId,
        /// The change.
        ask: Ask,
    },
    /// CLUSTER MEET: joins this node and the node at the given client address into one cluster.
    Meet {
        ip: IpAddr,
        /// The other node's client port.
        port: u16,
    },
    /// Reassigns slots from another shard to this node's shard without their keys, which stay on the old
    /// owner.
    Take {
        slots: Vec<SlotRange>,
        /// The current owner.
        from: ShardId,
        /// The new owner.
        to: ShardId,
    },
    /// Starts a slot migration. The request completes once the start is committed.
    Move {
        slots: Vec<SlotRange>,
        /// The current owner.
        from: ShardId,
        /// The new owner.
        to: ShardId,
    },
    /// A request that is already in the meta group's wire format.
    Direct(capstan_proto::rpc::v1::verb::Verb),
    /// Cancels a slot migration.
    Cancel(MigrationId),
    /// Leaves slots without an owner. Commands for them are paused first, and the request fails if they then
    /// contain any key.
    Vacate {
        slots: Vec<SlotRange>,
        /// The current owner.
        from: ShardId,
        /// The Redis error text to return if the slots contain a key.
        refusal: &'static str,
    },
    /// Starts a failover of a shard to this node. The request completes once the start is committed, not when
    /// the failover ends.
    Failover { shard: ShardId, kind: FailoverKind },
}

/// The kind of failover that a client requests. It promotes the node that the client is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverKind {
    /// The primary hands over, and no acknowledged write is lost.
    Planned,
    /// Writes that this node lacks are discarded. The promotion still waits until the old primary has stopped
    /// serving (I4).
    Forced,
}

/// The result of a successful request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// The request was applied, with no further result.
    Applied,
    /// A slot migration has started.
    Begun(MigrationId),
    /// The node's config epoch, for CLUSTER BUMPEPOCH.
    Epoch {
        /// The config epoch, which is the highest in the cluster.
        epoch: ConfigEpoch,
        /// Whether the request raised the epoch.
        raised: bool,
    },
}

impl Done {
    /// Returns the reply text for the client.
    #[must_use]
    pub fn text(self) -> String {
        match self {
            Self::Applied | Self::Begun(_) => "OK".to_owned(),
            Self::Epoch { epoch, raised: true } => format!("BUMPED {epoch}"),
            Self::Epoch { epoch, raised: false } => format!("STILL {epoch}"),
        }
    }
}

/// The reason why a request to the meta group failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The meta group rejected the request. Nothing changed.
    #[error("{why}")]
    Rejected {
        /// The meta group's explanation.
        why: String,
        /// The equivalent Redis error text without `ERR `, if Redis has one.
        redis: Option<String>,
    },
    /// The requested change was based on an older list of ACL users, which has been modified since. Nothing
    /// changed.
    #[error("the ACL users have changed meanwhile: try again")]
    Outdated,
    /// The meta group is unreachable or has no leader. Nothing was proposed.
    #[error("the meta group is unreachable: {0}")]
    Unreachable(String),
    /// The response was lost. The change may or may not take effect.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The change is committed, but a primary may still be serving without it.
    #[error("{0}")]
    NotInForce(String),
}

impl AdminError {
    /// Returns whether the cluster's role in its pair forbids the change. The text then has its own error code.
    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Self::Rejected { redis: Some(words), .. } if words.starts_with("READONLY "))
    }

    /// Returns the error reply for `command`. Redis' text is used where it exists, because tools match on it.
    #[must_use]
    pub fn reply(&self, command: &str) -> Error {
        match self {
            Self::Rejected { redis: Some(words), .. } if self.is_read_only() => {
                Error::Custom(words.as_str().into())
            }
            Self::Rejected { redis: Some(words), .. } | Self::NotInForce(words) => Error::err(words),
            Self::Rejected { redis: None, .. } | Self::Outdated | Self::Unreachable(_) | Self::Unknown(_) => {
                Error::err(format!("{command} failed: {self}"))
            }
        }
    }
}
