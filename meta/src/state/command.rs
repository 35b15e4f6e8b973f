//! The commands that change the cluster state. A command that is valid only for certain epochs, incarnations
//! or attempts carries them, so that `apply` can reject it once they have changed.
//!
//! Times and random ids are carried in commands, because `apply` has no clock or randomness (I1). A command
//! that is based on leases or heartbeats names the leader that decided it (rule `decision-names-leader`).
//!
//! The serde encoding of these types is the format of the first release, and is frozen. A new field or
//! variant must be `#[serde(skip)]` and be written as a protobuf message (`message.rs`), once the feature
//! level allows it (`levels.rs`). The only exception is `InTimeline`, which wraps commands of both formats.

use super::announcements::AnnouncementEnd;
use super::cluster_commands::ClusterRequest;
use super::layout::LayoutChange;
use super::message::Message;
use super::migrations::{MigrationOutcome, MigrationRequest};
use super::promotion::Promote;
use super::replicas::ReplicaMove;
use super::restore::Restore;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    AttemptId, GroupId, Incarnation, LeaderId, NodeId, RequestId, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::level::Level;
use capstan_proto::library::LibraryChange;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::Exit;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{Addresses, Predecessor, ProcessPlace};
use serde::{Deserialize, Serialize};

/// One request to change the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Makes the command idempotent: a repeated id gets the same answer and is not applied again. So trying
    /// again after a *final* answer, such as a rejection, needs a new id.
    pub request: RequestId,
    /// The author shown in the history: an administrator, a node, or `planner`.
    pub author: String,
    /// The time of the proposal, on the proposer's wall clock.
    pub at: UnixMs,
    /// The id of the leader that made the decision, if it was based on leases or heartbeats (rule
    /// `decision-names-leader`).
    pub leader: Option<LeaderId>,
    pub operation: Operation,
}

impl Command {
    /// Returns the seed of the timeline that this log entry names, or 0, and the command that the entry carries.
    #[must_use]
    pub fn in_timeline(&self) -> (u64, &Self) {
        if let Operation::InTimeline { seed, command } = &self.operation {
            (*seed, command)
        } else {
            (0, self)
        }
    }
}

