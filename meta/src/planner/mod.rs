//! The planner: decides what the meta leader should propose next, from the applied state, the lease table and
//! the nodes' heartbeats.
//!
//! The planner does no I/O. It returns decisions, and `controller` stops granting leases, checks again and
//! proposes them (rule `stop-granting-first`). It is also level-triggered: each call examines the whole
//! state, so nothing depends on having seen an event. The caller lists shards with an unsettled proposal in
//! `skipped_shards`, so that no decision is made twice.
//!
//! * [`failover`] promotes a replica when the primary has failed.
//! * [`witnesses`] first stops a primary that may be serving on promises.
//! * [`restart`] promotes a restarted primary when no complete copy is left.
//! * [`planned`] begins and ends planned failovers.
//! * [`migrations`] ends migrations.
//! * [`reports`] records what nodes report about themselves.
//! * [`candidates`] selects the nodes that could be promoted.
//! * [`disks`] selects the members that a promotion must wait for.
//! * [`lag`] tells whether a replica is known to lack acknowledged writes.
//! * [`memory`] tells whether a replica would evict keys as the primary.
//! * [`in_sync`] adds the rules of strict mode.
//!
//! [`autopilot`] has its own loop. It shares [`placement`] and [`balance`] with the CLI.

pub mod autopilot;
pub mod balance;
pub mod candidates;
pub mod disks;
pub mod failover;
pub(crate) mod failure_detector;
pub mod in_sync;
mod lag;
pub(crate) mod layout;
pub mod loss;
pub mod memory;
pub mod migrations;
pub(crate) mod orphans;
pub mod placement;
pub mod planned;
pub mod replica_validity;
pub mod reports;
pub mod restart;
#[cfg(test)]
pub(crate) mod scene;
pub mod witnesses;

use crate::lease::LeaseHolder;
use crate::state::{Consent, Fence, MigrationOutcome, Observations, Operation, Rejection, WitnessChange};
use capstan_proto::copy_state::{CopyReport, CopyState};
use capstan_proto::env::BootInstant;
use capstan_proto::holding::LagCounter;
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rules::Rules;
use capstan_proto::topology::{Addresses, NodeRow, ShardRow, Topology};
use capstan_proto::witness::{WitnessProposal, WitnessReport};
use migrations::ImportReport;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Whether a node has keys. Without a WAL, this is all that it reports about a dump of unknown age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Contents {
    /// The node has put no cluster state in force yet, which it does only after it has loaded its files.
    Loading,
    #[default]
    Empty,
    Keys,
}

