//! The model's steps and their effects. Every decision is a call into the product.

use super::committed::{
    Author, Committed, EPOCH, Elsewhere, GROUP, LEADER, List, Node, OperationId, SHARD, StateId, members,
};
use super::world::{Bounds, Fault, Leader, Part, Pending, Replacement, Witness, World};
use crate::failover::nothing_new;
use capstan_meta::lease::{Heartbeat, LeaseHolder, LeaseTable, NodeStatus, Read, StreamId, Verdict};
use capstan_meta::planner::witnesses::{FenceReason, Fences};
use capstan_meta::planner::{self, Decision, LastHeartbeat, View, failover};
use capstan_meta::state::{Fence, Operation, State, WitnessChange, WitnessStep};
use capstan_node::view::lease::{Grant, LeaseSource, NodeLease, PrimaryRole, StreamNumber, UsersStamp};
use capstan_node::view::witness::{PromiseRequest, WitnessState};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::in_sync::Member;
use capstan_proto::level::Level;
use capstan_proto::topology::Topology;
use stateright::{Model, Property};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PRIMARY: Member = Node::P.member();
const PRIMARY_ROLE: PrimaryRole = PrimaryRole { shard: SHARD, epoch: EPOCH };
const HOLDER: LeaseHolder =
    LeaseHolder { node: PRIMARY.node, incarnation: PRIMARY.incarnation, shard: SHARD, epoch: EPOCH };

/// A command of the meta leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Command {
    /// The list that the primary proposes in its heartbeats.
    Proposal,
    Fence,
    Confirm,
    Lift,
    Replace(Replacement),
    /// Raises the feature level to 7.
    Raise,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Tick,
    /// The primary sends a heartbeat, and gets a grant.
    Grant,
    /// The primary asks a node, and gets a promise.
    Promise(Node),
    /// The primary begins to propose a list.
    Propose(List),
    /// A node receives a newer cluster state.
    Learn(Node),
    /// The leader receives a heartbeat of a witness.
    Report(Node),
    Fail(Node, Fault),
    /// The leader decides on a command, and it commits at once.
    Commit(Command),
    /// The leader decides on a command, which stays in flight.
    Delay(Command),
    /// The command in flight is applied.
    Settle,
    /// A new leader is elected. It writes the command in flight to its log, and the witnesses' last
    /// heartbeats reach it late.
    Elect,
}

pub(super) struct Witnesses {
    bounds: Bounds,
    pub(super) committed: Committed,
}

/// Takes one from `budget`, or returns `None` if it is used up.
fn spend(budget: &mut u8) -> Option<()> {
    budget.checked_sub(1).map(|left| *budget = left)
}

/// Returns the longest lease that may be running, as the leader computes it.
fn ttl_max(state: &State, world: &World) -> Duration {
    Duration::from_millis(state.lease_ttl_max_ms(UnixMs(world.now_ms)))
}