/// The operation that a command requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// The first command of a meta group, which gives the group its identity.
    Found {
        /// Generated randomly by the proposer.
        group: GroupId,
    },
    /// Registers a new incarnation of a node (rule `death-needs-proof`).
    Register(Register),
    /// Records that a node's incarnation has exited, or was declared lost (rule `death-needs-proof`).
    Dead {
        node: NodeId,
        /// Identifies the incarnation. No other incarnation of the node is affected.
        token: SpawnToken,
    },
    /// Updates the record of a node's current incarnation.
    Update {
        node: NodeId,
        /// The incarnation that the update applies to.
        incarnation: Incarnation,
        what: NodeUpdate,
    },
    /// Adds a node that has no shard to the cluster.
    Join {
        /// A registered node.
        node: NodeId,
        role: JoinRole,
    },
    /// Assigns unowned slots to a shard, all or none.
    AddSlots {
        shard: ShardId,
        /// The slots, each listed once.
        ranges: Vec<SlotRange>,
    },
    /// Makes a node a replica of a shard. A primary is accepted only if its old shard is no longer needed.
    Replicate {
        node: NodeId,
        /// The node's new shard.
        shard: ShardId,
    },
    /// Makes a member of a shard its primary, under a new shard epoch. This is the only command that changes
    /// a primary (I3).
    Promote(Promote),
    /// Begins a numbered attempt of a planned failover, for which the primary will pause its clients (rule
    /// `commit-ends-attempt`).
    BeginPlanned {
        shard: ShardId,
        /// The replica to promote.
        candidate: NodeId,
        /// The shard epoch on which the decision was based.
        expected_epoch: ShardEpoch,
        /// The shard's last attempt when the decision was made. The new attempt gets the next number.
        last_attempt: AttemptId,
        /// The reason, for the history.
        why: String,
    },
    /// Aborts an attempt. Any later `Promote` that names it is rejected (rule `commit-ends-attempt`).
    EndAttempt {
        shard: ShardId,
        attempt: AttemptId,
        /// The reason, for the history.
        why: String,
    },
    /// Changes a cluster-wide setting.
    SetSetting {
        /// The setting's name, as in CONFIG.
        name: String,
        /// The new value. An empty string resets the setting to its default.
        value: String,
    },
    /// Several commands in one Raft log entry. Each is validated separately, under its own request id. A
    /// `Batch` cannot contain another.
    Batch(Vec<Command>),
    /// Like [`Operation::BeginPlanned`], but an operator consents to losing the writes that the candidate
    /// lacks. The promotion still waits until the primary has stopped serving (I4).
    BeginForced {
        shard: ShardId,
        /// The replica to promote, which need not be in sync.
        candidate: NodeId,
        /// The shard epoch on which the decision was based.
        expected_epoch: ShardEpoch,
        /// The shard's last attempt when the decision was made. The new attempt gets the next number.
        last_attempt: AttemptId,
        /// The operator who consents to the loss.
        who: String,
        /// The reason, for the history.
        why: String,
    },
    /// Begins or ends the drain of a node. A drained primary hands over its shard. An automatic failover
    /// promotes a drained node only if no other available candidate is as up to date.
    Drain { node: NodeId, what: Draining },
    /// Records in the history an event that a node has reported. Changes no rows.
    Note {
        shard: ShardId,
        /// The node that reported the event.
        node: NodeId,
        what: NodeEvent,
        /// Details added by the leader.
        evidence: String,
        /// How long before the proposal a first command was served. `None` for a pause, and in a log entry from
        /// below feature level 10.
        #[serde(skip)]
        delay_ms: Option<u64>,
    },
    /// A command encoded as protobuf, which allows new fields. The variants marked `#[serde(skip)]`, and all
    /// future ones, appear in the log only in this form.
    Message(Message),
    /// Applies `command` in the timeline that its leader has drawn `seed` for, and begins that timeline if necessary (rule
    /// `same-lineage`). A leader at feature level 11 writes every entry so. It is no protobuf message, because `command`
    /// may be in either format.
    InTimeline { seed: u64, command: Box<Command> },
    /// Raises the feature level, after every server has reported that it can read the new level.
    #[serde(skip)]
    Raise {
        level: Level,
        /// The servers that were checked, for the history.
        evidence: String,
    },
    /// Removes a node that has no shard and has exited or long been unreachable, to make room for other
    /// nodes.
    #[serde(skip)]
    Evict {
        node: NodeId,
        /// The incarnation to evict. The command is rejected if the node has restarted since.
        incarnation: Incarnation,
        /// The evidence, for the history.
        why: String,
    },
    /// Records that a node's incarnation has exited, like [`Operation::Dead`], and adds the exit status that
    /// its supervisor reported.
    #[serde(skip)]
    Exited {
        node: NodeId,
        /// Identifies the incarnation that exited.
        token: SpawnToken,
        /// Its exit code or signal, for the history.
        exit: Exit,
    },
    /// Sets a cluster-wide setting from a node's configuration, unless the cluster has set it before.
    #[serde(skip)]
    InitSetting {
        /// The node whose configuration contains the setting.
        node: NodeId,
        /// The setting's name, as in CONFIG.
        name: String,
        /// The value. An empty string records an earlier reset to the default.
        value: String,
    },
    /// Moves a replica to a primary that has no reachable replica. The command must name the meta leader that
    /// decided it (rule `decision-names-leader`).
    #[serde(skip)]
    MoveReplica(ReplicaMove),
    /// A CLUSTER subcommand that a client sent to a node.
    #[serde(skip)]
    Asked {
        /// The node that received the command.
        node: NodeId,
        ask: ClusterRequest,
    },
    /// Begins a migration. The slots do not change owner yet.
    #[serde(skip)]
    BeginMigration {
        request: MigrationRequest,
        /// The reason, for the history.
        why: String,
    },
    /// Completes or aborts a migration (rule `commit-ends-attempt`).
    #[serde(skip)]
    EndMigration { migration: MigrationId, end: MigrationOutcome },
    /// Declares a layout, or records the leader's progress towards it.
    #[serde(skip)]
    Layout(LayoutChange),
    /// Initializes a new meta group from the last state of a lost one (rule `one-meta-group`).
    #[serde(skip)]
    Restore(Box<Restore>),
    /// Grants a role to a token or certificate name, or revokes it.
    #[serde(skip)]
    Access(capstan_proto::access::AccessChange),
    /// Loads or deletes function libraries.
    #[serde(skip)]
    Libraries(LibraryChange),
    /// Changes a search index or an alias.
    #[serde(skip)]
    SearchIndex(capstan_proto::search_index::IndexChange),
    /// Sets or deletes ACL users.
    #[serde(skip)]
    Users(capstan_proto::users::UserChange),
    /// Replaces a shard's witnesses, or takes one step of its fence.
    #[serde(skip)]
    Witnesses(super::WitnessChange),
    /// Records an operator's statement that the host of a node is powered off.
    #[serde(skip)]
    PoweredOff {
        node: NodeId,
        /// The node's current incarnation. The command is rejected if the node has restarted since.
        incarnation: Incarnation,
    },
    /// Declares a node lost: it is dead and drained, or else nothing changes. Below feature level 8, a batch
    /// of `PoweredOff`, `Drain` and `Dead` takes its place.
    #[serde(skip)]
    Lost {
        node: NodeId,
        /// The node's current incarnation. The command is rejected if the node has restarted since.
        incarnation: Incarnation,
        /// Whether the operator also states that the node's host is powered off.
        powered_off: bool,
    },
    /// Completes or withdraws a migration that the leader has announced to its source and target.
    #[serde(skip)]
    EndAnnouncement(AnnouncementEnd),
    /// Records in the history that the meta group had no leader. Changes no rows.
    #[serde(skip)]
    Outage(super::Outage),
    /// Records up to which positions the primaries with a WAL have acknowledged writes. Changes no rows.
    #[serde(skip)]
    RecordAcknowledged(super::AcknowledgedPositions),
    /// Sets or removes wanted settings of the data nodes.
    #[serde(skip)]
    Want(Vec<capstan_proto::wanted::WantedRow>),
    /// Changes what autopilot aims at, or switches it.
    #[serde(skip)]
    Autopilot(super::AutopilotChange),
    /// Takes one step towards the shape that autopilot aims at.
    #[serde(skip)]
    AutopilotStep(super::AutopilotStep),
    /// Changes this cluster's side of a pair of a source and its standby.
    #[serde(skip)]
    Pairing(Box<super::PairingRequest>),
}

