//! The steps that are possible in each state of the model.

use super::committed::{Committed, Id, SHARDS, promotion, slot};
use super::world::{Bounds, Import, World, led, under_way};
use capstan_meta::planner::migrations::MigrationTimes;
use capstan_meta::planner::{self, Decision, View};
use capstan_meta::state::{MigrationOutcome, MigrationRequest, Operation, Switches};
use capstan_proto::env::BootInstant;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rules::Rule;
use capstan_proto::slot::SlotRange;
use stateright::{Model, Property};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Step {
    /// A client's write is acknowledged, and the replica has it too.
    Write {
        process: usize,
    },
    /// An operator starts a migration of the slot.
    Begin,
    /// An operator cancels the migration.
    Cancel,
    Learn {
        process: usize,
    },
    /// The target copies what the source has at this instant.
    Copy {
        process: usize,
    },
    /// The source stops serving the slot.
    StopServing {
        process: usize,
    },
    /// The target has caught up with the source, and so has the target's replica.
    CatchUp {
        process: usize,
    },
    /// The leader runs the planner on the current reports, and proposes the result. Stale reports need no
    /// separate step, because a late commit has the same effect.
    RunPlanner,
    /// The proposal is committed, however late.
    Commit,
    /// A primary dies, and its replica is promoted.
    Replace {
        shard: usize,
    },
    /// The source resumes serving after a timeout. Possible only with rule `commit-ends-attempt` off on the
    /// node.
    Resume {
        process: usize,
    },
}

pub(super) struct Migrations {
    pub(super) bounds: Bounds,
    pub(super) committed: Committed,
}

impl Migrations {
    pub(super) fn new(bounds: Bounds) -> Self {
        let switches = Switches { rules: bounds.meta, ..Switches::default() };
        Self { bounds, committed: Committed::new(switches) }
    }

    fn commit(&self, world: &mut World, operation: Operation) -> Option<()> {
        world.state = self.committed.apply(world.state, operation)?;
        Some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        let state = self.committed.state(world.state);
        match step {
            Step::Write { process } => {
                let (node, writes) = (world.processes[process].node, world.processes[process].writes + 1);
                let known = self.committed.state(world.processes[process].knows);
                let replicas = led(known.topology(), node)?.replicas.clone();
                let has = |member| member == node || replicas.contains(&member);
                world.processes.iter_mut().filter(|it| has(it.node)).for_each(|it| it.writes = writes);
                world.acknowledged += 1;
            }
            Step::Begin => {
                world.migrations += 1;
                let slots = vec![SlotRange { first: slot(), last: slot() }];
                let request = MigrationRequest {
                    source: SHARDS[0],
                    target: Some(SHARDS[1]),
                    slots,
                    way: MigrationKind::Copied,
                    forbids_eviction: false,
                };
                self.commit(world, Operation::BeginMigration { request, why: String::new() })?;
            }
            Step::Cancel => {
                let migration = under_way(state.topology())?.id;
                let end = MigrationOutcome::Aborted { why: String::new() };
                self.commit(world, Operation::EndMigration { migration, end })?;
            }
            Step::Learn { process } => world.processes[process].learn(&self.committed, world.state),
            Step::Copy { process } => self.copy(world, process)?,
            Step::StopServing { process } => {
                let known = self.committed.state(world.processes[process].knows);
                world.processes[process].stopped_for = Some(under_way(known.topology())?.id);
            }
            Step::CatchUp { process } => self.level(world, process)?,
            Step::RunPlanner => self.look(world)?,
            Step::Commit => {
                let (migration, source, target) = world.proposed.take()?;
                let end = MigrationOutcome::Completed {
                    source,
                    target,
                    floor: None,
                    evidence: String::new(),
                    is_source_dead: None,
                };
                // Refused or not, it is settled.
                let _ = self.commit(world, Operation::EndMigration { migration, end });
            }
            Step::Replace { shard } => self.replace(world, shard)?,
            Step::Resume { process } => world.processes[process].stopped_for = None,
        }
        Some(())
    }

    /// From whoever serves the slot as the target knows it, and only if that process agrees (I5).
    fn copy(&self, world: &mut World, process: usize) -> Option<()> {
        let known = self.committed.state(world.processes[process].knows);
        let migration = under_way(known.topology())?;
        led(known.topology(), world.processes[process].node).filter(|shard| shard.id == SHARDS[1])?;
        let source = known.topology().shards.get(&SHARDS[0])?;
        let from = &world.processes[world.index(source.primary)?];
        let theirs = self.committed.state(from.knows);
        let agrees = led(theirs.topology(), from.node).is_some_and(|shard| shard.epoch == source.epoch);
        if !from.runs || !agrees || !theirs.topology().migrations.contains_key(&migration.id) {
            return None;
        }
        let writes = from.writes;
        let import = Import { id: migration.id, source: source.epoch, complete: false };
        let target = &mut world.processes[process];
        (target.writes, target.import) = (writes, Some(import));
        Some(())
    }