impl Witnesses {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self { bounds, committed: Committed::new(bounds.apply) }
    }

    /// Returns the first world: every node has the newest state, and the leader's grace period is over.
    pub(super) fn start(&self) -> World {
        let Bounds { level, listed, witnesses, budget, node: rules, .. } = self.bounds;
        let first = self.committed.first(level, listed);
        let witness = |node: Node| Witness { state: WitnessState::new(node.member(), rules), copy: first };
        let mut world = World {
            now_ms: 0,
            budget,
            history: vec![first],
            behind: [0; 3],
            primary: Part::new(NodeLease::new(PRIMARY.node, PRIMARY.incarnation, rules)),
            witnesses: [Node::A, Node::B]
                .map(|node| witnesses.contains(&node).then(|| Part::new(witness(node)))),
            leader: Part::new(self.new_leader(BootInstant(0), BTreeMap::new())),
            late: None,
            is_replaced: false,
        };
        for node in [Node::A, Node::B, Node::P] {
            self.install(&mut world, node, first);
        }
        self.plan(&mut world);
        world
    }

    fn new_leader(&self, elected: BootInstant, heartbeats: BTreeMap<NodeId, LastHeartbeat>) -> Leader {
        let table = LeaseTable::new(LEADER, elected, self.bounds.planner);
        Leader { table, fences: Fences::default(), heartbeats, confirmation: None, may_replace: false }
    }

    /// Returns the world after `step`, or `None` if the step is impossible or its command is rejected.
    pub(super) fn take(&self, before: &World, step: Step) -> Option<World> {
        let mut world = before.clone();
        match step {
            Step::Tick => {
                spend(&mut world.budget.ticks)?;
                world.now_ms += self.bounds.tick_ms;
            }
            Step::Grant => self.grant(&mut world)?,
            Step::Promise(node) => self.promise(&mut world, node)?,
            Step::Propose(list) => {
                spend(&mut world.budget.proposals)?;
                let now = world.primary_clock();
                world.primary.update(|lease| lease.propose(members(list), now)).then_some(())?;
            }
            Step::Learn(node) => self.learn(&mut world, node)?,
            Step::Report(node) => {
                let now = world.other_clocks();
                let witnessed = world.witnesses[node as usize].as_ref()?.state.reports(now).collect();
                let heartbeat = LastHeartbeat { witnessed, ..nothing_new(node.member().incarnation, now) };
                world.leader.update(|leader| leader.heartbeats.insert(node.id(), heartbeat));
            }
            Step::Fail(node, fault) => self.fail(&mut world, node, fault)?,
            Step::Commit(command) => {
                let pending = self.decide(&mut world, command)?;
                self.apply(&mut world, pending.operation, Author::Leader)?;
            }
            Step::Delay(command) => {
                spend(&mut world.budget.delays).filter(|()| world.late.is_none())?;
                world.late = Some(self.decide(&mut world, command)?);
            }
            Step::Settle => self.settle(&mut world)?,
            Step::Elect => {
                spend(&mut world.budget.elections)?;
                world.leader =
                    Part::new(self.new_leader(world.other_clocks(), world.leader.heartbeats.clone()));
                if let Some(late) = world.late.take() {
                    self.apply(&mut world, late.operation, Author::DeposedLeader);
                }
            }
        }
        if !matches!(step, Step::Promise(_) | Step::Propose(_) | Step::Learn(_)) {
            self.plan(&mut world);
        }
        Some(world)
    }

    fn grant(&self, world: &mut World) -> Option<()> {
        spend(&mut world.budget.grants)?;
        let (sent, received) = (world.primary_clock(), world.other_clocks());
        let state = self.committed.state(world.newest());
        let heartbeat = Heartbeat {
            stream: StreamId(0),
            sequence: 0,
            node: PRIMARY.node,
            incarnation: PRIMARY.incarnation,
            claim: world.primary.claim().map(|primary_role| (primary_role.shard, primary_role.epoch)),
            confirmed: Version::default(),
        };
        let read =
            Read { version: state.version(), ttl: Duration::from_millis(state.topology().lease_ttl_ms()) };
        let answers = world.leader.update(|Leader { table, .. }| {
            table.arrived(heartbeat, received);
            let round = table.start_round()?;
            Some(table.round_confirmed(round, read, |node| NodeStatus::of(state.topology(), node), received))
        })?;
        let Verdict::Granted(granted) = answers.first()?.verdict else { return None };
        // The grant waits for no version, so the primary may use it with any stale copy of the state.
        let Member { node, incarnation } = PRIMARY;
        let grant = Grant {
            node,
            incarnation,
            primary_role: PRIMARY_ROLE,
            duration: granted.duration,
            version: Version::default(),
        };
        world.primary.update(|lease| {
            let sequence = lease.send(StreamNumber(0), sent);
            lease.answered(StreamNumber(0), sequence, Some(grant), sent)
        });
        Some(())
    }

    fn promise(&self, world: &mut World, node: Node) -> Option<()> {
        let (sent, received) = (world.primary_clock(), world.other_clocks());
        let request = PromiseRequest {
            group: GROUP,
            primary_role: PRIMARY_ROLE,
            primary: PRIMARY,
            witness: node.member(),
        };
        let witness = world.witnesses[node as usize].as_mut()?;
        let copy = self.committed.state(witness.copy);
        witness.update(|witness| witness.state.answer(&request, copy.topology(), received)).then_some(())?;
        world.primary.update(|lease| {
            let ask = lease.ask(sent)?;
            lease.promised(node.member(), ask, UsersStamp::default());
            Some(())
        })
    }

    fn learn(&self, world: &mut World, node: Node) -> Option<()> {
        let behind = &mut world.behind[node as usize];
        spend(behind)?;
        if self.bounds.skips_versions {
            *behind = 0;
        }
        let state = world.history[world.history.len() - 1 - usize::from(*behind)];
        self.install(world, node, state);
        self.forget_seen_states(world);
        Some(())
    }

    /// Makes the state `id` the copy of `node`.
    fn install(&self, world: &mut World, node: Node, id: StateId) {
        let (state, now) = (self.committed.state(id), world.other_clocks());
        let topology = state.topology();
        if node == Node::P {
            world.primary.update(|lease| {
                lease.reach(topology.version, PrimaryRole::of(topology, PRIMARY.node, PRIMARY.incarnation));
                lease.follow_witnesses(PRIMARY_ROLE, &topology.shards[&SHARD].witness_set);
                lease.in_force(topology.version);
            });
        } else if let Some(witness) = &mut world.witnesses[node as usize] {
            witness.update(|witness| {
                witness.state.follow(topology, &Topology::default(), now);
                witness.copy = id;
            });
        }
    }

    /// Drops the states that no running node can still receive, so that worlds with different pasts merge.
    fn forget_seen_states(&self, world: &mut World) {
        for (behind, witness) in world.behind.iter_mut().zip(&world.witnesses) {
            *behind *= u8::from(witness.is_some());
        }
        let needed = match self.bounds.skips_versions {
            true => 1,
            false => world.behind.into_iter().fold(1, u8::max),
        };
        world.history.drain(..world.history.len() - usize::from(needed));
    }

    fn fail(&self, world: &mut World, node: Node, fault: Fault) -> Option<()> {
        spend(&mut world.budget.faults)?;
        let (operation, author) = match fault {
            Fault::Exit => (node.death(), Author::Nobody),
            Fault::Restart => (Operation::Register(node.registration(2)), Author::Nobody),
            Fault::Copied | Fault::CopyPoweredOff => {
                (node.registration_elsewhere(Elsewhere::CopiedDirectory), Author::Leader)
            }
            Fault::Cloned => (node.registration_elsewhere(Elsewhere::ClonedMachine), Author::Leader),
            Fault::Lost => (node.death(), Author::Leader),
        };
        if matches!(fault, Fault::Exit | Fault::Restart) {
            world.witnesses[node as usize].take()?;
        }
        self.apply(world, self.committed.intern(operation), author)?;
        if fault == Fault::CopyPoweredOff {
            let Member { node, incarnation } = node.incarnation(2);
            self.apply(
                world,
                self.committed.intern(Operation::PoweredOff { node, incarnation }),
                Author::Nobody,
            );
        }
        Some(())
    }

    /// Calls `with` with the planner's input for the newest state.
    fn with_view<R>(
        &self,
        world: &World,
        heartbeats: &BTreeMap<NodeId, LastHeartbeat>,
        with: impl FnOnce(&View<'_>) -> R,
    ) -> R {
        let (state, now) = (self.committed.state(world.newest()), world.other_clocks());
        let left = world.leader.table.remaining_shard_lease(SHARD, ttl_max(&state, world), now);
        with(&View {
            topology: state.topology(),
            heartbeats,
            acknowledged: &BTreeMap::new(),
            skipped_shards: &BTreeSet::new(),
            lease_expired: &left.is_zero().then_some(SHARD).into_iter().collect(),
            newly_promoted: &BTreeSet::new(),
            asked: &BTreeMap::new(),
            attempts: &BTreeMap::new(),
            migrations: &BTreeMap::new(),
            now,
            rules: self.bounds.planner,
        })
    }

    /// Runs the planner. It runs after every change of its input, so its timers start as early as they can. A
    /// request always waits for the primary to stop.
    fn plan(&self, world: &mut World) {
        let mut leader = Leader::clone(&world.leader);
        self.with_view(world, &world.leader.heartbeats, |view| {
            leader.fences.request(PRIMARY.node, PRIMARY.incarnation, FenceReason::Replacement, view.now);
            let confirmation =
                witness_change(leader.fences.plan(view)).filter(|it| it.step == WitnessStep::Confirm);
            leader.confirmation =
                confirmation.map(|change| self.committed.intern(Operation::Witnesses(change)));
            let fence = failover::fence(view, &view.topology.shards[&SHARD]);
            leader.may_replace = !world.is_replaced && fence == Some(Fence::LeaseOver);
        });
        world.leader = Part::new(leader);
    }

    /// Returns `command` as the leader proposes it now, or `None` if the leader would not.
    fn decide(&self, world: &mut World, command: Command) -> Option<Pending> {
        let state = self.committed.state(world.newest());
        let change = |step| {
            Operation::Witnesses(WitnessChange::of(&state.topology().shards[&SHARD], step, String::new()))
        };
        let operation = match command {
            Command::Proposal => {
                let heartbeat = nothing_new(PRIMARY.incarnation, world.other_clocks());
                let heartbeat =
                    LastHeartbeat { witness_proposal: Some(world.primary.proposal()?), ..heartbeat };
                let decisions = self.with_view(world, &[(PRIMARY.node, heartbeat)].into(), planner::plan);
                Operation::Witnesses(witness_change(decisions)?)
            }
            Command::Fence => spend(&mut world.budget.fences).map(|()| change(WitnessStep::Fence))?,
            Command::Lift => spend(&mut world.budget.lifts).map(|()| change(WitnessStep::Lift))?,
            Command::Confirm => {
                return Some(Pending { operation: world.leader.confirmation?, replacement: None });
            }
            Command::Raise => Operation::Raise { level: Level::SEVENTH, evidence: String::new() },
            Command::Replace(replacement) => return self.decide_replacement(world, &state, replacement),
        };
        Some(Pending { operation: self.committed.intern(operation), replacement: None })
    }

    /// Stops granting to the primary, and returns the command that replaces it.
    fn decide_replacement(
        &self,
        world: &mut World,
        state: &State,
        replacement: Replacement,
    ) -> Option<Pending> {
        let (ttl_max, now) = (ttl_max(state, world), world.other_clocks());
        world.leader.may_replace.then_some(())?;
        let stop = |Leader { table, .. }: &mut Leader| match replacement {
            Replacement::Promotion(_) => table.stop(HOLDER, ttl_max, now),
            Replacement::Registration | Replacement::Lost => {
                table.stop_incarnation(PRIMARY.node, PRIMARY.incarnation, ttl_max, now)
            }
        };
        world.leader.update(stop).ok()?;
        let operation = match replacement {
            Replacement::Promotion(node) => node.promotion(),
            Replacement::Registration => Node::P.registration_elsewhere(Elsewhere::CopiedDirectory),
            Replacement::Lost => Node::P.death(),
        };
        Some(Pending { operation: self.committed.intern(operation), replacement: Some(replacement) })
    }

    /// Applies the command in flight, which may be rejected, and resumes granting if it had stopped that.
    fn settle(&self, world: &mut World) -> Option<()> {
        let Pending { operation, replacement } = world.late.take()?;
        self.apply(world, operation, Author::Leader);
        let version = self.committed.state(world.newest()).version();
        if let Some(replacement) = replacement {
            world.leader.update(|Leader { table, .. }| match replacement {
                Replacement::Promotion(_) => table.resume(HOLDER, version),
                Replacement::Registration | Replacement::Lost => {
                    table.resume_incarnation(PRIMARY.node, PRIMARY.incarnation, version);
                }
            });
        }
        Some(())
    }

    /// Applies a command. Returns `None`, and changes nothing, if it is rejected.
    fn apply(&self, world: &mut World, operation: OperationId, author: Author) -> Option<()> {
        let next = self.committed.apply(world.newest(), operation, author)?;
        world.history.push(next);
        world.behind.iter_mut().for_each(|behind| *behind += 1);
        self.forget_seen_states(world);
        let primary_role =
            PrimaryRole::of(self.committed.state(next).topology(), PRIMARY.node, PRIMARY.incarnation);
        world.is_replaced |= primary_role != Some(PRIMARY_ROLE);
        Some(())
    }

    /// Returns whether a heartbeat of `node` would tell the leader of a fence at which the node has newly
    /// stopped. No other heartbeat can help to replace the primary.
    fn has_news(world: &World, node: Node) -> bool {
        let known = world.leader.heartbeats.get(&node.id()).map(|it| &it.witnessed[..]).unwrap_or_default();
        let reports =
            world.witnesses[node as usize].iter().flat_map(|it| it.state.reports(world.other_clocks()));
        reports
            .filter(|report| report.stopped)
            .any(|report| known.iter().all(|it| it.revision != report.revision))
    }
}

