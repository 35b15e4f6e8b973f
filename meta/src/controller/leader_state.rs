//! The state that belongs to one leader id: leases, the nodes' reports, pending position requests, and
//! unsettled proposals.
//!
//! It decides when granting leases to a primary that was being replaced may resume: only when no decision of
//! this leader relies on granting being stopped (rule `stop-granting-first`). Its size is bounded by the
//! number of nodes and shards.

use super::backoffs::{Backoffs, Situation};
use super::drains::Drains;
use super::lateness::Lateness;
use super::restarts::Restarts;
use crate::lease::{LeaseHolder, LeaseTable};
use crate::planner::failure_detector::Detector;
use crate::planner::witnesses::Fences;
use crate::planner::{LastHeartbeat, PositionQuery, View, migrations};
use crate::state::{Command, Operation, Rejection, State};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Break;
use capstan_proto::topology::{ShardPhase, Topology};
use capstan_proto::witness::FenceStage;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The maximum number of commands per node that `LeaderState::handled` remembers, so as not to propose them
/// again.
const HANDLED_MAX: usize = 8;

/// The maximum number of aborted migrations remembered.
const UNDONE_MAX: usize = 256;

/// A promotion that was proposed, or is about to be.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) command: Command,
    pub(super) old: LeaseHolder,
    /// The shard's epoch and failover status when the promotion was decided. If it is rejected, the planner
    /// backs off only while these are unchanged.
    pub(super) situation: Option<Situation>,
}

/// A node's last heartbeat to this leader, and why it was refused a grant, for status output. The planner
/// uses [`LastHeartbeat`] instead.
#[derive(Debug, Clone, Default)]
pub(super) struct Report {
    pub(super) last: v1::HeartbeatRequest,
    pub(super) refused: String,
}

/// When a promotion by this leader was proposed, was committed, and got its first grant, for the history.
#[derive(Debug, Clone, Copy)]
pub(super) struct PromotionTimes {
    pub(super) epoch: ShardEpoch,
    pub(super) proposed: BootInstant,
    pub(super) committed: BootInstant,
    pub(super) granted: Option<BootInstant>,
}

/// The cluster state and the leases at one instant: the input of one planner pass.
pub(super) struct PlanningSnapshot<'a> {
    pub(super) state: &'a State,
    pub(super) now: BootInstant,
    /// The longest lease that an earlier leader can have granted (rule `delay-shorter-lease`).
    pub(super) ttl_max: Duration,
    /// The next instant at which `expired` or `young` changes through time alone.
    pub(super) next: Option<BootInstant>,
    /// Shards that the planner must skip.
    pub(super) skipped_shards: BTreeSet<ShardId>,
    /// Shards whose primary's lease has expired.
    expired: BTreeSet<ShardId>,
    /// Shards whose epoch began less than the failure timeout ago.
    young: BTreeSet<ShardId>,
}

