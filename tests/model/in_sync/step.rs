//! The model's steps and their effects.

use super::committed::{Committed, PromotionBasis, Proposal, SHARD, STALL_MS, index, member, node};
use super::world::{Ack, Batch, Bounds, Fault, Node, Role, World, written};
use crate::failover::nothing_new;
use capstan_meta::planner::disks::Disk;
use capstan_meta::planner::{self, Decision, LastHeartbeat, PositionQuery, View};
use capstan_meta::state::Consent;
use capstan_node::log::FollowerStatus;
use capstan_node::log::in_sync::StrictParams;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, ShardEpoch};
use capstan_proto::in_sync::{Member, WriteSafety};
use capstan_proto::rules::Rule;
use capstan_proto::topology::Topology;
use stateright::{Model, Property};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A time later than every bounded wait of the planner.
const LONG_AFTER: BootInstant = BootInstant(86_400_000_000_000);

/// The data that remains on the disk after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SurvivingData {
    /// Everything: only the process crashed, and its supervisor reports the exit.
    All,
    /// A power loss discards everything after the batch that opened the newest epoch.
    Synced,
    Nothing,
}

/// Whether a command commits immediately or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    Now,
    Late,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Write(usize),
    /// A replica receives the next batch, or a full sync if its log cannot be continued.
    Replicate(usize),
    /// A replica's acknowledgement arrives.
    Acknowledge(usize),
    /// A primary reviews its in-sync set.
    ReviewSet(usize),
    /// A node installs the newest cluster state.
    See(usize),
    Propose(usize, When),
    CommitLate,
    /// The planner considers the primary's lease expired. It has reports from every running node except the
    /// primary's incarnation and the given node.
    FailOver(Option<usize>, When),
    BeginHandOver(usize),
    HandOver(usize, When),
    Stall,
    Die(usize, SurvivingData),
    Restart(usize),
    Leave(usize),
    Return(usize),
    Switch,
}

impl Step {
    const fn fault(self) -> Option<Fault> {
        match self {
            Self::Stall => Some(Fault::Stall),
            Self::Die(..) => Some(Fault::Death),
            Self::Propose(_, When::Late) | Self::FailOver(_, When::Late) | Self::HandOver(_, When::Late) => {
                Some(Fault::Delay)
            }
            Self::BeginHandOver(_) => Some(Fault::HandOver),
            Self::Leave(_) => Some(Fault::Leave),
            Self::Switch => Some(Fault::Switch),
            Self::Write(_)
            | Self::Replicate(_)
            | Self::Acknowledge(_)
            | Self::ReviewSet(_)
            | Self::See(_)
            | Self::Propose(_, When::Now)
            | Self::CommitLate
            | Self::FailOver(_, When::Now)
            | Self::HandOver(_, When::Now)
            | Self::Restart(_)
            | Self::Return(_) => None,
        }
    }
}

pub(super) struct InSync {
    pub(super) bounds: Bounds,
    pub(super) committed: Committed,
}