/// Returns the change of the witness set among `decisions`.
fn witness_change(decisions: Vec<Decision>) -> Option<WitnessChange> {
    decisions.into_iter().find_map(|decision| {
        if let Decision::FenceStep { change, .. }
        | Decision::UpdateNode { operation: Operation::Witnesses(change), .. } = decision
        {
            Some(change)
        } else {
            None
        }
    })
}

impl Model for Witnesses {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![self.start()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let (Bounds { witnesses, lists, faults, replacements, .. }, budget) = (self.bounds, world.budget);
        let mut offer = |is_possible: bool, step| steps.extend(is_possible.then_some(step));
        let source = world.primary.source(world.primary_clock());
        offer(budget.ticks > 0, Step::Tick);
        offer(budget.grants > 0 && source != Some(LeaseSource::Grant), Step::Grant);
        for &node in witnesses {
            let held = world.primary.promises().valid_from(node.member(), world.primary_clock());
            offer(held != Some(world.primary_clock()), Step::Promise(node));
        }
        // A replaced primary could serve only through the steps above. Newer states would only tell the nodes
        // that it is replaced, unless they pass through the older ones.
        if !world.is_replaced || !self.bounds.skips_versions {
            for node in [Node::A, Node::B, Node::P] {
                offer(world.behind[node as usize] > 0, Step::Learn(node));
            }
        }
        if world.is_replaced {
            return;
        }
        for &list in lists {
            offer(budget.proposals > 0 && source == Some(LeaseSource::Grant), Step::Propose(list));
        }
        for &node in witnesses {
            offer(Self::has_news(world, node), Step::Report(node));
        }
        // A and B are alike, and B stays as the candidate.
        faults.iter().for_each(|fault| offer(budget.faults > 0, Step::Fail(Node::A, *fault)));
        offer(budget.fences > 0, Step::Commit(Command::Fence));
        offer(budget.lifts > 0, Step::Commit(Command::Lift));
        let replacements = replacements.iter().map(|it| (world.leader.may_replace, Command::Replace(*it)));
        let proposal = (world.primary.proposal().is_some(), Command::Proposal);
        for (is_due, command) in
            replacements.chain([proposal, (world.leader.confirmation.is_some(), Command::Confirm)])
        {
            offer(is_due, Step::Commit(command));
            offer(is_due && budget.delays > 0, Step::Delay(command));
        }
        offer(world.late.is_some(), Step::Settle);
        offer(budget.elections > 0, Step::Elect);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        self.take(world, step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I4", |_, world: &World| world.has_one_server()),
            Property::sometimes("the primary serves on promises", |_, world: &World| {
                world.primary.source(world.primary_clock()) == Some(LeaseSource::Promises)
            }),
            Property::sometimes("a primary that had promises is replaced", |_, world: &World| {
                world.is_replaced && world.primary.promises().until().is_some()
            }),
        ]
    }
}
