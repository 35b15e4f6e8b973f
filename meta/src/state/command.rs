//! What can be asked of the cluster state: one enum, each variant with the epochs, incarnations or attempts that it
//! was decided on.
//!
//! Plain values, no behaviour. Time and random ids travel in here, because `apply` has neither clock nor chance (I1).
//! A command that learnt something from leases or reports names the leader that decided it (rule `decision-names-leader`). What serde makes of
//! these types is the form of the first release, and frozen: a new field or kind is `#[serde(skip)]` and travels in a
//! message (`message.rs`), once the level allows it (`levels.rs`).

use super::asked::Ask;
use super::layout::LayoutChange;
use super::message::Message;
use super::migrations::{End, Request};
use super::replicas::ReplicaMove;
use super::restore::Restore;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    AttemptId, GroupId, Incarnation, LeaderId, NodeId, Position, RequestId, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::level::Level;
use capstan_proto::library::LibraryChange;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::Exit;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{Addresses, ProcessPlace};
use serde::{Deserialize, Serialize};

/// One request to change the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Sent again, it is answered again and not done again. A new try after a *final* answer takes a new id.
    pub request: RequestId,
    /// Who asks, as the history shows it: a user, a node, `planner`.
    pub author: String,
    /// The proposer's wall clock.
    pub at: UnixMs,
    /// Set when the decision was taken from leases or reports: the leader id under which it was taken (rule `decision-names-leader`).
    pub leader: Option<LeaderId>,
    /// What is asked.
    pub body: Body,
}

