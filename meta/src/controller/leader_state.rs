//! The state of one leader term: leases, reports, open questions, and proposals that are not settled.
//!
//! It decides when granting to a stopped holder may go on: only once nothing of this leader that rests on the stop is
//! under way any more (rule `stop-granting-first`). Everything in it is bounded by the nodes and shards of the state.

use super::drains::Drains;
use super::pauses::{Pauses, Situation};
use super::restarts::Restarts;
use crate::lease::{Holder, LeaseTable};
use crate::planner::reach::Detector;
use crate::planner::{Asked, Said, View, migrations};
use crate::state::{Body, Command, Rejection, State};
use capstan_proto::env::Boot;
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Break;
use capstan_proto::topology::{ShardPhase, Topology};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Refused words of a node that are remembered.
const REFUSED_MAX: usize = 8;

/// Migrations that came to nothing and are remembered.
const UNDONE_MAX: usize = 256;

/// A promotion that was proposed, or is about to be.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) command: Command,
    pub(super) old: Holder,
    /// What it was decided on.
    pub(super) situation: Option<Situation>,
}

/// What a node's last heartbeat to this leader said, for people; what is decided on is in [`Said`].
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) last: v1::HeartbeatRequest,
    pub(super) refused: String,
}

/// When a promotion of this leader was proposed, committed and first granted, for the history.
#[derive(Debug, Clone, Copy)]
pub(super) struct PromotionTimes {
    pub(super) epoch: ShardEpoch,
    pub(super) proposed: Boot,
    pub(super) committed: Boot,
    pub(super) granted: Option<Boot>,
}

/// The state and the leases as they are at one instant: what a look at everything rests on.
pub(super) struct Moment<'a> {
    pub(super) state: &'a State,
    pub(super) now: Boot,
    /// The longest lease that an earlier leader can have granted (rule `delay-shorter-lease`).
    pub(super) ttl_max: Duration,
    /// When time alone changes it next.
    pub(super) next: Option<Boot>,
    /// Shards that the planner leaves alone.
    busy: BTreeSet<ShardId>,
    /// Shards whose primary's lease is over.
    over: BTreeSet<ShardId>,
    /// Shards in an epoch that is younger than a lease.
    young: BTreeSet<ShardId>,
}

/// What one leader id knows and owes.
pub(super) struct LeaderState {
    pub(super) table: LeaseTable,
    /// The state was read once under this leader id: it holds everything that earlier leaders committed.
    pub(super) ready: bool,
    pub(super) reports: BTreeMap<NodeId, Report>,
    pub(super) said: BTreeMap<NodeId, Said>,
    /// Heartbeats so far.
    pub(super) beats: u64,
    pub(super) asked: BTreeMap<ShardId, Asked>,
    pub(super) attempts: BTreeMap<ShardId, (AttemptId, Boot)>,
    /// Migrations that are under way.
    pub(super) migrations: BTreeMap<MigrationId, migrations::MigrationTimes>,
    /// Why the last ones came to nothing, oldest first: for those who wait for them.
    pub(super) undone: VecDeque<(MigrationId, Rejection)>,
    /// Since when this leader knows each shard in its present epoch.
    pub(super) known: BTreeMap<ShardId, (ShardEpoch, Boot)>,
    /// Holders that a forced failover has stopped (rule `stop-granting-first`).
    pub(super) forced: BTreeMap<ShardId, Holder>,
    pub(super) pending: BTreeMap<ShardId, Pending>,
    /// When what is pending was proposed first.
    pub(super) proposed: BTreeMap<ShardId, Boot>,
    pub(super) courses: BTreeMap<ShardId, PromotionTimes>,
    pub(super) detector: Detector,
    pub(super) drains: Drains,
    pub(super) marks: super::loss::Marks,
    pub(super) restarts: Restarts,
    pub(super) pauses: Pauses,
    pub(super) users: super::users::UserLeases,
    /// What nodes said and the state refused, or knows already: not proposed again.
    pub(super) refused: BTreeMap<NodeId, Vec<Body>>,
}