/// The controller's state under one leader id.
pub(super) struct LeaderState {
    pub(super) table: LeaseTable,
    /// Whether a linearizable read has succeeded since this leader was elected. If so, its cluster state
    /// includes everything that earlier leaders committed.
    pub(super) ready: bool,
    pub(super) reports: BTreeMap<NodeId, Report>,
    pub(super) heartbeats: BTreeMap<NodeId, LastHeartbeat>,
    /// The number of heartbeats received.
    pub(super) heartbeat_count: u64,
    pub(super) asked: BTreeMap<ShardId, PositionQuery>,
    pub(super) attempts: BTreeMap<ShardId, (AttemptId, BootInstant)>,
    /// The migrations in progress.
    pub(super) migrations: BTreeMap<MigrationId, migrations::MigrationTimes>,
    /// The migrations that this leader has announced, each with the time from which it may be withdrawn.
    pub(super) announced: BTreeMap<MigrationId, BootInstant>,
    /// The most recently aborted migrations with their reasons, oldest first, for callers that wait for the
    /// outcome.
    pub(super) undone: VecDeque<(MigrationId, Rejection)>,
    /// Each shard's current epoch, and when this leader first saw it.
    pub(super) epoch_seen: BTreeMap<ShardId, (ShardEpoch, BootInstant)>,
    /// For each shard with a forced failover, the old primary whose lease is no longer renewed (rule
    /// `stop-granting-first`).
    pub(super) forced: BTreeMap<ShardId, LeaseHolder>,
    pub(super) pending: BTreeMap<ShardId, Pending>,
    /// When each pending promotion was first proposed.
    pub(super) proposed: BTreeMap<ShardId, BootInstant>,
    pub(super) promotion_times: BTreeMap<ShardId, PromotionTimes>,
    pub(super) detector: Detector,
    pub(super) lateness: Lateness,
    pub(super) fences: Fences,
    /// For each shard, the epoch and revision of the last confirmed fence that this leader has decided to
    /// lift.
    pub(super) lifts: BTreeMap<ShardId, (ShardEpoch, u64)>,
    pub(super) drains: Drains,
    /// The primaries that are about to stop, and are told to wait for a replica.
    pub(super) awaiting_successor: Vec<NodeId>,
    pub(super) marks: super::loss::PositionHistory,
    pub(super) restarts: Restarts,
    pub(super) backoffs: Backoffs,
    /// What autopilot has last seen and planned, unless it is off.
    pub(super) autopilot: Option<super::autopilot::LastRound>,
    pub(super) users: super::users::UserLeases,
    /// For each node, the commands derived from its heartbeats that the state machine has rejected or already
    /// applied. They are not proposed again.
    pub(super) handled: BTreeMap<NodeId, Vec<Operation>>,
}

impl LeaderState {
    pub(super) fn new(table: LeaseTable) -> Self {
        Self {
            table,
            ready: false,
            reports: BTreeMap::new(),
            heartbeats: BTreeMap::new(),
            heartbeat_count: 0,
            asked: BTreeMap::new(),
            attempts: BTreeMap::new(),
            migrations: BTreeMap::new(),
            announced: BTreeMap::new(),
            undone: VecDeque::new(),
            epoch_seen: BTreeMap::new(),
            forced: BTreeMap::new(),
            pending: BTreeMap::new(),
            proposed: BTreeMap::new(),
            promotion_times: BTreeMap::new(),
            detector: Detector::default(),
            lateness: Lateness::default(),
            fences: Fences::default(),
            lifts: BTreeMap::new(),
            drains: Drains::default(),
            awaiting_successor: Vec::new(),
            marks: Default::default(),
            restarts: Restarts::default(),
            backoffs: Backoffs::default(),
            autopilot: None,
            users: Default::default(),
            handled: BTreeMap::new(),
        }
    }

    /// Resumes granting leases to the primary `holder`, unless a pending promotion, a query of the replicas'
    /// positions or a forced failover still needs it stopped (rule `stop-granting-first`). `after` is the
    /// oldest version that later grants may be based on.
    pub(super) fn resume(&mut self, holder: LeaseHolder, after: Version) {
        let pending = self.pending.get(&holder.shard).is_some_and(|pending| pending.old == holder);
        let asked = self.asked.get(&holder.shard).is_some_and(|asked| asked.old == holder);
        let forced = self.forced.get(&holder.shard) == Some(&holder);
        if pending || asked || forced {
            self.table.settled_at(after);
        } else {
            self.table.resume(holder, after);
        }
    }

