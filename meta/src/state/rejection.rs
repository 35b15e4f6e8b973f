//! The reasons why `apply` rejects a command. Each has a stable code, and a message that says what happened
//! and what to do.
//!
//! Scripts depend on the codes, so they never change. The serde form of these types is how the first release
//! stores rejections in snapshots, and is frozen: a new variant is `#[serde(skip)]` and is stored as text
//! ([`Rejection::InWords`]).

use capstan_proto::ids::{AttemptId, GroupId, Incarnation, LeaderId, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::{Slot, SlotRange};
use serde::{Deserialize, Serialize};

/// The reason why a command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The command was decided by one leader but committed in a log entry of another (rule
    /// `decision-names-leader`).
    #[error(
        "decided by leader {decided} but committed under {committed}: decide again from the present state"
    )]
    ForeignLeader { decided: LeaderId, committed: LeaderId },
    /// The command depends on leases or reports but names no leader (rule `decision-names-leader`).
    #[error(
        "a {what} depends on leases or reports and must name the leader that decided it: set its leader id"
    )]
    LeaderUnnamed {
        /// The kind of command.
        what: String,
    },
    /// The request id was already used for a different command.
    #[error("this request id was used for another command before: use a new id")]
    RequestIdReused,
    /// An `Operation::Batch` is empty, has too many commands, or contains another `Operation::Batch`.
    #[error("a batch holds 1 to {most} commands and no other batch: send it in parts")]
    BadBatch {
        /// The maximum number of commands in an `Operation::Batch`.
        most: u32,
    },
    /// The meta group has not been founded yet: `Operation::Found` must be its first command.
    #[error("the meta group has no identity yet: wait until its founding is committed, then send it again")]
    NotFounded,
    /// The meta group has already been founded.
    #[error("this meta group is {group} already: leave it, or found another with an empty directory")]
    AlreadyFounded { group: GroupId },
    /// A text field exceeds its length limit.
    #[error("{field} is {length} bytes long, at most {most} are kept: shorten it")]
    TooLong {
        field: String,
        /// The actual length in bytes.
        length: u64,
        /// The maximum length in bytes.
        most: u32,
    },
    /// A field has an invalid value.
    #[error("{field} '{value}' is invalid: it must be {want}")]
    BadField {
        field: String,
        value: String,
        /// A description of the valid values.
        want: String,
    },
    /// A limit on the size of the cluster state has been reached.
    #[error("the cluster holds {most} {what} already, which is the limit: remove one first")]
    Full {
        /// The kind of item that is limited, such as nodes or shards.
        what: String,
        /// The limit.
        most: u32,
    },
    /// The node is not registered.
    #[error("no node {node} is registered: check the id with `capstan nodes`")]
    UnknownNode { node: NodeId },
    /// The shard does not exist.
    #[error("there is no shard {shard}: check the id with `capstan shards`")]
    UnknownShard { shard: ShardId },
    /// The command does not name the node's current incarnation.
    #[error(
        "{given} is not the current incarnation of node {node}, which is {current}: read the state and decide again"
    )]
    StaleIncarnation {
        node: NodeId,
        /// The incarnation that the command named, or `none`.
        given: String,
        current: Incarnation,
    },
    /// The node is registered with another incarnation that may still be running (rule `death-needs-proof`).
    #[error(
        "node {node} may still be running as incarnation {current}: its exit is not confirmed, so wait until its lease has expired and register again"
    )]
    MustWait { node: NodeId, current: Incarnation },
    /// A registering node names an earlier incarnation of itself, but this meta group does not know the node.
    #[error(
        "node {node} names an earlier incarnation {given} that this meta group does not know: does the directory belong to another cluster?"
    )]
    NeverRegistered {
        node: NodeId,
        /// The earlier incarnation that the node named.
        given: Incarnation,
    },
    /// The incarnation is known to have exited (rule `death-needs-proof`).
    #[error("incarnation {incarnation} of node {node} has exited: wait for the node to register again")]
    NodeDead { node: NodeId, incarnation: Incarnation },
    /// The node already belongs to a shard.
    #[error("node {node} is a member of shard {shard} already: nothing to join")]
    AlreadyMember { node: NodeId, shard: ShardId },
    /// The node does not belong to this shard.
    #[error("node {node} is not a member of shard {shard}: check `capstan nodes` and decide again")]
    NotMember { node: NodeId, shard: ShardId },
    /// The id for a new shard is already in use.
    #[error("there is a shard {shard} already: use another id for a new one")]
    ShardExists { shard: ShardId },
    /// The command does not name the shard's current epoch.
    #[error("shard {shard} is at epoch {current}, not {expected}: read the state and decide again")]
    StaleEpoch {
        shard: ShardId,
        /// The epoch that the command named.
        expected: ShardEpoch,
        current: ShardEpoch,
    },
    /// The slot already has an owner.
    #[error(
        "Slot {slot} is already busy: shard {owner} owns it, so choose slots without an owner (`capstan slots`)"
    )]
    SlotBusy { slot: Slot, owner: ShardId },
    /// A slot is named twice in one command.
    #[error("Slot {slot} specified multiple times: name each slot once")]
    SlotTwice { slot: Slot },
    /// A range of slots is invalid.
    #[error("Invalid or out of range slot: {first}-{last} is not a range within 0-16383")]
    BadSlots { first: u16, last: u16 },
    /// The command names no slots.
    #[error("no slots are named: name at least one")]
    NoSlots,
    /// A primary cannot be made a replica while it serves a shard.
    #[error(
        "node {node} is the primary of shard {shard} and cannot replicate another: hand its shard over first (`capstan failover`)"
    )]
    IsPrimary { node: NodeId, shard: ShardId },
    /// The candidate is already the shard's primary.
    #[error(
        "node {node} in incarnation {incarnation} is the primary of shard {shard} already: nothing to promote"
    )]
    AlreadyPrimary { node: NodeId, incarnation: Incarnation, shard: ShardId },
    /// The candidate has not had a complete copy in its current incarnation (rule `validate-promotion`).
    #[error(
        "node {node} is not in sync with shard {shard}: promote a replica that is, wait for it, or consent to the loss"
    )]
    NotWhole { node: NodeId, shard: ShardId },
    /// The candidate's log ends before the shard's floor, and so lacks a move of slots or keys (rule
    /// `validate-promotion`).
    #[error(
        "node {node} is at {position}, below the floor {floor} of shard {shard}: promote another, or consent to the loss"
    )]
    BelowFloor {
        node: NodeId,
        shard: ShardId,
        /// The position of the candidate's log.
        position: Position,
        /// The lowest position that may be promoted.
        floor: Position,
    },
    /// Another member of the shard may still have a complete copy.
    #[error(
        "node {holder} holds a complete copy of shard {shard} and is not confirmed dead: promote it, or let an operator consent to the loss"
    )]
    CopyLeft { holder: NodeId, shard: ShardId },
    /// The command's proof that the old primary has stopped serving is not valid (I4).
    #[error(
        "the primary {primary} of shard {shard} may still be serving: wait until its lease expires, its exit is confirmed or it hands over"
    )]
    NotFenced { primary: NodeId, shard: ShardId },
    /// The shard is already in a planned failover.
    #[error("shard {shard} is in a planned failover, attempt {attempt}: wait for its end, or end it")]
    AttemptUnderWay { shard: ShardId, attempt: AttemptId },
    /// The command names an attempt that is not in progress (rule `commit-ends-attempt`).
    #[error(
        "attempt {attempt} of shard {shard} is over (the last one was {last}): read the state and decide again"
    )]
    AttemptOver {
        shard: ShardId,
        /// The attempt that the command named.
        attempt: AttemptId,
        /// The shard's most recent attempt.
        last: AttemptId,
    },
    /// There is no cluster-wide setting of this name.
    #[error(
        "'{name}' is not a cluster-wide setting{}: see `capstan settings`; use CONFIG SET for the settings of one node", capstan_proto::settings::suggestion(.name)
    )]
    UnknownSetting { name: String },
    /// The value is not valid for the setting.
    #[error("'{value}' is not a valid value for {name}: {want}")]
    BadSetting {
        name: String,
        value: String,
        /// A description of the valid values.
        want: String,
    },
    /// A drained node cannot become a primary.
    #[error("node {node} is drained: choose another candidate, or end that first (`capstan drain --end`)")]
    NodeDrained { node: NodeId },
    /// No replica can take over the shard.
    #[error("shard {shard} has no replica that could take over: {why}")]
    NoCandidate {
        shard: ShardId,
        /// The reason why no replica qualifies.
        why: String,
    },
    /// The primary is unavailable, and a planned failover needs its cooperation.
    #[error(
        "the primary {primary} of shard {shard} is unavailable and cannot hand over: wait for the failover, or force it (`capstan failover --force`)"
    )]
    PrimaryAway { shard: ShardId, primary: NodeId },
    /// A rejection given as its code and message. Rejections are stored in this form, and those that have no
    /// variant of their own are created in it.
    #[error("{text}")]
    #[serde(skip)]
    InWords {
        code: String,
        /// The message, as worded by the release that rejected the command.
        text: String,
        /// The error that Redis gives in the same situation, if there is one.
        redis: Option<String>,
    },
    /// The command needs a higher feature level, because an older process in the cluster could not read it.
    #[error(
        "this needs feature level {needs}, the cluster is at {level}: upgrade the processes that `capstan status` names"
    )]
    #[serde(skip)]
    LevelTooLow {
        needs: Level,
        /// The cluster's current feature level.
        level: Level,
    },
    /// The primary is running a long command. It could not hand over in time, so a planned failover would
    /// pause its clients in vain.
    #[error(
        "the primary {primary} of shard {shard} has been in one command for {ms} ms, and hands over when that is done: try again (`capstan nodes` names the command)"
    )]
    #[serde(skip)]
    PrimaryBusy {
        shard: ShardId,
        primary: NodeId,
        /// How long the command has been running, in milliseconds.
        ms: u64,
    },
    /// The move of a replica to another shard was rejected, because the state has changed since it was
    /// decided. Contains the reason.
    #[error("the replica stays where it is, since {0}: read the state and decide again")]
    #[serde(skip)]
    ReplicaStays(String),
    /// The node is not the primary of any shard.
    #[error("node {node} is not a primary: send this to one (`capstan nodes`)")]
    #[serde(skip)]
    NotPrimary { node: NodeId },
    /// The slot is already staged for a node that has not joined a shard yet.
    #[error("Slot {slot} is already busy: node {node} has claimed it and will own it when it joins")]
    #[serde(skip)]
    SlotStaged { slot: Slot, node: NodeId },
    /// The slot has no owner.
    #[error("Slot {slot} is already unassigned")]
    #[serde(skip)]
    SlotUnowned { slot: Slot },
    /// The node already has a config epoch, or belongs to a cluster whose meta group assigns them.
    #[error("node {node} has its config epoch already: the meta group hands out the next ones")]
    #[serde(skip)]
    EpochSet { node: NodeId },
    /// The slot belongs to another shard, or to none.
    #[error("shard {shard} does not own slot {slot}: see `capstan slots`")]
    #[serde(skip)]
    NotOwner { slot: Slot, shard: ShardId },
    /// The shard already owns the slot.
    #[error("shard {shard} owns slot {slot} already")]
    #[serde(skip)]
    OwnsAlready { slot: Slot, shard: ShardId },
    /// The slot is already being migrated.
    #[error("slot {slot} is in migration {migration}: wait for its end, or cancel it")]
    #[serde(skip)]
    SlotMoving { slot: Slot, migration: MigrationId },
    /// The slot is open: its keys are being moved one by one.
    #[error(
        "slot {slot} is open: its keys are being moved one by one; finish that, or close it (`redis-cli --cluster fix`)"
    )]
    #[serde(skip)]
    SlotOpen { slot: Slot },
    /// The migration has already ended (rule `commit-ends-attempt`).
    #[error("migration {migration} is over: see `capstan history`")]
    #[serde(skip)]
    MigrationOver { migration: MigrationId },
    /// The slot's owner still has keys in it.
    #[error("slot {slot} still holds {keys} keys at its owner: move them first")]
    #[serde(skip)]
    KeysLeft {
        /// The slot, or the first of several.
        slot: Slot,
        keys: u64,
    },
    /// The migration was aborted.
    #[error("migration {migration} was undone: {why}")]
    #[serde(skip)]
    Undone { migration: MigrationId, why: String },
    /// CLUSTER MEET names two nodes of which neither belongs to a shard, although the cluster already has
    /// shards.
    #[error(
        "neither node {asked} nor node {peer} belongs to the cluster of this meta group: let each meet a member of it"
    )]
    #[serde(skip)]
    BothOutside {
        /// The node that received the request.
        asked: NodeId,
        /// The node that it was asked to meet.
        peer: NodeId,
    },
    /// The node is the primary of a shard that still needs it.
    #[error("node {node} is the primary of shard {shard}, {why}")]
    #[serde(skip)]
    Needed {
        node: NodeId,
        shard: ShardId,
        /// What still depends on the node, and what to do about it.
        why: String,
    },
    /// A restore of the cluster state was rejected (rule `one-meta-group`). Contains the reason.
    #[error("the cluster state is not restored: {0}")]
    #[serde(skip)]
    NotRestored(String),
}

impl Rejection {
    /// Converts the rejection to the form in which it is stored: its code and messages as text.
    #[must_use]
    pub fn to_text_form(&self) -> Self {
        Self::InWords { code: self.code().to_owned(), text: self.to_string(), redis: self.redis_text() }
    }
}

impl From<SlotRange> for Rejection {
    /// Returns the rejection for an invalid `range`.
    fn from(range: SlotRange) -> Self {
        Self::BadSlots { first: range.first.number(), last: range.last.number() }
    }
}
