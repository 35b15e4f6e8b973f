//! The effect of each step. Every decision is a call into the product's code.

use super::committed::{Committed, nth_incarnation, registration};
use super::step::{Failover, Step};
use super::world::{B, Hold, Leader, Process, Proposed, SHARD, Scenario, TTL, World};
use capstan_meta::lease::{Heartbeat, LeaseHolder, NodeStatus, Read, StreamId, Verdict};
use capstan_meta::planner::{self, Decision, LastHeartbeat, PositionQuery, Promotion, View};
use capstan_meta::state::{Consent, Fence, LeaseOver, Operation, Promote};
use capstan_node::control::handover::outcome::{self, AttemptOutcome};
use capstan_node::view::lease::{Grant, PrimaryRole, StreamNumber};
use capstan_node::view::role::ShardRole;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, LeaderId, Position};
use capstan_proto::rules::Rule;
use capstan_proto::topology::{Addresses, Topology};
use std::collections::{BTreeMap, BTreeSet};

impl Leader {
    /// What `controller/leader_state.rs` does before each look.
    fn tidy(&mut self, topology: &Topology, now: BootInstant) {
        let shard = &topology.shards[&SHARD];
        let holder = planner::holder(shard);
        self.asked.retain(|_, asked| asked.old == holder);
        self.attempts.retain(|_, (attempt, _)| shard.phase.planned().is_some_and(|(a, _)| a == *attempt));
        if let Some((attempt, _)) = shard.phase.planned() {
            self.attempts.entry(SHARD).or_insert((attempt, now));
        }
        let primary = &topology.nodes[&shard.primary];
        if primary.dead || primary.incarnation.counter > shard.incarnation.counter {
            self.table.incarnation_exited(shard.primary, shard.incarnation);
        }
    }

    fn is_over(&self, now: BootInstant) -> bool {
        let lasts = self.table.held().get(&SHARD).is_some_and(|until| *until > now);
        self.table.grace_left(TTL, now).is_zero() && !lasts
    }
}

impl World {
    fn leader(&mut self) -> &mut Leader {
        self.leaders.last_mut().expect("the first one is there from the start")
    }

    pub(super) fn learn(&mut self, number: usize, committed: &Committed) {
        let state = committed.state(self.state);
        let topology = state.topology();
        let process = &mut self.processes[number];
        process.knows = self.state;
        let primary_role = PrimaryRole::of(topology, process.node, process.incarnation);
        // As `install.rs` begins to take a state over.
        let duty = ShardRole::of(topology, process.node, process.incarnation);
        process.lease.set_attempt(duty.attempt().map(|attempt| attempt.id));
        process.lease.reach(topology.version, primary_role);
    }

    pub(super) fn put_in_force(&mut self, number: usize, committed: &Committed) {
        let time = self.time;
        let process = &mut self.processes[number];
        process.in_force = process.knows;
        let state = committed.state(process.knows);
        let topology = state.topology();
        // As `install.rs` ends.
        let duty = ShardRole::of(topology, process.node, process.incarnation);
        let primary_role = duty.primary_role();
        process.lease.in_force(topology.version);
        process.lease.settled(topology.version);
        // And as `handover.rs` follows an attempt (rule `commit-ends-attempt`).
        let begun =
            duty.attempt().map(|attempt| Hold { attempt, primary_role, since: time, handed_over: false });
        process.hold = match process.hold {
            None => begun,
            Some(hold) => match outcome::of(hold.attempt, hold.primary_role, &duty) {
                AttemptOutcome::InProgress => Some(hold),
                AttemptOutcome::Superseded => begun,
                AttemptOutcome::Aborted | AttemptOutcome::PrimaryAgain | AttemptOutcome::Demoted => None,
            },
        };
    }