impl InSync {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self { bounds, committed: Committed::new(bounds.rules) }
    }

    fn commit(&self, world: &mut World, wish: Proposal) -> Option<()> {
        world.state = self.committed.apply(world.state, wish)?;
        Some(())
    }

    fn send(&self, world: &mut World, wish: Proposal, when: When) -> Option<()> {
        match when {
            When::Now => self.commit(world, wish),
            When::Late => world.late.replace(wish).is_none().then_some(()),
        }
    }

    fn write(world: &mut World, at: usize) -> Option<()> {
        let primary = &mut world.nodes[at];
        let Role::Leads(epoch) = primary.role else { return None };
        primary.log.push(Batch { epoch: epoch.0 as u8, is_write: true });
        world.writes += 1;
        (primary.attempt.is_none() && !primary.tracker.refuses_writes()).then_some(())
    }

    fn replicate(&self, world: &mut World, at: usize) -> Option<()> {
        let Role::Follows(to, epoch) = world.nodes[at].role else { return None };
        let source = (world.nodes[to].role == Role::Leads(epoch)).then(|| world.nodes[to].log.clone())?;
        let (incarnation, replica) = (world.incarnation(at), &mut world.nodes[at]);
        let goes_on = !replica.log.is_empty() && source.starts_with(&replica.log);
        let taken = &source[..if goes_on { source.len().min(replica.log.len() + 1) } else { source.len() }];
        replica.is_in_doubt &= replica.log == taken;
        replica.log = taken.to_vec();
        replica.ack = Some(Ack { to, epoch, incarnation: replica.incarnation, batch: taken.len() as u64 });
        if taken.len() == source.len() {
            replica.synced_epoch = Some(epoch);
            self.commit(world, Proposal::Whole(incarnation, epoch));
        }
        if self.bounds.late_acks { Some(()) } else { Self::acknowledge(world, at) }
    }

    fn acknowledge(world: &mut World, at: usize) -> Option<()> {
        let Ack { to, epoch, incarnation, batch } = world.nodes[at].ack.take()?;
        let primary = &mut world.nodes[to];
        primary.tracker.acked(epoch, member(at, incarnation), batch);
        if primary.role == Role::Leads(epoch) {
            primary.followers[at] = Some((incarnation, batch));
        }
        Some(())
    }

    fn look(world: &mut World, at: usize) {
        let primary = &mut world.nodes[at];
        let status = |(at, heard): (usize, &Option<(u64, u64)>)| {
            let (current, acked) = (*heard)?;
            let Member { node: who, incarnation } = member(at, current);
            Some(FollowerStatus {
                node: who,
                incarnation,
                sent: acked,
                acked,
                applied: 0,
                last_ack: None,
                is_streaming: true,
                is_beyond_backlog: false,
            })
        };
        let followers: Vec<FollowerStatus> =
            primary.followers.iter().enumerate().filter_map(status).collect();
        primary.tracker.review(&followers, primary.log.len() as u64, world.now);
    }

    fn see(world: &mut World, topology: &Topology, at: usize) {
        let (incarnation, shard, seer) =
            (world.incarnation(at), &topology.shards[&SHARD], &mut world.nodes[at]);
        let leads = (shard.primary, shard.incarnation) == (incarnation.node, incarnation.incarnation);
        let role = match (leads, shard.replicas.contains(&incarnation.node)) {
            (true, _) => Role::Leads(shard.epoch),
            (false, true) => Role::Follows(index(shard.primary), shard.epoch),
            (false, false) => Role::Idle,
        };
        if std::mem::replace(&mut seer.role, role) != role {
            seer.followers = [None; 3];
            seer.log.extend(leads.then_some(Batch { epoch: shard.epoch.0 as u8, is_write: false }));
            seer.is_in_doubt &= !leads;
        }
        if topology.nodes[&incarnation.node].shard.is_none() {
            (seer.log, seer.synced_epoch) = (Vec::new(), None);
        }
        seer.attempt = shard.phase.planned().filter(|_| leads).map(|(attempt, to)| (attempt, index(to)));
        seer.tracker.follow(StrictParams::of(topology, incarnation.node, incarnation.incarnation));
        Self::look(world, at);
    }

    fn fail_over(&self, world: &World, topology: &Topology, silent: Option<usize>) -> Option<Proposal> {
        let shard = &topology.shards[&SHARD];
        let old = planner::holder(shard);
        let is_heard = |at: &usize| {
            world.nodes[*at].role != Role::Down && world.incarnation(*at).incarnation != old.incarnation
        };
        silent.is_none_or(|at| is_heard(&at)).then_some(())?;
        let says = |at: usize| {
            let Node { synced_epoch: whole_of, was_intact: intact, .. } = world.nodes[at];
            let position = world.nodes[at].position();
            let said = LastHeartbeat {
                number: 1,
                position,
                synced_with: whole_of.map(|epoch| (SHARD, epoch)),
                disk: Some(Disk { of: position.map(|_| SHARD), intact, ..Disk::default() }),
                ..nothing_new(world.incarnation(at).incarnation, LONG_AFTER)
            };
            (node(at), said)
        };
        let heard = (0..world.nodes.len()).filter(is_heard).filter(|at| Some(*at) != silent);
        let view = View {
            topology,
            acknowledged: &BTreeMap::new(),
            heartbeats: &heard.map(says).collect::<BTreeMap<NodeId, LastHeartbeat>>(),
            skipped_shards: &BTreeSet::new(),
            lease_expired: &BTreeSet::from([SHARD]),
            newly_promoted: &BTreeSet::new(),
            asked: &BTreeMap::from([(SHARD, PositionQuery { old, at: BootInstant(0), after: 0 })]),
            attempts: &BTreeMap::new(),
            migrations: &BTreeMap::new(),
            now: LONG_AFTER,
            rules: self.bounds.rules,
        };
        let mut decisions = [planner::failover::plan, planner::restart::plan].into_iter();
        let promotion = decisions.find_map(|plan| {
            let Decision::Promote(promotion) = plan(&view, shard)? else { return None };
            Some(promotion)
        })?;
        let ground = match promotion.consent {
            Consent::None => PromotionBasis::Whole,
            Consent::Recovered => PromotionBasis::Recovered,
            Consent::NoCopyLeft => PromotionBasis::NoCopyLeft,
            Consent::Operator { .. } => panic!("no operator has consented"),
        };
        let candidate = Member { node: promotion.candidate, incarnation: promotion.incarnation };
        Some(Proposal::Promote(
            candidate,
            old.epoch,
            promotion.position,
            ground,
            promotion.observed.continues_log_of,
        ))
    }

    /// The primary's word, once the candidate and the in-sync set have acknowledged its whole log.
    fn hand_over(world: &World, topology: &Topology, at: usize) -> Option<Proposal> {
        let primary = &world.nodes[at];
        let (Role::Leads(epoch), Some((attempt, to))) = (primary.role, primary.attempt) else { return None };
        let (position, (_, acked)) = (primary.position()?, primary.followers[to]?);
        let candidate = Member { node: node(to), incarnation: topology.nodes[&node(to)].incarnation };
        (acked.min(primary.tracker.gate()) >= position.batch.0).then_some(Proposal::Promote(
            candidate,
            epoch,
            position,
            PromotionBasis::HandedOver(attempt),
            None,
        ))
    }

    fn die(&self, world: &mut World, topology: &Topology, at: usize, left: SurvivingData) {
        let dying = &mut world.nodes[at];
        let mut log = std::mem::take(&mut dying.log);
        match left {
            SurvivingData::All => {}
            SurvivingData::Synced => {
                log.truncate(log.iter().rposition(|it| !it.is_write).map_or(0, |at| at + 1))
            }
            SurvivingData::Nothing => log.clear(),
        }
        let (incarnation, ack, is_in_doubt) =
            (dying.incarnation, dying.ack, dying.is_in_doubt || left != SurvivingData::All);
        *dying =
            Node { incarnation, role: Role::Down, log, is_in_doubt, ack, ..Node::new(self.bounds.rules) };
        world.write_off(topology);
        if left == SurvivingData::All {
            self.commit(world, Proposal::Dead(member(at, incarnation)));
        }
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        let state = self.committed.state(world.state);
        let (topology, shard) = (state.topology(), &state.topology().shards[&SHARD]);
        match step {
            Step::Write(at) => Self::write(world, at)?,
            Step::Replicate(at) => self.replicate(world, at)?,
            Step::Acknowledge(at) => Self::acknowledge(world, at)?,
            Step::ReviewSet(at) => Self::look(world, at),
            Step::See(at) => Self::see(world, topology, at),
            Step::Propose(at, when) => {
                let (epoch, set) = world.nodes[at].tracker.proposal()?;
                self.send(world, Proposal::InSync(world.incarnation(at), epoch, set), when)?;
            }
            Step::CommitLate => {
                let wish = world.late.take()?;
                self.commit(world, wish)?;
            }
            Step::FailOver(silent, when) => {
                self.send(world, self.fail_over(world, topology, silent)?, when)?
            }
            Step::BeginHandOver(to) => {
                self.commit(world, Proposal::Begin(node(to), shard.epoch, shard.last_attempt))?;
            }
            Step::HandOver(at, when) => self.send(world, Self::hand_over(world, topology, at)?, when)?,
            Step::Stall => world.now = world.now.after(Duration::from_millis(STALL_MS)),
            Step::Die(at, left) => self.die(world, topology, at, left),
            Step::Restart(at) => {
                let back = &mut world.nodes[at];
                (back.incarnation, back.role, back.was_intact) =
                    (back.incarnation + 1, Role::Idle, !back.is_in_doubt);
                self.commit(world, Proposal::Register(world.incarnation(at)))
                    .expect("it holds the directory's lock");
            }
            Step::Leave(at) => {
                self.commit(world, Proposal::Leave(node(at)))?;
                if matches!(world.nodes[at].role, Role::Leads(_)) {
                    // It would acknowledge once more what is written off here.
                    world.nodes[at].role = Role::Idle;
                }
                world.write_off(self.committed.state(world.state).topology());
            }
            Step::Return(at) => self.commit(world, Proposal::Join(node(at)))?,
            Step::Switch => {
                let to = if topology.is_strict(shard) { WriteSafety::Async } else { WriteSafety::Strict };
                self.commit(world, Proposal::Switch(to))?;
                (world.was_async, world.acknowledged, world.shown) = (true, Vec::new(), Vec::new());
            }
        }
        Some(())
    }

    /// Every reply leaves that may.
    fn reply(&self, world: &mut World) {
        let state = self.committed.state(world.state);
        let shard = &state.topology().shards[&SHARD];
        for primary in world.nodes.iter().filter(|_| state.topology().is_strict(shard)) {
            let Role::Leads(epoch) = primary.role else { continue };
            let passed = &primary.log[..primary.tracker.gate().min(primary.log.len() as u64) as usize];
            let has_lease = epoch == shard.epoch;
            if (has_lease || !world.was_async) && !primary.tracker.is_short() {
                tell(&mut world.acknowledged, passed);
            }
            if has_lease {
                let waits = self.bounds.rules.on(Rule::ReadsWaitForInSync);
                tell(&mut world.shown, if waits { passed } else { &primary.log });
            }
        }
    }

    pub(super) fn is_kept(&self, world: &World, told: &[Batch]) -> bool {
        world.is_kept(self.committed.state(world.state).topology(), told)
    }
}