    pub(super) fn snapshot<'a>(
        &self,
        state: &'a State,
        ttl_max: Duration,
        now: BootInstant,
    ) -> PlanningSnapshot<'a> {
        let (over, next_end) = self.expired_shards(state.topology(), ttl_max, now);
        let (young, next_grown) = self.young_shards(state.topology(), now);
        let next = [next_end, next_grown].into_iter().flatten().min();
        // Skip shards whose proposed promotion has no known outcome yet, and shards that are backing off
        // after a failed decision.
        let skipped_shards = self.pending.keys().chain(self.backoffs.shards()).copied().collect();
        PlanningSnapshot { state, now, ttl_max, next, skipped_shards, expired: over, young }
    }

    /// Returns the planner's input.
    pub(super) fn view<'a>(&'a self, snapshot: &'a PlanningSnapshot<'a>) -> View<'a> {
        let PlanningSnapshot { state, now, skipped_shards, expired: over, young, .. } = snapshot;
        View {
            topology: state.topology(),
            acknowledged: state.acknowledged(),
            heartbeats: &self.heartbeats,
            skipped_shards,
            lease_expired: over,
            newly_promoted: young,
            asked: &self.asked,
            attempts: &self.attempts,
            migrations: &self.migrations,
            now: *now,
            rules: self.table.rules,
        }
    }

    /// Returns the shards whose primary's lease has expired, and the next instant at which another lease
    /// expires.
    fn expired_shards(
        &self,
        topology: &Topology,
        ttl_max: Duration,
        now: BootInstant,
    ) -> (BTreeSet<ShardId>, Option<BootInstant>) {
        let grace = self.table.grace_left(ttl_max, now);
        if !grace.is_zero() {
            return (BTreeSet::new(), Some(now.after(grace)));
        }
        let held = self.table.held();
        let lasts = |shard: &&ShardId| held.get(shard).is_some_and(|until| *until > now);
        let over = topology.shards.keys().filter(|shard| !lasts(shard)).copied().collect();
        (over, held.values().filter(|until| **until > now).min().copied())
    }

    /// Hides the expired grants that may be this leader's fault, so that they begin no failover. Checks that protect
    /// data must still see them.
    pub(super) fn excuse_silence(
        &self,
        PlanningSnapshot { expired, state, now, .. }: &mut PlanningSnapshot<'_>,
    ) {
        expired.retain(|shard| !self.is_silence_excused(state.topology(), *shard, *now));
    }

    /// Returns whether the grant of a shard may have expired only because this leader is late. That is no excuse once
    /// a failover has begun, or if a witness does not hear from the primary either.
    fn is_silence_excused(&self, topology: &Topology, id: ShardId, now: BootInstant) -> bool {
        let (Some(shard), Some((_, epoch_seen))) = (topology.shards.get(&id), self.epoch_seen.get(&id))
        else {
            return false;
        };
        let heard = self.heartbeats.get(&shard.primary).map_or(*epoch_seen, |heartbeat| heartbeat.received);
        let witnesses =
            shard.witness_set.listed().iter().filter_map(|witness| self.heartbeats.get(&witness.node));
        let mut reports = witnesses.flat_map(|heartbeat| &heartbeat.witnessed);
        self.lateness.excuses(heard, Duration::from_millis(topology.failure_timeout_ms()), now)
            && !reports.any(|report| report.silent && (report.shard, report.epoch) == (id, shard.epoch))
            && shard.witness_set.stage == FenceStage::Open
            && !matches!(shard.phase, ShardPhase::Forced { .. })
            && !self.asked.contains_key(&id)
    }

    /// Returns the shards whose epoch began less than the failure timeout ago, and the next instant at which
    /// one of them leaves that set.
    fn young_shards(
        &self,
        topology: &Topology,
        now: BootInstant,
    ) -> (BTreeSet<ShardId>, Option<BootInstant>) {
        let timeout = Duration::from_millis(topology.failure_timeout_ms());
        let young = self.epoch_seen.iter().map(|(shard, (_, since))| (*shard, since.after(timeout)));
        let young: Vec<(ShardId, BootInstant)> = young.filter(|(_, until)| *until > now).collect();
        (young.iter().map(|(shard, _)| *shard).collect(), young.iter().map(|(_, until)| *until).min())
    }

    /// Returns whether `operation` begins a planned failover that must be delayed, because the candidate lags
    /// or an attempt has failed recently. A primary that is about to stop gets no second chance, so its
    /// handover is never delayed.
    pub(super) fn must_delay_failover(
        &self,
        topology: &Topology,
        operation: &Operation,
        now: BootInstant,
    ) -> bool {
        let Operation::BeginPlanned { shard, candidate, .. } = operation else { return false };
        let Some(shard) = topology.shards.get(shard) else { return false };
        if self.heartbeats.get(&shard.primary).is_some_and(|heartbeat| heartbeat.wants_handover) {
            return false;
        }
        let position =
            self.heartbeats.get(candidate).and_then(|heartbeat| heartbeat.position).unwrap_or_default();
        !self.drains.may_begin(shard, position, now)
    }

    /// Records that `operation`, a command derived from the heartbeats of `node`, was rejected or is already
    /// applied, so that it is not proposed again.
    pub(super) fn mark_handled(&mut self, node: NodeId, operation: Operation) {
        let handled = self.handled.entry(node).or_default();
        if handled.len() >= HANDLED_MAX {
            handled.remove(0);
        }
        handled.push(operation);
    }

    /// Brings the leader state in line with the cluster state, and drops obsolete entries so that its size
    /// stays bounded.
    pub(super) fn tidy(&mut self, state: &State, now: BootInstant) {
        let topology = state.topology();
        self.reports.retain(|node, _| topology.nodes.contains_key(node));
        self.heartbeats.retain(|node, _| topology.nodes.contains_key(node));
        self.handled.retain(|node, _| topology.nodes.contains_key(node));
        self.backoffs.tidy(topology, now);
        self.drains.tidy(topology);
        self.marks.tidy(topology);
        self.ignore_stale_copy_reports(state);
        let holds = |holder: &LeaseHolder| {
            let shard = topology.shards.get(&holder.shard);
            shard.is_some_and(|shard| crate::planner::holder(shard) == *holder)
        };
        self.asked.retain(|_, asked| holds(&asked.old));
        self.epoch_seen.retain(|id, _| topology.shards.contains_key(id));
        // A new leader cannot know how old an epoch is, so it treats every epoch as having just begun.
        let is_rash = self.epoch_seen.is_empty() && self.table.rules.is_broken(Break::NoGracePeriod);
        for shard in topology.shards.values() {
            let known = self
                .epoch_seen
                .entry(shard.id)
                .or_insert((shard.epoch, if is_rash { BootInstant(0) } else { now }));
            if known.0 != shard.epoch {
                *known = (shard.epoch, now);
            }
        }
        self.promotion_times
            .retain(|id, c| topology.shards.get(id).is_some_and(|shard| shard.epoch == c.epoch));
        self.follow_attempts(topology, now, state.version(), holds);
        self.follow_migrations(topology, now);
        for shard in topology.shards.values() {
            let ended = topology
                .nodes
                .get(&shard.primary)
                .is_some_and(|row| row.dead || row.incarnation.counter > shard.incarnation.counter);
            if ended {
                self.table.incarnation_exited(shard.primary, shard.incarnation);
            }
        }
    }

    /// Ignores outdated reports of a complete copy. A replica that leaves its shard and rejoins it discards
    /// its copy in between, so its report counts only if it has seen the shard's latest change (rule
    /// `validate-promotion`).
    fn ignore_stale_copy_reports(&mut self, state: &State) {
        for (node, heartbeat) in &mut self.heartbeats {
            let is_unrecorded = || state.topology().nodes.get(node).is_some_and(|row| !row.whole);
            let seen = || Version::try_from(self.reports.get(node)?.last.version?).ok();
            heartbeat.synced_with.take_if(|(shard, _)| {
                is_unrecorded() && seen().is_some_and(|seen| seen < state.grant_version(*shard))
            });
        }
    }

    /// Tracks the migrations in progress, and when each source stopped serving the slots.
    fn follow_migrations(&mut self, topology: &Topology, now: BootInstant) {
        self.migrations.retain(|id, _| topology.migrations.contains_key(id));
        for id in topology.migrations.keys() {
            let fresh = migrations::MigrationTimes {
                begun: now,
                source_stopped: None,
                not_before: BootInstant::default(),
            };
            let times = self.migrations.entry(*id).or_insert(fresh);
            let primary = topology.shards.get(&id.source).map(|source| source.primary);
            let heartbeat = primary.and_then(|primary| self.heartbeats.get(&primary));
            let let_go = heartbeat
                .is_some_and(|heartbeat| heartbeat.stopped_serving.iter().any(|(let_go, _)| let_go == id));
            times.source_stopped = let_go.then(|| times.source_stopped.unwrap_or(now));
        }
    }

    /// Records why a migration was aborted, for callers that wait for it.
    pub(super) fn record_undone(&mut self, id: MigrationId, why: Rejection) {
        if self.undone.len() >= UNDONE_MAX {
            self.undone.pop_front();
        }
        self.undone.push_back((id, why));
    }

    /// Tracks the failover attempts in progress. If a forced failover has ended without replacing the
    /// primary, resumes granting leases to that primary.
    fn follow_attempts(
        &mut self,
        topology: &Topology,
        now: BootInstant,
        version: Version,
        holds: impl Fn(&LeaseHolder) -> bool,
    ) {
        self.attempts.retain(|id, (attempt, _)| {
            let planned = topology.shards.get(id).and_then(|shard| shard.phase.planned());
            planned.is_some_and(|(under_way, _)| under_way == *attempt)
        });
        for shard in topology.shards.values() {
            if let Some((attempt, _)) = shard.phase.planned() {
                self.attempts.entry(shard.id).or_insert((attempt, now));
            }
        }
        let is_forced = |id: &ShardId| {
            topology.shards.get(id).is_some_and(|shard| matches!(shard.phase, ShardPhase::Forced { .. }))
        };
        let over: Vec<LeaseHolder> =
            self.forced.values().filter(|old| !is_forced(&old.shard)).copied().collect();
        for old in over {
            self.forced.remove(&old.shard);
            if holds(&old) {
                self.resume(old, version);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use capstan_proto::ids::{LeaderId, MetaId};
    use capstan_proto::rules::Rules;
    use capstan_proto::witness::{Witness, WitnessReport, WitnessStatus};

    #[test]
    fn late_leader_excuses_a_silent_primary_unless_a_witness_misses_it_too() {
        let mut scene = Scene::new(&[REPLICA]);
        let witness =
            Witness { node: REPLICA, incarnation: nth_incarnation(1), status: WitnessStatus::Running };
        scene.shard().witness_set.witnesses = Some(vec![witness]);
        let (epoch, leader_id) = (scene.shard().epoch, LeaderId { term: 1, node: MetaId(1) });
        let mut leader = LeaderState::new(LeaseTable::new(leader_id, scene.now, Rules::ALL));
        leader.epoch_seen.insert(SHARD, (epoch, scene.now));
        leader.heartbeats.insert(PRIMARY, scene.heartbeat(PRIMARY).clone());
        leader.lateness.record_turn(scene.now);
        assert!(!leader.is_silence_excused(&scene.topology, SHARD, scene.now));
        scene.advance(2000);
        for silent in [false, true] {
            let witnessed = vec![WitnessReport { shard: SHARD, epoch, revision: 0, silent, stopped: false }];
            leader
                .heartbeats
                .insert(REPLICA, LastHeartbeat { witnessed, ..scene.heartbeat(REPLICA).clone() });
            assert_eq!(leader.is_silence_excused(&scene.topology, SHARD, scene.now), !silent);
        }
    }
}