impl LeaderState {
    pub(super) fn new(table: LeaseTable) -> Self {
        Self {
            table,
            ready: false,
            reports: BTreeMap::new(),
            said: BTreeMap::new(),
            beats: 0,
            asked: BTreeMap::new(),
            attempts: BTreeMap::new(),
            migrations: BTreeMap::new(),
            undone: VecDeque::new(),
            known: BTreeMap::new(),
            forced: BTreeMap::new(),
            pending: BTreeMap::new(),
            proposed: BTreeMap::new(),
            courses: BTreeMap::new(),
            detector: Detector::default(),
            drains: Drains::default(),
            marks: Default::default(),
            restarts: Restarts::default(),
            pauses: Pauses::default(),
            users: Default::default(),
            refused: BTreeMap::new(),
        }
    }

    /// rule `stop-granting-first`, second half: something that `holder` was stopped for is settled. Granting goes on once nothing else is.
    pub(super) fn resume(&mut self, holder: Holder, after: Version) {
        let pending = self.pending.get(&holder.shard).is_some_and(|pending| pending.old == holder);
        let asked = self.asked.get(&holder.shard).is_some_and(|asked| asked.old == holder);
        let forced = self.forced.get(&holder.shard) == Some(&holder);
        if pending || asked || forced {
            self.table.settled_at(after);
        } else {
            self.table.resume(holder, after);
        }
    }