/// Of two logs that contradict each other the new one is kept too, behind the old: no node holds that.
fn tell(told: &mut Vec<Batch>, log: &[Batch]) {
    let log = written(log);
    if log.starts_with(told) {
        *told = log.to_vec();
    } else if !told.starts_with(log) {
        told.extend(log);
    }
}

impl Model for InSync {
    type State = World;
    type Action = Step;

    /// The shard has just become strict, which its primary has not seen yet. The replicas have caught up.
    fn init_states(&self) -> Vec<World> {
        let Bounds { nodes, min_in_sync, rules, .. } = self.bounds;
        let mut world = World {
            state: self.committed.first(nodes, min_in_sync),
            nodes: vec![Node::new(rules); nodes],
            late: None,
            now: BootInstant(0),
            writes: 0,
            faults: 0,
            was_async: false,
            acknowledged: Vec::new(),
            shown: Vec::new(),
        };
        let catching_up = (1..nodes).flat_map(|at| [Step::Replicate(at), Step::Acknowledge(at)]);
        for step in (0..nodes).map(Step::See).chain(catching_up).chain([Step::Switch]) {
            self.take(&mut world, step);
        }
        vec![World { was_async: false, ..world }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let state = self.committed.state(world.state);
        let shard = &state.topology().shards[&SHARD];
        let may_promote = shard.epoch < ShardEpoch(1 + self.bounds.promotions);
        let both = [When::Now, When::Late];
        steps.extend([Step::Stall, Step::Switch]);
        steps.extend(world.late.as_ref().map(|_| Step::CommitLate));
        steps.extend(both.map(|when| Step::FailOver(None, when)).into_iter().filter(|_| may_promote));
        for (at, it) in world.nodes.iter().enumerate() {
            let is_replica = shard.replicas.contains(&node(at));
            steps.extend(it.ack.map(|_| Step::Acknowledge(at)));
            match it.role {
                Role::Down => steps.push(Step::Restart(at)),
                Role::Idle => {}
                Role::Follows(..) => steps.push(Step::Replicate(at)),
                Role::Leads(_) => {
                    steps.push(Step::ReviewSet(at));
                    steps.extend((world.writes < self.bounds.writes).then_some(Step::Write(at)));
                    steps.extend(
                        both.iter().flat_map(|when| [Step::Propose(at, *when), Step::HandOver(at, *when)]),
                    );
                }
            }
            if it.role != Role::Down {
                steps.push(Step::See(at));
                steps.extend(
                    [SurvivingData::All, SurvivingData::Synced, SurvivingData::Nothing]
                        .map(|left| Step::Die(at, left)),
                );
                steps.extend(may_promote.then_some(Step::FailOver(Some(at), When::Now)));
            }
            steps.extend(is_replica.then_some(Step::Leave(at)));
            steps.extend((is_replica && may_promote).then_some(Step::BeginHandOver(at)));
            steps.extend((!is_replica && shard.primary != node(at)).then_some(Step::Return(at)));
        }
        let (most, kinds) = self.bounds.faults;
        steps.retain(|step| step.fault().is_none_or(|fault| world.faults < most && kinds.contains(&fault)));
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        world.faults += u8::from(step.fault().is_some());
        self.reply(&mut world);
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        super::runs::properties(&self.bounds)
    }
}
