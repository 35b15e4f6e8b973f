//! A model of two members with WALs that are killed together with the meta leader, and restart in any order.
//!
//! The planner and `apply` make the decisions. The model adds disks, starts, heartbeats, and time steps
//! longer than every bounded wait. Leases are covered by other explorations: here a lease ends when its
//! holder dies.

use super::committed::{Committed, Id, nth_incarnation, registration};
use super::transitions::nothing_new;
use super::world::{A, B, LEADER, SHARD};
use crate::explore;
use capstan_meta::planner::disks::Disk;
use capstan_meta::planner::{self, Decision, LastHeartbeat, PositionQuery, Promotion, View};
use capstan_meta::state::{Operation, Promote, Switches};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::rules::Rules;
use capstan_proto::topology::ShardRow;
use stateright::{Model, Property};
use std::collections::{BTreeMap, BTreeSet};

const NODES: [NodeId; 2] = [A, B];
const MINUTE_NS: u64 = 60_000_000_000;

#[derive(Debug, Clone, Copy)]
struct Bounds {
    kills: u8,
    writes: u8,
    minutes: u64,
    /// An injected bug: a node does not report that it is still loading.
    hides_loading: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Down,
    Loading,
    Ready,
    Leads,
    Follows(ShardEpoch),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Member {
    incarnation: u64,
    phase: Phase,
    /// The position of the member's log, and the number of acknowledged writes in it.
    log: (Position, u8),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    state: Id,
    members: [Member; 2],
    said: BTreeMap<NodeId, LastHeartbeat>,
    asked: Option<PositionQuery>,
    now: BootInstant,
    kills: u8,
    acknowledged: u8,
    wiped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    KillAll,
    Time,
    RunPlanner,
    /// The supervisor's report of the member's exit is committed.
    Dead(usize),
    /// The member's disk loses its data.
    Wipe(usize),
    /// The member takes its next step: it registers, finishes loading, opens its epoch, writes, or catches
    /// up.
    Advance(usize),
    Beat(usize),
}

struct Restarts {
    bounds: Bounds,
    committed: Committed,
}

impl Restarts {
    fn new(bounds: Bounds) -> Self {
        Self { bounds, committed: Committed::new(Switches::default()) }
    }

    fn tell(&self, world: &mut World, operation: &Operation) -> Option<()> {
        world.state = self.committed.apply(world.state, LEADER, LEADER, operation)?;
        Some(())
    }

    fn go_on(&self, world: &mut World, at: usize) -> Option<()> {
        let ShardRow { incarnation, epoch, .. } = self.committed.state(world.state).topology().shards[&SHARD];
        let (mut member, other) = (world.members[at], world.members[1 - at]);
        let next = Position { epoch, batch: member.log.0.batch.next() };
        match member.phase {
            Phase::Down => {
                (member.incarnation, member.phase) = (member.incarnation + 1, Phase::Loading);
                self.tell(world, &Operation::Register(registration(NODES[at], member.incarnation, false)))?;
            }
            Phase::Loading => member.phase = Phase::Ready,
            Phase::Leads if world.acknowledged < self.bounds.writes && world.kills < self.bounds.kills => {
                (member.log, world.acknowledged) = ((next, member.log.1 + 1), world.acknowledged + 1);
            }
            Phase::Leads => return None,
            _ if incarnation == nth_incarnation(NODES[at], member.incarnation) => {
                (member.phase, member.log.0) = (Phase::Leads, next)
            }
            _ if other.phase == Phase::Leads => {
                (member.phase, member.log) = (Phase::Follows(epoch), other.log)
            }
            Phase::Ready | Phase::Follows(_) => return None,
        }
        world.members[at] = member;
        Some(())
    }

    fn beat(&self, world: &mut World, at: usize) {
        let Member { incarnation: counter, phase, log: (position, _) } = world.members[at];
        let loading = phase == Phase::Loading && !self.bounds.hides_loading;
        let said = LastHeartbeat {
            // All that counts is whether it came after the question.
            number: u64::from(world.asked.is_some()),
            position: Some(position).filter(|it| phase != Phase::Loading && *it != Position::default()),
            synced_with: if let Phase::Follows(epoch) = phase { Some((SHARD, epoch)) } else { None },
            disk: Some(Disk { loading, of: Some(SHARD), intact: true, ..Disk::default() }),
            ..nothing_new(nth_incarnation(NODES[at], counter), world.now)
        };
        world.said.insert(NODES[at], said);
    }

