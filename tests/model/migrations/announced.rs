//! A model of CLUSTER SETSLOT NODE for two open slots of one source, which compete for its attempt numbers.
//!
//! Announcements arrive late, repeatedly or never, as those of a lost leader do. Completions commit late, and
//! race with withdrawals, ordinary migrations and promotions. The source may get a new key whenever it serves
//! the slot, as it does after SETSLOT STABLE.

use super::committed::{Committed, Id, SHARDS, node, promotion};
use crate::explore;
use capstan_meta::planner::migrations::announcements::{
    AnnouncementReport, completion, to_announce, withdrawal,
};
use capstan_meta::state::{
    AnnouncementEnd, ClusterRequest, MigrationOutcome, OpenDirection, Operation, Switches,
};
use capstan_proto::ids::NodeId;
use capstan_proto::migration::Migration;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use stateright::{Model, Property};

/// The primary and the replica of the source, and then those of the target.
const NODES: [NodeId; 4] = [node(0, 0), node(0, 1), node(1, 0), node(1, 1)];

fn slots() -> [Slot; 2] {
    [0, 1].map(|number| Slot::new(number).expect("a slot"))
}

#[derive(Debug, Clone)]
struct Bounds {
    /// No request is made once the source has used this many attempt numbers.
    attempts: u64,
    announcements: usize,
    deaths: usize,
    meta: Rules,
    nodes: Rules,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Process {
    /// The committed state that the process acts on, or `None` once it is dead.
    knows: Option<Id>,
    /// The announced migration for which it has stopped serving a slot, and the number of keys that it found.
    stopped_for: Option<(Migration, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    state: Id,
    processes: [Process; 4],
    /// Whether the source has a key in the first slot. The second is always empty.
    has_key: bool,
    announced: Vec<Migration>,
    proposed: Option<AnnouncementEnd>,
    has_completed_announcement: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Step {
    /// A client writes a key at the source, or MIGRATE moves it away.
    ToggleKey {
        process: usize,
    },
    Learn {
        process: usize,
    },
    Announce(Slot),
    Deliver {
        process: usize,
        announcement: usize,
    },
    /// The leader proposes SETSLOT NODE together with the completion that the report of `process` allows.
    Propose {
        process: usize,
    },
    /// The proposal is committed, however late.
    Commit,
    Withdraw {
        process: usize,
    },
    /// SETSLOT NODE is committed alone.
    Begin(Slot),
    /// The source's primary has seen an ordinary migration of an empty slot, which completes.
    Complete(Slot),
    Abort(Slot),
    /// A primary dies, and its replica is promoted.
    Replace {
        shard: usize,
    },
    /// The source resumes after a timeout. Possible only with rule `commit-ends-attempt` off on the node.
    Resume {
        process: usize,
    },
}

struct Announced {
    bounds: Bounds,
    committed: Committed,
}

/// Returns the target's primary, and its SETSLOT NODE for `slot`.
fn request(topology: &Topology, slot: Slot) -> (NodeId, ClusterRequest) {
    let owner = topology.shards[&SHARDS[1]].primary;
    (owner, ClusterRequest::Own { slot, owner })
}

impl Announced {
    fn new(bounds: Bounds) -> Self {
        let committed = Committed::new(Switches { rules: bounds.meta, ..Switches::default() });
        Self { bounds, committed }
    }

    /// Applies `operation`, and returns whether it has changed anything.
    fn commit(&self, world: &mut World, operation: Operation) -> bool {
        self.committed.apply(world.state, operation).map(|next| world.state = next).is_some()
    }

    fn begin(&self, world: &mut World, slot: Slot) {
        let (node, ask) = request(self.committed.state(world.state).topology(), slot);
        self.commit(world, Operation::Asked { node, ask });
    }

    fn serves(&self, world: &World, process: usize, slot: Slot) -> bool {
        let Process { knows: Some(knows), stopped_for } = &world.processes[process] else { return false };
        let state = self.committed.state(*knows);
        let topology = state.topology();
        topology.led_by(NODES[process]).is_some_and(|shard| topology.owner(slot) == Some(shard.id))
            && topology.migration_of(slot).is_none()
            && !stopped_for.as_ref().is_some_and(|(migration, _)| migration.has(slot))
    }

    fn report(&self, world: &World, process: usize) -> Option<AnnouncementReport> {
        let Process { knows, stopped_for } = &world.processes[process];
        let (migration, keys) = stopped_for.clone()?;
        let claim =
            self.committed.state((*knows)?).topology().led_by(NODES[process]).map(|it| (it.id, it.epoch))?;
        Some(AnnouncementReport { migration, claim, keys: Some(keys) })
    }

    fn deliver(&self, world: &mut World, process: usize, migration: Migration) -> Option<()> {
        let known = self.committed.state(world.processes[process].knows?);
        let accepts = known.topology().led_by(NODES[process]).is_some()
            && known.topology().is_next_attempt(migration.id)
            && world.processes[process].stopped_for.is_none();
        let keys = u64::from(world.has_key && migration.has(slots()[0]));
        accepts.then(|| world.processes[process].stopped_for = Some((migration, keys)))
    }

    fn complete(&self, world: &mut World, topology: &Topology, slot: Slot) -> Option<()> {
        let (migration, [source, target]) =
            (topology.migration_of(slot)?.id, SHARDS.map(|id| &topology.shards[&id]));
        let primary = NODES.iter().position(|node| *node == source.primary)?;
        let known = self.committed.state(world.processes[primary].knows?);
        let has_stopped = known.topology().migrations.contains_key(&migration)
            && known.topology().led_by(source.primary).is_some();
        if has_stopped && !(world.has_key && slot == slots()[0]) {
            let (source, target) = (source.epoch, Some(target.epoch));
            let end = MigrationOutcome::Completed {
                source,
                target,
                floor: None,
                evidence: String::new(),
                is_source_dead: None,
            };
            self.commit(world, Operation::EndMigration { migration, end });
        }
        Some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        let state = self.committed.state(world.state);
        let topology = state.topology();
        match step {
            Step::ToggleKey { process } => world.has_key ^= self.serves(world, process, slots()[0]),
            Step::Learn { process } => {
                let Process { knows, stopped_for } = &mut world.processes[process];
                *knows.as_mut()? = world.state;
                stopped_for.take_if(|(migration, _)| !topology.is_next_attempt(migration.id));
            }
            Step::Announce(slot) => {
                let (node, ask) = request(topology, slot);
                let new = to_announce(topology, node, &ask).filter(|it| !world.announced.contains(it))?;
                world.announced.push(new);
            }
            Step::Deliver { process, announcement } => {
                self.deliver(world, process, world.announced[announcement].clone())?;
            }
            Step::Propose { process } => {
                world.proposed = Some(completion(topology, &self.report(world, process)?)?)
            }
            Step::Commit => {
                let end = world.proposed.take()?;
                let AnnouncementEnd::Complete { migration, .. } = &end else { return None };
                self.begin(world, migration.slots[0].first);
                world.has_completed_announcement |= self.commit(world, Operation::EndAnnouncement(end));
            }
            Step::Withdraw { process } => {
                let end = withdrawal(topology, &self.report(world, process)?)?;
                self.commit(world, Operation::EndAnnouncement(end));
            }
            Step::Begin(slot) => self.begin(world, slot),
            Step::Complete(slot) => self.complete(world, topology, slot)?,
            Step::Abort(slot) => {
                let end = MigrationOutcome::Aborted { why: String::new() };
                self.commit(
                    world,
                    Operation::EndMigration { migration: topology.migration_of(slot)?.id, end },
                );
            }
            Step::Replace { shard } => {
                world.processes[2 * shard].knows.take()?;
                world.processes[2 * shard].stopped_for = None;
                let promote = promotion(&topology.shards[&SHARDS[shard]], node(shard, 1));
                self.commit(world, promote).then_some(())?;
            }
            Step::Resume { process } => world.processes[process].stopped_for = None,
        }
        Some(())
    }
}

impl Model for Announced {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let ranges = vec![SlotRange { first: slots()[1], last: slots()[1] }];
        let side = Some(OpenDirection::Migrating { to: node(1, 0) });
        let opened = slots()
            .map(|slot| Operation::Asked { node: node(0, 0), ask: ClusterRequest::Open { slot, side } });
        let operations = [Operation::AddSlots { shard: SHARDS[0], ranges }].into_iter().chain(opened);
        let state = operations.fold(self.committed.first(), |state, operation| {
            self.committed.apply(state, operation).expect("accepted")
        });
        vec![World {
            state,
            processes: NODES.map(|_| Process { knows: Some(state), stopped_for: None }),
            has_key: true,
            announced: Vec::new(),
            proposed: None,
            has_completed_announcement: false,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let state = self.committed.state(world.state);
        let may_request = state.topology().shards[&SHARDS[0]].last_attempt.0 < self.bounds.attempts;
        // What a replica knows does not matter before its promotion. The target takes no steps of its own.
        let primaries = (0..2).filter(|process| state.topology().led_by(NODES[*process]).is_some());
        for process in primaries {
            steps.push(Step::Learn { process });
            steps.extend([Step::ToggleKey { process }, Step::Withdraw { process }]);
            steps.extend(may_request.then_some(Step::Propose { process }));
            steps.extend(
                (0..world.announced.len()).map(|announcement| Step::Deliver { process, announcement }),
            );
            if !self.bounds.nodes.on(Rule::AttemptEndsByCommit) {
                steps.push(Step::Resume { process });
            }
        }
        if may_request {
            steps.extend(slots().map(Step::Begin));
            if world.announced.len() < self.bounds.announcements {
                steps.extend(slots().map(Step::Announce));
            }
        }
        steps.extend(slots().into_iter().flat_map(|slot| [Step::Complete(slot), Step::Abort(slot)]));
        steps.push(Step::Commit);
        if world.processes.iter().filter(|process| process.knows.is_none()).count() < self.bounds.deaths {
            steps.extend([Step::Replace { shard: 0 }, Step::Replace { shard: 1 }]);
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        // The target learns of each commit at once, which is the worst case: it only ever gains slots.
        for knows in world.processes[2..].iter_mut().filter_map(|process| process.knows.as_mut()) {
            *knows = world.state;
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I9", |model: &Self, world: &World| {
                let servers =
                    |slot| (0..NODES.len()).filter(|process| model.serves(world, *process, slot)).count();
                slots().into_iter().all(|slot| servers(slot) < 2)
            }),
            Property::always("no key is left behind", |model: &Self, world: &World| {
                !world.has_key
                    || model.committed.state(world.state).topology().owner(slots()[0]) == Some(SHARDS[0])
            }),
            Property::sometimes("one commit has moved a slot", |_: &Self, world: &World| {
                world.has_completed_announcement
            }),
        ]
    }
}

fn bounds() -> Bounds {
    Bounds { attempts: 3, announcements: 2, deaths: 2, meta: Rules::ALL, nodes: Rules::ALL }
}

#[test]
#[ignore = "slow"]
fn announced_slot_has_one_server_and_leaves_no_key_despite_deaths_and_delays() {
    explore::holds("announced migrations", &bounds(), Announced::new(bounds()));
}

#[test]
fn without_owner_stops_first_an_announcement_completes_the_migration_of_another_slot() {
    let meta = Rules::ALL.without(Rule::OwnerLetsGoFirst);
    explore::breaks("owner-stops-first off", "I9", Announced::new(Bounds { meta, deaths: 0, ..bounds() }));
}

#[test]
fn without_commit_ends_attempt_a_source_gets_a_key_after_confirming_an_announcement() {
    let nodes = Rules::ALL.without(Rule::AttemptEndsByCommit);
    let model = Announced::new(Bounds { nodes, ..bounds() });
    explore::breaks("commit-ends-attempt off at the node", "no key is left behind", model);
}