    pub(super) fn moment<'a>(&self, state: &'a State, ttl_max: Duration, now: Boot) -> Moment<'a> {
        let (over, next_end) = self.over(state.topology(), ttl_max, now);
        let (young, next_grown) = self.young(state.topology(), now);
        let next = [next_end, next_grown].into_iter().flatten().min();
        // A shard with a proposal that is not settled, or that was rejected a moment ago.
        let busy = self.pending.keys().chain(self.pauses.shards()).copied().collect();
        Moment { state, now, ttl_max, next, busy, over, young }
    }

    /// What the planner looks at.
    pub(super) fn view<'a>(&'a self, moment: &'a Moment<'a>) -> View<'a> {
        let Moment { state, now, busy, over, young, .. } = moment;
        View {
            topology: state.topology(),
            said: &self.said,
            busy,
            over,
            young,
            asked: &self.asked,
            attempts: &self.attempts,
            migrations: &self.migrations,
            now: *now,
            rules: self.table.rules,
        }
    }

    /// Shards whose primary's lease is over, and the next instant at which another one's is.
    fn over(&self, topology: &Topology, ttl_max: Duration, now: Boot) -> (BTreeSet<ShardId>, Option<Boot>) {
        let grace = self.table.grace_left(ttl_max, now);
        if !grace.is_zero() {
            return (BTreeSet::new(), Some(now.after(grace)));
        }
        let held = self.table.held();
        let lasts = |shard: &&ShardId| held.get(shard).is_some_and(|until| *until > now);
        let over = topology.shards.keys().filter(|shard| !lasts(shard)).copied().collect();
        (over, held.values().filter(|until| **until > now).min().copied())
    }

    /// Shards in an epoch that is younger than a lease, and the next instant at which another one is none.
    fn young(&self, topology: &Topology, now: Boot) -> (BTreeSet<ShardId>, Option<Boot>) {
        let ttl = Duration::from_millis(topology.lease_ttl_ms());
        let young = self.known.iter().map(|(shard, (_, since))| (*shard, since.after(ttl)));
        let young: Vec<(ShardId, Boot)> = young.filter(|(_, until)| *until > now).collect();
        (young.iter().map(|(shard, _)| *shard).collect(), young.iter().map(|(_, until)| *until).min())
    }

    /// Whether a failover that the planner would begin has to wait. A primary that is about to stop has no second chance:
    /// it is asked in any case.
    pub(super) fn begins_later(&self, topology: &Topology, body: &Body, now: Boot) -> bool {
        let Body::BeginPlanned { shard, candidate, .. } = body else { return false };
        let Some(shard) = topology.shards.get(shard) else { return false };
        if self.said.get(&shard.primary).is_some_and(|said| said.wants_handover) {
            return false;
        }
        let position = self.said.get(candidate).and_then(|said| said.position).unwrap_or_default();
        !self.drains.may_begin(shard, position, now)
    }

    /// The state refused what a node said, or has it: it is not proposed again.
    pub(super) fn refuse(&mut self, node: NodeId, body: Body) {
        let refused = self.refused.entry(node).or_default();
        if refused.len() >= REFUSED_MAX {
            refused.remove(0);
        }
        refused.push(body);
    }

    /// Drops what the state has overtaken, so that nothing here grows beyond the nodes and shards there are.
    pub(super) fn tidy(&mut self, state: &State, now: Boot) {
        let topology = state.topology();
        self.reports.retain(|node, _| topology.nodes.contains_key(node));
        self.said.retain(|node, _| topology.nodes.contains_key(node));
        self.refused.retain(|node, _| topology.nodes.contains_key(node));
        self.pauses.tidy(topology, now);
        self.drains.tidy(topology);
        self.marks.tidy(topology);
        self.doubt_old_copies(state);
        let holds = |holder: &Holder| {
            let shard = topology.shards.get(&holder.shard);
            shard.is_some_and(|shard| crate::planner::holder(shard) == *holder)
        };
        self.asked.retain(|_, asked| holds(&asked.old));
        self.known.retain(|id, _| topology.shards.contains_key(id));
        // A new leader cannot know how old an epoch is, so it takes each for young.
        let is_rash = self.known.is_empty() && self.table.rules.is_broken(Break::NoGracePeriod);
        for shard in topology.shards.values() {
            let known =
                self.known.entry(shard.id).or_insert((shard.epoch, if is_rash { Boot(0) } else { now }));
            if known.0 != shard.epoch {
                *known = (shard.epoch, now);
            }
        }
        self.courses.retain(|id, c| topology.shards.get(id).is_some_and(|shard| shard.epoch == c.epoch));
        self.follow_attempts(topology, now, state.version(), holds);
        self.follow_migrations(topology, now);
        for shard in topology.shards.values() {
            let ended = topology
                .nodes
                .get(&shard.primary)
                .is_some_and(|row| row.dead || row.incarnation.counter > shard.incarnation.counter);
            if ended {
                self.table.life_ended(shard.primary, shard.incarnation);
            }
        }
    }

    /// A replica that has left its shard and joined it again drops its copy in between. So its word that it has a complete copy
    /// makes it whole only if it has seen the shard as it is now (rule `validate-promotion`).
    fn doubt_old_copies(&mut self, state: &State) {
        for (node, said) in &mut self.said {
            let is_unrecorded = || state.topology().nodes.get(node).is_some_and(|row| !row.whole);
            let seen = || Version::try_from(self.reports.get(node)?.last.version?).ok();
            said.whole_of.take_if(|(shard, _)| {
                is_unrecorded() && seen().is_some_and(|seen| seen < state.touched(*shard))
            });
        }
    }

    /// Migrations that are under way, and those whose slots were let go.
    fn follow_migrations(&mut self, topology: &Topology, now: Boot) {
        self.migrations.retain(|id, _| topology.migrations.contains_key(id));
        for id in topology.migrations.keys() {
            let fresh = migrations::MigrationTimes { begun: now, let_go: None, not_before: Boot::default() };
            let course = self.migrations.entry(*id).or_insert(fresh);
            let primary = topology.shards.get(&id.source).map(|source| source.primary);
            let said = primary.and_then(|primary| self.said.get(&primary));
            let let_go = said.is_some_and(|said| said.let_go.iter().any(|(let_go, _)| let_go == id));
            course.let_go = let_go.then(|| course.let_go.unwrap_or(now));
        }
    }

    /// A migration comes to nothing: whoever waits for it is told why.
    pub(super) fn is_undone(&mut self, id: MigrationId, why: Rejection) {
        if self.undone.len() >= UNDONE_MAX {
            self.undone.pop_front();
        }
        self.undone.push_back((id, why));
    }

    /// Attempts that are under way, and holders whose forced failover is over.
    fn follow_attempts(
        &mut self,
        topology: &Topology,
        now: Boot,
        version: Version,
        holds: impl Fn(&Holder) -> bool,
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
        let over: Vec<Holder> = self.forced.values().filter(|old| !is_forced(&old.shard)).copied().collect();
        for old in over {
            self.forced.remove(&old.shard);
            if holds(&old) {
                self.resume(old, version);
            }
        }
    }
}