/// Whether a drain begins or ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Draining {
    Begins,
    Ends,
}

/// An event on a node that is recorded in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeEvent {
    /// The node executed its first command in an epoch.
    FirstServed { epoch: ShardEpoch },
    /// The node paused its clients for an attempt, and has resumed them.
    Held {
        attempt: AttemptId,
        /// The time from the first paused command until clients were resumed, in microseconds.
        hold_us: u64,
    },
}

/// Registers a new incarnation of a node. It succeeds only if `last` is the node's current incarnation, and
/// repeating it with the same `token` changes nothing (rule `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    pub node: NodeId,
    /// Identifies the new incarnation.
    pub token: SpawnToken,
    /// The node's previous incarnation as *the registering process itself* knows it, or `None` if it is the
    /// first. It must come from the node's request. If the meta server filled it in from the current state, a
    /// delayed request of an earlier incarnation could replace the current one.
    pub last: Option<Incarnation>,
    /// The host and data directory of the new incarnation, which holds that directory's lock.
    pub place: ProcessPlace,
    pub addresses: Addresses,
    /// The software version of the process (`capstan_version`).
    pub software: String,
    /// The meta leader's statement that the lease of the node's previous incarnation has expired and will not
    /// be renewed. Valid only in a command that names that leader (rule `decision-names-leader`).
    pub lease_over: Option<LeaseOver>,
    /// What the data directory shows about `last`. Always `Unknown` below feature level 8.
    #[serde(skip)]
    pub predecessor: Predecessor,
}

/// A leader's statement that an incarnation holds no lease and will not be granted one (rule
/// `stop-granting-first`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseOver {
    pub incarnation: Incarnation,
    /// The evidence, for the history.
    pub evidence: String,
}

/// A change to the record of a node's current incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeUpdate {
    /// The node's addresses have changed.
    Addresses(Addresses),
    /// The node has a complete copy of its shard (rule `validate-promotion`).
    Whole {
        shard: ShardId,
        /// The epoch of the primary from which the copy was taken.
        epoch: ShardEpoch,
    },
    /// Records whether the node keeps a WAL of its shard (rule `wait-for-holders`).
    #[serde(skip)]
    KeptLog { shard: ShardId, kept: bool },
    /// Records whether the node's primary reports it as disconnected and missing writes (rule
    /// `wait-for-holders`).
    #[serde(skip)]
    MissedWrites {
        shard: ShardId,
        /// The epoch of the reporting primary.
        epoch: ShardEpoch,
        missed: bool,
    },
    /// Records whether the replicas of the node, a primary, lag (rule `record-lag-first`).
    #[serde(skip)]
    ReplicaLag {
        shard: ShardId,
        /// The epoch in which the node is the primary.
        epoch: ShardEpoch,
        counter: capstan_proto::holding::LagCounter,
    },
    /// `false` if the meta leader has had no heartbeat from the node for the failure timeout, `true` when
    /// heartbeats resume, or when a replaced primary has synced with its successor.
    #[serde(skip)]
    Reachable(bool),
    /// The node, as a primary, proposes a new in-sync set (rule `wait-before-proposing`).
    #[serde(skip)]
    InSync {
        shard: ShardId,
        /// The epoch in which the node is the primary.
        epoch: ShardEpoch,
        /// The new members, and the revision of the set that they replace.
        set: capstan_proto::in_sync::InSyncSet,
    },
    /// Records the birth time of the data directory of an incarnation that registered below feature level 8.
    #[serde(skip)]
    DirBirth { birth_ns: u64 },
}

/// The role in which a node joins the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRole {
    /// The node becomes the primary of a new shard.
    Primary {
        /// The id of the new shard, generated randomly by the proposer.
        new_shard: ShardId,
    },
    /// The node becomes a replica of an existing shard.
    Replica { shard: ShardId },
}
