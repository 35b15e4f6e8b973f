//! One switchover, from a source with two shards to a standby with one.
//!
//! A shard's data is its number of pushes, which shows a lost or repeated one. Every push is acknowledged.
//! Each of the source's primaries learns of a commit at a time of its own, as does the successor of a failed
//! one. A call stays in the network for ever: it can arrive late, twice or never, which also covers a
//! coordinator that crashes, and two coordinators at a time. Either side can time out at any step.

use super::{Role, Rule};
use stateright::{Model, Property};

pub(super) const ONE_WRITABLE: &str = "the two sides never both accept writes";
pub(super) const WRITES_ARE_KEPT: &str = "no acknowledged write is lost or repeated";
pub(super) const SAME_DATA: &str = "the old source follows from the same data";

const SHARDS: usize = 2;
const ATTEMPTS_MAX: usize = 2;

/// The number of pushes in each of the source's shards.
type Data = [u8; SHARDS];

#[derive(Debug, Clone, Copy)]
pub(super) struct Switchover {
    pub(super) pushes: u8,
    /// The number of failovers and losses together.
    pub(super) faults: u8,
    pub(super) without: Option<Rule>,
}

/// A number is that of a shard of the source, or that of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Push {
        shard: usize,
    },
    /// The shard's primary, or its successor, installs the source's newest cluster state.
    Install {
        shard: usize,
    },
    /// A commit of the shard's link reaches the standby.
    Relay {
        shard: usize,
    },
    Begin,
    Demote {
        attempt: usize,
    },
    ReplicateStandby,
    /// The standby's primary stops following, waits until its data is stored, and proposes `CaughtUp`.
    Report,
    CommitReport,
    SendDecision,
    Decide {
        attempt: usize,
    },
    Activate,
    AbortAtSource,
    AbortAtStandby,
    FailOverStandby,
    /// The standby's shard restarts without its data.
    LoseStandby,
    /// After the decision, a replica of the old source is promoted that lacks the last write.
    PromoteOutdated {
        shard: usize,
    },
    /// The old source's primary opens its link to the new source.
    Resume {
        shard: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct SourceRow {
    role: Role,
    attempt: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct SourcePrimary {
    installed: SourceRow,
    pushes: u8,
    is_following: bool,
}

/// What a node of the standby has: the data, and `final_attempt` of each bookmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Stored {
    data: Data,
    final_attempts: [usize; SHARDS],
}

/// The switchover in the standby's pairing row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Progress {
    #[default]
    None,
    Begun,
    CaughtUp(Data),
    Active,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Decision {
    ends: Data,
    losses: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct World {
    source: SourceRow,
    handover: Option<Decision>,
    primaries: [SourcePrimary; SHARDS],
    /// The standby's attempt. A call to demote is in the network for each attempt up to this one.
    attempt: usize,
    progress: Progress,
    losses: u8,
    primary: Stored,
    replica: Stored,
    /// The proposal `CaughtUp` with its attempt, until it is committed or its primary's epoch ends.
    report: Option<(usize, Data)>,
    /// The call to decide of each attempt.
    decisions: [Option<Decision>; ATTEMPTS_MAX],
    acknowledged: Data,
    faults: u8,
}

impl Switchover {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn relay(&self, world: &mut World, shard: usize) -> Option<()> {
        let SourcePrimary { installed, pushes, .. } = world.primaries[shard];
        (installed.role != Role::Standby).then_some(())?;
        let row = if self.has(Rule::EveryPrimaryStops) { installed } else { world.source };
        world.primary.data[shard] = pushes;
        world.primary.final_attempts[shard] = if row.role == Role::Demoting { row.attempt } else { 0 };
        Some(())
    }

    /// Mirrors `Follower::prepare`, and the first link after it.
    fn resume(&self, world: &mut World, shard: usize) -> Option<()> {
        let (handover, primary) = (world.handover?, &mut world.primaries[shard]);
        (handover.losses == world.losses).then_some(())?;
        let has_end = primary.pushes == handover.ends[shard] || !self.has(Rule::ResumeFromSameData);
        // A new source that has lost its data has also lost the position in the handover.
        let is_continued = has_end && world.primary.data[shard] == handover.ends[shard];
        if !is_continued {
            primary.pushes = world.primary.data[shard];
        }
        primary.is_following = true;
        Some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Push { shard } => {
                world.primaries[shard].pushes += 1;
                world.acknowledged[shard] += 1;
            }
            Step::Install { shard } => world.primaries[shard].installed = world.source,
            Step::Relay { shard } => self.relay(world, shard)?,
            Step::Begin => (world.attempt, world.progress) = (world.attempt + 1, Progress::Begun),
            Step::Demote { attempt } => world.source = SourceRow { role: Role::Demoting, attempt },
            Step::ReplicateStandby => world.replica = world.primary,
            Step::Report => {
                world.replica = world.primary;
                world.report = Some((world.attempt, world.primary.data));
            }
            Step::CommitReport => {
                let (attempt, ends) = world.report.take()?;
                if (attempt, world.progress) == (world.attempt, Progress::Begun) {
                    world.progress = Progress::CaughtUp(ends);
                }
            }
            Step::SendDecision => {
                let Progress::CaughtUp(ends) = world.progress else { return None };
                world.decisions[world.attempt - 1] = Some(Decision { ends, losses: world.losses });
            }
            Step::Decide { attempt } => {
                world.handover = Some(world.decisions[attempt - 1]?);
                world.source = SourceRow { role: Role::Standby, attempt: 0 };
            }
            Step::Activate => world.progress = Progress::Active,
            Step::AbortAtSource => world.source.role = Role::Active,
            Step::AbortAtStandby => world.progress = Progress::None,
            Step::FailOverStandby => (world.primary, world.report) = (world.replica, None),
            Step::LoseStandby => {
                (world.primary, world.replica, world.report) = Default::default();
                world.losses += 1;
                if world.progress != Progress::Active && self.has(Rule::LossStopsStandby) {
                    world.progress = Progress::None;
                }
            }
            Step::PromoteOutdated { shard } => {
                let primary = &mut world.primaries[shard];
                (primary.pushes, primary.installed) = (primary.pushes.checked_sub(1)?, world.source);
            }
            Step::Resume { shard } => self.resume(world, shard)?,
        }
        let is_fault =
            matches!(step, Step::FailOverStandby | Step::LoseStandby | Step::PromoteOutdated { .. });
        world.faults += u8::from(is_fault);
        if world.faults == self.faults {
            // No failover is left that could tell the replica's states apart.
            world.replica = Stored::default();
        }
        Some(())
    }
}

impl Model for Switchover {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let mut offer = |is_possible: bool, step| steps.extend(is_possible.then_some(step));
        let (source, may_fail) = (world.source, world.faults < self.faults);
        let is_caught_up = matches!(world.progress, Progress::CaughtUp(_));
        let is_stopped = world.report.is_some_and(|(attempt, _)| attempt == world.attempt);
        let may_report = world.progress == Progress::Begun && !is_stopped;
        let may_push = world.acknowledged.iter().sum::<u8>() < self.pushes;
        for (shard, primary) in world.primaries.iter().enumerate() {
            let role = primary.installed.role;
            let may_resume = role == Role::Standby && !primary.is_following;
            offer(may_push && role == Role::Active, Step::Push { shard });
            offer(primary.installed != source, Step::Install { shard });
            offer(may_report || world.progress == Progress::None, Step::Relay { shard });
            offer(may_fail && may_resume, Step::PromoteOutdated { shard });
            offer(may_resume && world.progress == Progress::Active, Step::Resume { shard });
        }
        for attempt in source.attempt + 1..=world.attempt {
            offer(source.role == Role::Active, Step::Demote { attempt });
        }
        offer(world.progress == Progress::None && world.attempt < ATTEMPTS_MAX, Step::Begin);
        offer(may_report && world.primary.final_attempts == [world.attempt; SHARDS], Step::Report);
        offer(world.report.is_some(), Step::CommitReport);
        offer(is_caught_up, Step::SendDecision);
        offer(source.role == Role::Demoting, Step::Decide { attempt: source.attempt });
        offer(source.role == Role::Standby || is_caught_up && !self.has(Rule::SourceDecides), Step::Activate);
        offer(source.role == Role::Demoting, Step::AbortAtSource);
        offer(world.progress == Progress::Begun || is_caught_up, Step::AbortAtStandby);
        offer(may_fail && world.replica != world.primary, Step::ReplicateStandby);
        offer(may_fail, Step::FailOverStandby);
        offer(may_fail, Step::LoseStandby);
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::always, Property::sometimes);
        vec![
            always(ONE_WRITABLE, |_: &Self, world: &World| {
                world.progress != Progress::Active
                    || world.primaries.iter().all(|primary| primary.installed.role != Role::Active)
            }),
            // After a loss that the decision lacks, the old source keeps its data and does not follow.
            always(WRITES_ARE_KEPT, |_: &Self, world: &World| {
                world.progress != Progress::Active
                    || world.handover.is_some_and(|handover| handover.losses != world.losses)
                    || world.primary.data == world.acknowledged
            }),
            always(SAME_DATA, |_: &Self, world: &World| {
                let mut shards = world.primaries.iter().zip(world.acknowledged);
                shards.all(|(primary, pushes)| !primary.is_following || primary.pushes == pushes)
            }),
            sometimes("the last attempt completes after a fault", |model: &Self, world: &World| {
                (world.attempt, world.faults) == (ATTEMPTS_MAX, model.faults)
                    && world.acknowledged.iter().all(|pushes| *pushes > 0)
                    && world.primaries.iter().all(|primary| primary.is_following)
            }),
            sometimes("the source decides after the standby has given up", |_: &Self, world: &World| {
                world.source.role == Role::Standby && world.progress == Progress::None
            }),
        ]
    }
}