    fn beat(&mut self, number: usize, committed: &Committed) {
        let (now, stream) = (self.now(), StreamNumber(number as u64));
        let process = &mut self.processes[number];
        // A replica that has a copy goes on from it as soon as it knows its primary (`intake.rs`).
        let known = committed.state(process.in_force);
        let whole_of = match ShardRole::of(known.topology(), process.node, process.incarnation) {
            ShardRole::Replica(source) => process.has_copy.then_some((source.shard, source.epoch)),
            ShardRole::Primary { .. } | ShardRole::Nothing => None,
        };
        process.beats += 1;
        let claim = process.lease.claim().map(|primary_role| (primary_role.shard, primary_role.epoch));
        let heartbeat = Heartbeat {
            stream: StreamId(number as u64),
            sequence: process.lease.send(stream, now),
            node: process.node,
            incarnation: process.incarnation,
            claim,
            confirmed: process.lease.confirmed(),
        };
        let handed = process.hold.filter(|hold| hold.handed_over);
        let handed_over = handed.map(|hold| (hold.attempt.id, Position::default()));
        let said = LastHeartbeat {
            claim,
            handed_over,
            synced_with: whole_of,
            ..nothing_new(process.incarnation, now)
        };
        let node = process.node;
        let leader = self.leader();
        leader.heard += 1;
        leader.reports.insert(node, LastHeartbeat { number: leader.heard, ..said });
        leader.table.arrived(heartbeat, now);
    }
}