/// The contents of a node's last heartbeat to this leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LastHeartbeat {
    /// The incarnation that sent the heartbeat.
    pub incarnation: Incarnation,
    /// When the leader received the heartbeat.
    pub received: BootInstant,
    /// The heartbeat's sequence number among all heartbeats that this leader has received. It shows whether
    /// the heartbeat arrived after the candidates were asked for their positions.
    pub number: u64,
    pub addresses: Addresses,
    /// The birth time of the lock file in the node's data directory, if its file system records one.
    pub dir_birth_ns: Option<u64>,
    /// The shard and epoch of which the node is the primary, according to its own copy of the cluster state.
    pub claim: Option<(ShardId, ShardEpoch)>,
    /// The position of the newest batch in the node's log.
    pub position: Option<Position>,
    /// Set once the node has paused its clients for this attempt at a planned failover, and executes no more
    /// commands. The position is the end of its log (rule `commit-ends-attempt`).
    pub handed_over: Option<(AttemptId, Position)>,
    /// Set if the node has a complete copy, taken from the primary of this shard and epoch (rule
    /// `validate-promotion`).
    pub synced_with: Option<(ShardId, ShardEpoch)>,
    /// The node is about to stop and requests a planned failover.
    pub wants_handover: bool,
    /// With `wants_handover`: the node keeps serving while a replica gets ready.
    pub handover_can_wait: bool,
    /// The node is a replica that is catching up, or lags by more than `hold-limit`.
    pub is_far_behind: bool,
    pub is_building_indexes: bool,
    /// The node has an index whose build waits for memory.
    pub has_paused_index: bool,
    /// How long the node's longest-running current command has been running.
    pub busy: Duration,
    /// How long the node's link to its primary has been down.
    pub link_down: Duration,
    /// An epoch, and how long before the heartbeat the node executed its first command in that epoch.
    pub first_served: Option<(ShardEpoch, Duration)>,
    /// The shard and attempt for which the node paused its clients, and the length of the pause in
    /// microseconds.
    pub client_pause: Option<(ShardId, AttemptId, u64)>,
    /// The migrations whose slots the node has stopped serving, each with the number of keys left in those
    /// slots (rule `owner-stops-first`).
    pub stopped_serving: Vec<(MigrationId, u64)>,
    /// The migrations in `stopped_serving` whose slots have keys of a pinned database.
    pub with_pinned_keys: Vec<MigrationId>,
    /// The migrations in `stopped_serving` whose link to the target has since broken.
    pub broken_links: Vec<MigrationId>,
    /// The migrations that the node is importing as the target.
    pub imports: Vec<ImportReport>,
    /// The state of the node's WAL, or `None` if it keeps no WAL.
    pub disk: Option<disks::Disk>,
    pub contents: Contents,
    pub memory: memory::Memory,
    /// While the node's writes are waiting for its own disk, the replicas that have already fsynced those
    /// writes. They are candidates to replace a primary with a stalled disk.
    pub outrun_by: Vec<NodeId>,
    /// The replicas that are disconnected from this primary and have missed writes (rule `wait-for-holders`).
    pub disconnected: Vec<NodeId>,
    /// The in-sync set that the node proposes as the primary of this epoch (rule `wait-before-proposing`).
    pub in_sync: Option<(ShardEpoch, capstan_proto::in_sync::InSyncSet)>,
    /// The witnesses that the node proposes as a primary (rule `ask-before-proposing`).
    pub witness_proposal: Option<WitnessProposal>,
    /// Whether the replicas of the node, as a primary, lag (rule `record-lag-first`).
    pub lag_counter: LagCounter,
    /// The node's reports about the shards of which it is a witness.
    pub witnessed: Vec<WitnessReport>,
    /// The log progress that the node last reported as a primary. It is the only field that is kept when a
    /// later heartbeat, even from another incarnation, replaces this one.
    pub reached: Option<disks::PrimaryProgress>,
}

impl LastHeartbeat {
    /// Returns a heartbeat that reports nothing, for a test or a model to fill in.
    #[must_use]
    pub fn empty(incarnation: Incarnation, received: BootInstant) -> Self {
        Self {
            incarnation,
            received,
            number: 0,
            addresses: Addresses::default(),
            dir_birth_ns: None,
            contents: Contents::default(),
            memory: memory::Memory::default(),
            claim: None,
            position: None,
            handed_over: None,
            synced_with: None,
            wants_handover: false,
            busy: Duration::ZERO,
            link_down: Duration::ZERO,
            handover_can_wait: false,
            is_far_behind: false,
            is_building_indexes: false,
            has_paused_index: false,
            first_served: None,
            client_pause: None,
            stopped_serving: Vec::new(),
            with_pinned_keys: Vec::new(),
            broken_links: Vec::new(),
            imports: Vec::new(),
            disk: None,
            outrun_by: Vec::new(),
            disconnected: Vec::new(),
            in_sync: None,
            witness_proposal: None,
            lag_counter: LagCounter::default(),
            witnessed: Vec::new(),
            reached: None,
        }
    }

    pub(crate) fn copy_report(&self) -> CopyReport {
        CopyReport {
            is_loading: self.disk.is_some_and(|disk| disk.loading),
            synced_with: self.synced_with,
            is_link_down: !self.link_down.is_zero(),
            is_far_behind: self.is_far_behind,
            needs_checkpoint: self.disk.is_some_and(|disk| disk.needs_checkpoint),
            is_building_indexes: self.is_building_indexes,
        }
    }

