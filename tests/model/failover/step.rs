//! The steps that are possible in each state of the model.

use super::committed::Committed;
use super::world::{A, Bounds, Process, Scenario, World};
use capstan_meta::state::Switches;
use stateright::{Model, Property};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Time,
    /// A heartbeat reaches the newest leader. If `answered`, the quorum confirms the leader and the reply
    /// arrives. Otherwise the leader only records the heartbeat.
    Beat {
        process: usize,
        answered: bool,
    },
    /// A process receives the committed state. Its lease sees the state first.
    Learn {
        process: usize,
    },
    /// The received state takes effect for lanes and clients. This is a separate step only in explorations of
    /// hand-overs, and otherwise part of `Learn`.
    PutInForce {
        process: usize,
    },
    /// The newest leader runs the planner and acts on the result, up to making a proposal.
    RunPlanner,
    /// The newest leader's proposal is committed.
    Commit,
    /// A former leader's proposal is committed late, if Raft still allows that.
    CommitLate {
        which: usize,
    },
    /// A new leader is elected. The old leader's proposal stays in flight.
    Elect,
    Die {
        process: usize,
    },
    /// A supervisor's report of an exited process is committed.
    Dead {
        process: usize,
    },
    /// A late duplicate of a supervisor's report about the previous incarnation.
    DeadLate {
        process: usize,
    },
    /// A new incarnation starts in the same directory, after the old process has exited.
    Restart {
        process: usize,
    },
    /// A copy of the directory is started elsewhere, while the old process may still be running.
    Copy {
        process: usize,
    },
    /// An incarnation registers: with proof of the old one's death, because the newest leader considers the
    /// old lease expired, or with neither.
    Register {
        process: usize,
    },
    Write {
        process: usize,
    },
    Replicate,
    Begin,
    HandOver {
        process: usize,
    },
    /// The node resumes its clients after a timeout. Possible only with rule `commit-ends-attempt` off on the
    /// node.
    ResumeClients {
        process: usize,
    },
}

pub(super) struct Failover {
    pub(super) bounds: Bounds,
    pub(super) committed: Committed,
}

impl Failover {
    pub(super) fn new(bounds: Bounds) -> Self {
        let switches = Switches { rules: bounds.meta, ..Switches::default() };
        Self { bounds, committed: Committed::new(switches) }
    }

    fn deaths(&self, world: &World, number: usize, steps: &mut Vec<Step>) {
        let process = &world.processes[number];
        let later = |other: &Process| other.node == process.node && other.incarnation > process.incarnation;
        let newest = !world.processes.iter().any(later);
        if process.runs && newest && !process.copied && world.deaths < self.bounds.deaths {
            steps.push(Step::Die { process: number });
        }
        if !process.runs {
            steps.push(Step::Dead { process: number });
        }
        if newest && world.processes.len() < 2 + self.bounds.incarnations {
            if !process.runs {
                steps.push(Step::Restart { process: number });
            }
            if process.node == A && process.incarnation.counter == 1 {
                steps.push(Step::Copy { process: number });
            }
        }
        if process.runs && process.incarnation.counter > 1 {
            steps.push(Step::Register { process: number });
            let before = |other: &&Process| {
                other.node == process.node && other.incarnation.counter + 1 == process.incarnation.counter
            };
            if world.processes.iter().filter(before).all(|other| !other.runs) {
                steps.push(Step::DeadLate { process: number });
            }
        }
    }

    fn attempts(&self, world: &World, number: usize, steps: &mut Vec<Step>) {
        let process = &world.processes[number];
        if process.serves(world.now()) && world.acknowledged < self.bounds.writes {
            steps.push(Step::Write { process: number });
        }
        if process.hold.is_some_and(|hold| !hold.handed_over) {
            steps.push(Step::HandOver { process: number });
        }
        if process.hold.is_some() {
            steps.push(Step::ResumeClients { process: number });
        }
    }
}

impl Model for Failover {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::start(&self.bounds, &self.committed)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.time < self.bounds.time {
            steps.push(Step::Time);
        }
        for (number, process) in world.processes.iter().enumerate() {
            if process.runs && process.beats < self.bounds.beats {
                let beat = |answered| Step::Beat { process: number, answered };
                steps.push(beat(false));
                // Who claims nothing is granted nothing: whether it is answered makes no difference.
                steps.extend(process.lease.claim().map(|_| beat(true)));
            }
            if process.runs && process.in_force != process.knows {
                steps.push(Step::PutInForce { process: number });
            } else if process.runs && process.knows != world.state {
                steps.push(Step::Learn { process: number });
            }
            match self.bounds.scenario {
                Scenario::Deaths => self.deaths(world, number, steps),
                Scenario::Attempts => self.attempts(world, number, steps),
            }
        }
        let present = &world.leaders[world.leaders.len() - 1];
        steps.push(Step::RunPlanner);
        if present.pending.is_some() {
            steps.push(Step::Commit);
        }
        if world.leaders.len() < self.bounds.leaders {
            steps.push(Step::Elect);
        }
        steps.extend((0..world.late.len()).map(|which| Step::CommitLate { which }));
        if self.bounds.scenario == Scenario::Attempts {
            steps.push(Step::Replicate);
            if world.begun < self.bounds.attempts {
                steps.push(Step::Begin);
            }
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::always;
        let mut properties = vec![
            always("I4", |_: &Self, world: &World| world.one_server_at_a_time()),
            always("whole", |_: &Self, world: &World| world.copies_are_whole()),
            always("I10", |_: &Self, world: &World| world.nothing_is_lost()),
            always("commit-ends-attempt", |model: &Self, world: &World| {
                world.nobody_gives_up_for_an_attempt_that_has_ended(&model.committed)
            }),
            Property::sometimes("the first primary serves", |_: &Self, world: &World| served_by(world, 0)),
        ];
        // It takes its first beat to be chosen and a second one to get its lease.
        if self.bounds.beats > 1 {
            properties.push(Property::sometimes("the replica serves", |_: &Self, world: &World| {
                served_by(world, 1)
            }));
        }
        if self.bounds.scenario == Scenario::Deaths && self.bounds.incarnations > 0 {
            properties.push(Property::sometimes("a next incarnation serves", |_: &Self, world: &World| {
                served_by(world, 2)
            }));
            properties
                .push(Property::sometimes("the loss is said", |_: &Self, world: &World| world.loss_reported));
        }
        if self.bounds.scenario == Scenario::Attempts {
            properties.push(Property::sometimes("it is handed over", |_: &Self, world: &World| {
                world.planned && world.acknowledged > 0 && served_by(world, 1)
            }));
        }
        properties
    }
}

fn served_by(world: &World, process: usize) -> bool {
    world.processes.get(process).is_some_and(|process| process.serves(world.now()))
}
