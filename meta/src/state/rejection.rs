//! Why `apply` refuses: one closed list, each reason with a stable code and a text that says what happened, to what, and
//! what to do.
//!
//! The codes are for ever: scripts know them. What serde makes of these types is how the first release remembers them in
//! snapshots, and frozen: a new reason is `#[serde(skip)]`, and remembered in words.

use capstan_proto::ids::{AttemptId, GroupId, Incarnation, LeaderId, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::{Slot, SlotRange};
use serde::{Deserialize, Serialize};

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// rule `decision-names-leader`: decided under another leader id than that of the entry it stands in.
    #[error(
        "decided by leader {decided} but committed under {committed}: decide again from the present state"
    )]
    ForeignLeader {
        /// Who decided.
        decided: LeaderId,
        /// Under whom it was committed.
        committed: LeaderId,
    },
    /// rule `decision-names-leader`: the command rests on leases or reports and names no leader.
    #[error(
        "a {what} depends on leases or reports and must name the leader that decided it: set its leader id"
    )]
    LeaderUnnamed {
        /// Which command.
        what: String,
    },
    /// The request id stands for another command.
    #[error("this request id was used for another command before: use a new id")]
    RequestIdReused,
    /// A batch in a batch, or too many commands in one.
    #[error("a batch holds 1 to {most} commands and no other batch: send it in parts")]
    BadBatch {
        /// How many at most.
        most: u32,
    },
    /// Nothing but `Found` comes first.
    #[error("the meta group has no identity yet: wait until its founding is committed, then send it again")]
    NotFounded,
    /// There is a group already.
    #[error("this meta group is {group} already: leave it, or found another with an empty directory")]
    AlreadyFounded {
        /// Its identity.
        group: GroupId,
    },
    /// A text is longer than the state keeps.
    #[error("{field} is {length} bytes long, at most {most} are kept: shorten it")]
    TooLong {
        /// Which.
        field: String,
        /// How long it is.
        length: u64,
        /// How long it may be.
        most: u32,
    },
    /// A field that does not hold what it should.
    #[error("{field} '{value}' is invalid: it must be {want}")]
    BadField {
        /// Which.
        field: String,
        /// What it holds.
        value: String,
        /// What it should hold.
        want: String,
    },
    /// A limit on the size of the state.
    #[error("the cluster holds {most} {what} already, which is the limit: remove one first")]
    Full {
        /// Nodes, shards, replicas of a shard.
        what: String,
        /// The limit.
        most: u32,
    },
    /// No such node.
    #[error("no node {node} is registered: check the id with `capstan nodes`")]
    UnknownNode {
        /// The id.
        node: NodeId,
    },
    /// No such shard.
    #[error("there is no shard {shard}: check the id with `capstan shards`")]
    UnknownShard {
        /// The id.
        shard: ShardId,
    },
    /// Another life than the present one.
    #[error(
        "{given} is not the current incarnation of node {node}, which is {current}: read the state and decide again"
    )]
    StaleIncarnation {
        /// The node.
        node: NodeId,
        /// What the command named, or `none`.
        given: String,
        /// The present one.
        current: Incarnation,
    },
    /// rule `death-needs-proof`: the node is registered in another life whose end is not proved.
    #[error(
        "node {node} may still be running as incarnation {current}: its exit is not confirmed, so wait until its lease has expired and register again"
    )]
    MustWait {
        /// The node.
        node: NodeId,
        /// The life that may go on.
        current: Incarnation,
    },
    /// The node claims to have lived before, and nobody here knows it.
    #[error(
        "node {node} names an earlier incarnation {given} that this meta group does not know: does the directory belong to another cluster?"
    )]
    NeverRegistered {
        /// The node.
        node: NodeId,
        /// The life it names.
        given: Incarnation,
    },
    /// rule `death-needs-proof`: its end is proved.
    #[error("incarnation {incarnation} of node {node} has exited: wait for the node to register again")]
    NodeDead {
        /// The node.
        node: NodeId,
        /// The life.
        incarnation: Incarnation,
    },
    /// It has a shard already.
    #[error("node {node} is a member of shard {shard} already: nothing to join")]
    AlreadyMember {
        /// The node.
        node: NodeId,
        /// Its shard.
        shard: ShardId,
    },
    /// It has no shard.
    #[error("node {node} is not a member of shard {shard}: check `capstan nodes` and decide again")]
    NotMember {
        /// The node.
        node: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// The id of a new shard is in use.
    #[error("there is a shard {shard} already: use another id for a new one")]
    ShardExists {
        /// The id.
        shard: ShardId,
    },
    /// Another shard epoch than the present one.
    #[error("shard {shard} is at epoch {current}, not {expected}: read the state and decide again")]
    StaleEpoch {
        /// The shard.
        shard: ShardId,
        /// What the command named.
        expected: ShardEpoch,
        /// The present one.
        current: ShardEpoch,
    },
    /// A slot has an owner.
    #[error(
        "Slot {slot} is already busy: shard {owner} owns it, so choose slots without an owner (`capstan slots`)"
    )]
    SlotBusy {
        /// The slot.
        slot: Slot,
        /// Its owner.
        owner: ShardId,
    },
    /// A slot is named twice in one command.
    #[error("Slot {slot} specified multiple times: name each slot once")]
    SlotTwice {
        /// The slot.
        slot: Slot,
    },
    /// Not slots.
    #[error("Invalid or out of range slot: {first}-{last} is not a range within 0-16383")]
    BadSlots {
        /// Its start.
        first: u16,
        /// Its end.
        last: u16,
    },
    /// No slots named.
    #[error("no slots are named: name at least one")]
    NoSlots,
    /// A primary cannot be made a replica while it serves a shard.
    #[error(
        "node {node} is the primary of shard {shard} and cannot replicate another: hand its shard over first (`capstan failover`)"
    )]
    IsPrimary {
        /// The node.
        node: NodeId,
        /// Its shard.
        shard: ShardId,
    },
    /// It serves already.
    #[error(
        "node {node} in incarnation {incarnation} is the primary of shard {shard} already: nothing to promote"
    )]
    AlreadyPrimary {
        /// The node.
        node: NodeId,
        /// Its life.
        incarnation: Incarnation,
        /// The shard.
        shard: ShardId,
    },
    /// rule `validate-promotion`: the candidate never held a complete copy in this life.
    #[error(
        "node {node} is not in sync with shard {shard}: promote a replica that is, wait for it, or consent to the loss"
    )]
    NotWhole {
        /// The candidate.
        node: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// rule `validate-promotion`: the candidate's log ends before the shard's floor.
    #[error(
        "node {node} is at {position}, below the floor {floor} of shard {shard}: promote another, or consent to the loss"
    )]
    BelowFloor {
        /// The candidate.
        node: NodeId,
        /// The shard.
        shard: ShardId,
        /// Where it stands.
        position: Position,
        /// Where it would have to stand.
        floor: Position,
    },
    /// A whole copy may still be there.
    #[error(
        "node {holder} holds a complete copy of shard {shard} and is not confirmed dead: promote it, or let an operator consent to the loss"
    )]
    CopyLeft {
        /// Who holds it.
        holder: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// I4: the fence that the command names does not hold.
    #[error(
        "the primary {primary} of shard {shard} may still be serving: wait until its lease expires, its exit is confirmed or it hands over"
    )]
    NotFenced {
        /// The present primary.
        primary: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// Another planned change is under way.
    #[error("shard {shard} is in a planned failover, attempt {attempt}: wait for its end, or end it")]
    AttemptUnderWay {
        /// The shard.
        shard: ShardId,
        /// Its number.
        attempt: AttemptId,
    },
    /// rule `commit-ends-attempt`: the attempt is not the one under way.
    #[error(
        "attempt {attempt} of shard {shard} is over (the last one was {last}): read the state and decide again"
    )]
    AttemptOver {
        /// The shard.
        shard: ShardId,
        /// What the command named.
        attempt: AttemptId,
        /// The last that was numbered.
        last: AttemptId,
    },
    /// No such setting of the cluster.
    #[error(
        "'{name}' is not a cluster-wide setting{}: see `capstan settings`; use CONFIG SET for the settings of one node", capstan_proto::settings::suggestion(.name)
    )]
    UnknownSetting {
        /// What was asked for.
        name: String,
    },
    /// Not a value of that setting.
    #[error("'{value}' is not a valid value for {name}: {want}")]
    BadSetting {
        /// The setting.
        name: String,
        /// What was asked for.
        value: String,
        /// What it takes.
        want: String,
    },
    /// A drained node leads nothing.
    #[error("node {node} is drained: choose another candidate, or end that first (`capstan drain --end`)")]
    NodeDrained {
        /// The node.
        node: NodeId,
    },
    /// Nobody can take over.
    #[error("shard {shard} has no replica that could take over: {why}")]
    NoCandidate {
        /// The shard.
        shard: ShardId,
        /// What is the matter with them.
        why: String,
    },
    /// A planned failover needs a primary that takes part in it.
    #[error(
        "the primary {primary} of shard {shard} is unavailable and cannot hand over: wait for the failover, or force it (`capstan failover --force`)"
    )]
    PrimaryAway {
        /// The shard.
        shard: ShardId,
        /// Its primary.
        primary: NodeId,
    },
    /// A refusal of an earlier time, as it is remembered.
    #[error("{text}")]
    #[serde(skip)]
    InWords {
        /// Its code.
        code: String,
        /// Its text, as the release worded it that refused.
        text: String,
        /// What Redis says in the same case, if it has one like it.
        redis: Option<String>,
    },
    /// An older process takes part, which could not read the command.
    #[error(
        "this needs feature level {needs}, the cluster is at {level}: upgrade the processes that `capstan status` names"
    )]
    #[serde(skip)]
    LevelTooLow {
        /// What it takes.
        needs: Level,
        /// What is in force.
        level: Level,
    },
    /// Its clients would be held for nothing.
    #[error(
        "the primary {primary} of shard {shard} has been in one command for {ms} ms, and hands over when that is done: try again (`capstan nodes` names the command)"
    )]
    #[serde(skip)]
    PrimaryBusy {
        /// The shard.
        shard: ShardId,
        /// Its primary.
        primary: NodeId,
        /// How long the command has run, milliseconds.
        ms: u64,
    },
    /// The migration of a replica was overtaken, and by what.
    #[error("the replica stays where it is, since {0}: read the state and decide again")]
    #[serde(skip)]
    ReplicaStays(String),
    /// It leads no shard.
    #[error("node {node} is not a primary: send this to one (`capstan nodes`)")]
    #[serde(skip)]
    NotPrimary {
        /// The node.
        node: NodeId,
    },
    /// It will bring the slot along already.
    #[error("Slot {slot} is already busy: node {node} has claimed it and will own it when it joins")]
    #[serde(skip)]
    SlotStaged {
        /// The slot.
        slot: Slot,
        /// The node.
        node: NodeId,
    },
    /// Nobody owns it.
    #[error("Slot {slot} is already unassigned")]
    #[serde(skip)]
    SlotUnowned {
        /// The slot.
        slot: Slot,
    },
    /// The node has an epoch, or a cluster that hands them out.
    #[error("node {node} has its config epoch already: the meta group hands out the next ones")]
    #[serde(skip)]
    EpochSet {
        /// The node.
        node: NodeId,
    },
    /// Somebody else owns it, or nobody.
    #[error("shard {shard} does not own slot {slot}: see `capstan slots`")]
    #[serde(skip)]
    NotOwner {
        /// The slot.
        slot: Slot,
        /// The shard that should.
        shard: ShardId,
    },
    /// Nothing to do.
    #[error("shard {shard} owns slot {slot} already")]
    #[serde(skip)]
    OwnsAlready {
        /// The slot.
        slot: Slot,
        /// The shard.
        shard: ShardId,
    },
    /// It is on its way already.
    #[error("slot {slot} is in migration {migration}: wait for its end, or cancel it")]
    #[serde(skip)]
    SlotMoving {
        /// The slot.
        slot: Slot,
        /// What moves it.
        migration: MigrationId,
    },
    /// Its keys are moved one by one.
    #[error(
        "slot {slot} is open: its keys are being moved one by one; finish that, or close it (`redis-cli --cluster fix`)"
    )]
    #[serde(skip)]
    SlotOpen {
        /// The slot.
        slot: Slot,
    },
    /// rule `commit-ends-attempt`: it has ended.
    #[error("migration {migration} is over: see `capstan history`")]
    #[serde(skip)]
    MigrationOver {
        /// Which.
        migration: MigrationId,
    },
    /// The keys of a slot have not all left.
    #[error("slot {slot} still holds {keys} keys at its owner: move them first")]
    #[serde(skip)]
    KeysLeft {
        /// The slot, or the first of several.
        slot: Slot,
        /// How many.
        keys: u64,
    },
    /// A migration came to nothing.
    #[error("migration {migration} was undone: {why}")]
    #[serde(skip)]
    Undone {
        /// Which.
        migration: MigrationId,
        /// Why.
        why: String,
    },
    /// Neither of two nodes belongs to the cluster that there is.
    #[error(
        "neither node {asked} nor node {peer} belongs to the cluster of this meta group: let each meet a member of it"
    )]
    #[serde(skip)]
    BothOutside {
        /// Who was asked.
        asked: NodeId,
        /// Whom it was to meet.
        peer: NodeId,
    },
    /// Somebody counts on it.
    #[error("node {node} is the primary of shard {shard}, {why}")]
    #[serde(skip)]
    Needed {
        /// The node.
        node: NodeId,
        /// Its shard.
        shard: ShardId,
        /// What there still is, and what to do about it.
        why: String,
    },
    /// Why not (rule `one-meta-group`).
    #[error("the cluster state is not restored: {0}")]
    #[serde(skip)]
    NotRestored(String),
}

impl Rejection {
    /// The refusal as it is remembered: what it was called, and what was said.
    #[must_use]
    pub fn in_words(&self) -> Self {
        Self::InWords { code: self.code().to_owned(), text: self.to_string(), redis: self.redis_text() }
    }
}

impl From<SlotRange> for Rejection {
    /// A run that is none.
    fn from(range: SlotRange) -> Self {
        Self::BadSlots { first: range.first.number(), last: range.last.number() }
    }
}