    /// Returns whether the node reports that its disk has failed.
    fn has_failed_disk(&self) -> bool {
        self.disk.is_some_and(|disk| disk.failed)
    }
}

/// A request for the candidates' log positions, sent after granting leases to the old primary had stopped
/// (rule `stop-granting-first`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PositionQuery {
    /// The primary whose lease is no longer renewed.
    pub old: LeaseHolder,
    /// When the candidates were asked.
    pub at: BootInstant,
    /// The number of the last heartbeat received before the request. Only later heartbeats count as answers.
    pub after: u64,
}

/// The planner's input: everything that a decision is based on.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The applied cluster state, read after a quorum confirmed this leader.
    pub topology: &'a Topology,
    /// The positions up to which the primaries have acknowledged writes, as far as a leader has committed them.
    pub acknowledged: &'a crate::state::AcknowledgedPositions,
    /// The last heartbeat of each node.
    pub heartbeats: &'a BTreeMap<NodeId, LastHeartbeat>,
    /// Shards to skip, because the outcome of a proposal is not yet known, because they are backing off, or because a
    /// member is ahead of the meta group.
    pub skipped_shards: &'a BTreeSet<ShardId>,
    /// Shards whose primary's grant has expired, by this leader's count. The primary may still be serving on
    /// promises.
    pub lease_expired: &'a BTreeSet<ShardId>,
    /// Shards whose primary was promoted so recently that it may not have requested its first lease yet.
    pub newly_promoted: &'a BTreeSet<ShardId>,
    /// Shards whose candidates have been asked for their positions.
    pub asked: &'a BTreeMap<ShardId, PositionQuery>,
    /// Each shard's running attempt, and when this leader first saw it.
    pub attempts: &'a BTreeMap<ShardId, (AttemptId, BootInstant)>,
    /// When this leader first saw each stage of each migration.
    pub migrations: &'a BTreeMap<MigrationId, migrations::MigrationTimes>,
    /// The leader's clock.
    pub now: BootInstant,
    /// The safety rules in force. Only tests disable a rule, to show what breaks without it.
    pub rules: Rules,
}

impl View<'_> {
    /// Returns the last heartbeat of `node`, if its current incarnation sent it.
    #[must_use]
    pub fn current_heartbeat(&self, node: NodeId) -> Option<&LastHeartbeat> {
        let row = self.topology.nodes.get(&node)?;
        self.heartbeats.get(&node).filter(|heartbeat| heartbeat.incarnation == row.incarnation)
    }

    /// Returns the state of the copy of `member`, by its last heartbeat.
    #[must_use]
    pub fn copy_state(&self, member: &NodeRow) -> CopyState {
        CopyState::of(
            self.topology,
            member,
            self.current_heartbeat(member.id).map(LastHeartbeat::copy_report),
        )
    }

    /// Returns the time after which a silent node counts as failed.
    #[must_use]
    pub fn failure_timeout(&self) -> Duration {
        Duration::from_millis(self.topology.failure_timeout_ms())
    }
}

/// Returns the shard's lease holder: the incarnation that `shard` records as its primary, with the current
/// epoch.
#[must_use]
pub const fn holder(shard: &ShardRow) -> LeaseHolder {
    LeaseHolder { node: shard.primary, incarnation: shard.incarnation, shard: shard.id, epoch: shard.epoch }
}