/// What can be asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// The first command of a group: gives it its identity.
    Found {
        /// Drawn at random by the founder.
        group: GroupId,
    },
    /// A life of a node's process announces itself (rule `death-needs-proof`).
    Register(Register),
    /// A supervisor saw the process with this spawn token end (rule `death-needs-proof`).
    Dead {
        /// The node.
        node: NodeId,
        /// The life that ended; any other life of the node is left alone.
        token: SpawnToken,
    },
    /// A node says something new about its present life.
    Update {
        /// The node.
        node: NodeId,
        /// The life that says it.
        incarnation: Incarnation,
        /// What it says.
        what: NodeUpdate,
    },
    /// Takes a node without a shard into the cluster.
    Join {
        /// A registered node.
        node: NodeId,
        /// As what.
        role: JoinRole,
    },
    /// Gives slots without an owner to a shard: all of them or none.
    AddSlots {
        /// The shard.
        shard: ShardId,
        /// The slots, each named once.
        ranges: Vec<SlotRange>,
    },
    /// Makes a node that is no primary a replica of a shard.
    Replicate {
        /// The node.
        node: NodeId,
        /// Its new shard.
        shard: ShardId,
    },
    /// Makes a member of a shard its primary under a new shard epoch: the only thing that changes a primary (I3).
    Promote(Promote),
    /// Numbers a planned failover whose primary is about to hold its clients (rule `commit-ends-attempt`).
    BeginPlanned {
        /// The shard.
        shard: ShardId,
        /// The replica that is to be primary.
        candidate: NodeId,
        /// The shard epoch that the decision saw.
        expected_epoch: ShardEpoch,
        /// The last attempt that the decision saw: the new one is the next.
        last_attempt: AttemptId,
        /// Why, for the history.
        why: String,
    },
    /// Ends an attempt: a `Promote` that names it is rejected from now on (rule `commit-ends-attempt`).
    EndAttempt {
        /// The shard.
        shard: ShardId,
        /// The attempt.
        attempt: AttemptId,
        /// Why, for the history.
        why: String,
    },
    /// Sets a setting of the cluster.
    SetSetting {
        /// Its name, as in CONFIG.
        name: String,
        /// Its new value; empty means its default.
        value: String,
    },
    /// Many in one log entry, each judged on its own, under its own request id. No batch in a batch.
    Batch(Vec<Command>),
    /// [`Body::BeginPlanned`] by force: whatever the candidate lacks is given up, by an operator's consent. The end of
    /// the primary's serving is waited for all the same (I4).
    BeginForced {
        /// The shard.
        shard: ShardId,
        /// The replica that is to be primary, whole or not.
        candidate: NodeId,
        /// The shard epoch that the decision saw.
        expected_epoch: ShardEpoch,
        /// The last attempt that the decision saw: the new one is the next.
        last_attempt: AttemptId,
        /// The operator who consents to the loss.
        who: String,
        /// Why, for the history.
        why: String,
    },
    /// Drains a node, or ends that: it leads nothing, and is promoted only where no other copy is left.
    Drain {
        /// The node.
        node: NodeId,
        /// Which of the two.
        what: Draining,
    },
    /// A node told its leader of something that has happened: for the history only.
    Note {
        /// The shard.
        shard: ShardId,
        /// Who tells it.
        node: NodeId,
        /// What.
        what: Noted,
        /// What the leader adds.
        evidence: String,
    },
    /// A command in the form that takes new fields. The kinds below have no other form in the log; so will any new one.
    Message(Message),
    /// Everybody who takes part reads this feature level: it may be used from now on.
    #[serde(skip)]
    Raise {
        /// The level.
        level: Level,
        /// Who was asked, for the history.
        evidence: String,
    },
    /// Forgets a node without a shard that has ended, or was silent for long, to make room for others.
    #[serde(skip)]
    Evict {
        /// The node.
        node: NodeId,
        /// The life that was silent: a later one stays.
        incarnation: Incarnation,
        /// What is known of it, for the history.
        why: String,
    },
    /// [`Body::Dead`] from a supervisor, with how the process ended.
    #[serde(skip)]
    Exited {
        /// The node.
        node: NodeId,
        /// The incarnation that ended.
        token: SpawnToken,
        /// Its exit code or signal, for the history.
        exit: Exit,
    },
    /// A cluster-wide setting from a node's configuration becomes the cluster's value, unless it has been set before.
    #[serde(skip)]
    InitSetting {
        /// The node whose configuration has it.
        node: NodeId,
        /// Its name, as in CONFIG.
        name: String,
        /// Its value; empty records an earlier reset to the default.
        value: String,
    },
    /// A replica goes to a primary that has none. Always names its leader (rule `decision-names-leader`).
    #[serde(skip)]
    MoveReplica(ReplicaMove),
    /// A client asked a node for a change, in the way that Redis knows.
    #[serde(skip)]
    Asked {
        /// The node.
        node: NodeId,
        /// For what.
        ask: Ask,
    },
    /// Slots are about to leave a shard: nothing has changed yet.
    #[serde(skip)]
    BeginMigration {
        /// Which, and where to.
        request: Request,
        /// Why, for the history.
        why: String,
    },
    /// They have left, or they stay (rule `commit-ends-attempt`).
    #[serde(skip)]
    EndMigration {
        /// Which.
        migration: MigrationId,
        /// How it ended.
        end: End,
    },
    /// A layout is declared, or the leader reports on the way there.
    #[serde(skip)]
    Layout(LayoutChange),
    /// A fresh group goes on from the last state of a lost one (rule `one-meta-group`).
    #[serde(skip)]
    Restore(Box<Restore>),
    /// A token or a certificate name gets a role, or loses it.
    #[serde(skip)]
    Access(capstan_proto::access::AccessChange),
    /// Libraries of functions are loaded or deleted.
    #[serde(skip)]
    Libraries(LibraryChange),
    /// ACL users are set or deleted.
    #[serde(skip)]
    Users(capstan_proto::users::UserChange),
}

/// Whether a node is drained from now on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Draining {
    /// It is.
    Begins,
    /// It is not any more.
    Ends,
}

/// What happened on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Noted {
    /// The first command of an epoch was executed.
    FirstServed {
        /// The epoch.
        epoch: ShardEpoch,
    },
    /// A planned failover has held clients, and released them.
    Held {
        /// The attempt.
        attempt: AttemptId,
        /// From the first command that was held to the release, microseconds.
        hold_us: u64,
    },
}

/// A life of a node announces itself: compare-and-set on the last incarnation, idempotent by token (rule `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    /// The node.
    pub node: NodeId,
    /// Names this life.
    pub token: SpawnToken,
    /// The last life of this node that *the new life itself* knows of, none if it is the first. The node says it in
    /// its request; a service that filled it in from the present state would let a delayed request of an earlier life
    /// end the present one.
    pub last: Option<Incarnation>,
    /// Where the new life runs; its process holds the lock of that folder.
    pub place: ProcessPlace,
    /// How it can be reached.
    pub addresses: Addresses,
    /// `capstan_version` of the process.
    pub software: String,
    /// The leader's statement that the lease of the life `last` is over and that none is granted to it any more.
    /// Counts only in a command that names its leader (rule `decision-names-leader`).
    pub lease_over: Option<LeaseOver>,
}