    fn look(&self, world: &mut World) -> Option<()> {
        let state = self.committed.state(world.state);
        let primary = usize::from(state.topology().shards[&SHARD].primary == B);
        let view = View {
            topology: state.topology(),
            acknowledged: &BTreeMap::new(),
            heartbeats: &world.said,
            skipped_shards: &BTreeSet::new(),
            lease_expired: &(world.members[primary].phase == Phase::Down)
                .then_some(SHARD)
                .into_iter()
                .collect(),
            newly_promoted: &BTreeSet::new(),
            asked: &world.asked.map(|asked| (SHARD, asked)).into_iter().collect(),
            attempts: &BTreeMap::new(),
            migrations: &BTreeMap::new(),
            now: world.now,
            rules: Rules::ALL,
        };
        let decision = planner::plan(&view).into_iter().next()?;
        world.said.values_mut().for_each(|said| said.number = 0);
        world.asked = None;
        match decision {
            Decision::QueryPositions { old, .. } => {
                world.asked = Some(PositionQuery { old, at: world.now, after: 0 })
            }
            Decision::Promote(promotion) => self.tell(world, &promote(*promotion)).expect("`apply` agrees"),
            Decision::UpdateNode { operation, .. } => self.tell(world, &operation)?,
            Decision::ResumeGranting(_)
            | Decision::StopGranting(_)
            | Decision::PlannedFailover { .. }
            | Decision::FenceStep { .. }
            | Decision::Migration { .. } => {}
        }
        Some(())
    }
}

fn promote(promotion: Promotion) -> Operation {
    let Promotion { old, candidate, incarnation, position, fence, attempt, consent, .. } = promotion;
    let (shard, expected_epoch, why, evidence) = (SHARD, old.epoch, String::new(), String::new());
    Operation::Promote(Promote {
        shard,
        candidate,
        incarnation,
        expected_epoch,
        position,
        fence,
        attempt,
        consent,
        why,
        evidence,
        observed: None,
    })
}

impl World {
    /// Whoever leads has at least so many writes.
    fn leader_has(&self, writes: u8) -> bool {
        self.members.iter().all(|member| member.phase != Phase::Leads || member.log.1 >= writes)
    }
}

impl Model for Restarts {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let state =
            self.committed.first_and(Some(Operation::Raise { level: Level::FIFTH, evidence: String::new() }));
        let first = Position { epoch: ShardEpoch(1), batch: BatchNumber(1) };
        let members = [Phase::Leads, Phase::Follows(first.epoch)].map(|phase| Member {
            incarnation: 1,
            phase,
            log: (first, 0),
        });
        let said = BTreeMap::new();
        vec![World {
            state,
            members,
            said,
            asked: None,
            now: BootInstant(0),
            kills: 0,
            acknowledged: 0,
            wiped: false,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::RunPlanner, Step::Advance(0), Step::Advance(1)]);
        steps.extend((world.kills < self.bounds.kills).then_some(Step::KillAll));
        let waits = world.asked.is_some() && world.now.0 < self.bounds.minutes * MINUTE_NS;
        steps.extend(waits.then_some(Step::Time));
        for (at, member) in world.members.iter().enumerate() {
            let is_down = member.phase == Phase::Down;
            steps.push(if is_down { Step::Dead(at) } else { Step::Beat(at) });
            steps.extend((is_down && !world.wiped).then_some(Step::Wipe(at)));
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        match step {
            Step::KillAll => {
                world.members.iter_mut().for_each(|member| member.phase = Phase::Down);
                world = World {
                    said: BTreeMap::new(),
                    asked: None,
                    now: BootInstant(0),
                    kills: world.kills + 1,
                    ..world
                };
            }
            Step::Time => world.now.0 += MINUTE_NS,
            Step::RunPlanner => self.look(&mut world)?,
            Step::Dead(at) => {
                let token = nth_incarnation(NODES[at], world.members[at].incarnation).token;
                self.tell(&mut world, &Operation::Dead { node: NODES[at], token })?;
            }
            Step::Wipe(at) => (world.members[at].log, world.wiped) = (Default::default(), true),
            Step::Advance(at) => self.go_on(&mut world, at)?,
            Step::Beat(at) => self.beat(&mut world, at),
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I11", |_, world: &World| world.wiped || world.leader_has(world.acknowledged)),
            Property::always("no copy that has more is wiped", |_, world: &World| {
                world.members.iter().all(|member| world.leader_has(member.log.1))
            }),
            Property::sometimes("the primary leads again, alone", |_, world: &World| {
                world.members.map(|member| member.phase) == [Phase::Leads, Phase::Down]
            }),
            Property::sometimes("the replica leads with what it had", |_, world: &World| {
                world.members[1].phase == Phase::Leads && world.members[1].log.1 > 0
            }),
        ]
    }
}

const BOUNDS: Bounds = Bounds { kills: 2, writes: 1, minutes: 1, hides_loading: false };

#[test]
#[ignore = "slow"]
fn members_that_are_killed_at_once_lose_nothing_in_whichever_order_they_come_back() {
    explore::holds("restarts", &BOUNDS, Restarts::new(BOUNDS));
}

#[test]
fn primary_that_does_not_report_loading_is_wiped_by_its_replica() {
    explore::breaks(
        "loading unsaid",
        "I11",
        Restarts::new(Bounds { kills: 1, hides_loading: true, ..BOUNDS }),
    );
}