/// A promotion to be proposed, once the meta leader has stopped renewing the lease of the old primary, `old`
/// (rule `stop-granting-first`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promotion {
    /// The old primary, to which `fence` refers.
    pub old: LeaseHolder,
    /// The node to promote.
    pub candidate: NodeId,
    /// The candidate's incarnation.
    pub incarnation: Incarnation,
    /// The candidate's log position.
    pub position: Position,
    /// The proof that `old` no longer serves.
    pub fence: Fence,
    /// The planned failover that this promotion completes, if any.
    pub attempt: Option<AttemptId>,
    /// The justification, if any, for promoting a candidate that is not recorded as in sync.
    pub consent: Consent,
    /// The reason, as recorded in the history.
    pub why: String,
    /// The evidence, as recorded in the history.
    pub evidence: String,
    /// The facts that `why` and `evidence` state, except for the loss, which `loss::assess` determines.
    pub observed: Observations,
    /// Whether the candidate has every acknowledged write of a strict shard, as a member of its in-sync set or with a
    /// log that continues a member's.
    pub has_all_acknowledged_writes: bool,
}

/// An action for the controller to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Stop granting leases to the primary, and ask the candidates for their positions (rule
    /// `stop-granting-first`).
    QueryPositions {
        /// The primary to replace.
        old: LeaseHolder,
        /// The known or expected proof that the primary no longer serves.
        fence: Fence,
        candidates: Vec<NodeId>,
    },
    /// Resume granting leases to the primary and abandon the failover, because no candidate reported its
    /// position or the primary is back.
    ResumeGranting(LeaseHolder),
    /// Stop granting leases to a primary that is still running, because a forced failover waits for its lease
    /// to expire.
    StopGranting(LeaseHolder),
    /// Propose a promotion.
    Promote(Box<Promotion>),
    /// Begin or end a planned failover.
    PlannedFailover {
        shard: ShardId,
        /// `BeginPlanned` or `EndAttempt`.
        operation: Operation,
    },
    /// Record what the heartbeats of `node` report, or that they have stopped.
    UpdateNode {
        node: NodeId,
        /// `Update`, `Note`, or the in-sync set or the witnesses that the node proposes as a primary.
        operation: Operation,
    },
    /// Fence the shard of `primary`, or confirm or lift its fence.
    FenceStep { primary: NodeId, change: WitnessChange },
    /// End a migration.
    Migration {
        id: MigrationId,
        /// Whether the migration is completed or aborted.
        end: MigrationOutcome,
        /// The error for the caller that waits for the migration, if it is aborted.
        why: Option<Rejection>,
    },
}

/// Returns all decisions that are due now.
#[must_use]
pub fn plan(view: &View<'_>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    for shard in view.topology.shards.values().filter(|shard| !view.skipped_shards.contains(&shard.id)) {
        let decision = planned::plan(view, shard)
            .or_else(|| failover::plan(view, shard))
            .or_else(|| restart::plan(view, shard));
        decisions.extend(decision);
    }
    decisions.extend(migrations::plan(view));
    decisions.extend(reports::plan(view));
    decisions
}

/// Returns the next instant at which the passage of time alone may change the result of [`plan`]. Lease
/// expiry is not included, because the lease table tracks it.
#[must_use]
pub fn next_deadline(view: &View<'_>) -> Option<BootInstant> {
    let asked = view.asked.values().flat_map(|asked| failover::deadlines(view, asked));
    let attempts = view.topology.shards.values().filter_map(|shard| planned::deadline(view, shard));
    let moving = view.topology.migrations.values();
    let moving = moving.filter_map(|migration| migrations::deadline(view, migration));
    asked.chain(attempts).chain(moving).filter(|at| *at > view.now).min()
}

/// Returns the age of the old primary's last heartbeat.
fn heartbeat_age_ms(view: &View<'_>, old: LeaseHolder) -> Option<u64> {
    let heartbeat =
        view.heartbeats.get(&old.node).filter(|heartbeat| heartbeat.incarnation == old.incarnation)?;
    Some(view.now.since(heartbeat.received).as_millis() as u64)
}

/// Describes the age of the old primary's last heartbeat, for the history.
fn last_heartbeat(view: &View<'_>, old: LeaseHolder) -> String {
    match heartbeat_age_ms(view, old) {
        Some(age) => format!("last heartbeat {age} ms before"),
        None => "this leader has had no heartbeat from it".to_owned(),
    }
}