/// A leader's statement that a life of a node holds no lease any more, and will get none (rule `stop-granting-first`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseOver {
    /// The life it speaks of.
    pub incarnation: Incarnation,
    /// What it rests on, for the history.
    pub evidence: String,
}

/// What a life of a node can say of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeUpdate {
    /// It is reached under these addresses now.
    Addresses(Addresses),
    /// It holds a complete copy of this shard, taken from the primary of this epoch (rule `validate-promotion`).
    Whole {
        /// The shard.
        shard: ShardId,
        /// The epoch of the primary that it was copied from.
        epoch: ShardEpoch,
    },
    /// It keeps its shard on disk, or does not (rule `wait-for-holders`).
    #[serde(skip)]
    KeptLog {
        /// The shard.
        shard: ShardId,
        /// Which of the two.
        kept: bool,
    },
    /// Its primary has gone on without it, or says so no more (rule `wait-for-holders`).
    #[serde(skip)]
    MissedWrites {
        /// The shard.
        shard: ShardId,
        /// The epoch of the primary that says so.
        epoch: ShardEpoch,
        /// Which of the two.
        missed: bool,
    },
    /// The meta leader hears it again, or has not heard it for a node timeout.
    #[serde(skip)]
    Reachable(bool),
    /// As a primary it proposes another in-sync set (rule `wait-before-proposing`).
    #[serde(skip)]
    InSync {
        /// The shard.
        shard: ShardId,
        /// The epoch that it leads.
        epoch: ShardEpoch,
        /// The new members, and the revision that they replace.
        set: capstan_proto::in_sync::InSyncSet,
    },
}

/// As what a node joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRole {
    /// It founds a shard and is its primary.
    Primary {
        /// The id of the new shard, drawn at random by the proposer.
        new_shard: ShardId,
    },
    /// It becomes a replica.
    Replica {
        /// Of this shard.
        shard: ShardId,
    },
}

/// Makes a member of a shard its primary (rule `validate-promotion`). Always names its leader (rule `decision-names-leader`): it rests on leases and reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promote {
    /// The shard.
    pub shard: ShardId,
    /// The member that is to be primary: a replica, or the primary itself after a restart.
    pub candidate: NodeId,
    /// The life of the candidate that was asked.
    pub incarnation: Incarnation,
    /// The shard epoch that the decision saw; the new one is the next.
    pub expected_epoch: ShardEpoch,
    /// How far the candidate's log has come, as it said when asked.
    pub position: Position,
    /// How it is known that the present primary does not serve any more (I4).
    pub fence: Fence,
    /// The planned failover that this ends, if it is one (rule `commit-ends-attempt`).
    pub attempt: Option<AttemptId>,
    /// What lifts the checks of wholeness, floor and in-sync set, if anything.
    pub consent: Consent,
    /// Why, for the history.
    pub why: String,
    /// Last heartbeat, witness, candidates and their positions, for the history.
    pub evidence: String,
}

/// How it is known that the life of the primary that serves now will execute nothing more (I4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    /// Its end is proved: `Dead` is committed for it, or a later life of the node is registered (rule `death-needs-proof`). Checked.
    ProvenDead,
    /// The leader counted its lease as over and grants it none any more (rule `stop-granting-first`).
    LeaseOver,
    /// It holds its clients under the attempt that this command names, and has confirmed it (rule `commit-ends-attempt`). Checked.
    HandedOver,
}

/// What lifts the checks of rule `validate-promotion`. Nothing lifts the fence (I4).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// Nothing: the candidate must be whole and at or above the floor.
    None,
    /// No living whole copy is left (promoted empty, "data lost"). Checked: refused while any
    /// other member is whole and not proved dead.
    NoCopyLeft,
    /// An operator accepts the loss.
    Operator {
        /// Who.
        who: String,
    },
    /// The candidate has read a complete copy from its disk, which the state cannot know; the floor holds. Written from the
    /// fifth level on, and the last of these so that the others keep their bytes.
    Recovered,
}