    /// The source says that nothing more comes; the replica has what the target has.
    fn level(&self, world: &mut World, process: usize) -> Option<()> {
        let (mut import, writes) = (world.processes[process].import?, world.processes[process].writes);
        let known = self.committed.state(world.processes[process].knows);
        let source = known.topology().shards.get(&SHARDS[0])?;
        let from = &world.processes[world.index(source.primary)?];
        if !from.runs || from.stopped_for != Some(import.id) || from.writes != writes {
            return None;
        }
        import.complete = true;
        let replicas = led(known.topology(), world.processes[process].node)?.replicas.clone();
        world.processes.iter_mut().filter(|it| replicas.contains(&it.node)).for_each(|it| it.writes = writes);
        world.processes[process].import = Some(import);
        Some(())
    }

    /// What `controller/reconcile.rs` does with the planner's decisions on migrations; the others are not
    /// made here.
    fn look(&self, world: &mut World) -> Option<()> {
        let state = self.committed.state(world.state);
        let none = BTreeSet::new();
        let course =
            MigrationTimes { begun: BootInstant(0), source_stopped: None, not_before: BootInstant(0) };
        let migrations = state.topology().migrations.keys().map(|id| (*id, course)).collect();
        let said = world.processes.iter().filter(|process| process.runs);
        let said = said.map(|process| (process.node, process.says(&self.committed))).collect();
        let decisions = planner::plan(&View {
            topology: state.topology(),
            heartbeats: &said,
            acknowledged: &BTreeMap::new(),
            skipped_shards: &SHARDS.into_iter().collect(),
            lease_expired: &none,
            newly_promoted: &none,
            asked: &BTreeMap::new(),
            attempts: &BTreeMap::new(),
            migrations: &migrations,
            now: BootInstant(0),
            rules: capstan_proto::rules::Rules::ALL,
        });
        let mut ends = decisions.into_iter().filter_map(|decision| match decision {
            Decision::Migration { id, end: MigrationOutcome::Completed { source, target, .. }, .. } => {
                Some((id, source, target))
            }
            _ => None,
        });
        world.proposed = Some(ends.next()?);
        Some(())
    }

    fn replace(&self, world: &mut World, shard: usize) -> Option<()> {
        let state = self.committed.state(world.state);
        let row = state.topology().shards.get(&SHARDS[shard])?;
        let candidate = *row.replicas.first()?;
        let (old, next) = (world.index(row.primary)?, world.index(candidate)?);
        if !world.processes[old].runs || !world.processes[next].runs {
            return None;
        }
        self.commit(world, promotion(row, candidate))?;
        world.processes[old].runs = false;
        world.deaths += 1;
        Some(())
    }

    fn steps_of(&self, world: &World, number: usize, steps: &mut Vec<Step>) {
        let process = &world.processes[number];
        if !process.runs {
            return;
        }
        if process.knows != world.state {
            steps.push(Step::Learn { process: number });
        }
        if process.serves(&self.committed) && world.acknowledged < self.bounds.writes {
            steps.push(Step::Write { process: number });
        }
        let known = self.committed.state(process.knows);
        let leads = led(known.topology(), process.node).map(|shard| shard.id);
        if under_way(known.topology()).is_some() && leads == Some(SHARDS[0]) && process.stopped_for.is_none()
        {
            steps.push(Step::StopServing { process: number });
        }
        if leads == Some(SHARDS[1]) {
            steps.extend([Step::Copy { process: number }, Step::CatchUp { process: number }]);
        }
        if process.stopped_for.is_some() && !self.bounds.nodes.on(Rule::AttemptEndsByCommit) {
            steps.push(Step::Resume { process: number });
        }
    }
}

fn moved(model: &Migrations, state: Id) -> bool {
    model.committed.state(state).topology().owner(slot()) == Some(SHARDS[1])
}

impl Model for Migrations {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::start(&self.committed)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        (0..world.processes.len()).for_each(|number| self.steps_of(world, number, steps));
        if world.migrations < self.bounds.migrations {
            steps.push(Step::Begin);
        }
        steps.extend([Step::Cancel, Step::RunPlanner]);
        if world.proposed.is_some() {
            steps.push(Step::Commit);
        }
        if world.deaths < self.bounds.deaths {
            steps.extend([Step::Replace { shard: 0 }, Step::Replace { shard: 1 }]);
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I9", |model: &Self, world: &World| world.servers(&model.committed).count() < 2),
            Property::always("nothing is lost", |model: &Self, world: &World| {
                world.servers(&model.committed).all(|process| process.writes == world.acknowledged)
            }),
            Property::sometimes("it has moved and is written to", |model: &Self, world: &World| {
                moved(model, world.state)
                    && world.servers(&model.committed).any(|process| process.writes == model.bounds.writes)
            }),
        ]
    }
}
