//! The results of `apply`: what a command did, or why it was rejected.
//!
//! The serde encoding of these types is how the first release stores them in snapshots, and is frozen. A new
//! variant must be `#[serde(skip)]` and be stored through the protobuf messages in `stored.rs`.

use super::rejection::Rejection;
use capstan_proto::ids::{AttemptId, ConfigEpoch, GroupId, Incarnation, ShardEpoch, ShardId, Version};
use capstan_proto::migration::MigrationId;
use capstan_proto::topology::Row;
use serde::{Deserialize, Serialize};

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The answer for the command's sender.
    pub outcome: Outcome,
    /// The changed rows of the topology, in the order in which they must be applied.
    pub rows: Vec<Row>,
    /// The request id was already known, so nothing was applied and `outcome` is the original one.
    pub repeated: bool,
}

/// The answer for the sender of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was accepted.
    Done {
        /// The version of the state after the command.
        version: Version,
        done: Done,
    },
    /// The command was rejected, and changed nothing.
    Rejected(Rejection),
}

/// The result of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The meta group is founded, and has its id.
    Founded { group: GroupId },
    /// The incarnation is registered.
    Registered { incarnation: Incarnation },
    /// The incarnation is recorded as dead.
    Dead { incarnation: Incarnation },
    /// The requested change is in the state. Used by all commands that have no more specific result.
    Updated,
    /// The node has joined a shard.
    Joined {
        shard: ShardId,
        /// The shard's current epoch.
        epoch: ShardEpoch,
    },
    /// The slots were assigned or staged.
    SlotsAdded {
        /// The number of slots.
        slots: u32,
    },
    /// The node is a replica of the requested shard.
    Replicating,
    /// The candidate is the shard's primary.
    Promoted {
        /// The new shard epoch.
        epoch: ShardEpoch,
        /// The new config epoch, which clients see.
        config_epoch: ConfigEpoch,
    },
    /// A planned or forced failover has begun.
    AttemptBegun { attempt: AttemptId },
    /// The attempt was aborted.
    AttemptEnded,
    /// The setting was stored.
    SettingStored {
        /// The stored value, in canonical form.
        value: String,
        /// The requested value, if it was out of bounds and the nearest allowed value was stored instead.
        clamped_from: Option<String>,
    },
    /// The outcome of each command in an `Operation::Batch`, in order.
    Batch(Vec<Outcome>),
    /// The node's drain has begun or ended.
    Drained,
    /// The event that a node reported is in the history.
    Noted,
    /// A migration has begun. Its slots have not changed owner yet.
    #[serde(skip)]
    MigrationBegun { migration: MigrationId },
    /// The migration has ended. The slots' owners show whether it completed.
    #[serde(skip)]
    MigrationEnded,
    /// The result of CLUSTER BUMPEPOCH.
    #[serde(skip)]
    EpochBumped {
        /// The shard's config epoch after the command.
        epoch: ConfigEpoch,
        /// `true` if the epoch was raised, `false` if it was already the highest.
        higher: bool,
    },
}