impl Failover {
    pub(super) fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Time => world.time += 1,
            Step::Beat { process, answered } => {
                world.beat(process, &self.committed);
                self.answer(world, answered)?;
            }
            Step::Learn { process } => {
                world.learn(process, &self.committed);
                if self.bounds.scenario != Scenario::Attempts {
                    world.put_in_force(process, &self.committed);
                }
            }
            Step::PutInForce { process } => world.put_in_force(process, &self.committed),
            Step::RunPlanner => self.look(world),
            Step::Commit => {
                let pending = world.leader().pending.take()?;
                self.commit(world, pending);
                let state = self.committed.state(world.state);
                let leader = world.leader();
                leader.asked.remove(&SHARD);
                leader.table.resume(pending.old, state.version());
            }
            Step::CommitLate { which } => {
                let late = world.late.remove(which);
                self.commit(world, late);
            }
            Step::Elect => {
                let pending = world.leader().pending.take();
                world.late.extend(pending);
                world.elect(&self.bounds);
            }
            Step::Die { process } => {
                world.processes[process].runs = false;
                world.deaths += 1;
            }
            Step::Dead { process } => {
                let Process { node, incarnation, .. } = world.processes[process];
                self.tell(world, &Operation::Dead { node, token: incarnation.token })?;
            }
            Step::DeadLate { process } => {
                let Process { node, incarnation, .. } = world.processes[process];
                let before = nth_incarnation(node, incarnation.counter - 1);
                self.tell(world, &Operation::Dead { node, token: before.token })?;
            }
            Step::Restart { process } => self.spawn(world, process, false),
            Step::Copy { process } => self.spawn(world, process, true),
            Step::Register { process } => self.register(world, process)?,
            Step::Write { process } => {
                world.processes[process].writes += 1;
                world.acknowledged += 1;
            }
            Step::Replicate => self.replicate(world),
            Step::Begin => self.begin(world)?,
            Step::HandOver { process } => self.hand_over(world, process)?,
            Step::ResumeClients { process } => {
                let since = world.processes[process].hold?.since;
                let by_time = !self.bounds.node.on(Rule::AttemptEndsByCommit) && since < world.time;
                by_time.then(|| world.processes[process].hold = None)?;
            }
        }
        Some(())
    }

    /// A command that is committed at once under the newest leader.
    fn tell(&self, world: &mut World, operation: &Operation) -> Option<()> {
        let leader = world.leader().id;
        world.state = self.committed.apply(world.state, leader, leader, operation)?;
        Some(())
    }

    /// A round for the heartbeat that has just come.
    fn answer(&self, world: &mut World, answered: bool) -> Option<()> {
        let state = self.committed.state(world.state);
        let (topology, now) = (state.topology(), world.now());
        let leader = world.leader();
        let round = leader.table.start_round()?;
        if !answered {
            for answer in leader.table.round_failed(round) {
                let process = &mut world.processes[answer.stream.0 as usize];
                process.lease.answered(StreamNumber(answer.stream.0), answer.sequence, None, now);
            }
            return Some(());
        }
        let read = Read { version: state.version(), ttl: TTL };
        let answers = leader.table.round_confirmed(round, read, |node| NodeStatus::of(topology, node), now);
        for answer in answers {
            let stream = StreamNumber(answer.stream.0);
            let process = &mut world.processes[answer.stream.0 as usize];
            let Verdict::Granted(grant) = answer.verdict else {
                process.lease.answered(stream, answer.sequence, None, now);
                continue;
            };
            let LeaseHolder { node, incarnation, shard, epoch } = grant.holder;
            let primary_role = PrimaryRole { shard, epoch };
            let grant =
                Grant { node, incarnation, primary_role, duration: grant.duration, version: grant.version };
            process.lease.answered(stream, answer.sequence, Some(grant), now);
        }
        Some(())
    }

    /// What `controller/reconcile.rs` does with the planner's decisions.
    fn look(&self, world: &mut World) {
        let state = self.committed.state(world.state);
        let (topology, now) = (state.topology(), world.now());
        let leader = world.leader();
        leader.tidy(topology, now);
        let one = |holds: bool| holds.then_some(SHARD).into_iter().collect::<BTreeSet<_>>();
        // Nobody is spared for being young: that would only hide schedules.
        let (skipped, over, young) = (one(leader.pending.is_some()), one(leader.is_over(now)), one(false));
        // The leader learns that a restarted primary has no WAL without using up one of the model's few
        // heartbeats. `restarts.rs` covers restarts with a WAL.
        let (mut said, primary) = (leader.reports.clone(), &topology.nodes[&topology.shards[&SHARD].primary]);
        if !primary.whole {
            said.insert(primary.id, nothing_new(primary.incarnation, now));
        }
        let decisions = planner::plan(&View {
            topology,
            heartbeats: &said,
            acknowledged: &BTreeMap::new(),
            skipped_shards: &skipped,
            lease_expired: &over,
            newly_promoted: &young,
            asked: &leader.asked,
            attempts: &leader.attempts,
            migrations: &BTreeMap::new(),
            now,
            rules: capstan_proto::rules::Rules::ALL,
        });
        for decision in decisions {
            self.decided(world, decision);
        }
    }

    fn decided(&self, world: &mut World, decision: Decision) {
        let (now, version) = (world.now(), self.committed.state(world.state).version());
        let leader = world.leader();
        let stop = |leader: &mut Leader, old, fence| match fence {
            Fence::ProvenDead | Fence::HandedOver => {
                leader.table.stop_unconditionally(old);
                true
            }
            Fence::LeaseOver => leader.table.stop(old, TTL, now).is_ok(),
        };
        match decision {
            Decision::QueryPositions { old, fence, .. } => {
                if stop(leader, old, fence) {
                    leader.asked.insert(SHARD, PositionQuery { old, at: now, after: leader.heard });
                }
            }
            Decision::ResumeGranting(old) => {
                leader.asked.remove(&SHARD);
                leader.table.resume(old, version);
            }
            Decision::StopGranting(old) => leader.table.stop_unconditionally(old),
            Decision::Promote(promotion) => {
                if stop(leader, promotion.old, promotion.fence) {
                    leader.pending = Some(proposed(leader.id, &promotion));
                }
            }
            Decision::PlannedFailover { operation, .. } | Decision::UpdateNode { operation, .. } => {
                self.tell(world, &operation);
            }
            // No slot moves here, and the shard has no witnesses.
            Decision::Migration { .. } | Decision::FenceStep { .. } => {}
        }
    }

    fn commit(&self, world: &mut World, proposed: Proposed) {
        // A leader id that lost its office stands in the log before the next one's first entry, or nowhere
        // (Raft); a proposal that was forwarded would stand in the next one's (rule `decision-names-leader`).
        let under = world.leader().id;
        let operation = promote(&proposed);
        let Some(next) = self.committed.apply(world.state, proposed.by, under, &operation) else { return };
        world.state = next;
        world.loss_reported |= proposed.empty;
        world.planned = proposed.attempt.is_some();
    }

    fn spawn(&self, world: &mut World, process: usize, copied: bool) {
        let Process { node, incarnation, knows, .. } = world.processes[process];
        let next = Process::new(node, incarnation.counter + 1, copied, knows, self.bounds.node);
        world.processes.push(next);
    }

    /// As `services/nodes.rs` asks for it: what proves nothing waits for the leader's word. Without rule
    /// `death-needs-proof` nobody waits.
    fn register(&self, world: &mut World, process: usize) -> Option<()> {
        let Process { node, incarnation, copied, .. } = world.processes[process];
        let state = self.committed.state(world.state);
        let (topology, now) = (state.topology(), world.now());
        let mut register = registration(node, incarnation.counter, copied);
        let present = topology.nodes.get(&node)?;
        let proven = present.dead || register.place.proves_end_of(&present.place);
        if !proven && self.bounds.meta.on(Rule::DeathNeedsProof) {
            let leader = world.leader();
            let old = present.incarnation;
            let led = topology.led_by(node).filter(|shard| shard.incarnation == old);
            if !leader.table.remaining_lease(node, old, TTL, now).is_zero() {
                return None;
            }
            if let Some(shard) = led {
                leader.table.stop(planner::holder(shard), TTL, now).ok()?;
            }
            register.lease_over = Some(LeaseOver { incarnation: old, evidence: String::new() });
        }
        self.tell(world, &Operation::Register(register))
    }

    /// The replica takes over what the primary has, as long as that runs.
    fn replicate(&self, world: &mut World) {
        let leads = |process: &&Process| process.runs && process.lease.primary_role().is_some();
        let Some(primary) = world.processes.iter().find(leads) else { return };
        let (node, writes) = (primary.node, primary.writes);
        let others = world.processes.iter_mut().filter(|other| other.runs && other.node != node);
        others.for_each(|other| other.writes = other.writes.max(writes));
    }

    fn begin(&self, world: &mut World) -> Option<()> {
        let state = self.committed.state(world.state);
        let shard = &state.topology().shards[&SHARD];
        let operation = Operation::BeginPlanned {
            shard: SHARD,
            candidate: if shard.primary == B { return None } else { B },
            expected_epoch: shard.epoch,
            last_attempt: shard.last_attempt,
            why: String::new(),
        };
        world.begun += 1;
        self.tell(world, &operation)
    }

    /// The primary hands over once the candidate has everything; nothing executes while it holds.
    fn hand_over(&self, world: &mut World, number: usize) -> Option<()> {
        let hold = world.processes[number].hold?;
        let follows = |other: &&Process| other.node == hold.attempt.candidate && other.runs;
        let acked = world.processes.iter().filter(follows).map(|other| u64::from(other.writes)).max();
        let process = &mut world.processes[number];
        outcome::may_release_lease(hold.attempt, acked, u64::from(process.writes)).then_some(())?;
        // Without rule `commit-ends-attempt` it keeps its lease, since its clients wait.
        if self.bounds.node.on(Rule::AttemptEndsByCommit) {
            process.lease.hand_over(hold.attempt.id).then_some(())?;
        }
        process.hold = Some(Hold { handed_over: true, ..hold });
        Some(())
    }
}

/// Returns a heartbeat that only shows that `incarnation` is running.
pub(crate) fn nothing_new(incarnation: Incarnation, received: BootInstant) -> LastHeartbeat {
    let addresses = Addresses { ip: "127.0.0.1".into(), port: 7000, ..Addresses::default() };
    LastHeartbeat { addresses, ..LastHeartbeat::empty(incarnation, received) }
}

fn proposed(by: LeaderId, promotion: &Promotion) -> Proposed {
    Proposed {
        by,
        old: promotion.old,
        candidate: promotion.candidate,
        incarnation: promotion.incarnation,
        fence: promotion.fence.into(),
        attempt: promotion.attempt,
        empty: promotion.consent == Consent::NoCopyLeft,
    }
}

fn promote(proposed: &Proposed) -> Operation {
    Operation::Promote(Promote {
        shard: SHARD,
        candidate: proposed.candidate,
        incarnation: proposed.incarnation,
        expected_epoch: proposed.old.epoch,
        position: Position::default(),
        fence: proposed.fence.into(),
        attempt: proposed.attempt,
        consent: if proposed.empty { Consent::NoCopyLeft } else { Consent::None },
        why: String::new(),
        evidence: String::new(),
        observed: None,
    })
}
